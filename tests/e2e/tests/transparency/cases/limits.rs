//! A request or response beyond a limit gets an answer and a warning that name the limit.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};

use tombolo_test_support::{eventually, within};

use super::peer::{GET, Response, Server, TIMEOUT, connect, read_head};
use super::versions::{curl, echo_http2};
use crate::transparency::lab::{Lab, Running, Service, Way};

/// Each way, with the role that reads its messages.
const WAYS: [(Way, &str); 3] = [
    (Way::Gateways, "gateway"),
    (Way::Pair, "sidecar"),
    (Way::Edge, "edge"),
];

const MANY_FIELDS: &str = "the request has more than 200 header fields";
const LARGE_HEAD: &str = "the request's head is larger than 128 KiB";
const MANY_TRAILERS: &str = "the trailers have more than 200 fields";
const LARGE_TRAILERS: &str = "the trailers have more than 64 KiB";

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn an_http1_request_beyond_a_limit_learns_the_limit() {
    let get = "GET / HTTP/1.1\r\nHost: app\r\n";
    let post = "POST / HTTP/1.1\r\nHost: app\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n";
    let long = format!("GET /{} HTTP/1.1\r\nHost: app\r\n", "a".repeat(70_000));
    let table = [
        (get.to_owned() + &many_fields(), 431, MANY_FIELDS),
        (get.to_owned() + &large_field(), 431, LARGE_HEAD),
        (long, 414, "the address is longer than 64 KiB"),
        (post.to_owned() + &many_fields(), 431, MANY_TRAILERS),
        (post.to_owned() + &large_field(), 431, LARGE_TRAILERS),
    ];

    on_all_ways(serve_http1, |lab, service, role| {
        for (request, status, reason) in &table {
            await_warning(lab, role, reason, || {
                let response = Response::read(&mut send_second(lab.address(service), request)?)?;
                require(
                    response.status == *status && response.text().contains(reason),
                    response,
                )
            });
        }
    });
}

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn an_http2_request_beyond_a_limit_learns_the_limit() {
    let value = "a".repeat(1_000);
    let table = [(250, "a", MANY_FIELDS), (140, &value, LARGE_HEAD)];

    on_all_ways(echo_http2, |lab, service, role| {
        let [_, address] = lab.addresses(service);
        for (count, value, reason) in table {
            await_warning(lab, role, reason, || {
                let head = ask_http2(address, "text/plain", count, value)?;
                require(
                    head.status == 431 && has_field(&head, "x-tombolo-reason", reason),
                    head,
                )
            });

            let head = ask_http2(address, "application/grpc", count, value).expect("a response arrives");
            assert!(
                has_field(&head, "grpc-status", "8") && has_field(&head, "grpc-message", reason),
                "{head:?}"
            );
        }

        assert!(curl(address, "/", &[]).starts_with("HTTP/2 200"));
    });
}

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn a_response_beyond_a_limit_becomes_a_502() {
    let table = [
        ("/many", "the response has more than 200 header fields"),
        ("/large", "the response's head is larger than 128 KiB"),
    ];

    on_all_ways(serve_http1, |lab, service, role| {
        for (path, reason) in table {
            await_warning(lab, role, reason, || {
                let response = Response::read(&mut send_second(lab.address(service), &get(path))?)?;
                let is_right = if service.way == Way::Edge {
                    response.text() == "Bad Gateway\n" && !response.head.contains("x-tombolo")
                } else {
                    response.text().contains(reason)
                };
                require(response.status == 502 && is_right, response)
            });
        }
    });
}

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn trailers_beyond_a_limit_cut_their_response_off() {
    let table = [
        ("/trailers/many", MANY_TRAILERS),
        ("/trailers/large", LARGE_TRAILERS),
    ];

    on_all_ways(serve_http1, |lab, service, role| {
        for (path, reason) in table {
            await_warning(lab, role, reason, || {
                let request = get(path) + "Connection: close\r\n";
                let mut response = String::new();
                let read = send_second(lab.address(service), &request)?.read_to_string(&mut response);

                let has_ended = !read.is_err_and(|error| error.kind() != io::ErrorKind::ConnectionReset);
                let has_last_chunk = response.contains("\r\n0\r\n");
                require(has_ended && !has_last_chunk, response)
            });
        }
    });
}

