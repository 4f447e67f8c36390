//! Cluster `home` with one sidecar, and test backends and gateways.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::snapshot::PolicyObject;
use tombolo_clusterset::{LinkProfile, LinkState, Locality, Snapshot};
use tombolo_daemon::seam::net::Network;
use tombolo_daemon::{Seams, Shutdown};
use tombolo_proxy::inbound::Probe;
use tombolo_sidecar_core::shell::core::Feeds;
use tombolo_test_seams::{TestAddresses, count_only_idle_time};
use tombolo_test_support::fixtures::{self, cluster};
use tombolo_traffic::Kind;
use tombolo_traffic_api::Object;
use tombolo_trust::{
    CertStore, Identity, Intermediate, Root, Serial, SpiffeId, TrustState, TrustStore, new_key_and_csr,
};
use tombolo_tunnel::{
    Accept, Endpoint, EndpointConfig, FlowHeader, IncomingFlow, LocalIdentity, Refusal, Tunnel,
};
use tombolo_wire::convert::LinkReport;
use tombolo_wire::local::{ClusterSite, DrillFeed, LinkTable, LinksFeed, SnapshotFeed};

use super::log;
use crate::config::{Config, Inbound, Mode, Section};
use crate::shell::run::{Error, serve};

/// Longest time of a test step on a loaded machine.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

const DAY: Duration = Duration::from_secs(24 * 3600);

pub(super) async fn in_time<T>(step: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, step)
        .await
        .expect("the test step timed out")
}

/// The addresses of one site.
#[derive(Clone, Copy)]
struct Addresses {
    vips: TestAddresses,
    /// Where the sidecar listens for imports.
    listeners: TestAddresses,
    others: TestAddresses,
}

impl Addresses {
    fn claim() -> Self {
        Self {
            vips: TestAddresses::claim(),
            listeners: TestAddresses::claim(),
            others: TestAddresses::claim(),
        }
    }

    fn inbound(self) -> SocketAddr {
        (self.others.ip(1), 7445).into()
    }

    fn admin(self) -> SocketAddr {
        (self.others.ip(2), 7442).into()
    }

    fn capture(self) -> SocketAddr {
        (self.others.ip(3), 15001).into()
    }
}

/// A clusterset's root.
pub(super) struct World(Root);

impl World {
    pub(super) fn new() -> Self {
        let wall = Seams::host().clock.wall();
        Self(Root::create("demo", serial(), wall).unwrap())
    }

    pub(super) fn identity(&self, id: &str, path: &str) -> LocalIdentity {
        let domain = self.0.trust_domain().clone();
        let trust = TrustState::new(domain, vec![self.0.cert().clone()], BTreeSet::new(), 1).unwrap();
        LocalIdentity::fixed(CertStore::new(self.leaf(id, path)), TrustStore::new(trust))
    }

    /// A new certificate for `path`, with its key.
    pub(super) fn leaf(&self, id: &str, path: &str) -> Identity {
        let id = cluster(id);
        let wall = Seams::host().clock.wall();
        let (key, csr) = new_key_and_csr().unwrap();
        let cert = self
            .0
            .issue_intermediate(&csr, &id, serial(), wall, 30 * DAY)
            .unwrap();
        let intermediate = Intermediate::load(cert, &key).unwrap();
        let (key, csr) = new_key_and_csr().unwrap();
        let domain = self.0.trust_domain().clone();
        let name = SpiffeId::parse(&format!("spiffe://{domain}/cluster/{id}/{path}")).unwrap();
        let leaf = intermediate
            .issue_leaf(&csr, &name, serial(), wall, DAY / 4)
            .unwrap();
        Identity::new(vec![leaf, intermediate.cert().clone()], &key).unwrap()
    }
}

fn serial() -> Serial {
    Serial::from_random([7; 16])
}

/// A running sidecar with its inputs.
pub(super) struct Site {
    addresses: Addresses,
    pub(super) snapshot: Snapshot,
    snapshots: watch::Sender<Option<Arc<Snapshot>>>,
    links: watch::Sender<Arc<LinkTable>>,
    pub(super) drills: watch::Sender<Option<tombolo_wire::local::RunningDrill>>,
    /// The sidecar's trust store.
    pub(super) trust: Arc<TrustStore>,
    pub(super) shutdown: Shutdown,
    pub(super) running: JoinHandle<Result<(), Error>>,
}

/// Other programs often have the usual ports on all addresses.
pub(super) const PORT: u16 = 18_380;

impl Site {
    pub(super) fn start(world: &World) -> Self {
        Self::start_with(world, None)
    }

