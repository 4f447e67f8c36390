//! A body that arrives over HTTP/2.

use std::collections::VecDeque;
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
    /// It is kept in parts, because a part of one large buffer would keep all of that in memory.
    gathered: VecDeque<BytesMut>,
    /// The bytes of the last part. The reader may hold them until it asks for more.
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

    /// The bytes of the body that have arrived, and that its reader has not passed on.
    pub(super) fn unread(&self) -> usize {
        let watched = self.0.upgrade();
        watched.map_or(0, |watched| watched.lock().inbox.unread())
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
            gathered: VecDeque::new(),
            lent: 0,
            end: None,
        }
    }

    fn is_over(&self) -> bool {
        self.gathered.is_empty() && self.stream.is_end_stream()
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Frame>>> {
        self.lent = 0;
        if let Some(data) = ready!(self.poll_data(cx))? {
            self.lent = data.len();
            let released = self.stream.flow_control().release_capacity(data.len());
            return Poll::Ready(released.map(|()| Some(Frame::Data(data))).map_err(of_h2));
        }

        let trailers = ready!(self.stream.poll_trailers(cx)).map_err(of_h2)?;
        Poll::Ready(Ok(trailers.map(|trailers| Frame::Trailers(from_map(&trailers)))))
    }

    fn unread(&mut self) -> usize {
        // The reader asks for nothing after the last part, so that part would count for ever.
        let lent = if self.is_over() { 0 } else { self.lent };
        lent + self.stream.flow_control().used_capacity()
    }

    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
        if let Some(part) = self.gathered.pop_front() {
            return Poll::Ready(Ok(Some(part.freeze())));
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
                Some(Ok(data)) if data.is_empty() => {}
                Some(Ok(data)) => match self.gathered.back_mut() {
                    Some(part) if part.len() + data.len() <= PART_MAX => part.extend_from_slice(&data),
                    _ => self.gathered.push_back(BytesMut::from(&data[..])),
                },
                Some(Err(error)) => self.end = Some(Err(of_h2(error))),
                None => self.end = Some(Ok(())),
            }
        }
    }
}
