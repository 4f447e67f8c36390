//! Tests of the whole server on real sockets.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::RecordType;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, timeout};
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::operations::drill::{Drill, DrillId, DrillKind};
use tombolo_clusterset::peers::reachability::LinkState;
use tombolo_clusterset::{Label, Locality};
use tombolo_daemon::seam::Seams;
use tombolo_daemon::shutdown::Shutdown;
use tombolo_dns::{Config, Section};
use tombolo_wire::convert::LinkReport;
use tombolo_wire::local::{ClusterSite, FileLayout, LinkTable, RunningDrill};

use crate::answers::query;
use crate::fixture::{EKS, GKE, HERE, id, import, port, shop, snapshot};
use crate::lookup::lookup;
use crate::running::*;
use crate::upstreams::upstream;

const CHECKOUT: &str = "checkout.shop.svc.clusterset.local.";
const LEDGER: &str = "ledger.shop.svc.clusterset.local.";

#[tokio::test]
async fn server_starts_without_agent_and_follows_its_snapshots() {
    let server = Server::start(None, |_| {}).await;
    server
        .until(|| async { server.lookup(CHECKOUT, RecordType::A).await.rcode == ResponseCode::ServFail })
        .await;
    assert!(server.http("/readyz").await.contains("snapshot: waiting"));
    assert!(server.http("/livez").await.starts_with("HTTP/1.1 200"));
    server.snapshots.send_replace(Some(Arc::new(shop())));
    server
        .until(|| async { server.http("/readyz").await.starts_with("HTTP/1.1 200") })
        .await;
    assert_eq!(server.addresses(CHECKOUT).await, ["127.11.64.1"]);
    assert_eq!(
        server.addresses(LEDGER).await,
        ["10.1.0.1", "10.2.0.1", "10.2.0.7"]
    );
    let report = LinkReport {
        load: Default::default(),
        reset_after: Duration::from_secs(5),
        relay: None,
        cluster: id(EKS),
        state: LinkState::Suspect,
        rtt: None,
        transport: String::new(),
        peer: String::new(),
        reversed: false,
        reason: "no answer to pings".to_owned(),
    };
    server
        .links
        .send_replace(Arc::new(LinkTable::from([(id(EKS), report)])));
    server
        .until(|| async { server.addresses(LEDGER).await == ["10.1.0.1"] })
        .await;
    server.snapshots.send_replace(Some(Arc::new(snapshot([]))));
    server
        .until(|| async { server.lookup(CHECKOUT, RecordType::A).await.rcode == ResponseCode::NXDomain })
        .await;
    let metrics = server.http("/metrics").await;
    for line in [
        "tombolo_build_info{role=\"dns\",cluster=\"aks-westeurope\",",
        "tombolo_dns_zone_records 0",
        "tombolo_dns_queries_total{transport=\"Udp\",type=\"A\",rcode=\"ServFail\"}",
    ] {
        assert!(metrics.contains(line), "{line} is not in\n{metrics}");
    }
    assert!(server.http("/state").await.contains("\"loaded\":true"));
    server.stop().await;
}

#[tokio::test]
async fn truncated_answer_is_complete_over_tcp() {
    let server = Server::ready(|_| {}).await;
    let addresses: Vec<String> = (0..200_u8).map(|n| format!("10.2.0.{n}")).collect();
    let texts: Vec<&str> = addresses.iter().map(String::as_str).collect();
    let large = snapshot([import(
        "shop/ledger",
        &[],
        &[port("http", Protocol::Tcp, 80)],
        &[(EKS, &texts)],
    )]);
    server.snapshots.send_replace(Some(Arc::new(large)));
    server
        .until(|| async { server.addresses(LEDGER).await.len() == 200 })
        .await;
    assert_eq!(
        server
            .lookup("_http._tcp.ledger.shop.svc.clusterset.local.", RecordType::SRV)
            .await
            .answers
            .len(),
        200
    );
    let socket = server.udp().await;
    socket
        .send(&query(LEDGER, RecordType::A).to_vec().unwrap())
        .await
        .unwrap();
    let mut buffer = [0; 4096];
    let length = socket.recv(&mut buffer).await.unwrap();
    assert!(length <= 512);
    assert!(Message::from_vec(&buffer[..length]).unwrap().metadata.truncation);
    server.stop().await;
}

