//! Chromium speaks HTTP/2 to the edge, and the backends speak HTTP/1.1.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::thread;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use data_encoding::BASE64;
use tombolo_test_support::{Clusterset, eventually};

use super::{address, nginx, secret};
use crate::AKS;
use crate::client::{LIMIT, wait_for};
use crate::observability::browser::Browser;
use crate::requests::manifests::exported;

const CHAT: &str = "{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: chat, namespace: shop}, \
    spec: {parentRefs: [{name: site}], rules: [{matches: [{path: {value: /chat}}], backendRefs: [{name: chat, port: 8099}]}]}}";

#[test]
#[ignore = "needs Chromium; `make integrations` runs it"]
fn a_browser_gets_cookies_and_keeps_its_websocket_while_routes_and_certificates_change() {
    let mut clusterset = Clusterset::prepared();
    for host in ["www.example", "backend.example"] {
        clusterset.apply(AKS, host, &secret(&clusterset, host).to_string());
    }
    let manifests = include_str!("gateways.yaml");
    clusterset.apply(AKS, "site", manifests);
    clusterset.apply(AKS, "chat-route", CHAT);
    clusterset.apply(AKS, "chat", &exported("chat", 8099, &[("127.11.1.41", "v1")]));
    let _nginx = nginx(&clusterset);
    let listener = TcpListener::bind("127.11.1.41:8099").expect("a free port");
    let server = thread::spawn(move || echo_two_messages(&listener));
    clusterset.up();
    let [plain, secure] = ["http", "www"].map(|name| address(&clusterset, AKS, "site", name));
    wait_for(200, plain, "/", &[]);

    let browser = Browser::open_at(&format!("https://www.example:{}/", secure.port()), secure.ip());
    assert_eq!(
        browser.run("return performance.getEntriesByType('navigation')[0].nextHopProtocol"),
        "h2"
    );
    browser.run(
        "document.cookie = 'a=1'; document.cookie = 'b=2'; window.got = [];
         fetch('/').then(response => response.text()).then(text => got.push(text));
         window.chat = new WebSocket(`wss://${location.host}/chat`);
         chat.onopen = () => chat.send('first');
         chat.onmessage = message => got.push(message.data);",
    );
    let has = |text: &str| {
        eventually(LIMIT, text, || {
            browser.run("return got.join()").to_string().contains(text)
        })
    };
    ["HTTP/1.1 / ", "cookie=a=1; b=2;", "first"]
        .into_iter()
        .for_each(|text| _ = has(text));

    clusterset.apply(
        AKS,
        "www.example",
        &secret(&clusterset, "www.example").to_string(),
    );
    clusterset.apply(AKS, "site", &manifests.replace("/missing", "/gone"));
    wait_for(200, plain, "/missing", &[]);
    browser.run("chat.send('second')");
    has("second");
    server.join().expect("the server has got both messages");
}

/// Serves one WebSocket with short text messages (RFC 6455 §4.2.2, §5.2).
fn echo_two_messages(listener: &TcpListener) {
    let (mut stream, _) = listener.accept().expect("a connection");
    let mut reader = BufReader::new(stream.try_clone().expect("a second handle"));
    let lines = reader.by_ref().lines().map(|line| line.expect("a line"));
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let key = head
        .iter()
        .find_map(|line| line.strip_prefix("Sec-WebSocket-Key: "));
    let proof = format!("{}258EAFA5-E914-47DA-95CA-C5AB0DC85B11", key.expect("a key"));
    let proof = BASE64.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, proof.as_bytes()).as_ref());
    let answer = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket";
    write!(stream, "{answer}\r\nSec-WebSocket-Accept: {proof}\r\n\r\n").expect("written");
    for _ in 0..2 {
        let mut head = [0; 6];
        reader.read_exact(&mut head).expect("a frame");
        let [kind, length, mask @ ..] = head;
        let mut text = vec![0; usize::from(length & 0x7f)];
        reader.read_exact(&mut text).expect("a message");
        let text = text
            .iter()
            .zip(mask.iter().cycle())
            .map(|(byte, mask)| byte ^ mask);
        let frame: Vec<u8> = [kind, length & 0x7f].into_iter().chain(text).collect();
        stream.write_all(&frame).expect("written");
    }
}
