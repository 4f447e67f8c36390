//! What the probes say about one tunnel.

use std::time::Duration;

use tombolo_clusterset::LinkState;

/// How well a tunnel suits a new flow, best first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fitness {
    /// Its replica answers in time.
    #[default]
    Good,
    /// Something arrives, but the answers to pings are late.
    Slow,
    /// Nothing arrives in the tunnel, or from its replica.
    Silent,
}

/// The state of a tunnel and of the replica at its other end.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Health {
    /// The state of the path.
    pub state: LinkState,
    /// The round trip to the replica, without queues. None until it is measured.
    pub rtt: Option<Duration>,
    /// Whether the replica has flapped, and is not Up yet for that reason.
    pub is_damped: bool,
    /// How well the tunnel suits a new flow.
    pub fitness: Fitness,
    /// Whether it is a TCP tunnel with the probes of its replica. A lost probe would stall its flows.
    pub is_probe: bool,
    /// Whether a ping in this tunnel is overdue. A further lost packet does no harm there.
    pub is_stalled: bool,
    /// Whether it has stalled with the probes, and no other tunnel shows that its replica works. The replica is still Up.
    pub lacks_witness: bool,
    /// Whether it stays silent although its replica answers. It should be replaced.
    pub is_lost: bool,
}

impl Health {
    /// Whether more than the value of the round trip differs.
    pub(crate) fn differs_from(self, other: Self) -> bool {
        let coarse = |health: Self| Self {
            rtt: health.rtt.map(|_| Duration::ZERO),
            ..health
        };
        coarse(self) != coarse(other)
    }
}
