//! Orderly shutdown: a drain begins, running work ends, and the rest is reset at a deadline.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep_until};

/// How long the process stays after the deadline, so that the remaining connections are reset. If it just exited, the
/// peers would see a normal end. Closing 10,000 sockets takes a tenth of this time.
pub const RESET_TIME: Duration = Duration::from_secs(1);

/// The shutdown state of a process. Every task has a clone.
///
/// 1. Someone calls [`Shutdown::begin`]; [`Shutdown::drain`] resolves everywhere and listeners stop accepting.
/// 2. Work in flight holds a [`DrainGuard`] and runs on to its own end.
/// 3. What has not ended by the deadline ([`Shutdown::deadline_passed`]) resets itself, and its role counts it.
/// 4. [`Shutdown::drained`] resolves when no guard is left, or [`RESET_TIME`] after the deadline with the names of those
///    that are.
///
/// ```
/// # use std::time::Duration;
/// # use tombolo_daemon::shutdown::Shutdown;
/// # #[tokio::main(flavor = "current_thread")] async fn main() {
/// let shutdown = Shutdown::new(Duration::from_secs(30));
/// let guard = shutdown.guard("flow");
/// shutdown.begin(tokio::time::Instant::now());
/// drop(guard);
/// assert!(shutdown.drained().await.is_clean());
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Shutdown {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    grace: Duration,
    /// `None` until the drain begins.
    deadline: watch::Sender<Option<Instant>>,
    /// The same without a lock. It is set before anyone is woken.
    has_begun: AtomicBool,
    /// Whether the drain is a retirement. It is set before the drain begins.
    is_retiring: AtomicBool,
    held: Mutex<BTreeMap<Cow<'static, str>, usize>>,
    /// Notified when the last guard is dropped.
    empty: Notify,
}

impl Shutdown {
    /// `grace`: how long running work may continue after the drain has begun.
    pub fn new(grace: Duration) -> Shutdown {
        let shared = Shared {
            grace,
            deadline: watch::Sender::new(None),
            has_begun: AtomicBool::new(false),
            is_retiring: AtomicBool::new(false),
            held: Mutex::default(),
            empty: Notify::new(),
        };
        Shutdown {
            shared: Arc::new(shared),
        }
    }

    /// Begins the drain. Only the first call has an effect.
    pub fn begin(&self, now: Instant) {
        self.begin_by(now + self.shared.grace);
    }

    /// Begins the drain with the given deadline instead of the grace period. This is for a drain that follows another
    /// one within the same total time.
    pub fn begin_by(&self, deadline: Instant) {
        self.shared.deadline.send_if_modified(|begun| {
            let first = begun.is_none();
            begun.get_or_insert(deadline);
            self.shared.has_begun.store(true, Ordering::Release);
            first
        });
    }

    /// Begins a drain that may last for hours, because another process takes the new connections. Idle connections stay open, and
    /// certificates are renewed.
    pub fn retire(&self, deadline: Instant) {
        if !self.is_draining() {
            self.shared.is_retiring.store(true, Ordering::Release);
            self.begin_by(deadline);
        }
    }

    /// Whether [`Shutdown::retire`] has begun the drain.
    pub fn is_retiring(&self) -> bool {
        self.shared.is_retiring.load(Ordering::Acquire)
    }

    /// Resolves when a retirement has begun, and never for another drain.
    pub async fn retirement(&self) {
        self.drain().await;
        if !self.is_retiring() {
            pending().await
        }
    }

    /// Resolves when a drain has begun, and never for a retirement.
    pub async fn stop(&self) {
        self.drain().await;
        if self.is_retiring() {
            pending().await
        }
    }

    /// Whether the drain has begun.
    pub fn is_draining(&self) -> bool {
        self.shared.has_begun.load(Ordering::Acquire)
    }

    /// When running work must be reset. None before the drain begins.
    pub fn deadline(&self) -> Option<Instant> {
        *self.shared.deadline.borrow()
    }

    /// Resolves when the drain has begun.
    pub async fn drain(&self) {
        self.drain_deadline().await;
    }

    /// Resolves at the deadline of the drain, when running work must be reset.
    pub async fn deadline_passed(&self) {
        sleep_until(self.drain_deadline().await).await;
    }

    /// The drain waits for the guard until it is dropped. `name` is logged if the guard still exists at the end.
    pub fn guard(&self, name: impl Into<Cow<'static, str>>) -> DrainGuard {
        let name = name.into();
        *self.shared.held.lock().entry(name.clone()).or_default() += 1;
        DrainGuard {
            name,
            shutdown: self.clone(),
        }
    }

    /// Waits until the drain has begun and all guards are dropped, at most until [`RESET_TIME`] after the deadline.
    pub async fn drained(&self) -> DrainResult {
        let end = self.drain_deadline().await + RESET_TIME;
        loop {
            // Subscribe before the check, so that the drop of the last guard is not missed.
            let emptied = self.shared.empty.notified();
            let remaining = self.held();
            if remaining.is_clean() {
                return remaining;
            }
            tokio::select! {
                () = emptied => {}
                () = sleep_until(end) => return self.held(),
            }
        }
    }

    /// The guards that exist now.
    pub fn held(&self) -> DrainResult {
        let held = self.shared.held.lock();
        DrainResult {
            remaining: held.iter().map(|(name, count)| (name.clone(), *count)).collect(),
        }
    }

