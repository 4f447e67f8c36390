//! mTLS in front of a local application.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tombolo_proxy::transport::mtls::{ALPN, is_plain};
use tombolo_trust::{Permit, TrustState};
use tombolo_tunnel::LocalIdentity;
use tombolo_wire::{frame, v1};

use super::log;
use super::site::{Site, World, backend, exchange, in_time, name_of, retry, unused_address};
use crate::config::Mode;
use tombolo_proxy::inbound::UNIDENTIFIED_PER_SOURCE;

async fn plain(site: &Site) -> TcpStream {
    in_time(retry(|| TcpStream::connect(site.inbound()))).await
}

/// Connects like a sidecar.
pub(super) async fn mtls(site: &Site, identity: &LocalIdentity) -> std::io::Result<TlsStream<TcpStream>> {
    open(site, identity, &v1::Opening::default()).await
}

/// Connects, and sends `opening`. A refused caller may find the connection closed already.
pub(super) async fn open(
    site: &Site,
    identity: &LocalIdentity,
    opening: &v1::Opening,
) -> std::io::Result<TlsStream<TcpStream>> {
    let mut stream = handshake(site, identity, &[ALPN]).await?;

    stream.write_all(&frame::encode(opening).unwrap()).await?;
    stream.flush().await?;
    Ok(stream)
}

/// Connects again if a pause of this machine made the caller look like one that waits for the server.
async fn handshake(
    site: &Site,
    identity: &LocalIdentity,
    protocols: &[&[u8]],
) -> std::io::Result<TlsStream<TcpStream>> {
    let connector = TlsConnector::from(identity.client_tls(Permit::AnyMember, protocols));
    loop {
        let stream = plain(site).await;
        let connected = in_time(connector.connect(ServerName::from(site.inbound().ip()), stream)).await;
        if !connected.as_ref().is_err_and(is_plain) {
            return connected;
        }
    }
}

