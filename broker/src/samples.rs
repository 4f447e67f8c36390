//! The last durations of something that repeats.

use std::collections::VecDeque;
use std::time::Duration;

/// The last `KEPT` durations.
#[derive(Debug, Default)]
pub struct Samples<const KEPT: usize>(VecDeque<Duration>);

impl<const KEPT: usize> Samples<KEPT> {
    /// Adds a duration, and forgets the oldest.
    pub fn push(&mut self, sample: Duration) {
        if self.0.len() == KEPT {
            self.0.pop_front();
        }
        self.0.push_back(sample);
    }

    /// The shortest one. None until there are enough.
    #[must_use]
    pub fn shortest(&self) -> Option<Duration> {
        self.0.iter().min().copied().filter(|_| self.0.len() == KEPT)
    }
}
