//! How responses reach a client of the edge: compressed, as streams, or not at all if it does not read.

use std::fs;
use std::io::{BufReader, ErrorKind, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use super::site::{Site, read_from};
use crate::client::{LIMIT, assert_answer, curl};

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn text_is_compressed_once_and_streams_are_not_held_back() {
    let site = Site::start("gzip = true");
    let text: String = (0..50_000).map(|line| format!("line {line}\n")).collect();
    fs::write(site.clusterset.path("page"), &text).expect("written");
    let call = |path: &str, options: &[&str]| {
        let response = curl(site.edge, path, options);
        let head = response
            .text
            .split("\r\n\r\n")
            .next()
            .expect("a head")
            .to_lowercase();
        (response, head)
    };

    let (plain, head) = call("/files/page", &[]);
    assert!(
        plain.body() == text && head.contains("vary: accept-encoding"),
        "{head}"
    );
    assert!(!head.contains("content-encoding"), "{head}");
    let tag = head
        .lines()
        .find_map(|line| line.strip_prefix("etag: "))
        .expect("a tag");
    for option in ["--http1.1", "--http1.0", "--http2-prior-knowledge", "--head"] {
        let (response, head) = call("/files/page", &["--compressed", option]);
        assert!(
            response.body() == if option == "--head" { "" } else { &text },
            "{option}: {head}"
        );
        for expected in [
            "content-encoding: gzip",
            "vary: accept-encoding",
            &format!("etag: w/{tag}"),
        ] {
            assert!(head.contains(expected), "{option}: {head}");
        }
        assert!(
            !head.contains("content-length") && !head.contains("accept-ranges"),
            "{head}"
        );
    }
    let (packed, _) = call("/files/page", &["-H", "Accept-Encoding: gzip"]);
    assert!(packed.body().chars().count() < text.len() / 3);
    let (cached, _) = call(
        "/files/page",
        &["--compressed", "-H", &format!("If-None-Match: W/{tag}")],
    );
    assert_answer(&cached, 304, &format!("W/{tag}"));
    let (part, head) = call("/files/page", &["--compressed", "--range", "0-1999"]);
    assert!(
        part.status == 206 && part.body() == &text[..2_000] && !head.contains("content-encoding"),
        "{head}"
    );
    let (by_backend, head) = call("/packed/page", &["--compressed"]);
    assert!(
        by_backend.body() == text && head.matches("gzip").count() == 1,
        "{head}"
    );

    for (kind, is_compressed) in [("application/x-ndjson", true), ("text/event-stream", false)] {
        let mut curl = Command::new("curl");
        curl.args([
            "-siN",
            "--compressed",
            "--max-time",
            "20",
            &format!("http://{}/live", site.edge),
        ]);
        let mut curl = curl.stdout(Stdio::piped()).spawn().expect("curl starts");
        let mut backend = site.accept();
        write!(backend, "HTTP/1.1 200 OK\r\nContent-Type: {kind}\r\n\r\nfirst\n").expect("written");
        let mut output = BufReader::new(curl.stdout.take().expect("a pipe"));
        let read = read_from(&mut output, "first\n");
        assert_eq!(read.contains("content-encoding: gzip"), is_compressed, "{read}");
        backend.write_all(b"second\n").expect("written");
        read_from(&mut output, "second\n");
        drop(backend);
        assert!(curl.wait().expect("curl ends").success());
    }
}

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn a_client_that_does_not_read_loses_its_backend() {
    let site = Site::start("send_timeout_seconds = 1");
    // The preface, empty settings, and a GET of /live. The window of the stream is never opened again.
    let http2 = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\x0c\x01\x05\0\0\0\x01\x82\x86\x04\x05/live\x01\x01a";
    for request in [&b"GET /live HTTP/1.1\r\nHost: a\r\n\r\n"[..], http2] {
        let mut client = TcpStream::connect(site.edge).expect("the edge listens");
        client.write_all(request).expect("written");
        let mut backend = site.accept();
        backend.set_write_timeout(Some(3 * LIMIT)).expect("an option");
        backend.write_all(b"HTTP/1.1 200 OK\r\n\r\n").expect("written");
        let mut writes = std::iter::repeat_with(|| backend.write_all(&[b'a'; 16_384]));
        let error = writes.find_map(Result::err).expect("a write fails");
        assert!(
            matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe),
            "{error}"
        );
    }
    fs::write(site.clusterset.path("page"), "a".repeat(5_000)).expect("written");
    let page = curl(site.edge, "/files/page", &["-H", "Accept-Encoding: gzip"]);
    assert_eq!(page.body().len(), 5_000, "gzip is off by default");
}
