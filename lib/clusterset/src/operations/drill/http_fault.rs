//! Faults in HTTP requests: what is injected, and when the error budget ends it.

use std::time::Duration;

use crate::model::share::Share;

/// Longest injected delay. Few callers wait longer for a response.
pub const DELAY_MAX: Duration = Duration::from_secs(60);

/// The error budget is that of at least this many requests. Otherwise the first failure would always end the faults, because one
/// request is more than 1 % of a few. With this number, a budget of 1 % ends them at the second failure.
pub const TALLY_MIN: u64 = 100;

/// Errors and delays in a share of the requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HttpFault {
    /// The status of injected errors, 400 to 599. None: only delays.
    pub status: Option<u16>,
    /// The delay, at most [`DELAY_MAX`]. Zero: only errors.
    pub delay: Duration,
    /// The share of the tries that get the fault. A request that is sent again is another try.
    pub share: Share,
    /// The faults end when a larger share of the requests has failed for the callers.
    pub error_budget: Share,
}

/// How a request has ended for its caller, after retries and failover.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FaultedRequest {
    /// A try was delayed.
    pub was_delayed: bool,
    /// A try got an injected error.
    pub had_error: bool,
    /// The caller got an error, or did not wait for the response.
    pub has_failed: bool,
}

/// The requests to the service that one sidecar has seen end since the fault began.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FaultTally {
    /// All requests.
    pub requests: u64,
    /// Requests with a delayed try.
    pub delayed: u64,
    /// Requests with an injected error.
    pub with_error: u64,
    /// Requests with an injected error that succeeded all the same, because they were sent again.
    pub hidden: u64,
    /// Requests that failed for the caller, for any reason.
    pub failed: u64,
}

impl FaultTally {
    /// Counts a request.
    pub fn add(&mut self, request: FaultedRequest) {
        self.requests += 1;
        self.delayed += u64::from(request.was_delayed);
        self.with_error += u64::from(request.had_error);
        self.hidden += u64::from(request.had_error && !request.has_failed);
        self.failed += u64::from(request.has_failed);
    }

    /// Whether more requests have failed than `budget` allows. If each sidecar stays within its share, all together do.
    #[must_use]
    pub fn exceeds(&self, budget: Share) -> bool {
        budget.is_exceeded(self.failed, self.requests.max(TALLY_MIN))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use proptest::prelude::*;

    use super::*;

    fn share(steps: u16) -> Share {
        Share::of_steps(steps.into()).unwrap()
    }

    #[test]
    fn a_small_number_of_requests_has_the_budget_of_a_hundred() {
        let failed = FaultedRequest {
            had_error: true,
            has_failed: true,
            ..FaultedRequest::default()
        };
        let mut tally = FaultTally::default();
        tally.add(failed);
        assert!(!tally.exceeds(share(100)) && tally.exceeds(share(0)));
        tally.add(failed);
        assert!(tally.exceeds(share(100)) && !tally.exceeds(share(200)));
    }

    #[test]
    fn a_request_that_succeeds_after_an_error_is_hidden() {
        let mut tally = FaultTally::default();
        for (had_error, has_failed) in [(true, false), (true, true), (false, true), (false, false)] {
            tally.add(FaultedRequest {
                was_delayed: true,
                had_error,
                has_failed,
            });
        }
        let expected = FaultTally {
            requests: 4,
            delayed: 4,
            with_error: 2,
            hidden: 1,
            failed: 2,
        };
        assert_eq!(tally, expected);
    }

    proptest! {
        /// `in_flight` requests run at once, so as many can still fail after the end of the faults.
        #[test]
        fn the_share_of_failures_stays_bounded(
            budget in 0..2_000_u16,
            in_flight in 0..20_usize,
            would_fail in prop::collection::vec(prop::bool::weighted(0.3), 0..2_000),
        ) {
            let budget = share(budget);
            let mut tally = FaultTally::default();
            let mut has_ended = false;
            let mut running = VecDeque::new();
            for would_fail in would_fail {
                running.push_back(would_fail && !has_ended);
                if running.len() <= in_flight {
                    continue;
                }
                let had_error = running.pop_front().unwrap_or_default();
                tally.add(FaultedRequest { had_error, has_failed: had_error, was_delayed: false });
                has_ended |= tally.exceeds(budget);
                let allowed = budget.part() * tally.requests.max(TALLY_MIN) as f64;
                prop_assert!(tally.failed as f64 <= allowed + 1.0 + in_flight as f64, "{tally:?}");
            }
        }
    }
}
