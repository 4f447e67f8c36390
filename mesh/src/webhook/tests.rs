use std::path::Path;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use tombolo_test_seams::count_only_idle_time;

use super::*;

const NAME: &str = "tombolo-mesh.tombolo-system.svc";

/// A running webhook.
struct Stage {
    address: SocketAddr,
    directory: tempfile::TempDir,
    trusted: RootCertStore,
    shutdown: Shutdown,
    server: tokio::task::JoinHandle<()>,
}

impl Stage {
    async fn set() -> Self {
        count_only_idle_time();

        let directory = tempfile::tempdir().unwrap();
        let trusted = write_certificate(directory.path());
        let seams = Seams::host();
        let listener = seams
            .network
            .listen("127.0.0.1:0".parse().unwrap())
            .await
            .unwrap();
        let address = listener.local_addr().unwrap();
        let section = Section {
            listen: address,
            certificate: directory.path().to_owned(),
            service: ServiceKey::parse("tombolo-system/tombolo-mesh").unwrap(),
            image: "tombolo:test".to_owned(),
            image_pull_policy: "Always".to_owned(),
            cpu: "10m".to_owned(),
            memory: "32Mi".to_owned(),
            cpu_limit: String::new(),
            memory_limit: String::new(),
            node_agent: false,
        };
        let shutdown = Shutdown::new(Duration::from_secs(10));
        let settings: Settings = Box::new(|| Some("settings".to_owned()));
        let server = tokio::spawn(serve(listener, section, settings, seams, shutdown.clone()));
        Self {
            address,
            directory,
            trusted,
            shutdown,
            server,
        }
    }

    async fn connect(&self) -> io::Result<TlsStream<TcpStream>> {
        let config = ClientConfig::builder_with_provider(
            tokio_rustls::rustls::crypto::aws_lc_rs::default_provider().into(),
        )
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(self.trusted.clone())
        .with_no_client_auth();
        let stream = TcpStream::connect(self.address).await?;
        let name = ServerName::try_from(NAME).unwrap();
        TlsConnector::from(Arc::new(config)).connect(name, stream).await
    }

    /// The status and the body of the answer to `head` and `body`. The connection ends after it.
    async fn ask(&self, head: &str, body: &str) -> (u16, String) {
        let mut stream = self.connect().await.unwrap();
        let request = format!("{head}\r\nHost: {NAME}\r\nConnection: close\r\n\r\n{body}");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        // The server may close the connection before it has read the body.
        let _ = stream.read_to_end(&mut answer).await;
        let answer = String::from_utf8(answer).unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        (head[9..12].parse().unwrap(), body.to_owned())
    }
}

/// Writes a new certificate, and returns the only one that clients then trust.
fn write_certificate(directory: &Path) -> RootCertStore {
    let made = rcgen::generate_simple_self_signed([NAME.to_owned()]).unwrap();
    std::fs::write(directory.join("tls.crt"), made.cert.pem()).unwrap();
    std::fs::write(directory.join("tls.key"), made.signing_key.serialize_pem()).unwrap();
    let mut trusted = RootCertStore::empty();
    trusted.add(made.cert.der().clone()).unwrap();
    trusted
}

fn review() -> String {
    json!({ "request": { "uid": "7", "object": { "spec": { "containers": [] } } } }).to_string()
}

fn post(length: usize) -> String {
    format!("POST {PATH}?timeout=5s HTTP/1.1\r\nContent-Length: {length}")
}

#[tokio::test]
async fn only_reviews_of_limited_size_are_answered() {
    let stage = Stage::set().await;
    let review = review();
    let (status, answer) = stage.ask(&post(review.len()), &review).await;
    let answer: Value = serde_json::from_str(&answer).unwrap();
    assert_eq!(
        (status, &answer["response"]["patchType"]),
        (200, &json!("JSONPatch"))
    );
    let too_large = usize::try_from(REVIEW_MAX).unwrap() + 1;
    for (head, body, expected) in [
        ("GET /pods HTTP/1.1".to_owned(), "", 404),
        ("POST /other HTTP/1.1\r\nContent-Length: 2".to_owned(), "{}", 404),
        (post(2), "{}", 400),
        (post(too_large), "", 413),
        (
            format!("POST {PATH} HTTP/1.1\r\nTransfer-Encoding: chunked"),
            "0\r\n\r\n",
            413,
        ),
    ] {
        assert_eq!(stage.ask(&head, body).await.0, expected, "{head}");
    }
}

#[tokio::test]
async fn slow_requests_time_out() {
    let stage = Stage::set().await;
    assert_eq!(stage.ask(&post(100), "{").await.0, 408);
}

#[tokio::test]
async fn a_new_certificate_is_used_without_a_restart() {
    let mut stage = Stage::set().await;
    stage.connect().await.unwrap();
    let newer = write_certificate(stage.directory.path());
    stage
        .connect()
        .await
        .expect_err("the client still trusts the old one");
    stage.trusted = newer;
    stage.connect().await.unwrap();
}

#[tokio::test]
async fn silent_connections_of_one_host_do_not_block_others() {
    let stage = Stage::set().await;
    let dial = async || {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.66:0".parse().unwrap()).unwrap();
        socket.connect(stage.address).await.unwrap()
    };
    let mut silent = Vec::new();
    for _ in 0..CONNECTIONS_PER_SOURCE {
        silent.push(dial().await);
    }
    let refused = dial().await.read(&mut [0]).await.unwrap_err();
    assert_eq!(refused.kind(), io::ErrorKind::ConnectionReset);
    let review = review();
    assert_eq!(stage.ask(&post(review.len()), &review).await.0, 200);
}

/// During a rollout, the API server may connect to a pod that already ends.
#[tokio::test]
async fn new_connections_are_accepted_for_a_while_after_the_drain_began() {
    let stage = Stage::set().await;
    let idle = stage.connect().await.unwrap();
    stage.shutdown.begin(Instant::now());
    stage.connect().await.unwrap();
    let started = Instant::now();
    stage.server.await.unwrap();
    assert!(
        started.elapsed() < LAMEDUCK + HANDSHAKE_TIMEOUT,
        "idle connections are closed"
    );
    drop(idle);
}
