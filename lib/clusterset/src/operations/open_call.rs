//! Decides about a connection or a request that is open while its cluster is drained, or while the own cluster has recovered.
//!
//! Such a call is only unwanted. So it is counted, and ends only if the user has asked for that.

use std::time::{Duration, Instant};

use crate::model::steering::{Closing, spread};
use crate::operations::drain::Reason;

/// How often a call is looked at while it may become unwanted.
const REVIEW_EVERY: Duration = Duration::from_secs(1);

/// A call that has left a ready cluster would probably leave it again. Its failback waits so many times longer, and at least this long.
const REFUSED_FACTOR: u32 = 10;
const REFUSED_WAIT_MIN: Duration = Duration::from_secs(60);

/// What a caller knows about the place of an open call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// Nothing speaks against it.
    Wanted,
    /// A drill has taken its endpoint down.
    Down,
    /// Its cluster is drained.
    Drained {
        /// Why a new call would go there.
        reason: Reason,
        /// The request to close connections.
        closing: Option<Closing>,
    },
    /// It goes to another cluster, and its service asks to close such connections.
    Abroad {
        /// How long the own cluster must be ready.
        after: Duration,
        /// Whether all new calls stay in the own cluster.
        is_home_ready: bool,
    },
}

/// Why an open call ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Closure {
    /// See [`Standing::Down`].
    #[error("a drill has taken the service down in this cluster")]
    Drill,
    /// `drain --close-after`.
    #[error("the cluster of the endpoint is drained")]
    Drain,
    /// The annotation `tombolo.io/failback`.
    #[error("the own cluster serves again")]
    Failback,
}

/// What to do with an open call.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Review {
    /// It has just begun, and counts as a new call to a drained cluster.
    pub new: Option<Reason>,
    /// It counts as an open connection to a drained cluster.
    pub open: Option<Reason>,
    /// It ends now.
    pub closure: Option<Closure>,
    /// When to look again, unless something changes before.
    pub next: Option<Instant>,
}

/// The memory of one open call.
#[derive(Debug, Clone, Copy)]
pub struct OpenCall {
    /// Its place within the time over which calls end, from 0 to 1.
    turn: f32,
    /// Whether it has begun just before the next review.
    is_new: bool,
    /// Whether it began although its cluster was drained.
    is_late: bool,
    /// Whether it went to another cluster although the own one looked ready.
    was_refused: bool,
    /// The request to close that held when it began. It would only come back.
    survives: Option<Closing>,
    /// When it ends, and on which request.
    end: Option<(Option<Closing>, Instant)>,
}

impl OpenCall {
    /// `turn` is a random number from 0 to 1.
    #[must_use]
    pub fn new(is_new: bool, turn: f32) -> Self {
        Self {
            turn,
            is_new,
            is_late: false,
            was_refused: false,
            survives: None,
            end: None,
        }
    }

    /// Call it after each change, and at [`Review::next`].
    pub fn review(&mut self, standing: Standing, now: Instant) -> Review {
        let is_new = std::mem::take(&mut self.is_new);
        if !matches!(standing, Standing::Drained { .. }) {
            self.is_late = false;
        }

        match standing {
            Standing::Wanted => {
                self.end = None;
                Review::default()
            }
            Standing::Down => Review {
                closure: Some(Closure::Drill),
                ..Review::default()
            },
            Standing::Abroad { after, is_home_ready } => {
                self.was_refused = is_home_ready && (is_new || self.was_refused);
                let after = match self.was_refused {
                    true => after.saturating_mul(REFUSED_FACTOR).max(REFUSED_WAIT_MIN),
                    false => after,
                };

                self.ending(is_home_ready.then_some((None, after)), Closure::Failback, now)
            }
            Standing::Drained { reason, closing } => {
                if is_new {
                    self.is_late = true;
                    self.survives = closing;
                }

                let can_move = reason == Reason::Fallback;
                let reason = match can_move && !self.is_late {
                    true => Reason::OpenConnection,
                    false => reason,
                };
                let request = closing.filter(|_| can_move && closing != self.survives);

                Review {
                    new: is_new.then_some(reason),
                    open: (!is_new).then_some(reason),
                    ..self.ending(request.map(|one| (Some(one), one.after)), Closure::Drain, now)
                }
            }
        }
    }

