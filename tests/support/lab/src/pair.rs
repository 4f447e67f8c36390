//! The clusterset for tests and benchmarks of one link. Clients in one cluster call the server in the other.

pub mod idle;
mod wire;

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::net::TcpStream;
use tokio::time::timeout;

pub use self::wire::WireBytes;
use crate::client::{Caller, ClientKind, Load, Request};
use crate::exchange::open_all;
use crate::fleet::Role;
use crate::wait::{SETTLE_LIMIT, until};
use crate::wide_area::{AKS, GKE, Link, Node, join_thread, thread_within};
use crate::{Cluster, Clusterset, Lab, Port, Profile, Protocol, Service, config};

/// The cluster of the clients.
pub const CALLER: Node = GKE;
/// The cluster of the server.
pub const SERVER: Node = AKS;

/// The port of the server, for TCP and UDP.
pub const PORT: u16 = 9000;

/// The time limit for all connections of a pool.
const OPEN_LIMIT: Duration = Duration::from_secs(30);

/// How a client reaches the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    /// Plain TCP or UDP.
    Plain,
    /// Tombolo's gateways.
    Gateways,
    /// Two sidecars and the gateways.
    Sidecars,
    /// The caller's sidecar and the gateways.
    CallerSidecar,
    /// The ingress gateway of the caller's cluster, and the gateways.
    Edge,
}

/// The gateways of both clusters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gateways {
    /// `auto`, `quic` or `h2`.
    pub transport: &'static str,
    /// Whether the server's cluster has two, behind a load balancer.
    pub has_replicas: bool,
    /// Whether only the server's cluster can dial.
    pub is_reversed: bool,
}

impl Gateways {
    /// One in each cluster, with the default transport.
    pub const DEFAULT: Self = Self {
        transport: "auto",
        has_replicas: false,
        is_reversed: false,
    };

    /// The two clusters with these gateways, the caller first.
    pub fn clusterset(self) -> Clusterset {
        let mut caller = Cluster::new(CALLER).with(Role::Sidecar);
        caller.gateway.transport = self.transport;

        let mut server = exporter(SERVER);
        server.gateway.transport = self.transport;
        server.gateway.is_outbound_only = self.is_reversed;
        server.roles.extend(self.has_replicas.then_some(Role::Replica));

        Clusterset {
            profile: Profile::Wan,
            ..Clusterset::of([caller, server])
        }
    }
}

impl Way {
    /// Where clients in [`CALLER`] connect.
    pub async fn address(self, lab: &Lab) -> Result<SocketAddr> {
        match self {
            Self::Plain => Ok(SERVER.at(PORT)),
            Self::Edge => Ok((config::EDGE_ADDRESS, PORT).into()),
            Self::Gateways => lab.address(CALLER, "bare", false).await,
            Self::CallerSidecar => lab.address(CALLER, "bare", true).await,
            Self::Sidecars => lab.address(CALLER, "meshed", true).await,
        }
    }
}

/// A cluster that exports the server as `bare`, and behind a sidecar as `meshed`.
pub fn exporter(node: Node) -> Cluster {
    let tcp = Port::new("tcp", PORT, Protocol::Bytes);
    let bare = Service {
        ports: vec![tcp, Port::new("udp", PORT, Protocol::Udp)],
        pods: vec![node.address(1)],
        ..Service::new("bare", tcp, 1)
    };
    let meshed = Service {
        is_meshed: true,
        ..Service::new("meshed", tcp, 1)
    };

    Cluster::new(node).exporting([bare, meshed])
}

/// Starts `clusterset` on `link`, and waits until calls pass the gateways and the sidecars.
pub async fn start(lab: &mut Lab, mut clusterset: Clusterset, link: Link) -> Result<()> {
    clusterset.links.push((CALLER, SERVER, link));
    wire::start_counters()?;
    lab.start(clusterset).await?;

    for way in [Way::Gateways, Way::Sidecars] {
        until_served(way.address(lab).await?).await?;
    }
    Ok(())
}

/// Changes the link for new packets. It loses all packets of the nodes in `gaps`.
pub fn set_link(lab: &Lab, link: Link, gaps: &[Node]) {
    for [from, to] in [[CALLER, SERVER], [SERVER, CALLER]] {
        let loss = if gaps.contains(&from) { 1.0 } else { link.loss };
        lab.network.set_direction(from, to, link.with_loss(loss));
    }
}

/// A client that makes each call on a new connection to `address`.
pub fn caller(address: SocketAddr) -> Caller {
    Caller {
        node: CALLER,
        address,
        kind: ClientKind::Bytes,
    }
}

/// Waits until a call to `address` reaches the server.
pub async fn until_served(address: SocketAddr) -> Result<()> {
    let request = Request::quick(Duration::from_secs(2));
    let call = async || caller(address).check_served_by(SERVER, Load::of([request])).await;

    until(&format!("a call to {address} is served"), SETTLE_LIMIT, call).await
}

/// Opens connections of clients all at once, and uses each for one call.
pub async fn open_pool(address: SocketAddr, count: usize) -> Result<Vec<TcpStream>> {
    let opened = as_client(async move || {
        let streams = timeout(OPEN_LIMIT, open_all(address, count, usize::MAX)).await??;
        Ok(Vec::from_iter(streams.into_iter().map(TcpStream::into_std)))
    });

    let streams = opened
        .await
        .with_context(|| format!("cannot open {count} connections to {address}"))?;
    streams
        .into_iter()
        .map(|stream| Ok(TcpStream::from_std(stream?)?))
        .collect()
}

/// Runs `work` in the network of the clients.
pub async fn as_client<T, Running>(work: impl FnOnce() -> Running + Send + 'static) -> Result<T>
where
    Running: Future<Output = Result<T>>,
    T: Send + 'static,
{
    join_thread(thread_within(CALLER, "clients", work)?).await
}
