//! Spares a task the polls of futures that have no news.
//!
//! A flow waits for its bytes, and for rare events such as a drain or a revocation. `select!` would poll all
//! of these for each packet, and most take a lock.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Polls `future` only after its own waker was called. That costs one allocation.
pub fn when_woken<F: Future>(future: F) -> WhenWoken<F> {
    WhenWoken { future, flag: None }
}

pin_project_lite::pin_project! {
    /// See [`when_woken`].
    #[derive(Debug)]
    pub struct WhenWoken<F> {
        #[pin]
        future: F,
        flag: Option<Arc<WakeFlag>>,
    }
}

#[derive(Debug)]
struct WakeFlag {
    is_set: AtomicBool,
    task: Waker,
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_set.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

impl<F: Future> Future for WhenWoken<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        this.flag.take_if(|flag| !flag.task.will_wake(cx.waker()));
        let flag = this.flag.get_or_insert_with(|| {
            Arc::new(WakeFlag {
                is_set: AtomicBool::new(true),
                task: cx.waker().clone(),
            })
        });

        // Most polls find no news, and a load is cheaper than a swap.
        if !flag.is_set.load(Ordering::Relaxed) || !flag.is_set.swap(false, Ordering::AcqRel) {
            return Poll::Pending;
        }
        this.future
            .poll(&mut Context::from_waker(&Arc::clone(flag).into()))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use futures_util::{FutureExt, poll};
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_future_is_polled_only_at_first_and_after_its_wake() {
        let (sender, mut receiver) = oneshot::channel();
        let mut polls = 0;
        let task = tokio::spawn(async move {
            let mut future = when_woken(poll_fn(|cx| {
                polls += 1;
                receiver.poll_unpin(cx)
            }));

            for _ in 0..10 {
                assert!(poll!(&mut future).is_pending());
            }
            sender.send(7).unwrap();
            (future.await, polls)
        });

        assert_eq!(task.await.unwrap(), (Ok(7), 2));
    }

    #[tokio::test(start_paused = true)]
    async fn a_future_that_has_moved_wakes_its_new_task() {
        let second = Duration::from_secs(1);
        let mut future = Box::pin(when_woken(tokio::time::sleep(second)));
        assert!(poll!(&mut future).is_pending());

        assert!(
            tokio::time::timeout(2 * second, tokio::spawn(future))
                .await
                .is_ok()
        );
    }
}