#[tokio::test]
async fn one_connection_carries_many_queries() {
    let server = Server::ready(|_| {}).await;
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    let mut sent = Vec::new();
    for n in 0..100_u16 {
        let mut message = query(CHECKOUT, RecordType::A);
        message.metadata.id = n;
        sent.extend(framed(&message.to_vec().unwrap()));
    }
    stream.write_all(&sent).await.unwrap();
    for n in 0..100 {
        let answer = read_framed(&mut stream).await;
        assert_eq!((answer.metadata.id, answer.answers.len()), (n, 1));
    }
    // One octet at a time.
    for octet in framed(&query(CHECKOUT, RecordType::A).to_vec().unwrap()) {
        stream.write_all(&[octet]).await.unwrap();
    }
    // After a half-close, pending queries are still answered.
    stream.shutdown().await.unwrap();
    assert_eq!(read_framed(&mut stream).await.answers.len(), 1);
    assert_eq!(stream.read(&mut [0; 1]).await.unwrap(), 0);
    server.stop().await;
}

#[tokio::test]
async fn random_input_on_both_sockets_is_harmless() {
    let server = Server::ready(|_| {}).await;
    let mut rng = StdRng::seed_from_u64(11);
    let socket = server.udp().await;
    let valid = query(CHECKOUT, RecordType::A).to_vec().unwrap();
    for n in 0..2_000 {
        let mut octets = vec![0; rng.random_range(0..3_000)];
        rng.fill(&mut octets[..]);
        if n % 2 == 0 {
            octets.splice(..0, valid[..rng.random_range(0..valid.len())].iter().copied());
        }
        socket.send(&octets).await.unwrap();

        // The kernel would drop what does not fit into the server's buffer.
        if n % 20 == 19 {
            until_processed(&socket).await;
        }
    }
    for _ in 0..100 {
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        let mut octets = vec![0; rng.random_range(0..3_000)];
        rng.fill(&mut octets[..]);
        // The server may close before it has read everything.
        let _ = stream.write_all(&octets).await;
    }
    // A message longer than its data, one that is too short, and an empty connection. Other clients are still served.
    let mut held = Vec::new();
    for prefix in [&b"\xff\xff\x00"[..], b"\x00", b""] {
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        stream.write_all(prefix).await.unwrap();
        held.push(stream);
    }
    let mut short = TcpStream::connect(server.address).await.unwrap();
    short.write_all(b"\x00\x05hello").await.unwrap();
    let ended = timeout(PATIENCE, short.read(&mut [0; 1]))
        .await
        .expect("closed in time");
    assert!(matches!(ended, Ok(0) | Err(_)));
    assert_eq!(server.addresses(CHECKOUT).await, ["127.11.64.1"]);
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    stream.write_all(&framed(&valid)).await.unwrap();
    assert_eq!(read_framed(&mut stream).await.answers.len(), 1);
    server.stop().await;
}

/// Waits until the server has processed all datagrams of `socket`, and discards their answers.
async fn until_processed(socket: &UdpSocket) {
    let mut last = query(CHECKOUT, RecordType::A);
    last.metadata.id = 7;
    socket.send(&last.to_vec().unwrap()).await.unwrap();

    while receive(socket).await.metadata.id != last.metadata.id {}
}

