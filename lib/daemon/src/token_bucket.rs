//! Limits the rate of events, but allows bursts. Pure.

use std::time::{Duration, Instant};

/// Holds up to `burst` tokens, and gains one in each `interval`. Each event spends one.
///
/// It stores only the time at which it is full again (the generic cell rate algorithm, ITU-T I.371).
#[derive(Debug, Clone, Copy)]
pub struct TokenBucket {
    burst: u32,
    interval: Duration,
    full_at: Option<Instant>,
}

impl TokenBucket {
    /// A full bucket. A `burst` of zero counts as one.
    #[must_use]
    pub const fn new(burst: u32, interval: Duration) -> Self {
        Self {
            burst,
            interval,
            full_at: None,
        }
    }

    /// Spends a token if there is one.
    ///
    /// # Errors
    /// The time until there is one.
    pub fn take(&mut self, now: Instant) -> Result<(), Duration> {
        self.take_above(0, now)
    }

    /// Spends a token if `reserve` tokens remain afterwards.
    ///
    /// # Errors
    /// The time until that is so.
    pub fn take_above(&mut self, reserve: u32, now: Instant) -> Result<(), Duration> {
        let wait = self.wait_above(reserve, now);
        if !wait.is_zero() {
            return Err(wait);
        }

        self.spend(now);
        Ok(())
    }

    /// Spends a token, also one that the bucket has yet to gain.
    pub fn spend(&mut self, now: Instant) {
        self.full_at = Some(now + self.time_to_fill(now) + self.interval);
    }

    /// The time until there is a token.
    #[must_use]
    pub fn wait(&self, now: Instant) -> Duration {
        self.wait_above(0, now)
    }

    /// Whether it is like a new one.
    #[must_use]
    pub fn is_full(&self, now: Instant) -> bool {
        self.time_to_fill(now).is_zero()
    }

    fn wait_above(&self, reserve: u32, now: Instant) -> Duration {
        let may_lack = self.burst.saturating_sub(reserve).saturating_sub(1);
        self.time_to_fill(now)
            .saturating_sub(self.interval.saturating_mul(may_lack))
    }

    fn time_to_fill(&self, now: Instant) -> Duration {
        (self.full_at).map_or(Duration::ZERO, |full_at| full_at.saturating_duration_since(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_burst_is_followed_by_the_rate_and_a_debt_is_paid_first() {
        let now = Instant::now();
        let mut bucket = TokenBucket::new(2, SECOND);

        assert_eq!([(); 3].map(|()| bucket.take(now)), [Ok(()), Ok(()), Err(SECOND)]);
        bucket.spend(now);
        assert_eq!(bucket.wait(now), 2 * SECOND);
        assert!(!bucket.is_full(now + 2 * SECOND) && bucket.is_full(now + 3 * SECOND));

        let later = now + 60 * SECOND;
        assert_eq!(
            [(); 2].map(|()| bucket.take_above(1, later)),
            [Ok(()), Err(SECOND)]
        );
    }
}
