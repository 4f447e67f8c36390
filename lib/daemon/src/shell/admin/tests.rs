use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::Counter;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::Instant;

use super::*;
use crate::ready::Blocker;
use crate::seam::clock::HostClock;
use crate::seam::net::{HostNetwork, Network};
use tombolo_test_seams::count_only_idle_time;

struct TestServer {
    address: SocketAddr,
    blocker: Blocker,
    shutdown: Shutdown,
    _server: JoinSet<TaskResult>,
}

async fn start() -> TestServer {
    count_only_idle_time();

    let readiness = Readiness::new();
    let blocker = readiness.block("broker-watch");
    let shutdown = Shutdown::new(Duration::from_secs(1));
    let mut registry = Registry::default();
    let flows = Counter::<u64, AtomicU64>::default();
    flows.inc_by(3);
    registry.register("flows", "Flows forwarded", flows);
    let admin = Admin {
        readiness,
        shutdown: shutdown.clone(),
        registry: Arc::new(registry),
        state: Arc::new(|| serde_json::json!({ "clusters": 2 })),
    };
    let listener = HostNetwork.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut tasks = JoinSet::new();
    tasks.spawn(serve(
        listener,
        admin.router(Arc::new(HostClock)),
        Arc::new(HostClock),
    ));
    TestServer {
        address,
        blocker,
        shutdown,
        _server: tasks,
    }
}

impl TestServer {
    /// Sends `request` unchanged and returns the whole response.
    async fn send(&self, request: &str) -> String {
        let mut stream = HostNetwork.dial(self.address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    }

    async fn check(&self, path: &str, status: u16, body: &str) {
        let answer = self
            .send(&format!(
                "GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n"
            ))
            .await;
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status} ")),
            "{path}: {answer}"
        );
        assert!(answer.ends_with(&format!("\r\n\r\n{body}")), "{path}: {answer}");
    }
}

#[tokio::test]
async fn probes_follow_readiness_and_drain() {
    let server = start().await;
    server.check("/livez", 200, "alive\n").await;
    server.check("/readyz", 503, "broker-watch: waiting\n").await;
    server.blocker.mark_ready();
    server.check("/readyz", 200, "ready\n").await;
    server.blocker.mark_unready("lost the leader");
    server
        .check("/readyz", 503, "broker-watch: lost the leader\n")
        .await;
    server.blocker.mark_ready();
    server.shutdown.begin(Instant::now());
    server.check("/readyz", 503, "draining\n").await;
    server.check("/livez", 200, "alive\n").await;
}

#[tokio::test]
async fn metrics_are_openmetrics_and_state_is_json() {
    let server = start().await;
    let metrics = "# HELP flows Flows forwarded.\n# TYPE flows counter\nflows_total 3\n# EOF\n";
    server.check("/metrics", 200, metrics).await;
    let head = server
        .send("HEAD /metrics HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")
        .await;
    assert!(
        head.contains("content-type: application/openmetrics-text; version=1.0.0; charset=utf-8\r\n"),
        "{head}"
    );
    server.check("/state", 200, r#"{"clusters":2}"#).await;
    server.check("/nothing", 404, "").await;
}

#[tokio::test]
async fn only_get_and_head_without_a_body_are_accepted() {
    let server = start().await;
    let table = [
        (
            "POST /state HTTP/1.1\r\nhost: x\r\ncontent-length: 0\r\n\r\n",
            "HTTP/1.1 405 ",
        ),
        ("DELETE /state HTTP/1.1\r\nhost: x\r\n\r\n", "HTTP/1.1 405 "),
        (
            "GET /state HTTP/1.1\r\nhost: x\r\ncontent-length: 1000000\r\n\r\n",
            "HTTP/1.1 413 ",
        ),
        (
            "GET /state HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n",
            "HTTP/1.1 413 ",
        ),
        ("nonsense\r\n\r\n", "HTTP/1.1 400 "),
    ];
    for (request, status) in table {
        let answer = server.send(request).await;
        assert!(answer.starts_with(status), "{request:?}: {answer}");
    }
    let long = format!("GET /{} HTTP/1.1\r\n\r\n", "x".repeat(2 * BUFFER_BYTES));
    let answer = server.send(&long).await;
    assert!(answer.starts_with("HTTP/1.1 4"), "{answer}");
}

/// Connects from `source`, a loopback address.
async fn dial_from(source: [u8; 4], address: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((source, 0).into()).unwrap();
    socket.connect(address).await.unwrap()
}

#[tokio::test]
async fn silent_clients_of_one_host_do_not_block_others_and_time_out() {
    let server = start().await;
    let silent_host = [127, 0, 0, 66];
    let mut silent = Vec::new();
    for _ in 0..CONNECTIONS_PER_SOURCE {
        let mut stream = dial_from(silent_host, server.address).await;
        stream
            .write_all(b"GET /livez HTTP/1.1\r\nx-drip: ")
            .await
            .unwrap();
        silent.push(stream);
    }
    // Another connection of that host is reset at once. A probe from another host is answered at once.
    let mut more = dial_from(silent_host, server.address).await;
    let refused = more.read(&mut [0]).await.unwrap_err();
    assert_eq!(refused.kind(), std::io::ErrorKind::ConnectionReset);
    let start = Instant::now();
    server.check("/livez", 200, "alive\n").await;
    assert!(start.elapsed() < HEADER_TIMEOUT / 2, "{:?}", start.elapsed());
    // The silent connections time out, and that host is served again.
    for mut stream in silent {
        let mut rest = Vec::new();
        let ended = tokio::time::timeout(3 * HEADER_TIMEOUT, stream.read_to_end(&mut rest)).await;
        drop(ended.expect("a silent connection must time out"));
    }
    let mut again = dial_from(silent_host, server.address).await;
    again
        .write_all(b"GET /livez HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")
        .await
        .unwrap();
    let mut answer = String::new();
    again.read_to_string(&mut answer).await.unwrap();
    assert!(answer.ends_with("alive\n"), "{answer}");
}

#[tokio::test]
async fn an_idle_connection_is_closed() {
    let server = start().await;
    let mut stream = dial_from([127, 0, 0, 1], server.address).await;
    stream
        .write_all(b"GET /livez HTTP/1.1\r\nhost: x\r\n\r\n")
        .await
        .unwrap();
    let mut answer = Vec::new();
    let ended = tokio::time::timeout(3 * HEADER_TIMEOUT, stream.read_to_end(&mut answer)).await;
    ended.expect("an idle connection must time out").unwrap();
    assert!(answer.ends_with(b"alive\n"));
}
