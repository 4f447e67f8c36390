//! A pod with a sidecar. Its address is on loopback, so nothing redirects its connections.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use data_encoding::BASE64;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tombolo_clusterset::mesh::SIDECAR_ADMIN_PORT;
use tombolo_clusterset::mesh::sidecar_settings::SidecarSettings;
use tombolo_clusterset::{Namespace, Snapshot};
use tombolo_daemon::{Seams, Shutdown};
use tombolo_sidecar::pod::PodConfig;
use tombolo_test_seams::{FaultyNetwork, TestAddresses};
use tombolo_trust::shell::files::IdentityDir;
use tombolo_trust::state::TrustState;
use tombolo_trust::{
    CertStore, CertificateDer, Permit, Root, ServiceAccount, TrustStore, Usage, WallClock, client_config,
    server_config, verify_chain,
};
use tombolo_wire::local::encode_snapshot;

use crate::Cluster;

const ALPN: &[u8] = b"test";

/// Each pod has a probe of type `tcpSocket` for this port. No usual server has it, because that would answer on all addresses.
pub(crate) const PROBED_PORT: u16 = 25_432;

pub(crate) struct Pod {
    config: PodConfig,
    seams: Seams,
    running: Option<(Shutdown, JoinHandle<()>)>,
}

impl Pod {
    pub(crate) fn new(cluster: &Cluster, number: u8) -> Self {
        let ip = IpAddr::from(TestAddresses::claim().ip(1));
        let folder = cluster.folder.path().join(format!("pod-{number}"));
        std::fs::create_dir(&folder).unwrap();
        std::fs::write(folder.join("token"), "the test agent accepts any").unwrap();
        let snapshot = cluster.agent.snapshot();
        let settings = SidecarSettings {
            cluster: snapshot.cluster,
            network: "flat".parse().unwrap(),
            region: String::new(),
            mesh: vec![cluster.address],
            mesh_service: None,
            trust_domain: snapshot.trust_domain,
            roots: snapshot.roots.iter().map(|root| BASE64.encode(root)).collect(),
        };
        let network = FaultyNetwork::listening(move |any| {
            let own = SocketAddr::new(ip, any.port());
            Some(Box::pin(async move { Ok(TcpListener::bind(own).await?.into()) }))
        });
        Self {
            config: PodConfig {
                trust_domain: cluster.root.trust_domain().clone(),
                roots: snapshot.roots.into_iter().map(CertificateDer::from).collect(),
                settings,
                namespace: Namespace::parse("shop").unwrap(),
                service_account: ServiceAccount::parse("web").unwrap(),
                pod: format!("web-{number}"),
                ips: vec![ip],
                node: "node".to_owned(),
                tcp_probes: [PROBED_PORT].into(),
                token: folder.join("token"),
                state: folder,
            },
            seams: Seams {
                network: Arc::new(network),
                ..cluster.seams.clone()
            },
            running: None,
        }
    }

    /// Starts the sidecar.
    pub(crate) fn start(&mut self) {
        let shutdown = Shutdown::new(Duration::from_secs(1));
        let running = tombolo_sidecar::run_in_pod(self.config.clone(), self.seams.clone(), shutdown.clone());
        let running = tokio::spawn(async move { running.await.unwrap() });
        self.running = Some((shutdown, running));
    }

    /// Stops the sidecar. Its files stay.
    pub(crate) async fn stop(&mut self) {
        let (shutdown, running) = self.running.take().unwrap();
        shutdown.begin(self.seams.clock.now());
        running.await.unwrap();
    }

    pub(crate) async fn is_ready(&self) -> bool {
        self.ask("/readyz").await.starts_with("HTTP/1.1 200")
    }

    /// The status of the answer to the kubelet's probe of `port`.
    pub(crate) async fn probe(&self, port: u16) -> String {
        let answer = self.ask(&format!("/tcp/{port}")).await;
        answer.split(' ').nth(1).unwrap_or_default().to_owned()
    }

    /// Listens like an application of the pod.
    pub(crate) async fn listen(&self, port: u16) -> TcpListener {
        TcpListener::bind((self.config.ips[0], port)).await.unwrap()
    }

    pub(crate) async fn state(&self) -> Value {
        let answer = self.ask("/state").await;
        let (_, body) = answer.split_once("\r\n\r\n").unwrap();
        serde_json::from_str(body).unwrap()
    }

    /// The answer of the admin server. Empty without one.
    async fn ask(&self, path: &str) -> String {
        let admin = SocketAddr::new(self.config.ips[0], SIDECAR_ADMIN_PORT);
        let mut answer = String::new();
        if let Ok(mut stream) = TcpStream::connect(admin).await {
            let request = format!("GET {path} HTTP/1.1\r\nHost: pod\r\nConnection: close\r\n\r\n");
            stream.write_all(request.as_bytes()).await.unwrap();
            stream.read_to_string(&mut answer).await.unwrap();
        }
        answer
    }

    /// Stores a snapshot as an earlier sidecar of the pod would have.
    pub(crate) fn store(&self, snapshot: &Snapshot) {
        std::fs::write(self.config.state.join("snapshot"), encode_snapshot(snapshot)).unwrap();
    }

    pub(crate) fn has_snapshot(&self) -> bool {
        self.config.state.join("snapshot").exists()
    }

    fn stored(&self) -> IdentityDir {
        IdentityDir::new(self.config.state.join("leaf"))
    }

    /// The roots that the sidecar trusts.
    pub(crate) fn roots(&self) -> Vec<CertificateDer<'static>> {
        self.stored().load_roots().unwrap()
    }

    /// The sidecar's certificate.
    pub(crate) fn certificate(&self) -> CertificateDer<'static> {
        self.stored().load().unwrap().chain()[0].clone()
    }

    /// Whether the sidecar's certificate chains to `root`.
    pub(crate) fn is_trusted_by(&self, root: &Root) -> bool {
        let identity = self.stored().load().unwrap();
        let (leaf, extra) = identity.chain().split_first().unwrap();
        let trust = trust(&self.config, vec![root.cert().clone()]);
        verify_chain(leaf, extra, self.seams.clock.wall(), &trust, Usage::Client).is_ok()
    }

    /// Connects to `other` with mTLS, with the certificates and roots that both sidecars have now.
    pub(crate) async fn connect(&self, other: &Self) {
        let parts = |pod: &Self| {
            let clock = WallClock::new(pod.seams.wall());
            let trust = TrustStore::with_clock(trust(&pod.config, pod.roots()), clock);
            (trust, CertStore::new(pod.stored().load().unwrap()))
        };
        let (trust, certs) = parts(self);
        let (their_trust, their_certs) = parts(other);
        let client = TlsConnector::from(client_config(trust, certs, Permit::AnyMember, &[ALPN]));
        let server = TlsAcceptor::from(server_config(
            their_trust,
            their_certs,
            Permit::AnyMember,
            &[ALPN],
        ));
        let (near, far) = tokio::io::duplex(1 << 16);
        let connecting = client.connect(other.config.ips[0].into(), near);
        let (connected, accepted) = tokio::join!(connecting, server.accept(far));
        // A client learns only from the first answer that its certificate was refused.
        accepted.unwrap();
        connected.unwrap();
    }
}

fn trust(config: &PodConfig, roots: Vec<CertificateDer<'static>>) -> TrustState {
    TrustState::new(config.trust_domain.clone(), roots, BTreeSet::new(), 0).unwrap()
}
