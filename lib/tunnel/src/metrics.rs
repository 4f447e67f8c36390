//! The metrics of an endpoint.

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tombolo_daemon::metrics::AddMetric;

use crate::reply::Refusal;

/// Transport of a tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, EncodeLabelValue)]
pub enum Transport {
    /// UDP.
    Quic,
    /// TLS and HTTP/2 over TCP.
    H2,
}

impl Transport {
    /// The name in `local.proto`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Quic => "quic",
            Self::H2 => "h2",
        }
    }
}

/// Which side opened a tunnel or flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, EncodeLabelValue)]
pub enum Direction {
    /// The peer.
    Inbound,
    /// This side.
    Outbound,
}

/// Why Tombolo has reset a flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue, thiserror::Error)]
pub enum ResetReason {
    /// The peer is silent, and a new connection can go elsewhere.
    #[error("its gateway is silent, and a new connection can reach another place")]
    Failover,
    /// See [`crate::liveness::Loss::PathLost`].
    #[error("its tunnel is silent, and a new connection can use another one")]
    PathLost,
    /// See [`crate::liveness::Loss::Silent`].
    #[error("nothing has arrived from the peer for minutes")]
    Silent,
    /// See [`crate::liveness::Loss::PeerGone`].
    #[error("the peer's process has ended")]
    PeerGone,
    /// The peer's certificate no longer counts.
    #[error("the peer is no longer trusted")]
    Untrusted,
    /// This process is stopping, and the time for draining is over.
    #[error("the process has stopped")]
    Drain,
    /// The peer has broken the rules.
    #[error("the peer has violated the protocol")]
    ProtocolError,
    /// The peer, the transport or the owner has closed the tunnel.
    #[error("its tunnel was closed")]
    TunnelClosed,
}

impl From<ResetReason> for std::io::Error {
    fn from(reason: ResetReason) -> Self {
        Self::new(std::io::ErrorKind::ConnectionReset, reason)
    }
}

/// Labels of resets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ResetLabels {
    reason: ResetReason,
}

/// Labels of tunnel metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct TunnelLabels {
    transport: Transport,
    direction: Direction,
}

/// Labels of flow metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct FlowLabels {
    direction: Direction,
}

/// Labels of refusals.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct RefusalLabels {
    refusal: &'static str,
}

/// The metrics of one endpoint. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Metrics {
    tunnels: Family<TunnelLabels, Counter>,
    tunnels_open: Gauge,
    handshakes_failed: Counter,
    tunnels_evicted: Counter,
    flows: Family<FlowLabels, Counter>,
    flows_open: Gauge,
    flows_reset: Family<ResetLabels, Counter>,
    window_bytes: Gauge,
    flows_reset_at_drain: Counter,
    refusals_sent: Family<RefusalLabels, Counter>,
    datagrams_dropped: Counter,
}

impl Metrics {
    /// Registers the metrics in `registry`.
    pub fn register(registry: &mut Registry) -> Self {
        Self {
            tunnels: registry.add("tunnels", "Opened tunnels"),
            tunnels_open: registry.add("tunnels_open", "Tunnels that are open now"),
            handshakes_failed: registry.add(
                "handshakes_failed",
                "Inbound connections that never became a tunnel",
            ),
            tunnels_evicted: registry.add("tunnels_evicted", "Tunnels closed because their peer was evicted"),
            flows: registry.add("flows", "Flows whose header was sent or accepted"),
            flows_open: registry.add("flows_open", "Open flows"),
            flows_reset: registry.add("flows_reset", "Flows that Tombolo has reset, by reason"),
            window_bytes: registry.add("window_bytes", "The used part of the budget for unread data"),
            flows_reset_at_drain: registry.add("flows_reset_at_drain", "Flows reset at the end of a drain"),
            refusals_sent: registry.add("refusals_sent", "Refused flows of peers"),
            datagrams_dropped: registry.add(
                "datagrams_dropped",
                "UDP payloads dropped because a queue was full",
            ),
        }
    }

    pub(crate) fn tunnel_opened(&self, transport: Transport, direction: Direction) {
        self.tunnels
            .get_or_create_owned(&TunnelLabels { transport, direction })
            .inc();
        self.tunnels_open.inc();
    }

    pub(crate) fn tunnel_closed(&self) {
        self.tunnels_open.dec();
    }

    pub(crate) fn handshake_failed(&self) {
        self.handshakes_failed.inc();
    }

    #[cfg(test)]
    pub(crate) fn failed_handshakes(&self) -> u64 {
        self.handshakes_failed.get()
    }

    pub(crate) fn evicted(&self) {
        self.tunnels_evicted.inc();
    }

    pub(crate) fn flow_began(&self, direction: Direction) {
        self.flows.get_or_create_owned(&FlowLabels { direction }).inc();
        self.flows_open.inc();
    }

    pub(crate) fn flow_ended(&self) {
        self.flows_open.dec();
    }

    pub(crate) fn reset_at_drain(&self, flows: usize) {
        self.flows_reset_at_drain.inc_by(flows as u64);
    }

    pub(crate) fn reset(&self, reason: ResetReason) {
        self.flows_reset
            .get_or_create_owned(&ResetLabels { reason })
            .inc();
    }

    #[cfg(test)]
    pub(crate) fn resets(&self, reason: ResetReason) -> u64 {
        self.flows_reset
            .get_or_create_owned(&ResetLabels { reason })
            .get()
    }

    pub(crate) fn windows(&self, bytes: usize) {
        self.window_bytes.set(i64::try_from(bytes).unwrap_or(i64::MAX));
    }

    pub(crate) fn refused(&self, refusal: Refusal) {
        self.refusals_sent
            .get_or_create_owned(&RefusalLabels {
                refusal: refusal.as_str(),
            })
            .inc();
    }

    #[cfg(test)]
    pub(crate) fn dropped_datagrams(&self) -> u64 {
        self.datagrams_dropped.get()
    }

    pub(crate) fn datagram_dropped(&self) {
        self.datagrams_dropped.inc();
    }
}
