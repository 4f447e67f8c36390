//! How many bytes a tunnel over TCP hands to its connection at once.
//!
//! Bytes that were handed over keep their order, so a small call waits behind all that a download has queued.
//! Large batches save CPU. So they begin small, grow with what the connection takes, and hold a few
//! milliseconds of its rate while it is full.

use std::time::Duration;

use tokio::time::Instant;

/// The largest batch. Above it, fewer system calls save nothing.
pub(crate) const BATCH_MAX: usize = 256 * 1024;

/// With smaller batches, a connection counts as slow.
pub(crate) const BATCH_USUAL: usize = 64 * 1024;

/// The smallest batch: three packets.
pub(crate) const BATCH_MIN: usize = 4 * 1024;

/// A full connection sends one batch in this time. About five batches wait at once: in HTTP/2, in TLS and in
/// the kernel.
const BATCH_TIME: Duration = Duration::from_millis(4);

/// A connection that is not full has needed at most this time for one batch.
const UNFILLED_BATCH_TIME: Duration = Duration::from_millis(25);

/// The time over which the rate is measured. It is longer than most round trips, because TCP sends in bursts.
const PERIOD: Duration = Duration::from_millis(200);

/// Measures the rate of a connection.
#[derive(Debug)]
pub(crate) struct Pace {
    began: Instant,
    bytes: usize,
    was_full: bool,
    batch: usize,
}

impl Pace {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            began: now,
            bytes: 0,
            was_full: false,
            batch: BATCH_MIN,
        }
    }

    /// A write had to wait.
    pub(crate) fn on_full(&mut self) {
        self.was_full = true;
    }

    /// The connection has taken `bytes`. Returns the size of batches. It shrinks only at the end of a period.
    pub(crate) fn on_written(&mut self, bytes: usize, now: Instant) -> usize {
        self.bytes += bytes;
        let elapsed = now.saturating_duration_since(self.began);

        if elapsed < PERIOD {
            // Each change costs a system call.
            if self.bytes >= 2 * self.batch && self.by_rate(PERIOD) >= 2 * self.batch {
                self.batch *= 2;
            }
            return self.batch;
        }

        let batch = match self.was_full {
            true => self.by_rate(elapsed),
            false => self.by_rate(elapsed).max(self.batch.min(BATCH_USUAL)),
        };
        *self = Self {
            batch,
            ..Self::new(now)
        };
        batch
    }

    fn by_rate(&self, elapsed: Duration) -> usize {
        let within = |time: Duration| (self.bytes as f32 * time.div_duration_f32(elapsed)).round() as usize;
        let least = match self.was_full {
            true => BATCH_MIN,
            false => within(UNFILLED_BATCH_TIME).clamp(BATCH_MIN, BATCH_USUAL),
        };

        within(BATCH_TIME).clamp(least, BATCH_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_are_only_as_large_as_the_connection_has_shown_to_take() {
        // (bytes in one period, full, batch)
        let periods = [
            (1_000, false, BATCH_MIN),
            (100_000, true, BATCH_MIN),
            (1_000_000, true, 20_000),
            (1_000, false, 20_000),
            (100_000_000, true, BATCH_MAX),
            (1_000, false, BATCH_USUAL),
            (100_000, true, BATCH_MIN),
            (100_000, false, 12_500),
            (1_000_000, false, BATCH_USUAL),
        ];
        let mut now = Instant::now();
        let mut pace = Pace::new(now);

        for (bytes, is_full, expected) in periods {
            if is_full {
                pace.on_full();
            }

            now += PERIOD;
            assert_eq!(pace.on_written(bytes, now), expected, "{bytes} bytes");
        }
    }

    #[test]
    fn a_fast_connection_does_not_wait_for_the_end_of_a_period() {
        let now = Instant::now();
        let mut pace = Pace::new(now);

        let batch = (0..50).fold(BATCH_MIN, |batch, _| pace.on_written(batch, now));
        assert_eq!(batch, BATCH_USUAL);
    }
}