    /// `cause` has the request for the end, and the time before it.
    fn ending(
        &mut self,
        cause: Option<(Option<Closing>, Duration)>,
        closure: Closure,
        now: Instant,
    ) -> Review {
        self.end = cause.map(|(request, after)| match self.end {
            Some(known) if known.0 == request => known,
            _ => (request, now + after + spread(after).mul_f32(self.turn)),
        });
        let end = self.end.map(|(_, at)| at);

        Review {
            closure: end.filter(|at| *at <= now).map(|_| closure),
            next: end.into_iter().chain([now + REVIEW_EVERY]).min(),
            ..Review::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn drained(reason: Reason, request: Option<u64>) -> Standing {
        let closing = request.map(|id| Closing {
            id,
            after: 10 * SECOND,
        });
        Standing::Drained { reason, closing }
    }

    /// Each standing lasts for some seconds. Returns the second in which the call ends.
    fn ends_at(mut call: OpenCall, phases: &[(Standing, usize)]) -> Option<u32> {
        let begin = Instant::now();
        let seconds = phases
            .iter()
            .flat_map(|(standing, seconds)| std::iter::repeat_n(*standing, *seconds));

        (0..).zip(seconds).find_map(|(second, standing)| {
            call.review(standing, begin + second * SECOND).closure?;
            Some(second)
        })
    }

    #[test]
    fn a_drain_closes_only_on_request_and_spreads_the_ends() {
        let old = |turn| OpenCall::new(false, turn);
        let asked = [(drained(Reason::Fallback, Some(1)), 60)];

        assert_eq!(ends_at(old(0.0), &[(drained(Reason::Fallback, None), 60)]), None);
        assert_eq!(ends_at(old(0.0), &asked), Some(10));
        assert_eq!(ends_at(old(1.0), &asked), Some(15));
        assert_eq!(
            ends_at(old(0.0), &[(asked[0].0, 9), (Standing::Wanted, 60)]),
            None
        );
    }

    #[test]
    fn a_call_that_would_come_back_stays() {
        for reason in [Reason::NoOtherPlace, Reason::Route, Reason::Annotation] {
            let asked = [(drained(reason, Some(1)), 60)];
            assert_eq!(ends_at(OpenCall::new(false, 0.0), &asked), None, "{reason:?}");
        }

        let twice = [1, 2].map(|request| (drained(Reason::Fallback, Some(request)), 30));
        assert_eq!(ends_at(OpenCall::new(true, 0.0), &twice), Some(40));
    }

    #[test]
    fn old_and_new_calls_have_different_reasons() {
        let now = Instant::now();
        let standing = drained(Reason::Fallback, None);
        let counted = |review: Review| (review.new, review.open);

        let mut old = OpenCall::new(true, 0.0);
        assert_eq!(old.review(Standing::Wanted, now), Review::default());
        assert_eq!(
            counted(old.review(standing, now)),
            (None, Some(Reason::OpenConnection))
        );

        let mut new = OpenCall::new(true, 0.0);
        assert_eq!(counted(new.review(standing, now)), (Some(Reason::Fallback), None));
        assert_eq!(counted(new.review(standing, now)), (None, Some(Reason::Fallback)));
    }

    #[test]
    fn failback_waits_until_the_own_cluster_has_been_ready_without_a_break() {
        let [away, ready] = [false, true].map(|is_home_ready| Standing::Abroad {
            after: 10 * SECOND,
            is_home_ready,
        });
        let phases = [(away, 20), (ready, 9), (away, 1), (ready, 60)];
        assert_eq!(ends_at(OpenCall::new(true, 0.0), &phases), Some(40));
        assert_eq!(ends_at(OpenCall::new(true, 0.0), &[(ready, 200)]), Some(100));
    }

    #[test]
    fn a_call_to_a_named_pod_stays_as_an_exception() {
        let standing = Standing::Drained {
            reason: Reason::NamedPod,
            closing: Some(Closing {
                id: 1,
                after: Duration::ZERO,
            }),
        };

        let review = OpenCall::new(false, 0.0).review(standing, Instant::now());
        assert_eq!(review.closure, None);
        assert!(review.open.is_some_and(Reason::is_exception));
    }
}
