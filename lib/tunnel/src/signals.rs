//! What a tunnel and its flows tell the task that supervises their peer.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::monitor::Cadence;

/// Shared by all tunnels to one peer.
#[derive(Debug, Default)]
pub(crate) struct PeerSignals {
    pub(crate) cadence: Mutex<Cadence>,
    /// Whether the task must be woken for a question. Otherwise its next tick is near.
    pub(crate) is_idle: AtomicBool,
    pub(crate) question: Notify,
    /// Asks for a tick now.
    pub(crate) news: Notify,
}

/// Those of one tunnel.
#[derive(Debug, Default)]
pub(crate) struct Signals {
    /// Set before the tunnel is used.
    pub(crate) peer: OnceLock<Arc<PeerSignals>>,
    /// Asks the tunnel to send a ping.
    pub(crate) ping: Notify,
    has_question: AtomicBool,
    opens: AtomicUsize,
    pong: Mutex<Option<Duration>>,
}

/// Counts an open as unanswered until it is dropped.
#[derive(Debug)]
pub(crate) struct PendingOpen<'s>(&'s Signals);

impl Signals {
    /// This side needs a sign of life in the tunnel.
    pub(crate) fn on_question(&self) {
        if self.has_question.load(Ordering::Relaxed) {
            return;
        }

        self.has_question.store(true, Ordering::SeqCst);
        if let Some(peer) = self.peer.get()
            && peer.is_idle.load(Ordering::SeqCst)
        {
            peer.is_idle.store(false, Ordering::SeqCst);
            peer.question.notify_one();
        }
    }

    /// Payload has arrived, or a ping takes the place of the question.
    pub(crate) fn clear_question(&self) {
        self.has_question.store(false, Ordering::Relaxed);
    }

    pub(crate) fn begin_open(&self) -> PendingOpen<'_> {
        self.opens.fetch_add(1, Ordering::SeqCst);
        self.on_question();
        PendingOpen(self)
    }

    pub(crate) fn awaits_answer(&self) -> bool {
        self.has_question.load(Ordering::SeqCst) || self.opens.load(Ordering::SeqCst) > 0
    }

    pub(crate) fn on_pong(&self, rtt: Duration) {
        *self.pong.lock() = Some(rtt);
        self.request_tick();
    }

    pub(crate) fn take_pong(&self) -> Option<Duration> {
        self.pong.lock().take()
    }

    pub(crate) fn request_tick(&self) {
        if let Some(peer) = self.peer.get() {
            peer.news.notify_one();
        }
    }
}

impl Drop for PendingOpen<'_> {
    fn drop(&mut self) {
        self.0.opens.fetch_sub(1, Ordering::SeqCst);
    }
}
