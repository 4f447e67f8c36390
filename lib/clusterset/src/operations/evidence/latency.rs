//! How long calls have waited for their answers, and whether that has grown. Only whole numbers.

use std::time::Duration;

/// Fewer calls than this have no meaningful mean.
const CALLS_MIN: u64 = 5;

/// A call on a new connection needs this many round trips: the flow, TLS, and the request.
const ROUND_TRIPS: u64 = 3;

/// Without a budget, latency may double, or grow by this much. Cold caches and busy nodes stay below it.
const DEFAULT_BUDGET_MS: u64 = 250;

/// Two means may differ by this many standard errors.
const DEVIATIONS: u64 = 3;

/// Sums over successful calls, in milliseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Latency {
    /// How many were measured.
    pub calls: u64,
    /// Their times to the answer.
    pub sum_ms: u64,
    /// The squares of these times.
    pub squares: u64,
    /// The round trips from their callers to the serving clusters.
    pub round_trips_ms: u64,
}

impl Latency {
    /// One call.
    #[must_use]
    pub fn one(waited: Duration, round_trip: Duration) -> Self {
        let sum_ms = millis(waited);

        Self {
            calls: 1,
            sum_ms,
            squares: sum_ms.saturating_pow(2),
            round_trips_ms: millis(round_trip),
        }
    }

    /// None without calls.
    #[must_use]
    pub fn mean_ms(self) -> Option<u64> {
        self.sum_ms.checked_div(self.calls)
    }

    pub(super) fn combined(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        Self {
            calls: combine(self.calls, other.calls),
            sum_ms: combine(self.sum_ms, other.sum_ms),
            squares: combine(self.squares, other.squares),
            round_trips_ms: combine(self.round_trips_ms, other.round_trips_ms),
        }
    }

    /// How much slower than `before` these calls may be: the budget, and the added round trips.
    pub(super) fn allowance_ms(self, before: Self, budget: Option<Duration>) -> u64 {
        let budget_ms = budget.map_or(before.per_call(before.sum_ms).max(DEFAULT_BUDGET_MS), millis);
        let added_ms = self
            .per_call(self.round_trips_ms)
            .saturating_sub(before.per_call(before.round_trips_ms));

        budget_ms.saturating_add(added_ms.saturating_mul(ROUND_TRIPS))
    }

    /// Whether the mean exceeds that of `before` by more than `allowance_ms` and chance.
    pub(super) fn exceeds(self, before: Self, allowance_ms: u64) -> bool {
        let growth_ms = self
            .per_call(self.sum_ms)
            .saturating_sub(before.per_call(before.sum_ms));
        let error_ms = self
            .variance_of_mean()
            .saturating_add(before.variance_of_mean())
            .isqrt();

        self.calls.min(before.calls) >= CALLS_MIN
            && growth_ms > allowance_ms.saturating_add(DEVIATIONS * error_ms)
    }

    fn variance_of_mean(self) -> u64 {
        let squared_mean = self.per_call(self.sum_ms).saturating_pow(2);
        self.per_call(self.per_call(self.squares).saturating_sub(squared_mean))
    }

    fn per_call(self, sum: u64) -> u64 {
        sum / self.calls.max(1)
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX)
}