#[tokio::test]
async fn drill_silences_only_clusterset_names_and_keeps_connections() {
    let upstream = upstream().await;
    let server = Server::ready(|section| section.upstreams = vec![upstream]).await;
    let socket = server.udp().await;
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    let drill = Drill {
        id: DrillId(1),
        kind: DrillKind::ClusterDown,
        target: id(HERE),
        from: id(GKE),
        service: "shop/checkout".parse().unwrap(),
        port: None,
        http_get: None,
        rate_per_second: 100,
        baseline: Duration::ZERO,
        duration: Duration::from_secs(600),
        recovery: Duration::ZERO,
        real: false,
    };
    server.drills.send_replace(Some(RunningDrill {
        drill,
        began: Instant::now(),
        sends_traffic: true,
    }));
    server
        .until(|| async { server.http("/state").await.contains("\"silenced_by_drill\":true") })
        .await;
    ask_both(&socket, &mut stream, 1, CHECKOUT).await;
    ask_both(&socket, &mut stream, 2, "example.com.").await;
    assert_eq!(next_ids(&socket, &mut stream).await, [2, 2]);
    server.drills.send_replace(None);
    server
        .until(|| async {
            server
                .http("/state")
                .await
                .contains("\"silenced_by_drill\":false")
        })
        .await;
    // The queries of one client are processed in order. If the first one were answered, its answer would arrive before this one.
    ask_both(&socket, &mut stream, 3, CHECKOUT).await;
    assert_eq!(next_ids(&socket, &mut stream).await, [3, 3]);
    server.stop().await;
}

/// Queries the address of `name` over UDP and TCP.
async fn ask_both(socket: &UdpSocket, stream: &mut TcpStream, id: u16, name: &str) {
    let mut message = query(name, RecordType::A);
    message.metadata.id = id;
    let packet = message.to_vec().unwrap();
    socket.send(&packet).await.unwrap();
    stream.write_all(&framed(&packet)).await.unwrap();
}

/// Returns the ids of the next answers over UDP and TCP.
async fn next_ids(socket: &UdpSocket, stream: &mut TcpStream) -> [u16; 2] {
    [receive(socket).await, read_framed(stream).await].map(|answer| answer.metadata.id)
}

#[tokio::test]
async fn flood_is_rate_limited() {
    let server = Server::ready(|section| {
        (
            section.answers_per_second,
            section.limit_loopback,
            section.udp_threads,
        ) = (1, true, Some(1));
    })
    .await;
    let socket = server.udp().await;
    let packet = query(CHECKOUT, RecordType::A).to_vec().unwrap();
    // The threads for UDP have the real clock.
    let began = std::time::Instant::now();
    for _ in 0..20 {
        socket.send(&packet).await.unwrap();
    }
    const ANSWERED: &str = "tombolo_dns_queries_total{transport=\"Udp\",type=\"A\",rcode=\"NoError\"}";
    const SLIPPED: &str = "tombolo_dns_rate_limit_slipped_total";
    const DROPPED: &str = "tombolo_dns_rate_limit_dropped_total";
    let counts = || async {
        let metrics = server.http("/metrics").await;
        [ANSWERED, SLIPPED, DROPPED].map(|name| {
            let value = metrics.lines().find_map(|line| line.strip_prefix(name));
            value.expect(name).trim().parse::<u64>().unwrap()
        })
    };
    server
        .until(|| async { counts().await.iter().sum::<u64>() == 20 })
        .await;
    let [answered, slipped, dropped] = counts().await;
    // The limit is one answer per second and a burst of two.
    assert!(
        answered >= 2 && answered <= 3 + began.elapsed().as_secs(),
        "{answered} answers"
    );
    assert!(
        slipped <= dropped && dropped <= slipped + 1,
        "{slipped} cut, {dropped} dropped"
    );
    let mut whole = 0;
    let mut cut = 0;
    let mut buffer = [0; 512];
    while whole + cut < answered + slipped {
        let length = timeout(PATIENCE, socket.recv(&mut buffer))
            .await
            .expect("an answer in time")
            .unwrap();
        let answer = Message::from_vec(&buffer[..length]).unwrap();
        assert_eq!(answer.metadata.response_code, ResponseCode::NoError);
        if answer.metadata.truncation {
            assert!(answer.answers.is_empty() && length <= packet.len());
            cut += 1;
        } else {
            whole += 1;
        }
    }
    assert_eq!((whole, cut), (answered, slipped));
    server.stop().await;
}

