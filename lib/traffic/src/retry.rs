//! Decides whether a request is sent again.
//!
//! Without a policy, a request is sent again in only two cases:
//!
//! 1. It provably was not processed.
//! 2. It is a read, and its reused connection has ended before the response. It is then *repeated* once.
//!
//! A write is never repeated, not even a PUT. Its first try may still arrive, and undo a later write.

use std::time::Duration;

use rand::{Rng, RngExt};
use tombolo_clusterset::model::call_result::CallEnd;

use crate::model::{Retry, RetryOn};

/// Tries after the first one that need no policy, because the request was not processed. Each goes to another endpoint if there is one.
const UNPROCESSED_MAX: u32 = 3;

/// How a try has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TryEnd {
    /// The backend certainly has not processed the request.
    NotProcessed,
    /// A connection that was used before has failed before any byte of the response.
    LostReused,
    /// A new connection has failed before the response.
    Lost,
    /// The time for the try is over.
    TimedOut,
    /// There is a response.
    Answered {
        /// The HTTP status.
        status: u16,
        /// The status of a gRPC call.
        grpc: Option<u16>,
    },
}

impl TryEnd {
    /// The result of the try for failover and ejection. None if a healthy server can cause it, as by closing an idle connection.
    #[must_use]
    pub fn call_end(self) -> Option<CallEnd> {
        match self {
            Self::NotProcessed | Self::LostReused => None,
            Self::Lost => Some(CallEnd::Broken),
            Self::TimedOut => Some(CallEnd::TimedOut),
            Self::Answered { status, grpc } => Some(CallEnd::Answered {
                status,
                grpc: grpc.and_then(|code| code.try_into().ok()),
            }),
        }
    }
}

/// What is known about a request besides the outcome.
#[derive(Debug, Clone, Copy)]
pub struct Facts {
    /// Sending the request twice has the effect of sending it once (RFC 9110 §9.2.2).
    pub is_idempotent: bool,
    /// The request is a read, and no earlier try can have been processed.
    pub may_repeat: bool,
    /// Everything that was sent is still there.
    pub is_complete: bool,
    /// Tries so far, with the first one.
    pub tries: u32,
}

/// Why a request may be sent again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryReason {
    /// The backend has not processed it.
    Unprocessed,
    /// It is a read that has lost its reused connection.
    Repeat,
    /// A policy wants it. This counts against the budget.
    Wanted,
}

/// Whether to send a request again after `outcome`.
#[must_use]
pub fn again(policy: Option<&Retry>, facts: Facts, outcome: TryEnd) -> Option<RetryReason> {
    if !facts.is_complete {
        return None;
    }

    let forbids_retries = policy.is_some_and(|policy| policy.attempts == 0);
    match outcome {
        TryEnd::NotProcessed if facts.tries <= UNPROCESSED_MAX => Some(RetryReason::Unprocessed),
        TryEnd::LostReused if facts.may_repeat && !forbids_retries => Some(RetryReason::Repeat),
        _ => {
            let policy = policy.filter(|policy| facts.tries <= policy.attempts)?;
            wants(&policy.on, facts, outcome).then_some(RetryReason::Wanted)
        }
    }
}

fn wants(on: &RetryOn, facts: Facts, outcome: TryEnd) -> bool {
    let may_run_twice = facts.is_idempotent || !on.needs_idempotence;

    match outcome {
        TryEnd::NotProcessed => true,
        TryEnd::LostReused | TryEnd::Lost => on.reset && may_run_twice,
        TryEnd::TimedOut => on.timeout && may_run_twice,
        TryEnd::Answered { status, grpc } => {
            on.codes.iter().any(|codes| codes.contains(&status))
                || grpc.is_some_and(|code| on.grpc.contains(&code))
        }
    }
}

