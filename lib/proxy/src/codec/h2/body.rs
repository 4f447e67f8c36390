//! A body that arrives over HTTP/2.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

use super::{from_map, of_h2};
use crate::codec::message::Frame;

/// Maximum number of gathered bytes that leave as one part. The sender may replace them as soon as they have
/// left.
const PART_MAX: usize = 64 * 1024;

/// The receiving half of a stream.
#[derive(Debug)]
pub(crate) struct Receiver(Access);

/// Lets the task of the connection count and join the waiting frames of a [`Receiver`].
#[derive(Debug)]
pub(super) struct Gatherer(Weak<Mutex<WatchedInbox>>);

#[derive(Debug)]
enum Access {
    Exclusive(Inbox),
    WithGatherer(Arc<Mutex<WatchedInbox>>),
}

#[derive(Debug)]
struct WatchedInbox {
    inbox: Inbox,
    /// The task of the request. `h2` wakes only the last task that has polled a stream.
    reader: Waker,
}

/// What has arrived of a body.
#[derive(Debug)]
struct Inbox {
    stream: h2::RecvStream,
    /// Data that has arrived while the other side was not ready. It still counts against the stream's window.
    gathered: BytesMut,
    /// The bytes of the last part. They count against the window until the reader asks for more, because it may still hold them.
    lent: usize,
    /// How the data ends after `gathered`.
    end: Option<io::Result<()>>,
}

impl Receiver {
    pub(crate) fn new(stream: h2::RecvStream) -> Self {
        Self(Access::Exclusive(Inbox::new(stream)))
    }

    pub(super) fn with_gatherer(stream: h2::RecvStream) -> (Self, Gatherer) {
        let watched = Arc::new(Mutex::new(WatchedInbox {
            inbox: Inbox::new(stream),
            reader: Waker::noop().clone(),
        }));
        let gatherer = Gatherer(Arc::downgrade(&watched));

        (Self(Access::WithGatherer(watched)), gatherer)
    }

    pub(crate) fn is_over(&self) -> bool {
        match &self.0 {
            Access::Exclusive(inbox) => inbox.is_over(),
            Access::WithGatherer(watched) => watched.lock().inbox.is_over(),
        }
    }

    /// The next part. None at the end.
    pub(crate) async fn next(&mut self) -> io::Result<Option<Frame>> {
        poll_fn(|cx| self.with_inbox(cx, Inbox::poll_next)).await
    }

    /// Joins the frames that arrive while the other side is not ready. In `h2`, each waiting frame takes
    /// about 250 bytes, even if it carries one.
    pub(crate) async fn gather(&mut self) -> Infallible {
        poll_fn(|cx| {
            self.with_inbox(cx, Inbox::gather);
            Poll::Pending
        })
        .await
    }

    fn with_inbox<T>(
        &mut self,
        cx: &mut Context<'_>,
        step: impl FnOnce(&mut Inbox, &mut Context<'_>) -> T,
    ) -> T {
        match &mut self.0 {
            Access::Exclusive(inbox) => step(inbox, cx),
            Access::WithGatherer(watched) => {
                let mut watched = watched.lock();
                watched.reader.clone_from(cx.waker());
                step(&mut watched.inbox, cx)
            }
        }
    }
}

impl Gatherer {
    pub(super) fn has_receiver(&self) -> bool {
        self.0.strong_count() > 0
    }

    /// The bytes of the body that count against its window.
    pub(super) fn unread(&self) -> usize {
        let watched = self.0.upgrade();
        watched.map_or(0, |watched| {
            watched.lock().inbox.stream.flow_control().used_capacity()
        })
    }

    /// Joins the frames that wait now. Their arrival has woken the reader already.
    pub(super) fn gather(&self) {
        if let Some(watched) = self.0.upgrade() {
            let WatchedInbox { inbox, reader } = &mut *watched.lock();
            inbox.gather(&mut Context::from_waker(reader));
        }
    }
}

impl Inbox {
    fn new(stream: h2::RecvStream) -> Self {
        Self {
            stream,
            gathered: BytesMut::new(),
            lent: 0,
            end: None,
        }
    }

    fn is_over(&self) -> bool {
        self.gathered.is_empty() && self.stream.is_end_stream()
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Frame>>> {
        self.release_lent()?;
        if let Some(data) = ready!(self.poll_data(cx))? {
            self.lent = data.len();
            // Nobody asks for more after the last part.
            if self.is_over() {
                self.release_lent()?;
            }
            return Poll::Ready(Ok(Some(Frame::Data(data))));
        }

        let trailers = ready!(self.stream.poll_trailers(cx)).map_err(of_h2)?;
        Poll::Ready(Ok(trailers.map(|trailers| Frame::Trailers(from_map(&trailers)))))
    }

    fn release_lent(&mut self) -> io::Result<()> {
        match std::mem::take(&mut self.lent) {
            0 => Ok(()),
            lent => self.stream.flow_control().release_capacity(lent).map_err(of_h2),
        }
    }

    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
        if self.gathered.len() > PART_MAX {
            return Poll::Ready(Ok(Some(self.gathered.split_to(PART_MAX).freeze())));
        }
        if !self.gathered.is_empty() {
            return Poll::Ready(Ok(Some(std::mem::take(&mut self.gathered).freeze())));
        }

        Poll::Ready(match self.end.take() {
            Some(end) => end.map(|()| None),
            None => ready!(self.stream.poll_data(cx)).transpose().map_err(of_h2),
        })
    }

    fn gather(&mut self, cx: &mut Context<'_>) {
        while self.end.is_none()
            && let Poll::Ready(next) = self.stream.poll_data(cx)
        {
            match next {
                Some(Ok(data)) => self.gathered.extend_from_slice(&data),
                Some(Err(error)) => self.end = Some(Err(of_h2(error))),
                None => self.end = Some(Ok(())),
            }
        }
    }
}
