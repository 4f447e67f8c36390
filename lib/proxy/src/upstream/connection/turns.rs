//! Lets requests wait above an HTTP/2 server's limit of streams.
//!
//! A *turn* is the right to open one stream. The `h2` crate has a queue too, but it sends even the requests that were cancelled
//! there, and it fails all of them with the connection.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, Semaphore, TryAcquireError};
use tokio::time::timeout;

/// A full connection is *stalled* if none of its streams ends for so long. They may be watches that never end.
const STALL: Duration = Duration::from_secs(1);

/// Stands for a server without a limit.
const TURNS_MAX: usize = 1 << 20;

/// The turns of one connection. There is one before the server has named its limit, so each connection decides at least one try.
#[derive(Debug)]
pub(super) struct Turns {
    free: Semaphore,
    /// Free and taken turns together.
    limit: AtomicUsize,
    /// Whether the server has named a limit above 0. Until then, `h2` reports 0.
    is_named: AtomicBool,
    /// Notified when the limit changes, or the connection closes.
    changed: Notify,
    /// How many turns have ended.
    ended: AtomicUsize,
    is_stalled: AtomicBool,
}

/// It ends when it is dropped.
#[derive(Debug)]
pub(super) struct Turn(Arc<Turns>);

impl Turns {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            free: Semaphore::new(1),
            limit: AtomicUsize::new(1),
            is_named: AtomicBool::new(false),
            changed: Notify::new(),
            ended: AtomicUsize::new(0),
            is_stalled: AtomicBool::new(false),
        })
    }

    /// Only the driver of the connection calls this. A lower limit takes effect as turns end.
    pub(super) fn follow(&self, server_limit: usize) {
        let wanted = server_limit.min(TURNS_MAX);
        let present = self.limit.load(Ordering::Relaxed);
        let is_settled = if self.is_named() {
            wanted == present
        } else {
            wanted == 0
        };
        if is_settled {
            return;
        }

        self.free.add_permits(wanted.saturating_sub(present));
        let removed = self.free.forget_permits(present.saturating_sub(wanted));
        self.limit.store(present.max(wanted) - removed, Ordering::Relaxed);
        self.is_named.store(true, Ordering::Release);
        self.changed.notify_waiters();
    }

    fn is_named(&self) -> bool {
        self.is_named.load(Ordering::Acquire)
    }

    /// Waits until the server has named its limit. None if the connection closes first.
    pub(super) async fn server_limit(&self) -> Option<usize> {
        let changed = self.changed.notified();
        if !self.is_named() && !self.free.is_closed() {
            changed.await;
        }

        self.is_named().then(|| self.limit.load(Ordering::Relaxed))
    }

    /// The connection takes no further requests.
    pub(super) fn close(&self) {
        self.free.close();
        self.changed.notify_waiters();
    }

    pub(super) fn is_full(&self) -> bool {
        self.free.available_permits() == 0
    }

    /// Whether a request has left the connection for a stall that still lasts.
    pub(super) fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed)
    }

    pub(super) fn take(self: &Arc<Self>) -> Result<Turn, TryAcquireError> {
        self.free.try_acquire()?.forget();
        Ok(Turn(Arc::clone(self)))
    }

    /// Waits in the order of arrival. None if the connection has closed, or if it is stalled and the request `may_leave`.
    pub(super) async fn wait(self: &Arc<Self>, may_leave: bool) -> Option<Turn> {
        let mut permit = pin!(self.free.acquire());

        loop {
            let ended = self.ended.load(Ordering::Relaxed);
            if let Ok(permit) = timeout(STALL, &mut permit).await {
                permit.ok()?.forget();
                return Some(Turn(Arc::clone(self)));
            }

            if may_leave && self.is_named() && self.ended.load(Ordering::Relaxed) == ended {
                self.is_stalled.store(true, Ordering::Relaxed);
                return None;
            }
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.ended.fetch_add(1, Ordering::Relaxed);
        self.0.is_stalled.store(false, Ordering::Relaxed);
        self.0.free.add_permits(1);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    fn take_all(turns: &Arc<Turns>) -> Vec<Turn> {
        std::iter::from_fn(|| turns.take().ok()).collect()
    }

    #[test]
    fn the_turns_follow_the_limit_of_the_server() {
        let turns = Turns::new();
        turns.follow(0);
        assert_eq!(take_all(&turns).len(), 1);

        turns.follow(4);
        let running = take_all(&turns);
        assert_eq!(running.len(), 4);

        turns.follow(2);
        drop(running);
        turns.follow(2);
        assert_eq!(take_all(&turns).len(), 2);

        turns.follow(0);
        assert_eq!(take_all(&turns).len(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_leaves_only_a_connection_on_which_no_stream_ends() {
        let turns = Turns::new();
        turns.follow(1);
        let running = turns.take().unwrap();

        let call = async || {
            let turn = turns.wait(true).await;
            sleep(STALL / 2).await;
            turn.is_some()
        };
        drop(running);
        assert_eq!(
            tokio::join!(call(), call(), call(), call()),
            (true, true, true, true)
        );

        let watch = turns.take().unwrap();
        assert!(timeout(10 * STALL, turns.wait(false)).await.is_err());
        assert!(!turns.is_stalled());

        let began = Instant::now();
        assert!(turns.wait(true).await.is_none());
        assert_eq!((began.elapsed(), turns.is_stalled()), (STALL, true));

        drop(watch);
        assert!(!turns.is_stalled());
    }

    #[tokio::test]
    async fn the_end_of_the_connection_frees_waiting_requests() {
        let turns = Turns::new();
        let _running = turns.take().unwrap();

        let (turn, limit, ()) =
            tokio::join!(turns.wait(false), turns.server_limit(), async { turns.close() });
        assert!(turn.is_none() && limit.is_none());
    }
}