    async fn drain_deadline(&self) -> Instant {
        let mut deadline = self.shared.deadline.subscribe();
        // Without a budget, the task is certain to be registered when the result is pending.
        let mut begins = pin!(unconstrained(deadline.wait_for(Option::is_some)));
        let mut registered: Option<Waker> = None;
        // Each connection polls this whenever it has data. That must not take a lock.
        let begun = poll_fn(|cx| {
            if !self.is_draining() && registered.as_ref().is_some_and(|old| old.will_wake(cx.waker())) {
                return Poll::Pending;
            }
            registered = Some(cx.waker().clone());
            begins.as_mut().poll(cx).map_ok(|deadline| *deadline)
        });
        match begun.await {
            Ok(Some(deadline)) => deadline,
            // This cannot happen: `self` holds the sender, and `wait_for` only returns a deadline.
            Ok(None) | Err(_) => pending().await,
        }
    }
}

/// Keeps the process alive during a drain.
#[derive(Debug)]
pub struct DrainGuard {
    name: Cow<'static, str>,
    shutdown: Shutdown,
}

impl DrainGuard {
    /// The shutdown of this guard: `guard.shutdown().deadline_passed()` tells when to reset a flow.
    pub fn shutdown(&self) -> &Shutdown {
        &self.shutdown
    }
}

impl Drop for DrainGuard {
    fn drop(&mut self) {
        let shared = &self.shutdown.shared;
        let mut held = shared.held.lock();
        if let Some(count) = held.get_mut(&self.name) {
            *count -= 1;
            if *count == 0 {
                held.remove(&self.name);
            }
        }
        if held.is_empty() {
            shared.empty.notify_waiters();
        }
    }
}

/// How a drain ended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct DrainResult {
    /// Names and counts of the remaining guards.
    pub remaining: Vec<(Cow<'static, str>, usize)>,
}

impl DrainResult {
    /// Whether all work ended or was reset in time.
    pub fn is_clean(&self) -> bool {
        self.remaining.is_empty()
    }
}

/// `nothing`, or `3 × flow, 1 × stream`.
impl Display for DrainResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_clean() {
            return f.write_str("nothing");
        }
        for (index, (name, count)) in self.remaining.iter().enumerate() {
            write!(f, "{}{count} × {name}", if index == 0 { "" } else { ", " })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_secs(30);

    #[tokio::test(start_paused = true)]
    async fn the_drain_ends_with_the_last_guard() {
        let shutdown = Shutdown::new(GRACE);
        let start = Instant::now();
        let guards = [
            (shutdown.guard("flow"), 3),
            (shutdown.guard("flow"), 7),
            (shutdown.guard("stream"), 5),
        ];
        for (guard, secs) in guards {
            tokio::spawn(async move {
                guard.shutdown().drain().await;
                tokio::time::sleep(Duration::from_secs(secs)).await;
                drop(guard);
            });
        }
        shutdown.begin(Instant::now());
        assert!(shutdown.drained().await.is_clean());
        assert_eq!(start.elapsed(), Duration::from_secs(7));
    }

    #[tokio::test(start_paused = true)]
    async fn the_drain_ends_after_the_deadline_and_returns_the_remaining_guards() {
        let shutdown = Shutdown::new(GRACE);
        let start = Instant::now();
        let _flows = [shutdown.guard("flow"), shutdown.guard("flow")];
        let _stream = shutdown.guard("stream");
        shutdown.begin(start);
        let drained = shutdown.drained().await;
        assert_eq!(start.elapsed(), GRACE + RESET_TIME);
        assert_eq!(drained.to_string(), "2 × flow, 1 × stream");
    }

    #[tokio::test(start_paused = true)]
    async fn work_has_time_to_reset_after_the_deadline() {
        let shutdown = Shutdown::new(GRACE);
        let start = Instant::now();
        let guard = shutdown.guard("flow");
        let flow = tokio::spawn(async move {
            guard.shutdown().deadline_passed().await;
            tokio::time::sleep(RESET_TIME / 2).await;
            drop(guard);
        });
        shutdown.begin(start);
        assert!(shutdown.drained().await.is_clean());
        assert_eq!(start.elapsed(), GRACE + RESET_TIME / 2);
        flow.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_second_begin_does_not_move_the_deadline() {
        let shutdown = Shutdown::new(GRACE);
        assert_eq!(shutdown.deadline(), None);
        let start = Instant::now();
        shutdown.begin(start);
        shutdown.begin(start + Duration::from_secs(9));
        assert_eq!(shutdown.deadline(), Some(start + GRACE));
        shutdown.deadline_passed().await;
        assert_eq!(start.elapsed(), GRACE);
    }

    #[tokio::test(start_paused = true)]
    async fn a_following_drain_can_have_the_same_deadline() {
        let first = Shutdown::new(GRACE);
        let second = Shutdown::new(GRACE);
        let start = Instant::now();
        first.begin(start);
        tokio::time::sleep(GRACE / 3).await;
        let deadline = first.deadline().unwrap();
        second.begin_by(deadline);
        second.begin(Instant::now());
        assert_eq!(second.deadline(), Some(start + GRACE));
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_drained_before_the_drain_begins() {
        let shutdown = Shutdown::new(GRACE);
        drop(shutdown.guard("flow"));
        assert!(
            tokio::time::timeout(GRACE, shutdown.drained()).await.is_err(),
            "no drain has begun"
        );
    }
}
