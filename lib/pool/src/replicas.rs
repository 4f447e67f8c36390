//! Which replicas of a cluster's gateway reach its pods. Pure.
//!
//! A replica fails only if another one has connected the same flow. So a service without working pods is no
//! replica's fault.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// New flows avoid a replica so long after its first failure. Each further one doubles the time.
const AVOIDANCE_MIN: Duration = Duration::from_secs(1);
const AVOIDANCE_MAX: Duration = Duration::from_secs(60);

/// A replica without news is forgotten after this time, because it may be gone.
const KEPT: Duration = Duration::from_secs(300);

/// The latest result of each replica of one link.
#[derive(Debug, Default)]
pub(crate) struct ReplicaResults(BTreeMap<u64, LastResult>);

#[derive(Debug, Clone, Copy)]
struct LastResult {
    at: Instant,
    /// Zero after a success.
    avoidance: Duration,
}

impl ReplicaResults {
    pub(crate) fn is_avoided(&self, replica: u64, now: Instant) -> bool {
        (self.0.get(&replica)).is_some_and(|last| !last.avoidance.is_zero() && now < last.at + last.avoidance)
    }

    pub(crate) fn has_connected(&self, replica: u64, since: Instant) -> bool {
        (self.0.get(&replica)).is_some_and(|last| last.avoidance.is_zero() && last.at >= since)
    }

    pub(crate) fn on_success(&mut self, replica: u64, now: Instant) {
        self.set(replica, Duration::ZERO, now);
    }

    pub(crate) fn on_failure(&mut self, replica: u64, now: Instant) {
        // The flows of one burst count once.
        if self.is_avoided(replica, now) {
            return;
        }

        let before = self.0.get(&replica).map_or(Duration::ZERO, |last| last.avoidance);
        self.set(replica, (2 * before).clamp(AVOIDANCE_MIN, AVOIDANCE_MAX), now);
    }

    fn set(&mut self, replica: u64, avoidance: Duration, now: Instant) {
        if self
            .0
            .insert(replica, LastResult { at: now, avoidance })
            .is_none()
        {
            self.0.retain(|_, last| now < last.at + KEPT);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_replica_is_tried_ever_more_rarely_until_it_connects() {
        let mut now = tokio::time::Instant::now().into_std();
        let mut results = ReplicaResults::default();

        for seconds in [1, 2, 4, 8, 16, 32, 60, 60] {
            results.on_failure(7, now);
            results.on_failure(7, now);
            assert!(!results.is_avoided(8, now) && !results.has_connected(7, now));

            now += Duration::from_secs(seconds);
            assert!(results.is_avoided(7, now - Duration::from_millis(1)));
            assert!(!results.is_avoided(7, now));
        }

        results.on_failure(7, now);
        results.on_success(7, now);
        assert!(!results.is_avoided(7, now) && results.has_connected(7, now));
    }
}
