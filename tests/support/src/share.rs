//! Compares a share of calls with the intended one.

use std::fmt;

/// Fewer calls show nothing.
const CALLS_MIN: usize = 50;

/// A share may be off by this many percentage points.
const POINTS_MAX: f64 = 5.0;

/// A busy machine makes so few calls that chance alone exceeds these points. This many standard deviations are allowed then.
const DEVIATIONS_MAX: f64 = 4.0;

/// How many calls went to one place.
#[derive(Clone, Copy)]
pub struct MeasuredShare {
    /// The calls that went there.
    pub hits: usize,
    /// All calls.
    pub calls: usize,
}

impl MeasuredShare {
    /// The share, from 0 to 100.
    #[must_use]
    pub fn percent(self) -> f64 {
        self.hits as f64 * 100.0 / self.calls as f64
    }

    /// Whether the share is as intended.
    #[must_use]
    pub fn is_near(self, intended_percent: u64) -> bool {
        let intended = intended_percent as f64;
        let deviation = (intended * (100.0 - intended) / self.calls as f64).sqrt();
        self.calls >= CALLS_MIN
            && (self.percent() - intended).abs() <= POINTS_MAX.max(DEVIATIONS_MAX * deviation)
    }
}

impl fmt::Debug for MeasuredShare {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:.1} % of {}", self.percent(), self.calls)
    }
}
