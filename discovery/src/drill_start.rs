//! Decides when a drill that the brokers announce starts at this agent, and how long it has already run.

use std::time::Duration;

use crate::watched::AnnouncedDrill;

/// Tracks drill changes over successive watch streams.
///
/// A broker without a quorum may have an old state: it may still list a finished drill, or not list a running one. So a change
/// takes effect only when a broker with a quorum has confirmed the state.
#[derive(Debug, Clone, Copy, Default)]
pub struct DrillStartTracker {
    /// A change of drills that no broker with a quorum has confirmed yet.
    unconfirmed: Option<DrillStart>,
}

/// When a drill started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrillStart {
    /// With the batch that was just received.
    Now,
    /// Before that batch.
    Earlier,
}

impl DrillStartTracker {
    /// Records one watch batch. Returns `Some` when the drills of the watched state take effect now.
    ///
    /// `is_first`: the batch is the first of its watch stream. `is_fresh`: the broker has a quorum.
    pub fn on_batch(&mut self, drills_changed: bool, is_first: bool, is_fresh: bool) -> Option<DrillStart> {
        if drills_changed {
            self.unconfirmed = Some(if is_first {
                DrillStart::Earlier
            } else {
                DrillStart::Now
            });
        } else if self.unconfirmed.is_some() {
            self.unconfirmed = Some(DrillStart::Earlier);
        }
        if is_fresh { self.unconfirmed.take() } else { None }
    }
}

impl DrillStart {
    /// How long the drill has run. Both times come from the brokers' clock; `broker_unix_ms` is its current time.
    #[must_use]
    pub fn age(self, drill: &AnnouncedDrill, broker_unix_ms: u64) -> Duration {
        match self {
            Self::Earlier => Duration::from_millis(broker_unix_ms.saturating_sub(drill.started_unix_ms)),
            Self::Now => Duration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drill_starts_only_when_a_broker_with_quorum_confirms_it() {
        let mut tracker = DrillStartTracker::default();
        assert_eq!(tracker.on_batch(false, true, true), None, "no drill");
        assert_eq!(tracker.on_batch(true, false, true), Some(DrillStart::Now));
        assert_eq!(tracker.on_batch(true, true, true), Some(DrillStart::Earlier));
        assert_eq!(tracker.on_batch(true, false, false), None);
        assert_eq!(tracker.on_batch(false, false, false), None);
        assert_eq!(
            tracker.on_batch(false, false, true),
            Some(DrillStart::Earlier),
            "the change was waiting for confirmation"
        );
        assert_eq!(
            tracker.on_batch(false, false, true),
            None,
            "each change is reported once"
        );
    }
}
