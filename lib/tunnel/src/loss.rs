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

/// A link is lossy at so many retransmissions within so many segments. That is 0.3 %.
const REPEATED_MIN: u32 = 3;
const RECENT_SEGMENTS: u32 = 1_000;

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
    recent: Segments,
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
        if sent >= RECENT_SEGMENTS {
            self.recent = Segments::default();
        }

        u64::from(repeated) * u64::from(RECENT_SEGMENTS)
            >= u64::from(REPEATED_MIN) * u64::from(sent.max(RECENT_SEGMENTS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdicts<const N: usize>(totals: [(u32, u32); N]) -> [bool; N] {
        let mut meter = LossMeter::new(Instant::now());
        totals.map(|(sent, repeated)| meter.is_lossy(Segments { sent, repeated }, round_trips(41)))
    }

    fn round_trips(smoothed_ms: u64) -> RoundTrips {
        RoundTrips {
            shortest: Duration::from_millis(40),
            smoothed: Duration::from_millis(smoothed_ms),
        }
    }

    #[test]
    fn the_losses_of_a_full_link_do_not_count() {
        let mut meter = LossMeter::new(Instant::now());
        let looks = [
            (100, 5, 58),
            (200, 10, 42),
            (300, 10, 44),
            (400, 15, 55),
            (500, 20, 41),
            (600, 25, 41),
            (700, 26, 41),
        ];

        let verdicts =
            looks.map(|(sent, repeated, ms)| meter.is_lossy(Segments { sent, repeated }, round_trips(ms)));

        assert_eq!(verdicts, [false, false, false, false, false, false, true]);
    }

    #[test]
    fn only_recent_retransmissions_count() {
        assert_eq!(verdicts([(100, 2), (300, 3)]), [false, true]);
        assert_eq!(verdicts([(1_000, 2), (2_000, 4), (90_000, 100)]), [false; 3]);
        assert_eq!(
            verdicts([(1_000_000, 0), (1_000_300, 30), (1_000_400, 31)]),
            [false, false, true]
        );
    }
}
