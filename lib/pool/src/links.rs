//! The links to other clusters: which tunnels to dial and to retire, and the state of each link.
//!
//! - A gateway dials for its own flows. It keeps a tunnel to every gateway address of every other cluster;
//!   within a flat network, to the addresses of that network.
//! - A link in use gets more tunnels ([`crate::choice`]), and seeks one to each replica behind its addresses.
//! - A gateway that cannot dial a cluster uses the tunnels of that cluster, and asks it for more.
//! - A sidecar dials one gateway, and only while it has flows. A thousand pods with tunnels to every gateway
//!   would overload these.
//! - Over TCP, each replica has one more tunnel for its probes. UDP flows get a QUIC tunnel.
//! - New flows avoid a link that is Suspect or Down. Its tunnels stay open, and further dials look for a way
//!   around them.
//!
//! The tunnels send their pings, and decide when silence ends their flows ([`tombolo_tunnel::monitor`]).

mod address;
mod demand;
mod job;
mod member;
mod model;
mod peer;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tombolo_clusterset::{ClusterId, Link};
use tombolo_tunnel::control::Demand;
use tombolo_tunnel::monitor::Cadence;
use tombolo_wire::convert::LinkReport;

pub use self::model::{
    Action, AddressReport, Dial, LinkSettings, Offer, PeerCluster, Prospect, TunnelId, TunnelInfo,
    TunnelStatus, Usage,
};
use self::peer::Peer;

/// First delay before a lost or refused path is dialled again.
pub const REDIAL_BASE: Duration = Duration::from_millis(100);

/// Longest redial delay, so that a gateway that is back is found within this time. 250 clusters dial at most
/// 125 times a second.
pub const REDIAL_MAX: Duration = Duration::from_secs(2);

/// Link reason if both clusters only dial out.
pub const BOTH_DIAL_OUT: &str =
    "both clusters only dial out; give one of them a gateway address that the other can reach";

/// Link reason if it is up, but slow.
pub const LACKS_BBR: &str =
    "it loses packets, and the gateway's node has not loaded the kernel module tcp_bbr";

const NO_MEMBER: &str = "the cluster is no longer a member";

/// The links to all other clusters.
///
/// Call `set_targets` with each snapshot and `on_*` for each event. Call `poll` after each of them, at
/// [`Self::deadline`], and about once a second while there are tunnels.
#[derive(Debug)]
pub struct Links {
    settings: LinkSettings,
    peers: BTreeMap<ClusterId, Peer>,
}

impl Links {
    /// No peers yet.
    #[must_use]
    pub fn new(settings: LinkSettings) -> Self {
        Self {
            settings,
            peers: BTreeMap::new(),
        }
    }

    /// Sets the clusters to which this process may have tunnels.
    pub fn set_targets(&mut self, targets: &BTreeMap<ClusterId, PeerCluster>, now: Instant) -> Vec<Action> {
        let gone = self.peers.extract_if(.., |id, _| !targets.contains_key(id));
        let mut actions: Vec<Action> = gone.flat_map(|(_, peer)| peer.close_all(NO_MEMBER)).collect();

        for (id, target) in targets {
            let peer = self.peers.entry(id.clone());
            let peer = peer.or_insert_with(|| Peer::new(id.clone(), self.settings));
            actions.extend(peer.set_target(target, now));
        }

        actions
    }

    /// A dial succeeded.
    pub fn on_dialled(&mut self, dial: &Dial, tunnel: TunnelInfo, now: Instant) -> Vec<Action> {
        match self.peers.get_mut(&dial.cluster) {
            Some(peer) => peer.on_dialled(dial, tunnel, now),
            None => vec![Action::Close {
                tunnel: tunnel.id,
                reason: NO_MEMBER,
            }],
        }
    }

    /// A dial failed or timed out.
    pub fn on_dial_failed(&mut self, dial: &Dial, reason: String, now: Instant, rng: &mut impl rand::Rng) {
        if let Some(peer) = self.peers.get_mut(&dial.cluster) {
            peer.on_dial_failed(dial, reason, now, rng);
        }
    }

