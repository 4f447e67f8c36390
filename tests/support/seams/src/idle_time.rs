//! A clock for tests with real sockets, which does not depend on the machine's speed.
//!
//! On the real clock, a slow machine lets the timeouts of the product expire. Tokio's paused clock jumps to the next timer
//! while a packet is still in the kernel. This clock is the paused one, but it moves in small steps, and waits for the
//! length of each step. It hardly moves while a task computes, the disk works or the process waits for a processor.

use std::cell::Cell;
use std::thread;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::{task, time};

/// Far below the shortest timeout of the product.
const STEP: Duration = Duration::from_millis(2);

/// A runtime that is never idle takes a step after this real time. So a deadline also ends a busy loop.
const FORCED_STEP_AFTER: Duration = Duration::from_millis(10);

/// The most that the clock can move at once.
const JUMP_MAX: Duration = Duration::from_millis(20);

thread_local! {
    static IS_RUNNING: Cell<bool> = const { Cell::new(false) };
}

/// Lets the clock of the current runtime count only the time in which all tasks wait. Further calls do nothing.
///
/// # Panics
/// If the runtime has several threads, or its clock is paused already.
pub fn count_only_idle_time() {
    if IS_RUNNING.replace(true) {
        return;
    }

    let running = Running;
    let beats = start_beats();
    time::pause();
    tokio::spawn(async move {
        let _running = running;
        take_steps(beats).await;
    });
    tokio::spawn(limit_jumps());
}

/// Ends with the runtime, because the next test may use the same thread.
struct Running;

impl Drop for Running {
    fn drop(&mut self) {
        IS_RUNNING.set(false);
    }
}

async fn take_steps(mut beats: mpsc::Receiver<()>) {
    // Tokio does not move its paused clock while a blocking task runs.
    while task::spawn_blocking(|| wait(STEP)).await.is_ok() {
        tokio::select! {
            () = time::sleep(STEP) => {}
            _ = beats.recv() => time::advance(STEP).await,
        }
    }
}

/// Tokio moves a paused clock to the next timer. If it ever does so between two steps, that timer must not be a test's deadline.
async fn limit_jumps() {
    loop {
        time::sleep(JUMP_MAX).await;
    }
}

/// Sends a message after each [`FORCED_STEP_AFTER`], until the receiver is dropped.
fn start_beats() -> mpsc::Receiver<()> {
    let (sender, beats) = mpsc::channel(1);

    thread::spawn(move || {
        while sender.blocking_send(()).is_ok() {
            wait(FORCED_STEP_AFTER);
        }
    });
    beats
}

#[expect(clippy::disallowed_methods, reason = "this clock follows the real one")]
fn wait(time: Duration) {
    thread::sleep(time);
}

#[cfg(test)]
mod tests {
    use tombolo_daemon::seam::clock::{Clock, HostClock};

    use super::*;

    #[tokio::test]
    async fn a_stalled_thread_does_not_move_the_clock() {
        count_only_idle_time();
        let began = HostClock.now();

        wait(20 * STEP);
        time::sleep(STEP).await;

        assert!(began.elapsed() <= 3 * STEP, "{:?}", began.elapsed());
    }

    #[tokio::test]
    async fn a_deadline_ends_a_busy_loop() {
        count_only_idle_time();
        let busy = async {
            loop {
                task::yield_now().await;
            }
        };

        assert!(time::timeout(3 * STEP, busy).await.is_err());
    }
}