    /// With an inbound listener in front of `target`.
    pub(super) fn start_with(world: &World, inbound: Option<(SocketAddr, Mode)>) -> Self {
        Self::start_with_probes(world, inbound, &[])
    }

    /// The same for an application with `probes`, as the injection lists them.
    pub(super) fn start_with_probes(
        world: &World,
        inbound: Option<(SocketAddr, Mode)>,
        probes: &[&str],
    ) -> Self {
        let site = Self::start_at("home", Addresses::claim(), world, inbound, probes, Seams::host());
        if inbound.is_some() {
            // The sidecar accepts callers once it knows the access rules.
            site.snapshots.send_replace(Some(Arc::new(site.snapshot.clone())));
        }
        site
    }

    /// In the cluster `id`, with an inbound listener.
    pub(super) fn start_in(id: &str, world: &World, application: SocketAddr, mode: Mode) -> Self {
        Self::start_at(
            id,
            Addresses::claim(),
            world,
            Some((application, mode)),
            &[],
            Seams::host(),
        )
    }

    /// On the given network.
    pub(super) fn start_on(world: &World, network: Arc<dyn Network>) -> Self {
        let seams = Seams {
            network,
            ..Seams::host()
        };
        Self::start_at("home", Addresses::claim(), world, None, &[], seams)
    }

    /// Runs a second sidecar on the same addresses.
    pub(super) async fn again(&self, world: &World) -> Result<(), Error> {
        in_time(Self::start_at("home", self.addresses, world, None, &[], Seams::host()).running)
            .await
            .unwrap()
    }

    fn start_at(
        id: &str,
        addresses: Addresses,
        world: &World,
        inbound: Option<(SocketAddr, Mode)>,
        probes: &[&str],
        seams: Seams,
    ) -> Self {
        count_only_idle_time();
        log::capture();

        let mut snapshot = Snapshot::empty(cluster(id));
        snapshot.fresh = true;
        snapshot.clusters.insert(cluster(id), fixtures::view(id, &[]));
        let config = Config {
            site: ClusterSite {
                cluster: cluster(id),
                locality: Locality::default(),
                network: id.parse().unwrap(),
                data_dir: "unused".into(),
            },
            section: Section {
                labels: Default::default(),
                namespace: "shop".parse().unwrap(),
                service_account: "client".to_owned().try_into().unwrap(),
                range: format!("{}/24", addresses.listeners.ip(0)).parse().unwrap(),
                admin: addresses.admin(),
                inbound: inbound
                    .map(|(target, mode)| Inbound {
                        listen: addresses.inbound(),
                        target,
                        mode,
                    })
                    .into_iter()
                    .collect(),
                interest: crate::config::InterestSection::default(),
                capture: Some(addresses.capture()),
            },
            vip_range: format!("{}/24", addresses.vips.ip(0)).parse().unwrap(),
            profile: LinkProfile::LAN,
            probes: probes.iter().copied().filter_map(Probe::parse).collect(),
        };
        let (snapshots, newest) = watch::channel(None);
        let (links, links_feed) = watch::channel(Arc::default());
        let (drills, drills_feed) = watch::channel(None);
        let feeds = Feeds {
            snapshots: SnapshotFeed::from_receiver(newest),
            links: LinksFeed::from_receiver(links_feed),
            drills: DrillFeed::from_receiver(drills_feed),
        };
        let identity = world.identity(id, "ns/shop/sa/client");
        let trust = Arc::clone(identity.trust());
        let shutdown = Shutdown::new(Duration::from_millis(500));
        let role = serve(config, feeds, async { Ok(identity) }, seams, shutdown.clone());
        let running = tokio::spawn(role);
        Self {
            addresses,
            snapshot,
            snapshots,
            links,
            drills,
            trust,
            shutdown,
            running,
        }
    }

    pub(super) fn vip(&self, last: u8) -> SocketAddr {
        (self.addresses.vips.ip(last), PORT).into()
    }

    pub(super) fn listener(&self, last: u8) -> SocketAddr {
        (self.addresses.listeners.ip(last), PORT).into()
    }

    pub(super) fn inbound(&self) -> SocketAddr {
        self.addresses.inbound()
    }

    pub(super) fn capture(&self) -> SocketAddr {
        self.addresses.capture()
    }

    /// A member with gateways.
    pub(super) fn member(&mut self, id: &str, gateways: &[SocketAddr]) {
        self.snapshot
            .clusters
            .insert(cluster(id), fixtures::view(id, gateways));
    }

