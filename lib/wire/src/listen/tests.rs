//! Tests of a listener on loopback, with low limits.

use std::collections::BTreeSet;
use std::time::SystemTime;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream as ClientStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_stream::StreamExt;
use tombolo_clusterset::ClusterId;
use tombolo_daemon::Seams;
use tombolo_daemon::seam::net::{HostNetwork, Network};
use tombolo_test_seams::{PausedClock, count_only_idle_time};
use tombolo_trust::{
    CertStore, Identity, Intermediate, OperatorName, Permit, Role, Root, Serial, TrustState, TrustStore,
    WallClock, client_config, new_key_and_csr, pinned_client_config, server_config_optional_client,
};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// Low limits.
fn low_limits() -> Limits {
    Limits {
        connections: 8,
        connections_per_source: 4,
        connections_per_identity: 2,
        handshakes: 4,
        handshakes_per_source: 2,
        handshake_timeout: TIMEOUT,
        anonymous: 2,
        anonymous_per_source: 1,
        anonymous_lifetime: TIMEOUT,
        authenticated_lifetime: None,
    }
}

/// A listener, and the callers that it admitted.
struct Bench {
    seams: Seams,
    root: Root,
    trust: Arc<TrustStore>,
    address: SocketAddr,
    counters: Counters,
    admitted: mpsc::UnboundedReceiver<Caller>,
    _tasks: JoinSet<()>,
}

impl Bench {
    async fn new(limits: Limits) -> Self {
        count_only_idle_time();
        let seams = Seams {
            clock: Arc::new(PausedClock::new(SystemTime::now())),
            ..Seams::host()
        };

        let root = Root::create("demo", serial(), seams.clock.wall()).unwrap();
        let roots = vec![root.cert().clone()];
        let state = TrustState::new(root.trust_domain().clone(), roots, BTreeSet::new(), 1);
        let trust = TrustStore::with_clock(state.unwrap(), WallClock::new(seams.wall()));
        let certs = CertStore::new(identity(&root, SpiffeId::broker(root.trust_domain().clone(), 1)));
        let tls =
            server_config_optional_client(Arc::clone(&trust), certs, Permit::agent_or_operator(), &[b"h2"]);
        let listener = HostNetwork.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let address = listener.local_addr().unwrap();
        let counters = Counters::default();
        let shutdown = Shutdown::new(Duration::from_secs(1));
        let clock = Arc::clone(&seams.clock);
        let (mut connections, accept) = incoming(listener, tls, limits, counters.clone(), clock, shutdown);
        let (sender, admitted) = mpsc::unbounded_channel();
        let mut tasks = JoinSet::new();
        tasks.spawn(accept);
        // Reads each connection until its end, like a server.
        tasks.spawn(async move {
            while let Some(connection) = connections.next().await {
                let mut connection = connection.unwrap();
                drop(sender.send(connection.connect_info()));
                tokio::spawn(async move { drop(connection.read_to_end(&mut Vec::new()).await) });
            }
        });
        Self {
            seams,
            root,
            trust,
            address,
            counters,
            admitted,
            _tasks: tasks,
        }
    }

    async fn dial(&self, from: u8) -> TcpStream {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, from], 0).into()).unwrap();
        socket.connect(self.address).await.unwrap()
    }

    /// A TLS connection from 127.0.0.`from`, with a certificate or without.
    async fn connect(&self, from: u8, operator: Option<&str>) -> io::Result<ClientStream<TcpStream>> {
        let tls = match operator {
            Some(name) => {
                let name = OperatorName::parse(name).unwrap();
                let id = SpiffeId::operator(self.root.trust_domain().clone(), name);
                let certs = CertStore::new(identity(&self.root, id));
                client_config(Arc::clone(&self.trust), certs, Permit::AnyBroker, &[b"h2"])
            }
            None => pinned_client_config(self.root.trust_domain().clone(), self.root.pin(), None, &[b"h2"]),
        };
        let name = ServerName::from(self.address.ip());
        TlsConnector::from(tls).connect(name, self.dial(from).await).await
    }

    async fn admitted(&mut self) -> Caller {
        tokio::time::timeout(TIMEOUT, self.admitted.recv())
            .await
            .expect("a connection is admitted")
            .unwrap()
    }
}

fn serial() -> Serial {
    Serial::from_random([7; 16])
}

fn identity(root: &Root, id: SpiffeId) -> Identity {
    let (key, csr) = new_key_and_csr().unwrap();
    let leaf = root
        .issue_leaf(&csr, &id, serial(), SystemTime::now(), DAY)
        .unwrap();
    Identity::new(vec![leaf, root.cert().clone()], &key).unwrap()
}

/// Waits until the other side closes or resets the connection.
async fn wait_for_end(mut stream: impl AsyncRead + Unpin) {
    let mut rest = Vec::new();
    let ended = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut rest)).await;
    drop(ended.expect("the connection ends"));
}