fn on_all_ways(serve: fn(&mut TcpStream) -> io::Result<()>, check: impl Fn(&Running, &Service, &str)) {
    let mut lab = Lab::new();
    let services = WAYS.map(|(way, role)| (lab.service(way, "http", 1), role));
    let lab = lab.start();

    for (service, role) in services {
        let _server = Server::start(service.servers[0], serve);
        check(&lab, &service, role);
    }
}

/// Repeats `exchange` until it succeeds and `role` has warned about `reason`. A process suppresses frequent warnings.
fn await_warning(lab: &Running, role: &str, reason: &str, exchange: impl Fn() -> io::Result<()>) {
    within(TIMEOUT, &format!("the {role} answers that {reason}"), &exchange);

    let has_warned = || {
        lab.log(role)
            .lines()
            .any(|line| line.contains("WARN") && line.contains(reason))
    };
    eventually(TIMEOUT, &format!("the {role} warns that {reason}"), || {
        has_warned() || (exchange().is_ok() && has_warned())
    });
}

fn require(holds: bool, found: impl std::fmt::Debug) -> io::Result<()> {
    holds
        .then_some(())
        .ok_or_else(|| io::Error::other(format!("{found:?}")))
}

fn many_fields() -> String {
    "Set-Cookie: a=1\r\n".repeat(250)
}

fn large_field() -> String {
    format!("A: {}\r\n", "a".repeat(140_000))
}

fn get(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: app\r\n")
}

/// Sends `lines` and an empty line after a usual request. A gateway would pass a refused first request as bytes.
fn send_second(address: SocketAddr, lines: &str) -> io::Result<TcpStream> {
    let mut stream = connect(address);
    stream.write_all(GET)?;
    let first = Response::read(&mut stream)?;
    require(first.status == 200, first)?;

    stream.write_all(format!("{lines}\r\n").as_bytes())?;
    Ok(stream)
}

/// Answers a GET with the fields that its path names, and a POST never.
fn serve_http1(stream: &mut TcpStream) -> io::Result<()> {
    let empty = "Content-Length: 0\r\n";
    let chunked = "Transfer-Encoding: chunked\r\n\r\n0\r\n";

    loop {
        let head = String::from_utf8_lossy(&read_head(stream)?).into_owned();
        let rest = match head.split_once(" HTTP/").unwrap_or_default().0 {
            "GET /" => empty.to_owned(),
            "GET /many" => many_fields() + empty,
            "GET /large" => large_field() + empty,
            "GET /trailers/many" => chunked.to_owned() + &many_fields(),
            "GET /trailers/large" => chunked.to_owned() + &large_field(),
            _ => return stream.read_to_end(&mut Vec::new()).map(drop),
        };
        stream.write_all(format!("HTTP/1.1 200 OK\r\n{rest}\r\n").as_bytes())?;
    }
}

/// Whether a proxy reads the HTTP/2 requests to `address`. Only then does it refuse one with too many fields.
pub(super) fn reads_requests(address: SocketAddr) -> bool {
    ask_http2(address, "text/plain", 250, "a")
        .is_ok_and(|head| has_field(&head, "x-tombolo-reason", MANY_FIELDS))
}

fn has_field(head: &http::response::Parts, name: &str, value: &str) -> bool {
    head.headers.get(name).is_some_and(|found| found == value)
}

/// Sends a request with `count` further fields, and returns the head of its response.
fn ask_http2(
    address: SocketAddr,
    content_type: &str,
    count: usize,
    value: &str,
) -> io::Result<http::response::Parts> {
    let request = http::Request::post("http://app/").header("content-type", content_type);
    let request = (0..count).fold(request, |request, _| request.header("a", value));
    let request = request.body(()).expect("a valid head");

    let exchange = async {
        let stream = tokio::net::TcpStream::connect(address).await?;
        let (mut client, connection) = h2::client::handshake(stream).await?;
        tokio::spawn(connection);

        let (response, _) = client.send_request(request, true)?;
        anyhow::Ok(response.await?.into_parts().0)
    };

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let answered = runtime.block_on(async { tokio::time::timeout(TIMEOUT, exchange).await })?;
    answered.map_err(io::Error::other)
}
