//! Decides when a TCP tunnel changes its congestion control to BBR. Pure.
//!
//! CUBIC takes each lost packet for congestion. At 1 % loss, it sends only about ten packets per round trip,
//! and all flows of the tunnel share these. BBR keeps its speed then, but is slower on a clean link. So a
//! tunnel changes when many of its recent segments were retransmissions.

use std::time::Duration;

use tokio::time::Instant;
use tombolo_daemon::seam::net::Segments;

/// The kernel is asked at most at this interval, and only after so many further bytes.
const LOOK_EVERY: Duration = Duration::from_millis(250);
const LOOK_AFTER_BYTES: usize = 16 * 1024;

/// A link is lossy at so many retransmissions within so many segments. That is 0.3 %.
const REPEATED_MIN: u32 = 3;
const RECENT_SEGMENTS: u32 = 1_000;

/// The retransmissions of one tunnel.
#[derive(Debug)]
pub(crate) struct LossMeter {
    next_look: Instant,
    written: usize,
    /// The counts before the recent segments.
    earlier: Segments,
}

impl LossMeter {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            next_look: now,
            written: 0,
            earlier: Segments::default(),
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
    pub(crate) fn is_lossy(&mut self, total: Segments) -> bool {
        let sent = total.sent.wrapping_sub(self.earlier.sent);
        let repeated = total.repeated.wrapping_sub(self.earlier.repeated);
        if sent >= RECENT_SEGMENTS {
            self.earlier = total;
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
        totals.map(|(sent, repeated)| meter.is_lossy(Segments { sent, repeated }))
    }

    #[test]
    fn only_recent_retransmissions_count() {
        assert_eq!(verdicts([(100, 2), (300, 3)]), [false, true]);
        assert_eq!(verdicts([(1_000, 2), (2_000, 4), (90_000, 100)]), [false; 3]);
        assert_eq!(verdicts([(1_000_000, 0), (1_000_300, 3)]), [false, true]);
    }
}
