//! The kubelet's probes pass every policy, and give other callers nothing but a status.

use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;

use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::json;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use super::access::{listening, with_rules};
use super::requests::{ask, server};
use super::site::{Site, World, in_time};
use crate::config::Mode;

const LATENESS: std::time::Duration = std::time::Duration::from_millis(100);

const PROBE: &str = "GET /probe?full=1 HTTP/1.1";
const OF_KUBELET: &str = "GET /probe?full=1 HTTP/1.1\r\nUser-Agent: kube-probe/1.37";

#[tokio::test]
async fn a_request_that_passes_only_as_a_probe_gets_only_the_status() {
    for mode in [Mode::Strict, Mode::Permissive] {
        let (application, _) = server("secret", 1).await;
        let site = start_closed(application, mode).await;

        for (head, status) in [(PROBE, 503), (PROBE, 200), (OF_KUBELET, 200)] {
            assert_eq!(ask(site.inbound(), head, "").await, (status, String::new()));
        }
        for other in [
            "GET /probe",
            "GET /probe?full=2",
            "GET /probe?full=1&user=ann",
            "DELETE /probe?full=1",
            "GET /grpc.health.v1.Health/Check",
            "POST /grpc.health.v1.Health/Check",
        ] {
            let (status, _) = ask(site.inbound(), &format!("{other} HTTP/1.1"), "").await;
            assert_eq!(status, 403, "{other}");
        }
    }
}

#[tokio::test]
async fn an_allowed_caller_gets_the_whole_response_at_the_path_of_a_probe() {
    let (application, _) = server("page", 0).await;
    let mut site = start(application, Mode::Permissive).await;

    for head in [PROBE, OF_KUBELET] {
        assert!(ask(site.inbound(), head, "").await.1.contains("page"));
    }

    with_rules(&mut site, "Allow", json!([{ "paths": ["/probe"] }])).await;
    assert!(ask(site.inbound(), PROBE, "").await.1.contains("page"));
}

#[tokio::test]
async fn a_grpc_probe_keeps_its_answer() {
    let (application, _) = server("serving", 0).await;
    let site = start(application, Mode::Strict).await;

    let stream = TokioIo::new(TcpStream::connect(site.inbound()).await.unwrap());
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream);
    let (mut client, connection) = handshake.await.unwrap();
    tokio::spawn(connection);

    let check = hyper::Request::post("http://pod/grpc.health.v1.Health/Check")
        .header("content-type", "application/grpc")
        .body(Full::new(Bytes::from_static(&[0; 5])));
    let response = in_time(client.send_request(check.unwrap())).await.unwrap();

    let body = response.into_body().collect().await.unwrap().to_bytes();
    assert!(body.starts_with(b"serving"), "{body:?}");
}

#[tokio::test]
#[ignore = "asserts real times; `make timing` runs it"]
async fn a_late_probe_is_a_request_although_the_server_speaks_first() {
    let application = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let site = start(application.local_addr().unwrap(), Mode::Permissive).await;

    // As bytes, the connection would reach the application after 10 ms of silence.
    let mut kubelet = TcpStream::connect(site.inbound()).await.unwrap();
    let is_from_kubelet = async {
        loop {
            let (mut stream, _) = application.accept().await.unwrap();
            // `start` has checked the port with a connection that ends at once.
            let mut byte = [0];
            if tokio::time::timeout(LATENESS / 4, stream.read(&mut byte))
                .await
                .is_err()
            {
                return;
            }
        }
    };
    assert!(tokio::time::timeout(LATENESS, is_from_kubelet).await.is_err());

    kubelet
        .write_all(format!("{OF_KUBELET}\r\nHost: pod\r\n\r\n").as_bytes())
        .await
        .unwrap();
    let (mut stream, _) = in_time(application.accept()).await.unwrap();
    assert!(read_head(&mut stream).await.starts_with(PROBE));
}

