//! `h2UpgradePolicy` lets client and server speak different versions of HTTP.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use bytes::Bytes;
use serde_json::json;

use super::Check;
use super::peer::{GET, POST, Server, ask, ask_over, connect, read_head};
use super::routes::destination_rule;
use crate::transparency::lab::{Lab, Service, Way};

pub(super) const CASES: &[fn(&mut Lab) -> Check] = &[
    an_http1_client_reaches_an_http2_server,
    an_http2_client_reaches_an_http1_server,
    an_application_behind_a_sidecar_keeps_http1,
];

pub(super) fn service(lab: &mut Lab, way: Way, policy: &str) -> Service {
    let service = lab.service(way, "http", 1);
    lab.policy(&destination_rule(
        &service,
        &json!({ "connectionPool": { "http": { "h2UpgradePolicy": policy } } }),
    ));
    service
}

/// Answers with the method in a header, and with the body of the request.
pub(super) fn echo_http2(stream: &mut TcpStream) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    stream.set_nonblocking(true)?;
    runtime.block_on(async {
        let stream = tokio::net::TcpStream::from_std(stream.try_clone()?)?;
        let mut connection = h2::server::handshake(stream).await.map_err(io::Error::other)?;
        while let Some(Ok((mut request, mut respond))) = connection.accept().await {
            tokio::spawn(async move {
                let mut body = Vec::new();
                while let Some(data) = request.body_mut().data().await {
                    body.extend(data.expect("the body arrives"));
                }
                let mut head = http::Response::builder().header("x-method", request.method().as_str());
                if !body.is_empty() {
                    head = head.header("content-length", body.len());
                }
                let head = head.body(()).expect("a valid head");
                let mut sending = respond
                    .send_response(head, body.is_empty())
                    .expect("the head is sent");
                if !body.is_empty() {
                    sending
                        .send_data(Bytes::from(body), true)
                        .expect("the body is sent");
                }
            });
        }
        Ok(())
    })
}

fn an_http1_client_reaches_an_http2_server(lab: &mut Lab) -> Check {
    let service = service(lab, Way::One, "UPGRADE");
    Box::new(move |lab| {
        let _server = Server::start(service.servers[0], echo_http2);
        let mut client = connect(lab.address(&service));
        let table: [(&[u8], &str, &str); 5] = [
            (GET, "get", ""),
            (b"HEAD / HTTP/1.1\r\nHost: app\r\n\r\n", "head", ""),
            (
                b"POST / HTTP/1.1\r\nHost: app\r\nContent-Length: 3\r\n\r\nabc",
                "post",
                "abc",
            ),
            (POST, "post", ""),
            (GET, "get", ""),
        ];
        for (request, method, body) in table {
            let response = ask_over(&mut client, request);
            assert_eq!(
                (response.status, response.text().as_str()),
                (200, body),
                "{response:?}"
            );
            assert!(
                response.head.contains(&format!("x-method: {method}")),
                "{response:?}"
            );
        }
    })
}

/// Answers with the whole request, or with 204 for the path `/empty`.
fn echo_http1(stream: &mut TcpStream) -> io::Result<()> {
    loop {
        let head = String::from_utf8_lossy(&read_head(stream)?).to_lowercase();
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or_default()];
        stream.read_exact(&mut body)?;
        let echo = format!("{head}{}", String::from_utf8_lossy(&body));
        let start = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", echo.len());
        let response = match head.split_once(" http/").map(|(line, _)| line) {
            Some("get /empty") => "HTTP/1.1 204 No Content\r\n\r\n".to_owned(),
            Some("head /") => start,
            _ => start + &echo,
        };
        stream.write_all(response.as_bytes())?;
    }
}

/// Head and body of the response to an HTTP/2 request.
pub(super) fn curl(address: SocketAddr, path: &str, options: &[&str]) -> String {
    let mut command = Command::new("curl");
    command.args([
        "--silent",
        "--include",
        "--max-time",
        "30",
        "--noproxy",
        "*",
        "--http2-prior-knowledge",
    ]);
    let output = command
        .args(options)
        .arg(format!("http://{address}{path}"))
        .output()
        .expect("curl runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn an_http2_client_reaches_an_http1_server(lab: &mut Lab) -> Check {
    let service = service(lab, Way::Pair, "DO_NOT_UPGRADE");
    Box::new(move |lab| {
        let _server = Server::start(service.servers[0], echo_http1);
        let address = lab.address(&service);
        let host = format!("host: {address}\r\n");
        let table: [(&str, &[&str], [&str; 2]); 5] = [
            ("/", &[], ["get / http/1.1", &host]),
            ("/", &["--head"], ["HTTP/2 200", "content-length: "]),
            ("/", &["--data", "abc"], ["post / http/1.1", "\r\n\r\nabc"]),
            ("/empty", &[], ["HTTP/2 204", "\r\n\r\n"]),
            (
                "/",
                &["-H", "cookie: a=1", "-H", "cookie: b=2"],
                ["HTTP/2 200", "cookie: a=1; b=2\r\n"],
            ),
        ];
        for (path, options, expected) in table {
            let response = curl(address, path, options);
            assert!(
                expected.iter().all(|part| response.contains(part)),
                "{options:?}: {response}"
            );
        }
    })
}

fn an_application_behind_a_sidecar_keeps_http1(lab: &mut Lab) -> Check {
    let service = service(lab, Way::Pair, "UPGRADE");
    Box::new(move |lab| {
        let _server = Server::start(service.servers[0], echo_http1);
        assert!(
            ask(lab.address(&service), GET)
                .text()
                .starts_with("get / http/1.1")
        );
    })
}
