//! The window for the responses of an HTTP/2 connection to another cluster. Pure.
//!
//! All streams of a connection have the same window, and `h2` cannot shrink it safely. So it grows only for a
//! connection with few requests, and that connection then takes only few.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tombolo_tunnel::window::{Budget, ReceiveWindow};

/// The most requests at once in a connection with a grown window. Windows grow within a quarter of the budget,
/// so those of all requests stay near the whole.
pub(crate) const GROWN_STREAMS_MAX: usize = 4;

/// Below this round trip, a first window of 1 MiB is enough for 100 MB/s.
const RTT_MIN: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(crate) struct WindowGrowth {
    budget: Arc<Budget>,
    window: ReceiveWindow,
    rtt: Duration,
}

impl WindowGrowth {
    /// It begins with the window `first`. None if the path is too short to need it.
    pub(crate) fn new(budget: &Arc<Budget>, first: u32, rtt: Duration) -> Option<Self> {
        (rtt >= RTT_MIN).then(|| Self {
            budget: Arc::clone(budget),
            window: budget.open_above(first),
            rtt,
        })
    }

    /// The connection has received `bytes` for so many `requests`. Returns the window if it has grown.
    pub(crate) fn on_received(&mut self, bytes: usize, requests: usize, now: Instant) -> Option<u32> {
        if bytes == 0 || requests > GROWN_STREAMS_MAX || self.budget.is_short() {
            return None;
        }

        let before = self.window.size();
        self.window
            .on_read(u32::try_from(bytes).unwrap_or(u32::MAX), self.rtt, now);
        Some(self.window.size()).filter(|size| *size > before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::h2::settings::WINDOW_OF_STREAM;

    const MIB: usize = 1 << 20;
    const RTT: Duration = Duration::from_millis(200);

    /// The windows in MiB, while 32 MiB arrive with this pause after each quarter of one.
    fn windows(growth: &mut WindowGrowth, requests: usize, pause: Duration) -> Vec<u32> {
        let start = Instant::now();
        let grown = (0..128).filter_map(|part| growth.on_received(MIB / 4, requests, start + part * pause));
        grown.map(|size| size >> 20).collect()
    }

    #[test]
    fn only_a_fast_download_with_few_neighbours_gets_a_larger_window() {
        let new = || WindowGrowth::new(&Budget::new(128 * MIB), WINDOW_OF_STREAM, RTT).unwrap();

        assert_eq!(windows(&mut new(), 1, RTT / 10), [2, 4, 8]);
        assert!(windows(&mut new(), 1, 2 * RTT).is_empty());
        assert!(windows(&mut new(), GROWN_STREAMS_MAX + 1, RTT / 10).is_empty());
    }

    #[test]
    fn all_connections_share_a_quarter_of_the_budget() {
        let budget = Budget::new(128 * MIB);
        let mut connections: Vec<_> = (0..50)
            .filter_map(|_| WindowGrowth::new(&budget, WINDOW_OF_STREAM, RTT))
            .collect();
        for growth in &mut connections {
            windows(growth, 1, RTT / 10);
        }

        assert!(
            (32 * MIB..=36 * MIB).contains(&budget.used()),
            "{}",
            budget.used()
        );
    }
}
