//! Clocks for tests.

use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use tokio::time::Instant;
use tombolo_daemon::seam::clock::{Clock, HostClock};

/// Clocks for tests that pause tokio's time: the wall clock moves with it.
#[derive(Debug)]
pub struct PausedClock {
    begun: Instant,
    wall: SystemTime,
}

impl PausedClock {
    /// Starts at `wall`.
    #[expect(
        clippy::disallowed_methods,
        reason = "an instant can only come from the clock"
    )]
    pub fn new(wall: SystemTime) -> PausedClock {
        let begun = Instant::now();
        PausedClock { begun, wall }
    }
}

impl Clock for PausedClock {
    fn now(&self) -> Instant {
        HostClock.now()
    }

    fn wall(&self) -> SystemTime {
        self.wall + self.begun.elapsed()
    }
}

/// A clock for tests that only moves on request.
#[derive(Debug)]
pub struct ManualClock {
    time: Mutex<(Instant, SystemTime)>,
}

impl ManualClock {
    /// Starts at `now` and `wall`.
    pub fn new(now: Instant, wall: SystemTime) -> ManualClock {
        ManualClock {
            time: Mutex::new((now, wall)),
        }
    }

    /// Moves both clocks forward.
    pub fn advance(&self, by: Duration) {
        let mut time = self.time.lock();
        time.0 += by;
        time.1 += by;
    }

    /// Sets the wall clock. Monotonic time stays the same.
    pub fn set_wall(&self, wall: SystemTime) {
        self.time.lock().1 = wall;
    }
}

impl Default for ManualClock {
    /// An arbitrary monotonic instant and the Unix epoch.
    #[expect(
        clippy::disallowed_methods,
        reason = "an instant can only come from the clock"
    )]
    fn default() -> ManualClock {
        ManualClock::new(Instant::now(), SystemTime::UNIX_EPOCH)
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Instant {
        self.time.lock().0
    }

    fn wall(&self) -> SystemTime {
        self.time.lock().1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jump_of_the_wall_clock_does_not_change_monotonic_time() {
        let clock = ManualClock::default();
        let start = clock.now();
        clock.advance(Duration::from_secs(5));
        clock.set_wall(SystemTime::UNIX_EPOCH);
        assert_eq!(clock.now() - start, Duration::from_secs(5));
        assert_eq!(clock.wall(), SystemTime::UNIX_EPOCH);
    }
}
