//! The clock of a story: microseconds since its start, the same on every thread.

use std::time::{Duration, Instant};

/// The start of the story.
#[derive(Debug, Clone, Copy)]
pub struct Epoch(Instant);

impl Epoch {
    /// Starts now.
    #[must_use]
    pub fn begin() -> Self {
        Self(Instant::now())
    }

    /// Microseconds since the start.
    #[must_use]
    pub fn now_us(self) -> u64 {
        self.us(Instant::now())
    }

    /// Microseconds from the start to `at`. 0 if `at` was before the start.
    #[must_use]
    pub fn us(self, at: Instant) -> u64 {
        micros(at.saturating_duration_since(self.0))
    }
}

/// A duration in microseconds.
#[must_use]
pub fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Microseconds as milliseconds.
#[must_use]
pub fn ms(us: u64) -> f64 {
    us as f64 / 1000.0
}

/// The time that `percent` of the times do not exceed. Zero without any.
pub(crate) fn percentile<Time: Ord + Copy + Default>(times: &[Time], percent: usize) -> Time {
    let mut sorted = times.to_vec();
    sorted.sort();

    let rank = (sorted.len() * percent).div_ceil(100);
    sorted.get(rank.saturating_sub(1)).copied().unwrap_or_default()
}
