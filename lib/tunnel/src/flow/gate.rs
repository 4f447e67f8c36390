//! Lets the bytes of a flow reach their server only under a [promise](crate::promise).

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};
use tombolo_daemon::seam::net::{Duplex, Stream};

use super::FlowPath;
use crate::promise::{Permission, Question};

/// The first bytes after a pause often arrive just before their promise. A question would cost two further messages.
const ASK_AFTER: Duration = Duration::from_millis(5);

/// The connection to the server of a flow. Its writes and its end wait for a promise, and fail if none can come.
#[derive(Debug)]
pub(crate) struct Gate<S> {
    server: S,
    path: FlowPath,
    /// Runs while a write waits.
    question: Option<Pin<Box<Sleep>>>,
    has_refused: bool,
}

impl FlowPath {
    /// Returns `server`, which now takes bytes only under the promises of this flow.
    #[must_use]
    pub fn gate(&self, server: Stream) -> Stream {
        Stream::Other(Box::new(Gate::new(server, self.clone())))
    }
}

impl<S> Gate<S> {
    pub(crate) fn new(server: S, path: FlowPath) -> Self {
        Self {
            server,
            path,
            question: None,
            has_refused: false,
        }
    }

    /// Whether a write has failed for want of a promise, and not because of the server.
    pub(crate) fn has_refused(&self) -> bool {
        self.has_refused
    }

    fn poll_promise(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let FlowPath { tunnel, state } = &self.path;

        match state.permission(cx) {
            Permission::Granted => {
                self.question = None;
                Poll::Ready(Ok(()))
            }
            Permission::Lapsed => {
                let question = self.question.get_or_insert_with(|| Box::pin(sleep(ASK_AFTER)));
                ready!(question.as_mut().poll(cx));
                tunnel.table.ask(state, Question::default());
                Poll::Pending
            }
            Permission::Ended => {
                self.has_refused = true;
                let reason = "the flow was reset before its last bytes could reach the server";
                Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionReset, reason)))
            }
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Gate<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_promise(cx))?;
        Pin::new(&mut self.server).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_promise(cx))?;
        Pin::new(&mut self.server).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.server.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.server).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_promise(cx))?;
        Pin::new(&mut self.server).poll_shutdown(cx)
    }
}

impl AsyncRead for Gate<Stream> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.server).poll_read(cx, buffer)
    }
}

impl Duplex for Gate<Stream> {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.server.peer_addr()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.server.local_addr()
    }

    fn set_nodelay(&self, nodelay: bool) -> io::Result<()> {
        self.server.set_nodelay(nodelay)
    }

    fn reset_on_drop(&self, resets: bool) -> io::Result<()> {
        self.server.reset_on_drop(resets)
    }

    fn limit_unsent(&self, bytes: u32) -> io::Result<()> {
        self.server.limit_unsent(bytes)
    }

    fn has_failed(&self) -> bool {
        self.server.has_failed()
    }
}