#[tokio::test]
async fn the_sidecar_follows_the_redirects_of_a_probe_and_hides_all_headers() {
    const REDIRECT: &str = "302 Found\r\nLocation: /secret";
    let application = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let site = start(application.local_addr().unwrap(), Mode::Strict).await;

    for (responses, expected) in [
        (&[REDIRECT, "200 secret\r\nSet-Cookie: secret"][..], "200"),
        (&[REDIRECT, "500 secret"], "500"),
        (&["302 Found\r\nLocation: http://secret/"], "302"),
        (&[REDIRECT; 10], "508"),
    ] {
        let mut kubelet = send_probe(&site).await;
        let mut line = PROBE;
        for response in responses {
            let (mut stream, _) = in_time(application.accept()).await.unwrap();
            let request = read_head(&mut stream).await;
            assert!(
                request.starts_with(line) && !request.contains("/admin"),
                "{request}"
            );

            let response = format!("HTTP/1.1 {response}\r\nContent-Length: 0\r\n\r\n");
            stream.write_all(response.as_bytes()).await.unwrap();
            line = "GET /secret HTTP/1.1";
        }

        let answer = read_head(&mut kubelet).await;
        assert_eq!(answer.split(' ').nth(1), Some(expected), "{answer}");
        assert!(!answer.contains("secret"), "{answer}");
    }
}

#[tokio::test]
async fn a_probe_ends_when_the_kubelet_gives_up() {
    let application = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let site = start(application.local_addr().unwrap(), Mode::Strict).await;
    let kubelet = send_probe(&site).await;
    let (mut stream, _) = in_time(application.accept()).await.unwrap();
    read_head(&mut stream).await;

    drop(kubelet);

    in_time(stream.read_u8()).await.unwrap_err();
}

#[tokio::test]
#[ignore = "needs curl; `make system` runs it"]
async fn an_https_probe_gets_only_the_status_and_opens_nothing_else() {
    for mode in [Mode::Strict, Mode::Permissive] {
        let site = start_closed(https_server().await, mode).await;

        let answer = https(&site, "/secure").await;
        assert!(
            answer.starts_with("HTTP/1.1 201") && !answer.contains("secret"),
            "{answer}"
        );

        for other in ["/secret", "/secure?user=ann", "/probe?full=1"] {
            assert_eq!(https(&site, other).await, "", "{other}");
        }
        assert_eq!(ask(site.inbound(), "GET /secure HTTP/1.1", "").await.0, 403);
    }

    let open = start(https_server().await, Mode::Permissive).await;
    assert!(https(&open, "/secret").await.ends_with("secret"));
}

async fn start(application: SocketAddr, mode: Mode) -> Site {
    let probes = [
        "80 /probe?full=1",
        "80 /grpc.health.v1.Health/Check",
        "80/https /secure",
    ];
    let site = Site::start_with_probes(&World::new(), Some((application, mode)), &probes);
    listening(&site).await;

    site
}

/// A sidecar that refuses plain callers: by its `mode`, or else by a rule.
async fn start_closed(application: SocketAddr, mode: Mode) -> Site {
    let mut site = start(application, mode).await;
    if mode == Mode::Permissive {
        with_rules(&mut site, "Allow", json!([{ "from": [{ "namespace": "shop" }] }])).await;
    }

    site
}

/// A server with a self-signed certificate, which redirects to `/secret`.
pub(super) async fn https_server() -> SocketAddr {
    let own = rcgen::generate_simple_self_signed(["other".to_owned()]).unwrap();
    let key = own.signing_key.serialize_der().try_into().unwrap();
    let config =
        rustls::ServerConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![own.cert.der().clone()], key);
    let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(mut stream) = acceptor.accept(stream).await else {
                continue;
            };
            let status = if read_head(&mut stream).await.starts_with("GET /secret ") {
                "201 Created"
            } else {
                "302 Found\r\nLocation: https://pod/secret"
            };

            let response = format!("HTTP/1.1 {status}\r\nContent-Length: 6\r\n\r\nsecret");
            stream.write_all(response.as_bytes()).await.unwrap();
            drop(stream.shutdown().await);
        }
    });

    address
}

/// The whole answer for a client that checks no certificate. Empty without one.
pub(super) async fn https(site: &Site, path: &str) -> String {
    let mut curl = Command::new("curl");
    curl.args(["-sik", "--noproxy", "*", "--max-time", "20", "-H", "Host: pod"]);
    curl.arg(format!("https://{}{path}", site.inbound()));

    let output = tokio::task::spawn_blocking(move || curl.output()).await.unwrap();
    String::from_utf8(output.unwrap().stdout).unwrap()
}

async fn send_probe(site: &Site) -> TcpStream {
    let mut stream = TcpStream::connect(site.inbound()).await.unwrap();
    let request = format!("{OF_KUBELET}\r\nHost: pod\r\nX-Original-URL: /admin\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();

    stream
}

async fn read_head(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(in_time(stream.read_u8()).await.unwrap());
    }

    String::from_utf8(head).unwrap()
}
