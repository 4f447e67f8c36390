//! Limits for requests from this agent to the API server: rate and concurrency. Pure.
//!
//! API Priority and Fairness protects the API server from all clients together. These limits protect it from a single agent,
//! for example one that starts in a cluster with thousands of services. They also adapt to an overloaded server.

use std::time::{Duration, Instant};

use tombolo_daemon::token_bucket::TokenBucket;

use crate::failure::Failure;
use crate::queue::Priority;

/// Sustained requests per second. At this rate, 10,000 imports with four objects each take about three minutes. An API
/// server handles several thousand requests per second.
pub const RATE_PER_SECOND: u32 = 300;

/// Requests that may be sent at once after a pause: two seconds' worth.
pub const BURST: u32 = 600;

/// Part of the burst that is reserved for withdrawals, so that they do not wait for other writes.
pub const WITHDRAWAL_RESERVE: u32 = 150;

/// Time between two requests at the sustained rate.
const INTERVAL: Duration = Duration::from_nanos(1_000_000_000 / RATE_PER_SECOND as u64);

/// Allows [`BURST`] requests at once, and then [`RATE_PER_SECOND`].
#[derive(Debug)]
pub struct RequestRate(TokenBucket);

impl Default for RequestRate {
    fn default() -> Self {
        Self(TokenBucket::new(BURST, INTERVAL))
    }
}

impl RequestRate {
    /// Takes a token at `now`.
    ///
    /// # Errors
    /// If there is none: how long to wait before the next attempt.
    pub fn take(&mut self, priority: Priority, now: Instant) -> Result<(), Duration> {
        match priority {
            Priority::Withdrawal => self.0.take(now),
            Priority::Normal => self.0.take_above(WITHDRAWAL_RESERVE, now),
        }
    }
}

/// Maximum number of concurrent requests. An API server serves about this many from one client without queueing them (API
/// Priority and Fairness gives each client a share of its seats).
pub const MAX_IN_FLIGHT: usize = 32;

/// After this many answers in a row without throttling, one more concurrent request is allowed.
const ANSWERS_PER_INCREASE: usize = 8;

/// Limits concurrent requests to what the API server has handled without throttling. A queued item waits a short time here.
/// A throttled request would wait for its backoff.
#[derive(Debug)]
pub struct ConcurrencyLimit {
    size: usize,
    answers: usize,
}

impl Default for ConcurrencyLimit {
    fn default() -> Self {
        Self {
            size: MAX_IN_FLIGHT,
            answers: 0,
        }
    }
}

impl ConcurrencyLimit {
    /// The lowest priority that may start while `in_flight` requests are running. None if no request may start. One extra
    /// place is reserved for withdrawals, because other requests can take long.
    #[must_use]
    pub fn lowest_priority(&self, in_flight: usize) -> Option<Priority> {
        match in_flight {
            less if less < self.size => Some(Priority::Normal),
            all if all == self.size => Some(Priority::Withdrawal),
            _ => None,
        }
    }

    /// Records an answer. `others` is the number of other requests that were running.
    pub fn record_answer(&mut self, failure: Option<&Failure>, others: usize) {
        match failure {
            Some(Failure::Throttled(_)) => {
                self.size = self.size.min(others).max(1);
                self.answers = 0;
            }
            // A failed connection does not show how loaded the server is.
            Some(Failure::Unreachable(_)) => {}
            _ => self.answers += 1,
        }
        if self.answers == ANSWERS_PER_INCREASE {
            self.size = MAX_IN_FLIGHT.min(self.size + 1);
            self.answers = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Percentage of requests that are throttled by a server with `seats` places, after the limit has adapted.
    fn throttled_percentage(seats: usize) -> usize {
        let mut limit = ConcurrencyLimit::default();
        let mut throttled = 0;
        let mut all = 0;
        for round in 0..2_000 {
            let may_start = |in_flight: &usize| limit.lowest_priority(*in_flight) == Some(Priority::Normal);
            let in_flight = (0..).take_while(may_start).count();
            for others in (0..in_flight).rev() {
                let failure = (others >= seats).then_some(Failure::Throttled(None));
                limit.record_answer(failure.as_ref(), others);
                if round >= 1_000 {
                    throttled += usize::from(failure.is_some());
                    all += 1;
                }
            }
        }
        throttled * 100 / all
    }

    #[test]
    fn concurrency_adapts_to_an_overloaded_server() {
        for seats in [1, 5, 31, MAX_IN_FLIGHT] {
            let throttled = throttled_percentage(seats);
            assert!(throttled <= 11, "{seats} seats: {throttled} % throttled");
        }
        let mut limit = ConcurrencyLimit::default();
        limit.record_answer(Some(&Failure::Throttled(None)), 0);
        let one = [Some(Priority::Normal), Some(Priority::Withdrawal), None];
        assert_eq!([0, 1, 2].map(|in_flight| limit.lowest_priority(in_flight)), one);
        for _ in 0..ANSWERS_PER_INCREASE {
            limit.record_answer(Some(&Failure::Unreachable("gone".into())), 0);
        }
        assert_eq!(
            [0, 1, 2].map(|in_flight| limit.lowest_priority(in_flight)),
            one,
            "failed connections do not raise the limit"
        );
    }

    fn count_taken(bucket: &mut RequestRate, priority: Priority, now: Instant) -> u32 {
        (0..2 * BURST)
            .map(|_| u32::from(bucket.take(priority, now).is_ok()))
            .sum()
    }

    #[test]
    fn burst_is_followed_by_the_rate_with_a_reserve_for_withdrawals() {
        let begin = Instant::now();
        let mut bucket = RequestRate::default();
        assert_eq!(
            count_taken(&mut bucket, Priority::Normal, begin),
            BURST - WITHDRAWAL_RESERVE
        );
        assert_eq!(
            count_taken(&mut bucket, Priority::Withdrawal, begin),
            WITHDRAWAL_RESERVE
        );
        let wait = bucket.take(Priority::Withdrawal, begin).unwrap_err();
        assert!(
            bucket.take(Priority::Withdrawal, begin + wait).is_ok(),
            "a token is available after the wait"
        );
        let second = begin + wait + Duration::from_secs(1);
        assert_eq!(
            count_taken(&mut bucket, Priority::Withdrawal, second),
            RATE_PER_SECOND
        );
        assert_eq!(
            count_taken(&mut bucket, Priority::Normal, second + Duration::from_secs(60)),
            BURST - WITHDRAWAL_RESERVE
        );
    }
}
