//! Start and shutdown.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_daemon::Seams;

use super::requests::server;
use super::site::{Site, World, backend, in_time, name_of};
use crate::config::Mode;

#[tokio::test]
async fn a_sidecar_is_live_at_once_and_ready_with_its_first_snapshot() {
    let site = Site::start(&World::new());
    assert!(site.admin("/livez").await.ends_with("alive\n"));
    site.wait_for_admin("/readyz", "snapshot: waiting").await;
    site.publish().await;
    site.wait_for_admin("/readyz", "\r\n\r\nready\n").await;
    assert!(
        site.admin("/state")
            .await
            .contains(r#""workload":"ns/shop/sa/client""#)
    );
}

#[tokio::test]
async fn a_drain_lets_flows_end_and_resets_the_rest() {
    let world = World::new();
    let local = backend("home").await;
    let mut site = Site::start_with(&world, Some((local, Mode::Permissive)));
    site.import("shop/checkout", 1, Protocol::Tcp, &[("home", &[local])]);
    site.publish().await;
    let mut ends = TcpStream::connect(site.listener(1)).await.unwrap();
    let mut stays = TcpStream::connect(site.listener(1)).await.unwrap();
    let mut inbound = TcpStream::connect(site.inbound()).await.unwrap();
    for stream in [&mut ends, &mut stays, &mut inbound] {
        assert_eq!(name_of(stream).await.as_deref(), Some("home"));
    }
    site.shutdown.begin(Seams::host().clock.now());
    let refused = async { while TcpStream::connect(site.listener(1)).await.is_ok() {} };
    in_time(refused).await;
    ends.write_all(b"last").await.unwrap();
    ends.shutdown().await.unwrap();
    let mut echoed = Vec::new();
    in_time(ends.read_to_end(&mut echoed)).await.unwrap();
    assert_eq!(echoed, b"last", "the flow ends normally");
    for mut stream in [stays, inbound] {
        let error = in_time(stream.read_u8()).await.unwrap_err();
        assert_eq!(
            error.kind(),
            std::io::ErrorKind::ConnectionReset,
            "the flow must not end normally"
        );
    }
    in_time(site.running).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_retired_proxy_closes_an_idle_connection_only_with_a_response() {
    const REQUEST: &[u8] = b"HEAD / HTTP/1.1\r\nhost: checkout\r\n\r\n";
    let (local, _) = server("home", 0).await;
    let mut site = Site::start(&World::new());
    site.import("shop/checkout", 1, Protocol::Tcp, &[("home", &[local])]);
    site.publish().await;

    let mut client = TcpStream::connect(site.listener(1)).await.unwrap();
    client.write_all(REQUEST).await.unwrap();
    let mut first = Vec::new();
    while !first.ends_with(b"\r\n\r\n") {
        first.push(in_time(client.read_u8()).await.unwrap());
    }

    site.shutdown
        .retire(Seams::host().clock.now() + Duration::from_secs(3600));
    in_time(async { while TcpStream::connect(site.listener(1)).await.is_ok() {} }).await;

    client.write_all(REQUEST).await.unwrap();
    let mut last = String::new();
    in_time(client.read_to_string(&mut last)).await.unwrap();
    assert!(
        last.starts_with("HTTP/1.1 200") && last.to_lowercase().contains("connection: close"),
        "{last}"
    );
    drop(client);
    in_time(site.running).await.unwrap().unwrap();
}

#[tokio::test]
async fn an_admin_address_in_use_is_an_error() {
    let site = Site::start(&World::new());
    assert!(site.admin("/livez").await.contains("alive"));
    // A second sidecar with the same admin address.
    let error = site.again(&World::new()).await.unwrap_err();
    assert!(
        error
            .to_string()
            .contains("sidecar.admin: address already in use"),
        "{error}"
    );
}
