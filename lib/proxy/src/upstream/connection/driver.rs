//! Runs an HTTP/2 connection to a backend.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use h2::client::SendRequest;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tombolo_daemon::seam::net::Stream;
use tombolo_tunnel::Gathered;

use super::probes::Probes;
use super::turns::Turns;
use crate::codec::h2::growth::WindowGrowth;

/// What only an HTTP/2 connection needs.
#[derive(Debug)]
pub(crate) struct Http2Options {
    /// The window of each response. It can grow later.
    pub(crate) window: u32,
    /// Notified as soon as the server takes no further requests.
    pub(crate) going_away: Option<Arc<Notify>>,
    /// Shared by a client and its connections. If it is set, only the last of them notifies `going_away`.
    pub(crate) siblings: Option<Arc<()>>,
    pub(crate) growth: Option<WindowGrowth>,
}

#[cfg(test)]
impl Default for Http2Options {
    fn default() -> Self {
        Self {
            window: crate::codec::h2::settings::WINDOW_OF_STREAM,
            going_away: None,
            siblings: None,
            growth: None,
        }
    }
}

pub(super) struct Driver {
    pub(super) connection: h2::client::Connection<Gathered<Stream>>,
    /// Each handle of the connection refers to it. It lets this task see a GOAWAY.
    pub(super) handles: Weak<Mutex<SendRequest<Bytes>>>,
    pub(super) turns: Arc<Turns>,
    pub(super) probes: Probes,
    pub(super) options: Http2Options,
}

impl Driver {
    pub(super) async fn run(mut self, stream: Gathered<Stream>) {
        let mut next_window = None;

        let ended = poll_fn(|cx| {
            let ended = Pin::new(&mut self.connection).poll(cx);
            self.report_going_away(ended.is_ready());
            self.turns.follow(self.connection.max_concurrent_send_streams());

            let received = stream.take_received();
            if received > 0 {
                self.probes.on_received();
            }
            if self
                .probes
                .send(cx, &mut self.connection, self.options.window)
                .is_break()
            {
                self.report_going_away(true);
                return Poll::Ready(Ok(()));
            }

            next_window = self.grow(received).or(next_window);
            // It fails while the server has not acknowledged the last change.
            if let Some(size) =
                next_window.take_if(|size| self.connection.set_initial_window_size(*size).is_ok())
            {
                self.options.window = size;
                cx.waker().wake_by_ref();
            }
            ended
        });

        let ended = stream.drive(ended).await;
        self.turns.close();

        if let Err(error) = ended {
            tracing::debug!(%error, "an HTTP/2 connection to a backend failed");
        }
    }

    fn report_going_away(&mut self, has_ended: bool) {
        // Without handles, this side has given the connection up.
        let refuses = |sender: Arc<Mutex<_>>| has_ended || !takes_requests(&mut sender.lock());
        if !self.handles.upgrade().is_some_and(refuses) {
            return;
        }

        self.turns.close();
        let Some(going_away) = self.options.going_away.take() else {
            return;
        };

        let siblings = self.options.siblings.take().map(|own| Arc::downgrade(&own));
        if siblings.is_none_or(|siblings| siblings.strong_count() <= 1) {
            going_away.notify_one();
        }
    }

    fn grow(&mut self, received: usize) -> Option<u32> {
        let growth = self.options.growth.as_mut()?;
        // One handle is that of the pool.
        let requests = self.handles.strong_count().saturating_sub(1);
        growth.on_received(received, requests, Instant::now())
    }
}

pub(super) fn takes_requests(sender: &mut SendRequest<Bytes>) -> bool {
    let ready = sender.poll_ready(&mut Context::from_waker(Waker::noop()));
    !matches!(ready, Poll::Ready(Err(_)))
}
