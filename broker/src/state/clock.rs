//! Sets the replicated clock after a step of the leader's wall clock.

use super::{Entry, EntryKey, State, Verdict};
use crate::command::Reply;
use crate::limits::CLOCK_DIFFERENCE_MAX_MS;

impl State {
    /// How far the replicated clock is ahead of `unix_ms`, if that needs a correction.
    #[must_use]
    pub fn clock_ahead_ms(&self, unix_ms: u64) -> Option<u64> {
        let ahead_ms = self.clock_ms.checked_sub(unix_ms)?;
        (ahead_ms > CLOCK_DIFFERENCE_MAX_MS).then_some(ahead_ms)
    }
}

impl Entry<'_> {
    /// Moves the clock and all times that depend on it by the same amount. So what has expired stays expired, and the rest keeps
    /// its remaining time.
    pub(super) fn correct_clock(&mut self, to_ms: u64) -> Verdict {
        let from_ms = self.state.clock_ms;
        let shift = |time_ms: &mut u64| *time_ms = time_ms.saturating_add(to_ms).saturating_sub(from_ms);

        for token in self.state.tokens.values_mut() {
            shift(&mut token.expires_ms);
        }
        for drain in self.state.drains.values_mut() {
            shift(&mut drain.step_began_ms);
            drain.reported_ms.values_mut().for_each(shift);
        }
        if let Some(running) = &mut self.state.drills.running {
            shift(&mut running.expires_ms);
            self.changed.insert(EntryKey::Drill(running.drill.id));
        }

        self.state.clock_ms = to_ms;
        self.expire();
        Ok(Reply::Done)
    }
}
