//! The window for the responses of an HTTP/2 connection to another cluster. Pure.
//!
//! All streams of a connection have the same window, and `h2` cannot shrink it safely. Unread responses must not fill
//! the window of the connection, so that of a stream grows only while the running requests leave room.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tombolo_tunnel::window::{Budget, ReceiveWindow};

use super::settings::STREAMS_MAX;

/// The window grows when so many requests together, or a fast one beside idle ones, have filled it.
const REQUESTS_PER_WINDOW: usize = 4;

/// Below this round trip, a first window of 1 MiB is enough for 100 MB/s.
const RTT_MIN: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(crate) struct WindowGrowth {
    budget: Arc<Budget>,
    window: ReceiveWindow,
    of_connection: usize,
    rtt: Duration,
}

impl WindowGrowth {
    /// It begins with the window `first`. None if the path is too short to need it.
    pub(crate) fn new(budget: &Arc<Budget>, first: u32, rtt: Duration) -> Option<Self> {
        (rtt >= RTT_MIN).then(|| Self {
            budget: Arc::clone(budget),
            window: budget.open_above(first),
            of_connection: STREAMS_MAX as usize * first as usize,
            rtt,
        })
    }

    /// The connection has received `bytes` for so many `requests`. Returns the window if it has grown.
    pub(crate) fn on_received(&mut self, bytes: usize, requests: usize, now: Instant) -> Option<u32> {
        // After doubling, the windows of all requests take at most half of that of the connection.
        let before = self.window.size();
        let has_room = 4 * requests * before as usize <= self.of_connection;
        if bytes == 0 || !has_room || self.budget.is_short() {
            return None;
        }

        let share = bytes / requests.div_ceil(REQUESTS_PER_WINDOW).max(1);
        self.window
            .on_read(u32::try_from(share).unwrap_or(u32::MAX), self.rtt, now);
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
    fn only_fast_downloads_that_leave_room_get_a_larger_window() {
        let new = || WindowGrowth::new(&Budget::new(128 * MIB), WINDOW_OF_STREAM, RTT).unwrap();

        assert_eq!(windows(&mut new(), 1, RTT / 10), [2, 4, 8]);
        assert!(windows(&mut new(), 1, 2 * RTT).is_empty());
        assert!(windows(&mut new(), 100, RTT / 10).is_empty());
        assert_eq!(windows(&mut new(), 16, RTT / 100), [2, 4, 8]);

        let mut crowded = new();
        assert_eq!(crowded.on_received(1 << 30, 257, Instant::now()), None);
        assert_eq!(crowded.on_received(1 << 30, 256, Instant::now()), Some(2 << 20));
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
