//! What the probes say about one tunnel.

use std::time::Duration;

use tombolo_clusterset::LinkState;

/// The state of one tunnel. The monitor derives it at each tick, and the first row that holds counts:
///
/// | the tunnel's own ping | its replica | condition |
/// |---|---|---|
/// | unanswered for as long as *down* takes | answers elsewhere | `Lost` |
/// | overdue, and it has the probes | is up, but no other tunnel shows that | `Unconfirmed` |
/// | overdue | | `Stalled` |
/// | | is up | `Good` |
/// | | answers late | `Slow` |
/// | | is silent | `Waiting` |
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Condition {
    /// It works.
    #[default]
    Good,
    /// Something arrives, but the answers to pings are late.
    Slow,
    /// It has lost nothing, so it works at once when its replica is back.
    Waiting,
    /// It has lost a packet. A further lost packet does no harm there.
    Stalled,
    /// Only a further tunnel can tell whether the replica works.
    Unconfirmed,
    /// It should be replaced.
    Lost,
}

/// How well a tunnel suits a new flow, best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fitness {
    /// Its replica answers in time.
    Good,
    /// Its replica answers late.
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
    /// The state of the tunnel itself.
    pub condition: Condition,
    /// Whether it is a TCP tunnel with the probes of its replica. A lost probe would stall its flows.
    pub has_probes: bool,
}

impl Health {
    /// How well the tunnel suits a new flow.
    #[must_use]
    pub fn fitness(self) -> Fitness {
        match self.condition {
            Condition::Good => Fitness::Good,
            Condition::Slow => Fitness::Slow,
            Condition::Waiting | Condition::Stalled | Condition::Unconfirmed | Condition::Lost => {
                Fitness::Silent
            }
        }
    }

    /// Whether nothing arrives in the tunnel, or from its replica.
    #[must_use]
    pub fn is_silent(self) -> bool {
        self.fitness() == Fitness::Silent
    }

    /// Whether a ping in this tunnel is overdue.
    #[must_use]
    pub fn is_stalled(self) -> bool {
        matches!(
            self.condition,
            Condition::Stalled | Condition::Unconfirmed | Condition::Lost
        )
    }

    /// Whether more than the value of the round trip differs.
    pub(crate) fn differs_from(self, other: Self) -> bool {
        let coarse = |health: Self| Self {
            rtt: health.rtt.map(|_| Duration::ZERO),
            ..health
        };
        coarse(self) != coarse(other)
    }
}
