//! Reads the clocks for the next entry of a leader.

use tokio::time::Instant;
use tombolo_daemon::seam::clock::{Clock, unix_ms};

use super::state_machine::Replica;
use crate::shell::connect::Peers;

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
    /// Reads the wall clock and the clock of the group.
    pub fn now(clock: &dyn Clock, peers: &Peers, replica: &Replica) -> Self {
        let at = clock.now();
        let wall_ms = unix_ms(clock.wall());
        let is_ahead = replica.read(|state| state.clock_ahead_ms(wall_ms)).is_some();
        let unix_ms = peers.group_clock.lock().follow(wall_ms, at.into_std());

        Self {
            unix_ms,
            correction_ms: (is_ahead || unix_ms != wall_ms).then_some(wall_ms),
            at,
        }
    }
}
