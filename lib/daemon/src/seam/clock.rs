//! Interface to the host's clocks.

use std::fmt::Debug;
use std::time::SystemTime;

use tokio::time::{Instant, sleep_until};

/// Reads the time. Timers use `tokio::time`, which tests can pause.
pub trait Clock: Send + Sync + Debug {
    /// Monotonic time, for deadlines and ages.
    fn now(&self) -> Instant;

    /// Wall clock time, for people and certificates. It may jump.
    fn wall(&self) -> SystemTime;
}

/// Milliseconds since the Unix epoch.
#[must_use]
pub fn unix_ms(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Resolves at `instant`. Never resolves for None.
pub async fn at(instant: Option<Instant>) {
    match instant {
        Some(instant) => sleep_until(instant).await,
        None => std::future::pending().await,
    }
}

/// The host's clocks. `now` follows tokio's clock, so that a test that pauses time pauses this one.
#[derive(Clone, Copy, Debug, Default)]
pub struct HostClock;

#[expect(clippy::disallowed_methods, reason = "the only place that reads the clocks")]
impl Clock for HostClock {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wall(&self) -> SystemTime {
        SystemTime::now()
    }
}
