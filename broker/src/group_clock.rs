//! The time that a leader writes into the log. It follows the monotonic clock, so a step of a wall clock neither ends nor prolongs
//! tokens, drains and drills. The leader then moves all deadlines to its wall clock with one command.

use std::time::Instant;

use crate::limits::CLOCK_DIFFERENCE_MAX_MS;
use crate::state::millis;

/// The time of the group at one moment. Heartbeats pass it on, so that the next leader continues it. None after a start.
#[derive(Debug, Default)]
pub struct GroupClock(Option<(u64, Instant)>);

impl GroupClock {
    /// The time of the group, milliseconds since the Unix epoch.
    #[must_use]
    pub fn read(&self, now: Instant) -> Option<u64> {
        let (unix_ms, at) = self.0?;
        Some(unix_ms.saturating_add(millis(now.saturating_duration_since(at))))
    }

    /// Sets it to the time in a heartbeat, or to that of a committed correction.
    pub fn set(&mut self, unix_ms: u64, now: Instant) {
        self.0 = Some((unix_ms, now));
    }

    /// The time for a leader's next entry: `wall_ms`, unless that has stepped.
    pub fn follow(&mut self, wall_ms: u64, now: Instant) -> u64 {
        match self.read(now) {
            Some(unix_ms) if unix_ms.abs_diff(wall_ms) > CLOCK_DIFFERENCE_MAX_MS => unix_ms,
            Some(_) | None => {
                self.set(wall_ms, now);
                wall_ms
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn it_follows_a_drift_but_no_step() {
        let start = Instant::now();
        let mut clock = GroupClock::default();
        let mut follow = |seconds, wall_ms| clock.follow(wall_ms, start + Duration::from_secs(seconds));

        assert_eq!(follow(0, 900_000), 900_000);
        assert_eq!(follow(1, 901_400), 901_400);
        assert_eq!(follow(2, 902_800), 902_800);
        assert_eq!(follow(3, 300_000), 903_800);
        assert_eq!(follow(4, 1_500_000), 904_800);
    }
}
