//! HTTP/2 clients of the edge send bodies in tiny frames, as streams of small gRPC messages do.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use super::site::{MANIFESTS, Site};
use crate::client::LIMIT;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

/// Most of the window of a stream.
const BODY_BYTES: usize = 200_000;

/// The backend of `/live` is also its authorizer.
const AUTHORIZER: &str = "---
apiVersion: mesh.tombolo.io/v1alpha1
kind: AccessPolicy
metadata: {name: live, namespace: shop}
spec:
  targetRefs: [{kind: HTTPRoute, name: live}]
  action: Ask
  authorizer: {address: '127.11.1.40:8099', timeout: 60s, http: {}}
  rules: [{}]
";

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn a_window_of_tiny_frames_waits_in_little_memory_and_arrives_whole() {
    let site = Site::start_with("", &format!("{MANIFESTS}{AUTHORIZER}"));
    let body: Vec<u8> = (0..=250).cycle().take(BODY_BYTES).collect();
    let (early, late) = body.split_at(BODY_BYTES * 3 / 4);
    let mut client = Client::connect(&site);

    client.post(1, "/live");
    let mut authorizer = site.accept();
    let before = edge_memory_kib(&site);
    client.send_bytewise(1, early);

    // Each on its own, these frames would take over 30 MiB.
    let growth = edge_memory_kib(&site).saturating_sub(before);
    assert!(growth < 8 * 1024, "{growth} KiB");

    authorizer
        .write_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")
        .expect("written");
    let mut backend = site.accept();
    client.send_bytewise(1, late);
    client.send(&frame(DATA, END_STREAM, 1, b""));

    let mut arrived = vec![0; BODY_BYTES];
    backend.read_exact(&mut arrived).expect("the whole body");
    assert!(arrived == body);
}

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn late_frames_of_a_refused_request_do_not_end_its_connection() {
    let site = Site::start("");
    let mut client = Client::connect(&site);

    for stream in [1, 3] {
        client.post(stream, "/office");
        client.wait_for(HEADERS);
        client.send_bytewise(stream, &[0; 3_000]);
    }
}

/// A client that writes its frames itself.
struct Client(TcpStream);

impl Client {
    fn connect(site: &Site) -> Self {
        let mut client = Self(TcpStream::connect(site.edge).expect("the edge listens"));
        client.0.set_read_timeout(Some(3 * LIMIT)).expect("an option");

        client.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        client.send(&frame(SETTINGS, 0, 0, b""));
        client.wait_for(WINDOW_UPDATE);
        client.send(&frame(SETTINGS, ACK, 0, b""));

        client
    }

    fn post(&mut self, stream: u8, path: &str) {
        // HPACK: POST, http and an authority; then path and content-length.
        let mut block = b"\x83\x86\x01\x01a".to_vec();
        for (name, value) in [(&b"\x04"[..], path), (b"\x0f\x0d", &BODY_BYTES.to_string())] {
            block.extend(name);
            block.push(value.len().try_into().expect("a short value"));
            block.extend(value.bytes());
        }

        self.send(&frame(HEADERS, END_HEADERS, stream, &block));
    }

    /// Sends a frame for each byte, and waits until the edge has read all.
    fn send_bytewise(&mut self, stream: u8, data: &[u8]) {
        let frames: Vec<u8> = data
            .chunks(1)
            .flat_map(|byte| frame(DATA, 0, stream, byte))
            .collect();
        self.send(&frames);

        self.send(&frame(PING, 0, 0, &[0; 8]));
        self.wait_for(PING);
    }

    fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).expect("the connection is open");
    }

    fn wait_for(&mut self, wanted: u8) {
        loop {
            let mut header = [0; 9];
            self.0.read_exact(&mut header).expect("the connection is open");
            let [_, high, low, kind, ..] = header;
            let mut payload = vec![0; u16::from_be_bytes([high, low]).into()];
            self.0.read_exact(&mut payload).expect("a whole frame");

            assert_ne!(kind, GOAWAY, "{}", payload.escape_ascii());
            if kind == wanted {
                return;
            }
        }
    }
}

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    let len = payload.len().try_into().expect("a small frame");
    [&[0, 0, len, kind, flags, 0, 0, 0, stream], payload].concat()
}

/// The resident memory of the process that listens at the Gateway's address, without its program.
fn edge_memory_kib(site: &Site) -> u64 {
    let number_after = |text: &str, mark: &str| -> Option<u64> {
        text.split_once(mark)?
            .1
            .trim_start()
            .split([',', ' '])
            .next()?
            .parse()
            .ok()
    };

    let listener = Command::new("ss")
        .args(["-ltnp", "src", &site.edge.to_string()])
        .output();
    let listener = String::from_utf8(listener.expect("ss runs").stdout).expect("text");
    let pid = number_after(&listener, "pid=").expect(&listener);

    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("the edge runs");
    number_after(&status, "RssAnon:").expect(&status)
}
