//! Simulated sidecars. They speak the protocol of real ones, but keep nothing of what they receive.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures_util::{StreamExt, stream};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpSocket;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tombolo_trust::{Permit, Role, client_config};
use tombolo_wire::convert::address_bytes;
use tombolo_wire::v1;
use tombolo_wire::v1::mesh_client::MeshClient;
use tombolo_wire::v1::snapshot_event::Event;
use tombolo_wire::version::PROTOCOL_VERSION;
use tonic::transport::Endpoint;

use super::pods::cluster_ip;
use tombolo_lab::signer::Signer;

/// Sidecars on one node, which share an address at the server.
const PODS_PER_NODE: u32 = 100;

/// Connections that are opened at the same time.
const HANDSHAKES: usize = 100;

/// What the sidecars have learned.
#[derive(Debug, Default)]
pub(super) struct Learned(Mutex<Versions>);

#[derive(Debug, Default)]
struct Versions {
    /// When each version was published. Versions are numbered from 1.
    published: Vec<Instant>,
    /// Sidecars that have their Services.
    ready: u32,
    /// The version of each sidecar that calls the restarting Deployment.
    callers: BTreeMap<u32, usize>,
    /// For each update of a caller, the time since its oldest new version was published.
    took: Vec<Duration>,
}

impl Learned {
    /// A new version is published now.
    pub(super) fn publish(&self) {
        self.0.lock().published.push(Instant::now());
    }

    /// Sidecars that have their Services.
    pub(super) fn ready(&self) -> u32 {
        self.0.lock().ready
    }

    /// Whether all callers have the newest version.
    pub(super) fn is_current(&self) -> bool {
        let versions = self.0.lock();
        let newest = versions.published.len();
        versions.callers.values().all(|version| *version >= newest)
    }

    /// How long each update took since the last call.
    pub(super) fn take(&self) -> Vec<Duration> {
        std::mem::take(&mut self.0.lock().took)
    }

    fn begin(&self, sidecar: u32, is_caller: bool, version: usize) {
        let mut versions = self.0.lock();
        versions.ready += 1;
        if is_caller {
            versions.callers.insert(sidecar, version);
        }
    }

    fn learn(&self, sidecar: u32, version: usize) {
        let mut versions = self.0.lock();
        let Some(old) = versions.callers.get_mut(&sidecar) else {
            return;
        };
        let old = std::mem::replace(old, version);
        let took = versions.published.get(old).map(Instant::elapsed);
        versions.took.extend(took.filter(|_| version > old));
    }
}

/// Starts `count` sidecars that call `calls` of `services` Services each. They end with the returned set.
pub(super) fn start(
    signer: &Signer,
    servers: &[SocketAddr],
    count: u32,
    calls: u32,
    services: u32,
    learned: &Arc<Learned>,
) -> Result<JoinSet<Result<()>>> {
    let (certs, trust) = signer.identity("ns/shop/sa/web")?;
    let cluster = signer.cluster().clone();
    let tls = client_config(trust, certs, Permit::Role(cluster, Role::Mesh), &[b"h2"]);
    let handshakes = Arc::new(Semaphore::new(HANDSHAKES));
    let mut fleet = JoinSet::new();
    for number in 0..count {
        let server = *servers
            .get(number as usize % servers.len())
            .context("there is no server")?;
        // Every sidecar calls other Services, so that each Service has the same number of callers.
        let called: Vec<u32> = (0..calls)
            .map(|call| (number + call * (services / calls)) % services)
            .collect();
        let node = Ipv4Addr::from_bits(Ipv4Addr::new(127, 70, 0, 1).to_bits() + number / PODS_PER_NODE);
        let sidecar = Sidecar {
            number,
            server,
            node,
            called,
            tls: Arc::clone(&tls),
            learned: Arc::clone(learned),
        };
        fleet.spawn(sidecar.run(Arc::clone(&handshakes)));
    }
    Ok(fleet)
}

struct Sidecar {
    number: u32,
    server: SocketAddr,
    node: Ipv4Addr,
    called: Vec<u32>,
    tls: Arc<ClientConfig>,
    learned: Arc<Learned>,
}

impl Sidecar {
    async fn run(self, handshakes: Arc<Semaphore>) -> Result<()> {
        let turn = handshakes.acquire().await?;
        let server = self.server;
        let node = self.node;
        let tls = TlsConnector::from(self.tls);
        let connect = tower::service_fn(move |_: tonic::transport::Uri| {
            let tls = tls.clone();
            async move {
                let socket = TcpSocket::new_v4()?;
                socket.bind(SocketAddr::new(IpAddr::V4(node), 0))?;
                let stream = socket.connect(server).await?;
                let stream = tls.connect(server.ip().into(), stream).await?;
                Ok::<_, std::io::Error>(TokioIo::new(stream))
            }
        });
        let endpoint = Endpoint::from_static("http://mesh.tombolo");
        let mut client = MeshClient::new(endpoint.connect_with_connector(connect).await?);
        let request = v1::NeedRequest {
            protocol_version: PROTOCOL_VERSION,
            addresses: self
                .called
                .iter()
                .map(|number| address_bytes(cluster_ip(*number)))
                .collect(),
            services: Vec::new(),
        };
        let requests = stream::iter([request]).chain(stream::pending());
        let mut events = client.watch_needed(requests).await?.into_inner();
        let mut turn = Some(turn);
        while let Some(event) = events.message().await? {
            let Some(Event::InitDone(meta) | Event::Commit(meta)) = event.event else {
                continue;
            };
            let version = meta.version.map_or(0, |version| version.local);
            let version = usize::try_from(version)?;
            match turn.take() {
                Some(_) => self.learned.begin(self.number, self.called.contains(&0), version),
                None => self.learned.learn(self.number, version),
            }
        }
        bail!("the server has closed the stream")
    }
}