    /// A gateway of another cluster dialled this one.
    pub fn on_inbound(&mut self, cluster: &ClusterId, tunnel: TunnelInfo, now: Instant) {
        // The peer may be trusted before the snapshot contains it, so its tunnel is kept.
        let peer = self.peers.entry(cluster.clone());
        let peer = peer.or_insert_with(|| Peer::new(cluster.clone(), self.settings));
        peer.on_inbound(tunnel, now);
    }

    /// The current state of a tunnel.
    pub fn on_status(&mut self, cluster: &ClusterId, tunnel: TunnelId, status: TunnelStatus) {
        if let Some(member) = self.member(cluster, tunnel) {
            member.on_status(status);
        }
    }

    /// The current use of a link by the flows of this process.
    pub fn on_usage(&mut self, cluster: &ClusterId, usage: Usage, now: Instant) {
        if let Some(peer) = self.peers.get_mut(cluster) {
            peer.on_usage(usage, now);
        }
    }

    /// The peer cannot dial, and needs tunnels.
    pub fn on_demand(&mut self, cluster: &ClusterId, tunnel: TunnelId, demand: Demand) {
        if let Some(member) = self
            .member(cluster, tunnel)
            .filter(|member| member.dialled.is_some())
        {
            member.demanded = demand;
        }
    }

    /// The peer accepts no new flows in this tunnel, so it is replaced.
    pub fn on_going_away(&mut self, cluster: &ClusterId, tunnel: TunnelId) {
        if let Some(peer) = self.peers.get_mut(cluster) {
            peer.on_going_away(tunnel);
        }
    }

    /// A tunnel was closed.
    pub fn on_closed(
        &mut self,
        cluster: &ClusterId,
        tunnel: TunnelId,
        reason: &str,
        now: Instant,
        rng: &mut impl rand::Rng,
    ) {
        if let Some(peer) = self.peers.get_mut(cluster) {
            peer.on_closed(tunnel, reason, now, rng);
        }
    }

    /// Checks timeouts and returns what is due.
    pub fn poll(&mut self, now: Instant) -> Vec<Action> {
        self.peers.retain(|_, peer| peer.is_needed());
        self.peers.values_mut().flat_map(|peer| peer.poll(now)).collect()
    }

    /// When to call [`Self::poll`] next.
    #[must_use]
    pub fn deadline(&self, now: Instant) -> Option<Instant> {
        self.peers.values().filter_map(|peer| peer.deadline(now)).min()
    }

    /// All links, as DNS, the agent and the sidecars get them.
    #[must_use]
    pub fn reports(&self) -> BTreeMap<ClusterId, LinkReport> {
        self.peers
            .iter()
            .map(|(id, peer)| (id.clone(), peer.report()))
            .collect()
    }

    /// All links, for endpoint selection.
    #[must_use]
    pub fn links(&self) -> BTreeMap<ClusterId, Link> {
        self.peers
            .iter()
            .map(|(id, peer)| (id.clone(), peer.link()))
            .collect()
    }

    /// The tunnels to `cluster` that accept new flows. None if it is no member.
    #[must_use]
    pub fn offer(&self, cluster: &ClusterId) -> Option<Offer> {
        self.peers.get(cluster).map(Peer::offer)
    }

    /// The state of each address of `cluster`.
    #[must_use]
    pub fn addresses(&self, cluster: &ClusterId) -> Vec<AddressReport> {
        self.peers
            .get(cluster)
            .map(Peer::address_reports)
            .unwrap_or_default()
    }

    /// How often `cluster` is to be probed.
    #[must_use]
    pub fn cadence(&self, cluster: &ClusterId) -> Cadence {
        self.peers.get(cluster).map(Peer::cadence).unwrap_or_default()
    }

    fn member(&mut self, cluster: &ClusterId, tunnel: TunnelId) -> Option<&mut member::Member> {
        self.peers.get_mut(cluster)?.member(tunnel)
    }
}

#[cfg(test)]
mod tests;