/// The pause before the next try: between half and all of an interval that doubles each time, but at least the policy's minimum.
pub fn pause(policy: Option<&Retry>, again: RetryReason, tries: u32, rng: &mut impl Rng) -> Duration {
    let Some(policy) = policy.filter(|_| again == RetryReason::Wanted) else {
        return Duration::ZERO;
    };
    let doubled = 1u32.checked_shl(tries.saturating_sub(1)).unwrap_or(u32::MAX);
    let longest = policy.backoff.saturating_mul(doubled).min(policy.backoff_max);
    let shortest = (longest / 2).max(policy.backoff_min);
    shortest + (longest / 2).mul_f64(rng.random_range(0.0..=1.0))
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn policy() -> Retry {
        Retry {
            attempts: 2,
            on: RetryOn {
                codes: vec![500..=503],
                grpc: [14].into(),
                reset: true,
                timeout: false,
                needs_idempotence: false,
            },
            backoff: 10 * MS,
            backoff_min: Duration::ZERO,
            backoff_max: 25 * MS,
        }
    }

    fn answered(status: u16) -> TryEnd {
        TryEnd::Answered { status, grpc: None }
    }

    #[test]
    fn without_a_policy_only_a_read_can_be_processed_twice() {
        use RetryReason::{Repeat, Unprocessed};
        let facts = |may_repeat, tries| Facts {
            is_idempotent: true,
            may_repeat,
            is_complete: true,
            tries,
        };
        let table = [
            (false, 1, TryEnd::NotProcessed, Some(Unprocessed)),
            (false, 4, TryEnd::NotProcessed, None),
            (true, 1, TryEnd::LostReused, Some(Repeat)),
            (false, 1, TryEnd::LostReused, None),
            (true, 1, TryEnd::Lost, None),
            (true, 1, TryEnd::TimedOut, None),
            (true, 1, answered(503), None),
        ];
        for (may_repeat, tries, outcome, expected) in table {
            assert_eq!(
                again(None, facts(may_repeat, tries), outcome),
                expected,
                "{outcome:?}"
            );
        }
    }

    #[test]
    fn a_policy_without_attempts_turns_the_repeat_off() {
        let none = Retry {
            attempts: 0,
            ..policy()
        };
        let read = Facts {
            is_idempotent: true,
            may_repeat: true,
            is_complete: true,
            tries: 1,
        };

        assert_eq!(again(Some(&none), read, TryEnd::LostReused), None);
        assert_eq!(
            again(Some(&none), read, TryEnd::NotProcessed),
            Some(RetryReason::Unprocessed)
        );
    }

    #[test]
    fn a_route_repeats_only_idempotent_requests_after_a_reset_or_a_timeout() {
        let mut route = policy();
        route.on.timeout = true;
        route.on.needs_idempotence = true;

        for (outcome, retries_post) in [
            (TryEnd::Lost, false),
            (TryEnd::LostReused, false),
            (TryEnd::TimedOut, false),
            (answered(503), true),
        ] {
            let retries = |is_idempotent| {
                let facts = Facts {
                    is_idempotent,
                    may_repeat: false,
                    is_complete: true,
                    tries: 1,
                };
                again(Some(&route), facts, outcome).is_some()
            };
            assert_eq!([true, false].map(retries), [true, retries_post], "{outcome:?}");
        }
    }

    #[test]
    fn a_policy_names_the_failures_and_the_number_of_tries() {
        let policy = policy();
        let facts = |tries| Facts {
            is_idempotent: false,
            may_repeat: false,
            is_complete: true,
            tries,
        };
        let unavailable = TryEnd::Answered {
            status: 200,
            grpc: Some(14),
        };
        let table = [
            (1, answered(503), true),
            (2, answered(503), true),
            (3, answered(503), false),
            (1, answered(504), false),
            (1, answered(200), false),
            (1, unavailable, true),
            (1, TryEnd::Lost, true),
            (1, TryEnd::TimedOut, false),
        ];
        for (tries, outcome, expected) in table {
            assert_eq!(
                again(Some(&policy), facts(tries), outcome).is_some(),
                expected,
                "{tries} {outcome:?}"
            );
        }
        let gone = Facts {
            is_complete: false,
            ..facts(1)
        };
        assert_eq!(again(Some(&policy), gone, TryEnd::NotProcessed), None);
    }

    #[test]
    fn pauses_grow_to_a_limit() {
        let mut rng = rand::rngs::StdRng::seed_from_u64(1);
        let mut pause = |tries| pause(Some(&policy()), RetryReason::Wanted, tries, &mut rng);
        for (tries, longest) in [(1, 10), (2, 20), (3, 25), (40, 25)] {
            let pause = pause(tries);
            assert!(
                pause <= longest * MS && pause >= longest * MS / 2,
                "{tries}: {pause:?}"
            );
        }
    }
}
