//! The phases in which the real calls of a drill are counted.

use std::time::Duration;

use super::{Callers, Drill};
use crate::model::name::{ClusterId, ServiceKey};

/// New calls must have failed over after this time.
pub const FAILOVER_TIME: Duration = Duration::from_secs(1);

/// See [`crate::operations::evidence::DrillCalls`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// Before the failure.
    Baseline,
    /// At its beginning.
    Transition,
    /// After the failover time.
    Failure,
}

impl Drill {
    /// The phase of a real call that ran between these times since the start. None after the failure.
    #[must_use]
    pub fn phase_of(&self, began: Duration, ended: Duration) -> Option<Phase> {
        if ended < self.baseline {
            Some(Phase::Baseline)
        } else if began >= self.baseline + self.duration {
            None
        } else if began < self.baseline + FAILOVER_TIME {
            Some(Phase::Transition)
        } else {
            Some(Phase::Failure)
        }
    }

    /// A real call is overdue after this time. The baseline must be long enough to show the calls that always take longer.
    #[must_use]
    pub fn patience(&self) -> Duration {
        let longest = (self.duration / 4).min(self.baseline / 2);
        longest.clamp(FAILOVER_TIME / 2, 5 * FAILOVER_TIME)
    }

    /// Whether the real calls to `service` are judged. `is_at_target`: the target exports it.
    #[must_use]
    pub fn concerns(&self, service: &ServiceKey, is_at_target: bool) -> bool {
        let kind = self.kind.properties();
        if kind.stops_service {
            return *service == self.service;
        }
        is_at_target && !kind.is_in_sidecars
    }

    /// Whether the callers in `cluster` count. Those in a cluster that is cut off are a part of the failure.
    #[must_use]
    pub fn judges_callers_in(&self, cluster: &ClusterId) -> bool {
        let kind = self.kind.properties();
        let is_failing = kind.losing_callers == Callers::OutsideTarget && *cluster == self.target;
        !is_failing && !kind.is_in_sidecars
    }
}
