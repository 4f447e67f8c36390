//! What goes into [`super::Links`], and what comes out.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use tombolo_clusterset::{ClusterId, Lease, LinkState, Snapshot};
use tombolo_tunnel::control::Demand;
use tombolo_tunnel::health::Health;
use tombolo_tunnel::liveness::RESET_AFTER;
use tombolo_tunnel::monitor::Cadence;
use tombolo_tunnel::{Kind, Transport, TransportChoice};

use crate::choice::{PoolLimit, SIDECAR_TUNNELS_MAX, TUNNELS_DEFAULT};

/// Number of a tunnel, unique in this process.
pub type TunnelId = u64;

/// Settings for all links. The default is that of a gateway.
#[derive(Debug, Clone, Copy)]
pub struct LinkSettings {
    /// The role of this process.
    pub kind: Kind,
    /// How it dials.
    pub transport: TransportChoice,
    /// Other clusters cannot dial this one.
    pub outbound_only: bool,
    /// See [`tombolo_clusterset::Link::reset_after`].
    pub reset_after: Duration,
    /// The most tunnels for new flows to one cluster. Those for probes and for UDP do not count.
    pub tunnels_max: usize,
    /// Orders equal addresses. A random one spreads the sidecars over the gateways.
    pub seed: u64,
}

impl LinkSettings {
    /// Those of a sidecar.
    #[must_use]
    pub fn of_sidecar(seed: u64) -> Self {
        Self {
            kind: Kind::Sidecar,
            tunnels_max: SIDECAR_TUNNELS_MAX,
            seed,
            ..Self::default()
        }
    }
}

impl Default for LinkSettings {
    fn default() -> Self {
        Self {
            kind: Kind::Gateway,
            transport: TransportChoice::Auto,
            outbound_only: false,
            reset_after: RESET_AFTER,
            tunnels_max: TUNNELS_DEFAULT,
            seed: 0,
        }
    }
}

/// A cluster to which this process may have tunnels.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerCluster {
    /// The addresses of its gateways.
    pub addresses: Vec<SocketAddr>,
    /// Its lease at the brokers.
    pub lease: Lease,
    /// How often its gateways are probed.
    pub cadence: Cadence,
}

impl PeerCluster {
    /// The targets of a gateway: all other members.
    #[must_use]
    pub fn members(snapshot: &Snapshot) -> BTreeMap<ClusterId, Self> {
        let here = &snapshot.cluster;
        let network = snapshot.clusters.get(here).map(|own| &own.network);

        let mut exporters = BTreeSet::new();
        exporters.extend(
            snapshot
                .imports
                .values()
                .flat_map(|import| import.clusters.keys()),
        );

        let others = snapshot.clusters.iter().filter(|(id, _)| *id != here);
        let targets = others.map(|(id, view)| {
            let cadence = if exporters.contains(id) && network == Some(&view.network) {
                Cadence::Fast
            } else if exporters.contains(id) || exporters.contains(here) {
                Cadence::Usual
            } else {
                Cadence::Rare
            };

            let target = Self {
                addresses: network
                    .map_or(&view.gateways[..], |network| view.gateways_for(network))
                    .to_vec(),
                lease: snapshot.lease(id).unwrap_or_default(),
                cadence,
            };
            (id.clone(), target)
        });

        targets.collect()
    }
}

/// A tunnel at its start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TunnelInfo {
    /// Number of the tunnel.
    pub id: TunnelId,
    /// Its transport.
    pub transport: Transport,
    /// Address of the peer.
    pub remote: SocketAddr,
    /// The peer's process.
    pub replica: u64,
    /// Its first health.
    pub health: Health,
}

/// What changes about a tunnel.
#[derive(Debug, Clone, Copy, Default)]
pub struct TunnelStatus {
    /// What the probes say.
    pub health: Health,
    /// Its flows of both sides.
    pub flows: usize,
    /// Whether it has an old certificate or the worse transport.
    pub is_outdated: bool,
}

/// What the flows of this process have asked of one link lately.
#[derive(Debug, Clone, Copy, Default)]
pub struct Usage {
    /// The most flows at once, open or waiting.
    pub flows: usize,
    /// Whether a flow has begun.
    pub has_new_flows: bool,
    /// Whether a UDP flow has begun.
    pub has_datagrams: bool,
    /// Whether a flow has tried all tunnels.
    pub is_refused: bool,
}

/// The tunnels that new flows to one cluster can take.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Offer {
    /// Best first. Equally good ones are ordered by age.
    pub tunnels: Vec<TunnelId>,
    /// So many of the first are equally good.
    pub preferred: usize,
    /// So many of these count towards the limit.
    pub size: usize,
    /// What limits their number.
    pub limit: PoolLimit,
    /// Whether more of them come on demand.
    pub can_grow: bool,
    /// Whether a QUIC tunnel for UDP flows comes on demand.
    pub expects_quic: bool,
    /// What a flow without a tunnel can wait for.
    pub prospect: Prospect,
}

/// What a flow without a tunnel can wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Prospect {
    /// A sidecar has not tried all gateways yet.
    FirstDial,
    /// A lost tunnel may be replaced soon.
    Redial,
    /// All gateways of a sidecar have failed. A new flow tries other clusters at once.
    Unreachable,
}

/// One address, for `/state`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressReport {
    /// The address.
    pub address: SocketAddr,
    /// `idle`, `dialling`, `open` or `resting`.
    pub phase: &'static str,
    /// The state of its best tunnel.
    pub state: LinkState,
    /// Why its last dial failed; otherwise empty.
    pub reason: String,
}

/// One dial.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dial {
    /// The gateway's cluster.
    pub cluster: ClusterId,
    /// The gateway's address.
    pub address: SocketAddr,
    /// How to dial.
    pub transport: TransportChoice,
    /// Whether the tunnel is meant for UDP flows.
    pub is_for_datagrams: bool,
}

/// What the caller has to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Dial, then call `on_dialled` or `on_dial_failed`.
    Dial(Dial),
    /// Send no new flows through the tunnel. Running flows may end.
    Retire {
        /// The tunnel.
        tunnel: TunnelId,
        /// Reason for the peer's log.
        reason: &'static str,
    },
    /// Ask the peer, which has dialled the tunnel, to keep tunnels open.
    Demand {
        /// The tunnel.
        tunnel: TunnelId,
        /// What this side needs.
        demand: Demand,
    },
    /// Close the tunnel and reset its flows.
    Close {
        /// The tunnel.
        tunnel: TunnelId,
        /// Reason for the logs of both sides.
        reason: &'static str,
    },
}
