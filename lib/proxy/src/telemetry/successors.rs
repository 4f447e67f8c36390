//! Judges the calls that replace those which `drain --close-after` has ended. Pure.
//!
//! A pool opens no connection during the steps of a drain. So these calls are the first ones that try its new
//! place.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tombolo_clusterset::model::call_result::CallClass;
use tombolo_clusterset::operations::drain::{
    ARRIVALS_WINDOW, Arrival, Arrivals, Reason, SUCCESSOR_WAIT, Volume,
};
use tombolo_clusterset::{ClusterId, ServiceKey};

/// A new call has no answer after this time.
pub(super) const PATIENCE: Duration = Duration::from_secs(2);

/// The services whose calls were ended lately.
#[derive(Debug, Default)]
pub(super) struct Successors(BTreeMap<ServiceKey, Replacement>);

#[derive(Debug)]
struct Replacement {
    cluster: ClusterId,
    last_closed: Instant,
    /// False while all ended calls were waiting, as long polls and one-way streams do.
    expects_answers: bool,
    succeeded: u64,
    failed: u64,
}

impl Successors {
    /// A call to `service` in the drained `cluster` was ended.
    pub(super) fn note_closed(
        &mut self,
        service: &ServiceKey,
        cluster: &ClusterId,
        was_answered: bool,
        now: Instant,
    ) {
        let replacement = self.0.entry(service.clone()).or_insert_with(|| Replacement {
            cluster: cluster.clone(),
            last_closed: now,
            expects_answers: false,
            succeeded: 0,
            failed: 0,
        });

        replacement.last_closed = now;
        replacement.expects_answers |= was_answered;
    }

    /// Whether a call to `service` that begins now may replace an ended one.
    pub(super) fn are_awaited(&self, service: &ServiceKey, now: Instant) -> bool {
        self.0.get(service).is_some_and(|one| one.is_awaited(now))
    }

    /// Counts such a call. Without a baseline, 404 and the like say nothing about the server.
    pub(super) fn count(&mut self, service: &ServiceKey, outcome: CallClass) {
        let Some(replacement) = self.0.get_mut(service) else {
            return;
        };

        match outcome {
            CallClass::Success => replacement.succeeded += 1,
            CallClass::Failure | CallClass::Denial => replacement.failed += 1,
            CallClass::Silence => replacement.failed += u64::from(replacement.expects_answers),
            CallClass::NotFound | CallClass::RateLimit | CallClass::Rejection => {}
        }
    }

    /// The services whose new calls fail or are not judged yet. Older ones are forgotten.
    pub(super) fn current(&mut self, now: Instant) -> Arrivals {
        self.0.retain(|_, one| now < one.last_closed + ARRIVALS_WINDOW);

        let mut arrivals = Arrivals::default();
        for (service, replacement) in &self.0 {
            if let Some(volume) = replacement.volume(now) {
                let arrival = Arrival {
                    reason: Reason::Unserved,
                    cluster: replacement.cluster.clone(),
                    service: service.clone(),
                };
                arrivals.add(arrival, volume);
            }
        }

        arrivals
    }
}

impl Replacement {
    fn is_awaited(&self, now: Instant) -> bool {
        now < self.last_closed + SUCCESSOR_WAIT
    }

    /// One failure counts only when no success can follow it.
    fn volume(&self, now: Instant) -> Option<Volume> {
        let is_awaited = self.is_awaited(now);

        if self.failed > self.succeeded && (self.failed > 1 || !is_awaited) {
            return Some(Volume {
                calls: self.failed,
                open: 0,
            });
        }
        (is_awaited && self.succeeded == 0).then_some(Volume { calls: 0, open: 1 })
    }
}

#[cfg(test)]
mod tests {
    use super::CallClass::{Failure, NotFound, Silence, Success};
    use super::*;

    /// The reported calls and open connections: at once, and after the wait.
    fn reported(was_answered: bool, outcomes: &[CallClass]) -> [Option<(u64, u64)>; 2] {
        let service = "shop/db".parse().unwrap();
        let now = Instant::now();
        let mut successors = Successors::default();

        successors.note_closed(&service, &"west".parse().unwrap(), was_answered, now);
        for outcome in outcomes {
            successors.count(&service, *outcome);
        }

        [now, now + SUCCESSOR_WAIT].map(|at| {
            let arrivals = successors.current(at);
            let first = arrivals.iter().next();
            first.map(|(_, volume)| (volume.calls, volume.open))
        })
    }

    #[test]
    fn a_service_is_reported_while_it_is_awaited_and_if_most_new_calls_fail() {
        let awaited = Some((0, 1));

        assert_eq!(reported(true, &[]), [awaited, None]);
        assert_eq!(reported(true, &[Success]), [None, None]);
        assert_eq!(reported(true, &[Failure, Success]), [None, None]);
        assert_eq!(reported(true, &[Failure]), [awaited, Some((1, 0))]);
        assert_eq!(reported(true, &[Silence, Silence]), [Some((2, 0)); 2]);
        assert_eq!(reported(false, &[Silence, Silence]), [awaited, None]);
        assert_eq!(reported(true, &[NotFound, NotFound]), [awaited, None]);
    }
}
