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

use crate::model::{RetriedMethods, Retry, RetryOn};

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
    /// The server's sidecar has got no response, and has answered with an error of its own.
    Unanswered {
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
            Self::Answered { status, grpc } | Self::Unanswered { status, grpc } => Some(CallEnd::Answered {
                status,
                grpc: grpc.and_then(|code| code.try_into().ok()),
            }),
        }
    }
}

/// What is known about a request besides the outcome.
#[derive(Debug, Clone, Copy)]
pub struct Facts<'r> {
    /// The method of the request.
    pub method: &'r [u8],
    /// The request is a GET, HEAD or OPTIONS without an upgrade.
    pub is_read: bool,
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
pub fn again(policy: Option<&Retry>, facts: Facts<'_>, outcome: TryEnd) -> Option<RetryReason> {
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

fn wants(on: &RetryOn, facts: Facts<'_>, outcome: TryEnd) -> bool {
    let may_run_twice = may_run_twice(&on.methods, facts);
    let is_listed = |status: u16, grpc: Option<u16>| {
        on.codes.iter().any(|codes| codes.contains(&status))
            || grpc.is_some_and(|code| on.grpc.contains(&code))
    };

    match outcome {
        TryEnd::NotProcessed => true,
        TryEnd::LostReused | TryEnd::Lost => on.reset && may_run_twice,
        TryEnd::TimedOut => on.timeout && may_run_twice,
        // This is a reset too. Only Istio and Gateway API take it for a response.
        TryEnd::Unanswered { .. } if matches!(on.methods, RetriedMethods::ReadsAnd(_)) && !may_run_twice => {
            false
        }
        TryEnd::Answered { status, grpc } | TryEnd::Unanswered { status, grpc } => is_listed(status, grpc),
    }
}

fn may_run_twice(methods: &RetriedMethods, facts: Facts<'_>) -> bool {
    match methods {
        RetriedMethods::All => true,
        RetriedMethods::Idempotent => {
            matches!(
                facts.method,
                b"GET" | b"HEAD" | b"OPTIONS" | b"PUT" | b"DELETE" | b"TRACE"
            )
        }
        RetriedMethods::ReadsAnd(further) => {
            facts.is_read || further.iter().any(|method| method.as_bytes() == facts.method)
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
                methods: RetriedMethods::All,
            },
            backoff: 10 * MS,
            backoff_min: Duration::ZERO,
            backoff_max: 25 * MS,
        }
    }

    /// The first try of a request on a new connection.
    fn first_try(method: &str) -> Facts<'_> {
        Facts {
            method: method.as_bytes(),
            is_read: method == "GET",
            may_repeat: false,
            is_complete: true,
            tries: 1,
        }
    }

    fn answered(status: u16) -> TryEnd {
        TryEnd::Answered { status, grpc: None }
    }

    #[test]
    fn without_a_policy_only_a_read_can_be_processed_twice() {
        use RetryReason::{Repeat, Unprocessed};
        let facts = |may_repeat, tries| Facts {
            may_repeat,
            tries,
            ..first_try("GET")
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
            may_repeat: true,
            ..first_try("GET")
        };

        assert_eq!(again(Some(&none), read, TryEnd::LostReused), None);
        assert_eq!(
            again(Some(&none), read, TryEnd::NotProcessed),
            Some(RetryReason::Unprocessed)
        );
    }

    #[test]
    fn a_policy_repeats_only_its_methods_after_a_reset_or_a_timeout() {
        const ALL: &[&str] = &["GET", "PUT", "POST"];
        let unanswered = TryEnd::Unanswered {
            status: 502,
            grpc: None,
        };
        // The methods that are retried after a reset or a timeout, and after the error of the server's sidecar.
        let table: [(_, &[&str], &[&str]); 4] = [
            (RetriedMethods::All, ALL, ALL),
            (RetriedMethods::Idempotent, &["GET", "PUT"], ALL),
            (RetriedMethods::ReadsAnd(Vec::new()), &["GET"], &["GET"]),
            (
                RetriedMethods::ReadsAnd(vec!["POST".to_owned()]),
                &["GET", "POST"],
                &["GET", "POST"],
            ),
        ];

        for (methods, after_reset, after_error) in table {
            let mut policy = policy();
            policy.on.timeout = true;
            policy.on.methods = methods;
            let retried = |outcome| {
                let is_retried = |method: &&str| again(Some(&policy), first_try(method), outcome).is_some();
                Vec::from_iter(ALL.iter().copied().filter(is_retried))
            };

            for outcome in [TryEnd::Lost, TryEnd::LostReused, TryEnd::TimedOut] {
                assert_eq!(retried(outcome), after_reset, "{policy:?} {outcome:?}");
            }
            assert_eq!(retried(unanswered), after_error, "{policy:?}");
            assert_eq!(retried(answered(503)), ALL, "{policy:?}");
        }
    }

    #[test]
    fn a_policy_names_the_failures_and_the_number_of_tries() {
        let policy = policy();
        let facts = |tries| Facts {
            tries,
            ..first_try("POST")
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