#[tokio::test]
async fn strict_mode_accepts_only_mtls() {
    let world = World::new();
    let site = Site::start_with(&world, Some((backend("application").await, Mode::Strict)));
    let mut stream = plain(&site).await;
    stream.write_all(b"hello\r\n").await.unwrap();
    // The caller may get a TLS alert, but nothing from the application.
    assert_ne!(name_of(&mut stream).await.as_deref(), Some("application"));
    let caller = stream.local_addr().unwrap().to_string();
    log::wait_for(&["flow not connected", "see `mode` of sidecar.inbound", &caller]).await;

    for caller in ["ns/shop/sa/other", "role/gateway"] {
        let mut stream = mtls(&site, &world.identity("home", caller)).await.unwrap();
        assert_eq!(name_of(&mut stream).await.as_deref(), Some("application"));
        assert_eq!(exchange(stream, b"hello").await.unwrap(), b"hello");
    }

    // Valid identities that are refused: of another clusterset, of another cluster (nothing is exported to
    // it), and of a role that is not a workload.
    for identity in [
        World::new().identity("home", "ns/shop/sa/other"),
        world.identity("gke", "ns/shop/sa/other"),
        world.identity("gke", "role/gateway"),
        world.identity("home", "role/dns"),
    ] {
        let name = match mtls(&site, &identity).await {
            Ok(mut stream) => name_of(&mut stream).await,
            Err(_) => None,
        };
        assert_eq!(name, None, "{}", identity.id());
    }
    site.wait_for_admin("/metrics", r#"inbound_connections_total{outcome="Mtls"} 2"#)
        .await;
    site.wait_for_admin("/metrics", r#"inbound_connections_total{outcome="Refused"} 5"#)
        .await;
}

#[tokio::test]
async fn a_caller_must_name_the_protocol() {
    let world = World::new();
    let site = Site::start_with(&world, Some((backend("application").await, Mode::Strict)));
    let identity = world.identity("home", "ns/shop/sa/other");

    let mut stream = handshake(&site, &identity, &[]).await.unwrap();
    // The sidecar may have closed the connection already.
    drop(
        stream
            .write_all(&frame::encode(&v1::Opening::default()).unwrap())
            .await,
    );

    assert_eq!(name_of(&mut stream).await, None);
}

#[tokio::test]
async fn only_gateways_may_name_another_caller() {
    let world = World::new();
    let site = Site::start_with(&world, Some((backend("application").await, Mode::Strict)));
    let caller = world.identity("gke", "ns/shop/sa/other").id().to_string();
    for (subject, source, answer) in [
        ("role/gateway", caller.clone(), Some("application")),
        ("role/gateway", "nobody".to_owned(), None),
        ("ns/shop/sa/other", caller, None),
    ] {
        let identity = world.identity("home", subject);
        let opening = v1::Opening {
            source,
            ..v1::Opening::default()
        };
        let name = match open(&site, &identity, &opening).await {
            Ok(mut stream) => name_of(&mut stream).await,
            Err(_) => None,
        };
        assert_eq!(name.as_deref(), answer, "{subject}");
    }
}

#[tokio::test]
async fn permissive_mode_accepts_mtls_and_plain_connections() {
    let world = World::new();
    let site = Site::start_with(&world, Some((backend("application").await, Mode::Permissive)));
    let mut stream = plain(&site).await;
    // The client sends nothing: in some protocols the server speaks first.
    assert_eq!(name_of(&mut stream).await.as_deref(), Some("application"));
    for head in [&b"hello\r\n"[..], b"\x16", b"\x16\x03\x01 not TLS", b""] {
        let mut stream = plain(&site).await;
        stream.write_all(head).await.unwrap();
        stream.shutdown().await.unwrap();
        assert_eq!(
            name_of(&mut stream).await.as_deref(),
            Some("application"),
            "{head:?}"
        );
        assert_eq!(exchange(stream, b"").await.unwrap(), head, "every byte arrives");
    }
    let mut stream = mtls(&site, &world.identity("home", "ns/shop/sa/other"))
        .await
        .unwrap();
    assert_eq!(name_of(&mut stream).await.as_deref(), Some("application"));
    assert_eq!(exchange(stream, b"hello").await.unwrap(), b"hello");
    // A caller that starts TLS must authenticate itself.
    let stranger = mtls(&site, &World::new().identity("home", "ns/shop/sa/other")).await;
    assert!(stranger.is_err());
}

#[tokio::test]
async fn random_bytes_do_not_disturb_other_callers() {
    let world = World::new();
    let mut rng = StdRng::seed_from_u64(7);
    for mode in [Mode::Strict, Mode::Permissive] {
        let site = Site::start_with(&world, Some((backend("application").await, mode)));
        for round in 0..50 {
            let mut bytes: Vec<u8> = (0..rng.random_range(1..2_000)).map(|_| rng.random()).collect();
            if round % 2 == 0 {
                // The start of a ClientHello.
                let len = bytes.len().min(6);
                bytes[..len].copy_from_slice(&[22, 3, 1, 2, 0, 1][..len]);
            }
            let stream = plain(&site).await;
            // Any result is fine, but the connection must end.
            drop(exchange(stream, &bytes).await);
        }
        let mut stream = mtls(&site, &world.identity("home", "ns/shop/sa/other"))
            .await
            .unwrap();
        assert_eq!(
            name_of(&mut stream).await.as_deref(),
            Some("application"),
            "{mode:?}"
        );
    }
}

#[tokio::test]
async fn callers_are_reset_if_the_application_is_down() {
    let world = World::new();
    let application = unused_address();
    let site = Site::start_with(&world, Some((application, Mode::Permissive)));
    let mut stream = plain(&site).await;
    stream.write_all(b"hello").await.unwrap();
    assert_eq!(name_of(&mut stream).await, None);
    site.wait_for_admin(
        "/metrics",
        r#"inbound_connections_total{outcome="TargetFailed"} 1"#,
    )
    .await;
    log::wait_for(&["flow not connected", &application.to_string()]).await;
}

#[tokio::test]
async fn connections_of_an_evicted_caller_are_closed() {
    let world = World::new();
    let site = Site::start_with(&world, Some((backend("application").await, Mode::Strict)));
    let gone = world.identity("home", "ns/shop/sa/other");
    let mut cut = mtls(&site, &gone).await.unwrap();
    let mut stays = mtls(&site, &world.identity("home", "ns/shop/sa/other"))
        .await
        .unwrap();
    for stream in [&mut cut, &mut stays] {
        assert_eq!(name_of(stream).await.as_deref(), Some("application"));
    }
    let evicted = tombolo_trust::cert::fingerprint(&gone.certs().load().chain()[1]).unwrap();
    let before = site.trust.load();
    let domain = before.trust_domain().clone();
    let roots = before.roots().to_vec();
    let trust = TrustState::new(domain, roots, [evicted].into(), before.revision() + 1).unwrap();
    site.trust.replace(trust).unwrap();
    assert!(
        in_time(cut.read_u8()).await.is_err(),
        "the connection ends without further data"
    );
    assert_eq!(exchange(stays, b"hello").await.unwrap(), b"hello");
    site.wait_for_admin("/metrics", r#"inbound_connections_total{outcome="Evicted"} 1"#)
        .await;
}

#[tokio::test]
async fn silent_connections_of_one_host_do_not_block_others() {
    let world = World::new();
    let site = Site::start_with(&world, Some((backend("application").await, Mode::Strict)));
    // Wait until the sidecar listens.
    drop(plain(&site).await);
    let mut silent = Vec::new();
    let refused = loop {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 66], 0).into()).unwrap();
        let connected = socket.connect(site.inbound()).await;
        if silent.len() < UNIDENTIFIED_PER_SOURCE {
            silent.push(connected.unwrap());
            continue;
        }
        // The reset may come before or after the connect succeeds.
        break match connected {
            Ok(mut stream) => stream.read(&mut [0]).await.unwrap_err(),
            Err(error) => error,
        };
    };
    assert_eq!(refused.kind(), std::io::ErrorKind::ConnectionReset);
    let caller = world.identity("home", "ns/shop/sa/other");
    let mut stream = mtls(&site, &caller).await.unwrap();
    assert_eq!(name_of(&mut stream).await.as_deref(), Some("application"));
    site.wait_for_admin("/metrics", r#"inbound_connections_total{outcome="Overloaded"} 1"#)
        .await;
}
