//! Keeps the bytes of a TCP tunnel in this process while the network loses everything.
//!
//! The kernel doubles its pause after each lost packet. Before Linux 6.15, a tunnel that sends something at
//! the start of a gap of 24 s would stall all its flows for up to 24 s more. [`crate::monitor`] decides when
//! a tunnel is held.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;

/// The switch of one connection. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Hold(Arc<State>);

#[derive(Debug, Default)]
struct State {
    is_held: AtomicBool,
    writer: AtomicWaker,
}

impl Hold {
    pub(crate) fn set(&self, is_held: bool) {
        let was_held = self.0.is_held.swap(is_held, Ordering::SeqCst);
        if was_held && !is_held {
            self.0.writer.wake();
        }
    }

    /// Ready while the connection may send.
    pub(crate) fn poll_released(&self, cx: &Context<'_>) -> Poll<()> {
        if !self.is_held() {
            return Poll::Ready(());
        }

        self.0.writer.register(cx.waker());
        match self.is_held() {
            true => Poll::Pending,
            false => Poll::Ready(()),
        }
    }

    fn is_held(&self) -> bool {
        self.0.is_held.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_held_writer_waits_and_is_woken_by_the_release() {
        let hold = Hold::default();
        let released = |hold: Hold| poll_fn(move |cx| hold.poll_released(cx));
        assert!(released(hold.clone()).now_or_never().is_some());

        hold.set(true);
        let writer = tokio::spawn(released(hold.clone()));
        tokio::task::yield_now().await;
        assert!(!writer.is_finished());

        hold.set(false);
        let woken = tokio::time::timeout(std::time::Duration::from_secs(1), writer);
        woken.await.unwrap().unwrap();
    }
}
