//! The links that a gateway reports, and their conversions.

use std::time::Duration;

use tombolo_clusterset::ClusterId;
use tombolo_clusterset::peers::reachability::LinkState;

use super::{InvalidField, cluster_id, convert_enum, known_value, text};
use crate::v1;

convert_enum!(v1::LinkState, LinkState, "state", { Up <=> Up, Suspect <=> Suspect, Down <=> Down, Unknown <=> Unknown });

/// A link as reported by the gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkReport {
    /// The other cluster.
    pub cluster: ClusterId,
    /// State of the link.
    pub state: LinkState,
    /// Round trip time. None if it was not measured.
    pub rtt: Option<Duration>,
    /// "quic", "h2" or empty.
    pub transport: String,
    /// Peer address of the current tunnel; empty if there is none.
    pub peer: String,
    /// Whether the peer opened the current tunnel.
    pub reversed: bool,
    /// The reason if the link is not Up, or is Up with a fault; empty otherwise.
    pub reason: String,
    /// Where sidecars on this machine can open flows to the cluster. None if the gateway accepts no tunnels.
    pub relay: Option<std::net::SocketAddr>,
    /// What the link carries.
    pub load: LinkLoad,
    /// See [`tombolo_clusterset::Link::reset_after`].
    pub reset_after: Duration,
}

/// What a link carries. Rates are averages over ten seconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LinkLoad {
    /// The open tunnels of both directions that are not silent.
    pub tunnels: u64,
    /// The flows of all open tunnels.
    pub flows: u64,
    /// Payload to the other cluster.
    pub sent_bytes_per_second: u64,
    /// Payload from the other cluster.
    pub received_bytes_per_second: u64,
    /// The lost part of the sent QUIC packets. None without such packets.
    pub loss_per_million: Option<u64>,
}

impl TryFrom<&v1::Link> for LinkReport {
    type Error = InvalidField;
    fn try_from(link: &v1::Link) -> Result<Self, InvalidField> {
        Ok(Self {
            cluster: cluster_id("cluster", &link.cluster)?,
            state: known_value::<v1::LinkState, _>("state", link.state)?,
            rtt: (link.rtt_us != 0).then(|| Duration::from_micros(link.rtt_us)),
            transport: text("transport", &link.transport)?,
            peer: text("peer", &link.peer)?,
            reversed: link.reversed,
            reason: text("reason", &link.reason)?,
            relay: link.relay.parse().ok(),
            reset_after: Duration::from_millis(link.reset_after_ms),
            load: LinkLoad {
                tunnels: link.tunnels,
                flows: link.flows,
                sent_bytes_per_second: link.sent_bytes_per_second,
                received_bytes_per_second: link.received_bytes_per_second,
                loss_per_million: link.loss_per_million,
            },
        })
    }
}

impl From<&LinkReport> for v1::Link {
    fn from(link: &LinkReport) -> Self {
        Self {
            cluster: link.cluster.to_string(),
            state: v1::LinkState::from(link.state).into(),
            rtt_us: link
                .rtt
                .map_or(0, |rtt| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX).max(1)),
            transport: link.transport.clone(),
            peer: link.peer.clone(),
            reversed: link.reversed,
            reason: link.reason.clone(),
            relay: link.relay.map(|relay| relay.to_string()).unwrap_or_default(),
            tunnels: link.load.tunnels,
            flows: link.load.flows,
            sent_bytes_per_second: link.load.sent_bytes_per_second,
            received_bytes_per_second: link.load.received_bytes_per_second,
            loss_per_million: link.load.loss_per_million,
            reset_after_ms: u64::try_from(link.reset_after.as_millis()).unwrap_or(u64::MAX),
        }
    }
}
