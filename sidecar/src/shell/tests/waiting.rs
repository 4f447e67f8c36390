//! HTTP/1 connections on which the client sends nothing, or too little. The tests move the clock of the runtime.

use std::time::Duration;

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{advance, timeout};
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_daemon::seam::clock::{Clock, HostClock};
use tombolo_traffic::Kind;

use super::requests::{route, server};
use super::site::{PORT, Remote, Site, World, in_time};

const MINUTE: Duration = Duration::from_secs(60);

/// Time in which the sidecar can react to a step of the clock.
const REACTION: Duration = Duration::from_millis(50);

/// A connection to a service that has a route, after its first request.
async fn used_connection() -> (Site, TcpStream) {
    let mut site = Site::start(&World::new());
    let (backend, _) = server("checkout", 0).await;
    site.import("shop/checkout", 1, Protocol::Tcp, &[("home", &[backend])]);
    let rules = json!([{ "backendRefs": [{ "name": "checkout", "port": PORT }] }]);
    site.policy(Kind::HttpRoute, "a", route(rules));
    site.publish().await;
    let mut stream = in_time(TcpStream::connect(site.listener(1))).await.unwrap();
    request(&mut stream).await;
    (site, stream)
}

/// Sends a request that must succeed. Its response has no body.
async fn request(stream: &mut TcpStream) {
    let request = b"HEAD / HTTP/1.1\r\nHost: checkout.shop\r\n\r\n";
    stream.write_all(request).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(in_time(stream.read_u8()).await.unwrap());
    }
    let head = String::from_utf8(head).unwrap();
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
}

/// Moves the clock in steps until the sidecar ends the connection. Returns what it sent, and after which time.
async fn await_end(stream: &mut TcpStream, step: Duration, limit: Duration) -> (String, Duration) {
    let began = HostClock.now();
    while timeout(REACTION, stream.peek(&mut [0])).await.is_err() {
        assert!(HostClock.now() < began + limit, "the connection is still open");
        advance(step).await;
    }
    let took = HostClock.now() - began;
    let mut sent = String::new();
    in_time(stream.read_to_string(&mut sent)).await.unwrap();
    (sent, took)
}

#[tokio::test]
async fn a_connection_ends_an_hour_after_its_last_request() {
    let (_site, mut stream) = used_connection().await;
    for _ in 0..2 {
        advance(50 * MINUTE).await;
        request(&mut stream).await;
    }
    let (sent, took) = await_end(&mut stream, 3 * MINUTE, 68 * MINUTE).await;
    assert_eq!(sent, "");
    assert!(took > 60 * MINUTE, "{took:?}");
}

#[tokio::test]
async fn an_unfinished_head_is_refused_after_a_minute() {
    let (_site, mut stream) = used_connection().await;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: check").await.unwrap();
    let (sent, took) = await_end(&mut stream, MINUTE / 20, MINUTE * 5 / 4).await;
    assert!(sent.starts_with("HTTP/1.1 408"), "{sent}");
    assert!(took > MINUTE, "{took:?}");
}

/// The pause is the input here: it tells a client that gives up from one that only ends its side.
#[tokio::test]
async fn a_request_is_cancelled_if_its_client_gives_up_before_there_is_a_connection() {
    let world = World::new();
    let mut gke = Remote::start(&world, "gke", None).await;
    gke.endpoint.set_cut([].into(), true);

    let mut site = Site::start(&world);
    site.member("gke", &[gke.address]);
    site.import(
        "shop/checkout",
        1,
        Protocol::Tcp,
        &[("gke", &["10.0.0.7:80".parse().unwrap()])],
    );
    site.publish().await;

    let post = async || {
        let mut stream = in_time(TcpStream::connect(site.listener(1))).await.unwrap();
        stream
            .write_all(b"POST / HTTP/1.1\r\nHost: checkout.shop\r\nContent-Length: 2\r\n\r\n{}")
            .await
            .unwrap();
        stream
    };
    let mut patient = post().await;
    patient.shutdown().await.unwrap();
    let mut impatient = post().await;

    assert!(
        timeout(Duration::from_secs(2), impatient.read_u8())
            .await
            .is_err()
    );
    impatient.shutdown().await.unwrap();
    assert!(in_time(impatient.read_u8()).await.is_err(), "it gets no answer");

    gke.endpoint.set_cut([].into(), false);
    let mut header = in_time(gke.headers.recv()).await.unwrap();
    if !header.is_http1 {
        // The connection with which `publish` checks the listener has waited for the tunnel too.
        header = in_time(gke.headers.recv()).await.unwrap();
    }
    assert_eq!(header.client, patient.local_addr().unwrap());
}
