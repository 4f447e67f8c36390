//! Decides when a TCP tunnel changes its congestion control to BBR. Pure.
//!
//! CUBIC takes each lost packet for congestion. At 1 % loss, it sends only about ten packets per round trip,
//! and all flows of the tunnel share these. BBR keeps its speed then, but is slower on a clean link. So a
//! tunnel changes when many of its recent segments were retransmissions.
//!
//! A full link loses packets too, and BBR would take that link from all other traffic. Its queue makes the round trips longer.
//! So retransmissions count only while the round trips are short. With 40 ms, that means at most 46 ms.

use std::time::Duration;

use tokio::time::Instant;
use tombolo_daemon::seam::net::{RoundTrips, Segments};

/// The kernel is asked at most at this interval, and only after so many further bytes.
const LOOK_EVERY: Duration = Duration::from_millis(250);
const LOOK_AFTER_BYTES: usize = 16 * 1024;

/// A sample is lossy at so many retransmissions within so many segments. That is 0.3 %.
const REPEATED_MIN: u32 = 3;
const RECENT_SEGMENTS: u32 = 1_000;

/// A link is lossy after so many lossy samples in a row. At a tenth of that loss, chance makes one in 300 samples lossy.
const SAMPLES_MIN: u32 = 3;

/// One gap causes many retransmissions at once. Random loss shows in several looks.
const REPEATED_PER_LOOK_MAX: u32 = REPEATED_MIN - 1;

/// A path has a queue if its round trips exceed the shortest one by an eighth, and by this.
const JITTER: Duration = Duration::from_millis(1);

/// A tunnel without BBR counts as lossy for so long after the last such verdict.
pub(crate) const LOSS_REPORTED_FOR: Duration = Duration::from_secs(60);

/// The retransmissions of one tunnel.
#[derive(Debug)]
pub(crate) struct LossMeter {
    next_look: Instant,
    written: usize,
    /// The counts at the last look.
    total: Segments,
    /// The counts of the current sample.
    recent: Segments,
    lossy_samples: u32,
    /// Whether the last look has shown a queue.
    had_queue: bool,
}

impl LossMeter {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            next_look: now,
            written: 0,
            total: Segments::default(),
            recent: Segments::default(),
            lossy_samples: 0,
            had_queue: false,
        }
    }

    /// The tunnel has written `bytes`. Returns whether to ask the kernel, and to call [`Self::is_lossy`].
    pub(crate) fn on_written(&mut self, bytes: usize, now: Instant) -> bool {
        self.written = self.written.saturating_add(bytes);
        if self.written < LOOK_AFTER_BYTES || now < self.next_look {
            return false;
        }

        self.written = 0;
        self.next_look = now + LOOK_EVERY;
        true
    }

    /// `total` are the counts since the start of the connection.
    pub(crate) fn is_lossy(&mut self, total: Segments, round_trips: RoundTrips) -> bool {
        let RoundTrips { shortest, smoothed } = round_trips;
        let has_queue = smoothed > shortest + shortest / 8 + JITTER;

        let last = std::mem::replace(&mut self.total, total);

        // A queue empties for a moment after its losses.
        if std::mem::replace(&mut self.had_queue, has_queue) || has_queue {
            self.recent = Segments::default();
            self.lossy_samples = 0;
            return false;
        }

        self.recent.sent = self
            .recent
            .sent
            .saturating_add(total.sent.wrapping_sub(last.sent));
        self.recent.repeated += total
            .repeated
            .wrapping_sub(last.repeated)
            .min(REPEATED_PER_LOOK_MAX);
        let Segments { sent, repeated } = self.recent;
        let is_sample_lossy = u64::from(repeated) * u64::from(RECENT_SEGMENTS)
            >= u64::from(REPEATED_MIN) * u64::from(sent.max(RECENT_SEGMENTS));
        if is_sample_lossy || sent >= RECENT_SEGMENTS {
            self.recent = Segments::default();
            self.lossy_samples = if is_sample_lossy {
                self.lossy_samples.saturating_add(1)
            } else {
                0
            };
        }

        is_sample_lossy && self.lossy_samples >= SAMPLES_MIN
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// The first look with the verdict "lossy". Each look has the new segments, the new retransmissions and the round trip in ms.
    fn first_lossy(looks: impl IntoIterator<Item = (u32, u32, u64)>) -> Option<usize> {
        let mut meter = LossMeter::new(Instant::now());
        let mut total = Segments::default();

        looks.into_iter().position(|(sent, repeated, smoothed_ms)| {
            total.sent += sent;
            total.repeated += repeated;
            let round_trips = RoundTrips {
                shortest: Duration::from_millis(40),
                smoothed: Duration::from_millis(smoothed_ms),
            };
            meter.is_lossy(total, round_trips)
        })
    }

    /// An hour at 1 MB/s, with random loss.
    fn hour_with(loss: f64, seed: u64) -> Option<usize> {
        let mut rng = StdRng::seed_from_u64(seed);
        let look = |_| (200, (0..200).map(|_| u32::from(rng.random_bool(loss))).sum(), 41);

        first_lossy((0..4 * 3_600).map(look))
    }

    #[test]
    fn the_losses_of_a_full_link_do_not_count() {
        let full = [(100, 5, 58), (100, 5, 42), (100, 5, 44), (100, 5, 44)].repeat(10);

        assert_eq!(first_lossy(full), None);
        assert_eq!(first_lossy([(100, 5, 44); 10]), Some(5));
    }

    #[test]
    fn a_gap_is_no_loss() {
        let gap = [(100, 80, 41), (100, 30, 41), (100, 10, 41), (1_000, 0, 41)];

        assert_eq!(first_lossy(gap.repeat(10)), None);
    }

    #[test]
    fn chance_makes_no_link_lossy_that_has_a_tenth_of_the_loss() {
        for seed in 0..3 {
            assert_eq!(hour_with(0.0003, seed), None);
            assert!(hour_with(0.01, seed).is_some_and(|look| look < 20), "{seed}");
        }
    }
}