#[tokio::test]
async fn port_in_use_is_reported_with_address_and_section() {
    let server = Server::ready(|_| {}).await;
    let other = own_address();
    let section: Section = toml::from_str(&format!(
        "listen = \"{}\"\nadmin = \"{other}:7432\"",
        server.address
    ))
    .unwrap();
    let site = ClusterSite {
        cluster: id(HERE),
        locality: Locality::default(),
        network: Label::parse(HERE).unwrap(),
        data_dir: PathBuf::from("/nonexistent"),
    };
    let error = {
        let config = Config {
            site,
            section,
            service_ips: Vec::new(),
            layout: FileLayout::Shared,
        };
        tombolo_dns::run(config, Seams::host(), Shutdown::new(PATIENCE))
    }
    .await
    .unwrap_err();
    let text = error.to_string();
    assert!(
        text.contains(&server.address.to_string()) && text.contains("in use") && text.contains("[dns]"),
        "{text}"
    );
    server.stop().await;
    assert!(
        toml::from_str::<Section>("listen = \"127.0.0.1:1\"\nadmin = \"127.0.0.1:2\"\nupstream = []")
            .is_err()
    );
}

/// A server that listens on the wildcard address `any`, and its port.
async fn on_wildcard_address(any: &str) -> (Server, u16) {
    let server = Server::ready(|section| section.listen = any.parse().unwrap()).await;
    let state = server.http("/state").await;
    let (_, state) = state.split_once("\r\n\r\n").unwrap();
    let state: serde_json::Value = serde_json::from_str(state).unwrap();
    let listen: SocketAddr = state["listen"].as_str().unwrap().parse().unwrap();
    (server, listen.port())
}

#[tokio::test]
async fn wildcard_server_answers_from_the_queried_address() {
    check_wildcard_server("0.0.0.0:0", &["127.20.1.1"]).await;
}

#[tokio::test]
#[ignore = "needs IPv6; `make system` runs it"]
async fn wildcard_server_of_both_families_answers_from_the_queried_address() {
    check_wildcard_server("[::]:0", &["127.20.1.1", "::1"]).await;
}

/// A server that listens on `any` must answer at each of the addresses `asked`.
async fn check_wildcard_server(any: &str, asked: &[&str]) {
    let (server, port) = on_wildcard_address(any).await;
    for asked in asked {
        let asked = SocketAddr::new(asked.parse().unwrap(), port);
        // A connected socket receives from no other address. Many queries at once are answered in one batch.
        let client = UdpSocket::bind(match asked {
            SocketAddr::V4(_) => "127.20.2.2:0",
            SocketAddr::V6(_) => "[::1]:0",
        })
        .await
        .unwrap();
        client.connect(asked).await.unwrap();
        for id in 0..40 {
            let mut question = query(CHECKOUT, RecordType::A);
            question.metadata.id = id;
            client.send(&question.to_vec().unwrap()).await.unwrap();
        }
        let mut buffer = [0; 1_500];
        for _ in 0..40 {
            let length = timeout(PATIENCE, client.recv(&mut buffer))
                .await
                .expect(any)
                .unwrap();
            let answer = Message::from_vec(&buffer[..length]).unwrap();
            assert_eq!(answer.answers.len(), 1, "{any} {asked}");
        }
        let over_tcp = lookup(asked, CHECKOUT, RecordType::A).await;
        assert_eq!(over_tcp.answers.len(), 1);
    }
    let own = SocketAddr::new("127.20.1.1".parse().unwrap(), port);
    let name = lookup(own, "ns.dns.clusterset.local.", RecordType::A).await;
    assert!(
        matches!(&name.answers[..], [record] if record.contains(&SERVICE_IP.to_string())),
        "{name:?}"
    );
    server.shutdown.begin(Instant::now());
    server.task.await.unwrap().unwrap();
}

#[tokio::test]
async fn server_still_answers_but_is_not_ready_during_lameduck() {
    let server = Server::ready(|section| section.lameduck_seconds = 2).await;
    let began = Instant::now();
    server.shutdown.begin(began);
    server
        .until(|| async { server.http("/readyz").await.starts_with("HTTP/1.1 503") })
        .await;
    assert_eq!(server.addresses(CHECKOUT).await.len(), 1);
    timeout(PATIENCE, server.task)
        .await
        .expect("it ends")
        .unwrap()
        .unwrap();
    assert!(began.elapsed() >= Duration::from_secs(2));
}
