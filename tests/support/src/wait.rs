//! Waits for conditions.

use std::fmt::Debug;
use std::time::{Duration, Instant};

/// Shortest and longest pause between two checks.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Ends a wait that would never end. No step takes this long on a slow or busy machine.
pub const HANG_LIMIT: Duration = Duration::from_secs(120);

/// The time in which something must happen. `on_idle_machine` counts only in `make timing`, which sets `TOMBOLO_TIMING`.
/// Otherwise the test asserts what happens, and not how fast.
#[must_use]
pub fn time_limit(on_idle_machine: Duration) -> Duration {
    if std::env::var_os("TOMBOLO_TIMING").is_some() {
        on_idle_machine
    } else {
        on_idle_machine.max(HANG_LIMIT)
    }
}

/// Calls `probe` until it succeeds. Returns the value and the elapsed time.
///
/// # Panics
/// If `deadline` passes. The message contains the last error.
pub fn within<T, E: Debug>(
    deadline: Duration,
    what: &str,
    probe: impl FnMut() -> Result<T, E>,
) -> (T, Duration) {
    try_within(deadline, what, probe).unwrap_or_else(|late| panic!("{late}"))
}

/// Like [`within`], but returns an error instead of panicking.
///
/// # Errors
/// If `deadline` passes. The text contains the last error.
pub fn try_within<T, E: Debug>(
    deadline: Duration,
    what: &str,
    mut probe: impl FnMut() -> Result<T, E>,
) -> Result<(T, Duration), String> {
    let began = Instant::now();
    loop {
        let asked = Instant::now();
        match probe() {
            Ok(value) => return Ok((value, began.elapsed())),
            Err(refusal) if began.elapsed() >= deadline => {
                return Err(format!(
                    "{what}: not within {} ms: {refusal:?}",
                    deadline.as_millis()
                ));
            }
            Err(_) => pause(asked),
        }
    }
}

/// Like [`within`], for a boolean condition.
///
/// # Panics
/// If `deadline` passes.
pub fn eventually(deadline: Duration, what: &str, mut holds: impl FnMut() -> bool) -> Duration {
    within(deadline, what, || {
        if holds() {
            Ok(())
        } else {
            Err("the condition is false")
        }
    })
    .1
}

/// Calls `probe` repeatedly for `time`. It must always succeed.
///
/// # Panics
/// At the first error.
pub fn throughout<E: Debug>(time: Duration, what: &str, mut probe: impl FnMut() -> Result<(), E>) {
    let began = Instant::now();
    while began.elapsed() < time {
        let asked = Instant::now();
        if let Err(refusal) = probe() {
            panic!("{what}: failed after {:?}: {refusal:?}", began.elapsed());
        }
        pause(asked);
    }
}

/// Pauses after a check that began at `asked`. Checks that start a program would otherwise take one of two processors.
#[expect(
    clippy::disallowed_methods,
    reason = "the only pause between two checks of a condition"
)]
fn pause(asked: Instant) {
    std::thread::sleep((2 * asked.elapsed()).clamp(PAUSE_MIN, PAUSE_MAX));
}
