//! How many bytes a tunnel over TCP hands to its connection at once.
//!
//! Bytes that were handed over keep their order, so a small call waits behind all that a download has queued.
//! Large batches save CPU. So they are large while the connection takes them, and hold a few milliseconds of
//! its rate while it is full.

use std::time::Duration;

use tokio::time::Instant;

/// The largest batch. Above it, fewer system calls save nothing.
pub(crate) const BATCH_MAX: usize = 256 * 1024;

/// The batch of a connection that is neither full nor known to be fast.
pub(crate) const BATCH_USUAL: usize = 64 * 1024;

/// The smallest batch: three packets.
const BATCH_MIN: usize = 4 * 1024;

/// A full connection sends one batch in this time. About five batches wait at once: in HTTP/2, in TLS and in
/// the kernel.
const BATCH_TIME: Duration = Duration::from_millis(4);

/// The time over which the rate is measured. It is longer than most round trips, because TCP sends in bursts.
const PERIOD: Duration = Duration::from_millis(200);

/// Measures the rate of a connection.
#[derive(Debug)]
pub(crate) struct Pace {
    began: Instant,
    bytes: usize,
    was_full: bool,
}

impl Pace {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            began: now,
            bytes: 0,
            was_full: false,
        }
    }

    /// A write had to wait.
    pub(crate) fn on_full(&mut self) {
        self.was_full = true;
    }

    /// The connection has taken `bytes`. Returns the size of batches at the end of each period.
    pub(crate) fn on_written(&mut self, bytes: usize, now: Instant) -> Option<usize> {
        self.bytes += bytes;
        let elapsed = now.saturating_duration_since(self.began);
        if elapsed < PERIOD {
            return None;
        }

        let period = std::mem::replace(self, Self::new(now));
        let least = if period.was_full { BATCH_MIN } else { BATCH_USUAL };

        let by_rate = period.bytes as u128 * BATCH_TIME.as_micros() / elapsed.as_micros();
        Some(
            usize::try_from(by_rate)
                .unwrap_or(BATCH_MAX)
                .clamp(least, BATCH_MAX),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_follow_the_rate_only_while_the_connection_is_full() {
        // (bytes in one period, full, batch)
        let periods = [
            (1_000, false, BATCH_USUAL),
            (100_000, true, BATCH_MIN),
            (1_000_000, true, 20_000),
            (100_000_000, true, BATCH_MAX),
            (100_000, true, BATCH_MIN),
            (100_000, false, BATCH_USUAL),
        ];
        let mut now = Instant::now();
        let mut pace = Pace::new(now);

        for (bytes, is_full, expected) in periods {
            if is_full {
                pace.on_full();
            }
            assert_eq!(pace.on_written(bytes / 2, now + PERIOD / 2), None);

            now += PERIOD;
            assert_eq!(pace.on_written(bytes / 2, now), Some(expected), "{bytes} bytes");
        }
    }
}
