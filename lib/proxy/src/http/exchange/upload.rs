//! The direction from the client to the backend: the body of the request, and then the end of the client's
//! connection.

use std::future::{pending, poll_fn};
use std::io;
use std::pin::Pin;
use std::task::Poll;
use std::time::Instant;

use parking_lot::Mutex;

use crate::codec::Version;
use crate::codec::body::{Body, CopyError, Sink};
use crate::http::replay::Replay;
use crate::telemetry::is_half_close;
use crate::upstream::counts::RequestPermit;

/// How far the request has come. It can be asked while [`Upload::run`] runs.
#[derive(Debug)]
pub(super) struct Upload {
    state: Mutex<State>,
    backend: Version,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Running,
    Whole,
    /// The backend reads no further. It may answer all the same.
    Refused,
    /// The request is whole, and the client has ended its side of the connection.
    ClientEnded,
}

impl Upload {
    /// `backend` is the version that the backend speaks.
    pub(super) fn new(is_empty: bool, backend: Version) -> Self {
        Self {
            state: Mutex::new(if is_empty { State::Whole } else { State::Running }),
            backend,
        }
    }

    /// Sends the body, then watches the client. Resolves only if the client fails.
    ///
    /// An HTTP/1 client that ends its side may have gone, or may still wait for the response. The server gets
    /// the same end, and decides. HTTP/2 has no such end, so there the request is cancelled.
    pub(super) async fn run(
        &self,
        replay: &mut Replay<'_>,
        body: &mut Body<'_>,
        mut sink: Sink<'_>,
        running: &RequestPermit<'_>,
        now: impl Fn() -> Instant,
        on_give_up: impl FnOnce(),
    ) -> io::Error {
        if self.runs() {
            let state = match replay.send(body, &mut sink).await {
                Ok(()) => State::Whole,
                Err(CopyError::To(_)) => State::Refused,
                Err(CopyError::From(error)) => return error,
            };
            *self.state.lock() = state;
        }

        if self.is_whole() {
            let sent = now();
            if let Err(error) = body.peer_ended().await {
                return error;
            }
            if self.backend == Version::Http2 {
                return io::ErrorKind::ConnectionAborted.into();
            }

            *self.state.lock() = State::ClientEnded;
            if !is_half_close(sent, now()) {
                on_give_up();
            }

            running.end();
            if let Err(error) = sink.end_connection().await {
                tracing::trace!(%error, "the backend has closed the connection already");
            }
        }

        pending().await
    }

    /// Drives `run` until the body is sent or refused.
    pub(super) async fn finished(
        &self,
        mut run: Pin<&mut impl Future<Output = io::Error>>,
    ) -> io::Result<()> {
        poll_fn(|cx| match run.as_mut().poll(cx) {
            Poll::Ready(error) => Poll::Ready(Err(error)),
            Poll::Pending if self.runs() => Poll::Pending,
            Poll::Pending => Poll::Ready(Ok(())),
        })
        .await
    }

    pub(super) fn runs(&self) -> bool {
        *self.state.lock() == State::Running
    }

    pub(super) fn is_whole(&self) -> bool {
        *self.state.lock() == State::Whole
    }

    pub(super) fn is_refused(&self) -> bool {
        *self.state.lock() == State::Refused
    }

    /// Whether the client has ended its side of the connection.
    pub(super) fn has_client_ended(&self) -> bool {
        *self.state.lock() == State::ClientEnded
    }
}
