//! The flow control window for all uploads of one HTTP/2 client of a gateway. It counts against the gateway's memory budget.
//!
//! The window has two parts. The *room* for new data grows with the speed of the client, as the window of a flow does. The *backlog*
//! covers the bytes that servers do not read, so that these uploads leave the room to the other calls. Idle streams need neither.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tombolo_tunnel::window::{Backlog, Budget, ReceiveWindow};

/// The least room, which is outside the budget. HTTP/2 begins with about so much (RFC 9113 §6.9.2).
pub(crate) const ROOM_MIN: u32 = 64 * 1024;

/// The unread bytes are counted again after so many new ones. Half of the room is free at each count, so it cannot fill before the next.
const COUNT_EVERY: usize = ROOM_MIN as usize / 4;

/// The window of one connection.
#[derive(Debug)]
pub(crate) struct BudgetedWindow {
    room: ReceiveWindow,
    backlog: Backlog,
    /// What the backlog should cover.
    excess: u32,
    /// The bytes that have arrived since the last count.
    uncounted: usize,
    rtt: Duration,
}

impl BudgetedWindow {
    /// `rtt` is the round trip to the client.
    pub(crate) fn new(budget: &Arc<Budget>, rtt: Duration) -> Self {
        Self {
            room: budget.open_above(ROOM_MIN),
            backlog: budget.backlog(),
            excess: 0,
            uncounted: 0,
            rtt,
        }
    }

    /// The connection has `received` further bytes. `unread` counts those that wait for their servers. Returns the size of the window
    /// if that has changed.
    pub(crate) fn update(&mut self, received: usize, unread: impl FnOnce() -> usize) -> Option<u32> {
        self.uncounted += received;
        if self.uncounted < COUNT_EVERY && self.excess == 0 {
            return None;
        }

        let before = self.size();
        let unread = saturated(unread());
        self.cover(unread);

        // A room that unread bytes fill must not shrink, or they would leave the budget.
        let received = saturated(std::mem::take(&mut self.uncounted));
        if received > 0 && self.backlog.size() == self.excess {
            self.room.on_read(received, self.rtt, Instant::now());
            self.cover(unread);
        }

        Some(self.size()).filter(|size| *size != before)
    }

    fn cover(&mut self, unread: u32) {
        self.excess = unread.saturating_sub(self.room.size() / 2);
        self.backlog.cover(self.excess);
    }

    fn size(&self) -> u32 {
        self.room.size() + self.backlog.size()
    }
}

fn saturated(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Sends up to `wanted` bytes that no server reads, as far as the window allows. Returns how many have arrived.
    fn stall(window: &mut BudgetedWindow, wanted: usize) -> usize {
        let mut unread = 0;
        loop {
            let sent = (window.size() as usize)
                .min(wanted)
                .saturating_sub(unread)
                .min(64 * 1024);
            if sent == 0 {
                return unread;
            }
            unread += sent;
            window.update(sent, || unread);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_uploads_stay_within_the_budget_and_leave_room() {
        for (clients, wanted) in [(1, 5_000 * MIB), (20, 250 * MIB), (5_000, MIB)] {
            let budget = Budget::new(512 * MIB);
            let new = || BudgetedWindow::new(&budget, Duration::ZERO);
            let mut windows: Vec<_> = std::iter::repeat_with(new).take(clients).collect();

            let unread: usize = windows.iter_mut().map(|one| stall(one, wanted)).sum();
            assert!(
                unread <= budget.used() + clients * ROOM_MIN as usize,
                "{clients}: {unread}"
            );
            assert!(budget.used() <= 448 * MIB, "{clients}: {}", budget.used());

            for window in &mut windows {
                window.update(0, || 0);
                assert_eq!(window.backlog.size(), 0);
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn some_stalled_uploads_stop_no_other_call_of_their_client() {
        let mut window = BudgetedWindow::new(&Budget::new(512 * MIB), Duration::ZERO);

        assert_eq!(stall(&mut window, 50 * MIB), 50 * MIB);
        assert!(window.size() as usize >= 50 * MIB + ROOM_MIN as usize / 2);
    }
}