#[tokio::test]
async fn silent_connections_of_one_host_are_limited_and_time_out() {
    let limits = Limits {
        handshake_timeout: Duration::from_secs(3),
        ..low_limits()
    };
    let mut bench = Bench::new(limits).await;
    let mut silent = Vec::new();
    for _ in 0..low_limits().handshakes_per_source {
        silent.push(bench.dial(66).await);
    }
    // A further connection of that host is reset at once, while one of another host is admitted.
    wait_for_end(bench.dial(66).await).await;
    assert_eq!(bench.counters.connections_refused.get(), 1);
    let _kept = bench.connect(1, Some("admin")).await.unwrap();
    assert!(bench.admitted().await.id.is_some());
    for stream in silent {
        wait_for_end(stream).await;
    }
    assert_eq!(bench.counters.handshakes_failed.get(), 2);
}

#[tokio::test]
async fn a_new_connection_replaces_a_silent_one_when_all_places_are_taken() {
    let mut bench = Bench::new(low_limits()).await;
    let mut silent = Vec::new();
    for from in [66, 66, 67, 67] {
        silent.push(bench.dial(from).await);
    }
    let _kept = bench.connect(1, Some("admin")).await.unwrap();
    assert!(bench.admitted().await.id.is_some());
    assert_eq!(
        bench.counters.connections_refused.get(),
        1,
        "one silent connection was replaced"
    );
    assert_eq!(
        bench.counters.handshakes_failed.get(),
        0,
        "before the handshake timeout"
    );
}

#[tokio::test]
async fn connections_without_a_certificate_have_their_own_limit_and_a_short_life() {
    let limits = Limits {
        anonymous_lifetime: Duration::from_secs(3),
        ..low_limits()
    };
    let mut bench = Bench::new(limits).await;
    let began = tokio::time::Instant::now();
    let mut joining = bench.connect(66, None).await.unwrap();
    assert_eq!(bench.admitted().await.id, None);
    // The handshake of a second one from the same host completes, because only then it is known that there is no
    // certificate.
    if let Ok(second) = bench.connect(66, None).await {
        wait_for_end(second).await;
    }
    assert_eq!(bench.counters.connections_refused.get(), 1);
    // Sending data does not extend its life.
    joining.write_all(b"PRI * HTTP/2.0").await.unwrap();
    let _kept = bench.connect(66, Some("admin")).await.unwrap();
    assert!(bench.admitted().await.id.is_some());
    wait_for_end(joining).await;
    assert!(began.elapsed() >= limits.anonymous_lifetime);
    let _again = bench.connect(66, None).await.unwrap();
    assert_eq!(bench.admitted().await.id, None);
}

#[tokio::test]
async fn a_connection_ends_when_its_intermediate_expires() {
    let mut bench = Bench::new(low_limits()).await;
    let cluster = ClusterId::parse("west").unwrap();
    let life = Duration::from_secs(3);
    let now = bench.seams.clock.wall();
    let (key, csr) = new_key_and_csr().unwrap();
    let signer = bench
        .root
        .issue_intermediate(&csr, &cluster, serial(), now, life)
        .unwrap();
    let signer = Intermediate::load(signer, &key).unwrap();
    let id = SpiffeId::role(bench.root.trust_domain().clone(), cluster, Role::Agent);
    let (key, csr) = new_key_and_csr().unwrap();
    let leaf = signer.issue_leaf(&csr, &id, serial(), now, DAY).unwrap();
    let certs = CertStore::new(Identity::new(vec![leaf, signer.cert().clone()], &key).unwrap());
    let tls = client_config(Arc::clone(&bench.trust), certs, Permit::AnyBroker, &[b"h2"]);
    let name = ServerName::from(bench.address.ip());
    let connection = TlsConnector::from(tls).connect(name, bench.dial(1).await).await;
    assert_eq!(bench.admitted().await.id, Some(id));
    wait_for_end(connection.unwrap()).await;
}

#[tokio::test]
async fn a_connection_ends_after_its_authenticated_lifetime() {
    let limits = Limits {
        authenticated_lifetime: Some(Duration::from_secs(2)),
        ..low_limits()
    };
    let mut bench = Bench::new(limits).await;
    let connection = bench.connect(1, Some("admin")).await.unwrap();
    bench.admitted().await;
    wait_for_end(connection).await;
}

#[tokio::test]
async fn connections_of_one_identity_are_limited() {
    let mut bench = Bench::new(low_limits()).await;
    let mut kept = Vec::new();
    for from in [1, 2] {
        kept.push(bench.connect(from, Some("busy")).await.unwrap());
        bench.admitted().await;
    }
    if let Ok(third) = bench.connect(3, Some("busy")).await {
        wait_for_end(third).await;
    }
    assert_eq!(bench.counters.connections_refused.get(), 1);
    let _other = bench.connect(3, Some("calm")).await.unwrap();
    bench.admitted().await;
    drop(kept);
    // The dropped connections free their places.
    loop {
        if let Ok(mut again) = bench.connect(1, Some("busy")).await
            && tokio::time::timeout(Duration::from_millis(200), again.read_u8())
                .await
                .is_err()
        {
            break;
        }
    }
}

#[tokio::test]
async fn connections_of_one_host_are_limited() {
    let limits = Limits {
        connections_per_identity: 8,
        ..low_limits()
    };
    let mut bench = Bench::new(limits).await;
    let mut kept = Vec::new();
    for _ in 0..limits.connections_per_source {
        kept.push(bench.connect(66, Some("admin")).await.unwrap());
        bench.admitted().await;
    }
    wait_for_end(bench.dial(66).await).await;
    kept.push(bench.connect(1, Some("admin")).await.unwrap());
    bench.admitted().await;
}