    /// An import at the VIP that ends in `last`.
    pub(super) fn import(
        &mut self,
        service: &str,
        last: u8,
        protocol: Protocol,
        exporters: &[(&str, &[SocketAddr])],
    ) {
        let vip = self.vip(last).ip().to_string();
        let port = fixtures::service_port(PORT, protocol);
        fixtures::add_service(&mut self.snapshot, service, &vip, &port, exporters);
    }

    /// A traffic policy of this cluster, as JSON.
    pub(super) fn policy(&mut self, kind: Kind, name: &str, spec: serde_json::Value) {
        self.annotated(kind, name, spec, serde_json::json!({}));
    }

    /// The same with annotations.
    pub(super) fn annotated(
        &mut self,
        kind: Kind,
        name: &str,
        spec: serde_json::Value,
        annotations: serde_json::Value,
    ) {
        let metadata = serde_json::json!({ "name": name, "namespace": "shop", "annotations": annotations });
        let document = serde_json::json!({ "metadata": metadata, "spec": spec });
        let (object, findings) = Object::read(kind, document).unwrap();
        assert!(!findings.has_problems(), "{findings:?}");
        let policy = PolicyObject {
            created_ms: 0,
            ..object.to_snapshot()
        };
        self.snapshot
            .policies
            .insert(object.name.to_string(), Arc::new(policy));
    }

    /// Publishes the snapshot and waits until the sidecar has applied it.
    pub(super) async fn publish(&self) {
        self.snapshots.send_replace(Some(Arc::new(self.snapshot.clone())));
        for import in self.snapshot.imports.values() {
            let Some(last) = import.ips.first() else { continue };
            let std::net::IpAddr::V4(vip) = last else { continue };
            let port = &import.spec.ports[0];
            if (port.protocol, port.port) == (Protocol::Tcp, PORT) {
                let listener = self.listener(vip.octets()[3]);
                // This connection counts as a flow too.
                in_time(retry(|| TcpStream::connect(listener))).await;
            }
        }
    }

    pub(super) fn link(&self, states: &[(&str, LinkState, u64)]) {
        self.link_through(None, states);
    }

    /// The gateway of this cluster reports these links, and accepts tunnels at `relay`.
    pub(super) fn link_through(&self, relay: Option<SocketAddr>, states: &[(&str, LinkState, u64)]) {
        let report = |(id, state, rtt): &(&str, LinkState, u64)| {
            let report = LinkReport {
                load: Default::default(),
                reset_after: Duration::from_secs(5),
                cluster: cluster(id),
                state: *state,
                rtt: Some(Duration::from_millis(*rtt)),
                transport: String::new(),
                peer: String::new(),
                reversed: false,
                reason: String::new(),
                relay,
            };
            (cluster(id), report)
        };
        self.links
            .send_replace(Arc::new(states.iter().map(report).collect::<BTreeMap<_, _>>()));
    }

    /// The admin server's response.
    pub(super) async fn admin(&self, path: &str) -> String {
        ask_admin(self.addresses.admin(), path).await
    }

    /// Waits until the admin server's response contains `text`.
    pub(super) async fn wait_for_admin(&self, path: &str, text: &str) {
        let mut response = String::new();
        let wait = async {
            while !response.contains(text) {
                pause().await;
                response = self.admin(path).await;
            }
        };

        let waited = tokio::time::timeout(TIMEOUT, wait).await;
        assert!(waited.is_ok(), "{path} lacks {text}:\n{response}");
    }
}

/// The response of an admin server.
pub(super) async fn ask_admin(address: SocketAddr, path: &str) -> String {
    let mut stream = in_time(retry(|| TcpStream::connect(address))).await;
    let request = format!("GET {path} HTTP/1.1\r\nHost: sidecar\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer
}

/// Waits between two checks of a condition. The clock of the test hardly moves during a busy loop.
pub(super) async fn pause() {
    tokio::time::sleep(Duration::from_millis(2)).await;
}

/// Repeats `attempt` until it succeeds. The caller limits the time.
pub(super) async fn retry<T, E, F: Future<Output = Result<T, E>>>(attempt: impl Fn() -> F) -> T {
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(_) => pause().await,
        }
    }
}

/// A backend that sends its name and a newline, then echoes, including half-closes.
pub(super) async fn backend(name: &'static str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(echo(name, stream));
        }
    });
    address
}

pub(super) const GET: &[u8] = b"GET / HTTP/1.1\r\nhost: shop\r\n\r\n";

/// Answers each request without a body with the status 200.
pub(super) async fn http_backend() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let serve = async |mut stream: TcpStream| {
        while read_head(&mut stream).await.is_some() {
            let response = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
            stream.write_all(response).await.unwrap();
        }
    };

    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream));
        }
    });
    address
}

