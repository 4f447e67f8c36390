//! Reads the clocks for the next entry of a leader.

use tokio::time::Instant;
use tombolo_daemon::seam::clock::{Clock, unix_ms};

use super::state_machine::Replica;
use crate::shell::connect::Peers;
use crate::stored::CLOCK_CORRECTIONS;

/// The time of one entry.
#[derive(Debug, Clone, Copy)]
pub struct EntryTime {
    /// By the clock of the group.
    pub unix_ms: u64,
    /// The wall time, if the replicated clock must be set to it.
    pub correction_ms: Option<u64>,
    /// When the clocks were read.
    pub at: Instant,
}

impl EntryTime {
    /// `format` is that of the group. Brokers before 0.4 know no correction, so their entries have the wall time.
    pub fn now(clock: &dyn Clock, peers: &Peers, replica: &Replica, format: u32) -> Self {
        let at = clock.now();
        let wall_ms = unix_ms(clock.wall());
        let can_correct = format >= CLOCK_CORRECTIONS;
        let is_ahead = replica.read(|state| state.clock_ahead_ms(wall_ms)).is_some();

        let mut group_clock = peers.group_clock.lock();
        if !can_correct {
            group_clock.set(wall_ms, at.into_std());
        }
        let unix_ms = group_clock.follow(wall_ms, at.into_std());

        Self {
            unix_ms,
            correction_ms: (can_correct && (is_ahead || unix_ms != wall_ms)).then_some(wall_ms),
            at,
        }
    }
}