/// The head of an HTTP message. None at the end of the connection.
pub(super) async fn read_head(stream: &mut TcpStream) -> Option<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.ok()?.into());
    }
    Some(head)
}

async fn echo(name: &str, mut stream: impl tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin) {
    if stream.write_all(format!("{name}\n").as_bytes()).await.is_err() {
        return;
    }
    let (mut reader, mut writer) = tokio::io::split(stream);
    if tokio::io::copy(&mut reader, &mut writer).await.is_ok() {
        drop(writer.shutdown().await);
    }
}

pub(super) async fn udp_backend(name: &'static str) -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    tokio::spawn(async move {
        let mut buffer = vec![0; 65_535];
        while let Ok((len, peer)) = socket.recv_from(&mut buffer).await {
            let answer = [name.as_bytes(), b":", &buffer[..len]].concat();
            drop(socket.send_to(&answer, peer).await);
        }
    });
    address
}

/// An address without a listener. It stays reserved until the process ends.
pub(super) fn unused_address() -> SocketAddr {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    Box::leak(Box::new(socket)).local_addr().unwrap()
}

/// At this port, the backend of a [`Remote`] sends without an end.
pub(super) const DOWNLOAD_PORT: u16 = 19;

/// The gateway of another cluster, with a backend of the same name.
pub(super) struct Remote {
    pub(super) endpoint: Endpoint,
    pub(super) address: SocketAddr,
    pub(super) headers: mpsc::UnboundedReceiver<FlowHeader>,
}

struct Backend {
    name: &'static str,
    refusal: Option<Refusal>,
    headers: mpsc::UnboundedSender<FlowHeader>,
}

impl Accept for Backend {
    fn tunnel(&self, _tunnel: Tunnel) {}

    fn flow(&self, flow: IncomingFlow) -> BoxFuture<'static, ()> {
        drop(self.headers.send(flow.header().clone()));
        let name = self.name;
        let refusal = self.refusal;
        Box::pin(async move {
            match (refusal, flow.header().protocol) {
                (Some(refusal), _) => flow.refuse(refusal, "requested by the test").await,
                (None, Protocol::Udp) => {
                    let Ok(mut flow) = flow.accept_udp().await else {
                        return;
                    };
                    while let Some(payload) = flow.recv().await {
                        let answer = [name.as_bytes(), b":", &payload[..]].concat();
                        drop(flow.send(answer.into()).await);
                    }
                }
                (None, _) if flow.header().port == DOWNLOAD_PORT => {
                    if let Ok(mut flow) = flow.accept().await {
                        drop(tokio::io::copy(&mut tokio::io::repeat(7), &mut flow).await);
                    }
                }
                (None, _) => {
                    if let Ok(flow) = flow.accept().await {
                        echo(name, flow).await;
                    }
                }
            }
        })
    }
}

impl Remote {
    pub(super) async fn start(world: &World, name: &'static str, refusal: Option<Refusal>) -> Self {
        count_only_idle_time();

        let (sender, headers) = mpsc::unbounded_channel();
        let handler = Arc::new(Backend {
            name,
            refusal,
            headers: sender,
        });
        let config = EndpointConfig::gateway(cluster(name), Some("127.0.0.1:0".parse().unwrap()));
        let identity = world.identity(name, "role/gateway");
        let endpoint = Endpoint::bind(config, identity, Seams::host(), handler)
            .await
            .unwrap();
        let address = endpoint.local_addr().unwrap();
        Self {
            endpoint,
            address,
            headers,
        }
    }
}

/// The name of the backend that a new flow reaches. None if the flow is reset or ends early.
pub(super) async fn reached(listener: SocketAddr) -> Option<String> {
    let mut stream = in_time(TcpStream::connect(listener)).await.ok()?;
    name_of(&mut stream).await
}

/// Reads the first line of a backend.
pub(super) async fn name_of(stream: &mut (impl tokio::io::AsyncRead + Unpin)) -> Option<String> {
    let mut name = String::new();
    loop {
        match in_time(stream.read_u8()).await {
            Ok(b'\n') => return Some(name),
            Ok(byte) => name.push(char::from(byte)),
            Err(_) => return None,
        }
    }
}

/// Sends `bytes`, half-closes, and reads the whole echo.
pub(super) async fn exchange(
    mut stream: impl tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin,
    bytes: &[u8],
) -> std::io::Result<Vec<u8>> {
    stream.write_all(bytes).await?;
    stream.shutdown().await?;
    let mut echoed = Vec::new();
    in_time(stream.read_to_end(&mut echoed)).await?;
    Ok(echoed)
}
