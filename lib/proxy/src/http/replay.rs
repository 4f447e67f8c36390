//! Keeps the beginning of a request's body, so that the request can be sent again.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::codec::body::{Body, CopyError, Sink, copy};
use crate::codec::message::{Frame, Headers};

/// Longest body that can be sent again, bytes. Linkerd has the same limit. A longer one is sent once.
pub(super) const KEPT_MAX: usize = 64 * 1024;

/// With `must_move`, a body fails if no byte of it passes within this time.
const STALL_MAX: Duration = Duration::from_secs(60);

/// How much of a body was read. It can be asked while the body is being sent.
#[derive(Debug, Default)]
pub(crate) struct ReadCount(AtomicUsize);

impl ReadCount {
    pub(crate) fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed) as u64
    }

    /// Resolves when nothing was read for some time.
    async fn stalled(&self) {
        loop {
            let before = self.bytes();
            tokio::time::sleep(STALL_MAX).await;
            if self.bytes() == before {
                return;
            }
        }
    }

    /// Whether everything that was read is still there.
    pub(crate) fn is_kept(&self) -> bool {
        self.0.load(Ordering::Relaxed) <= KEPT_MAX
    }
}

/// What was read of a request's body.
#[derive(Debug)]
pub(crate) struct Replay<'r> {
    read: &'r ReadCount,
    /// Most bodies have one part.
    data: SmallVec<Bytes, 1>,
    trailers: Option<Headers>,
    is_over: bool,
    /// Whether a body that stalls is an error.
    pub(crate) must_move: bool,
}

impl<'r> Replay<'r> {
    /// `is_empty`: the request has no body.
    pub(crate) fn new(read: &'r ReadCount, is_empty: bool) -> Self {
        Self {
            read,
            data: SmallVec::new(),
            trailers: None,
            is_over: is_empty,
            must_move: false,
        }
    }

    /// The whole body, if it was read and is still here.
    pub(crate) fn whole(&self) -> Option<&[Bytes]> {
        (self.is_over && self.read.is_kept()).then_some(&self.data)
    }

    /// Sends the body from its beginning: first what was read before, then the rest.
    pub(crate) async fn send(&mut self, body: &mut Body<'_>, sink: &mut Sink<'_>) -> Result<(), CopyError> {
        for data in &self.data {
            let data = Frame::Data(data.clone());
            sink.put(data).await.map_err(CopyError::To)?;
        }

        if let Some(trailers) = &self.trailers {
            let trailers = Frame::Trailers(trailers.clone());
            return sink.put(trailers).await.map_err(CopyError::To);
        }
        if self.is_over {
            return sink.finish().await.map_err(CopyError::To);
        }

        let read = self.read;
        let must_move = self.must_move;
        tokio::select! {
            biased;
            copied = copy(body, sink, |frame| self.note(frame)) => copied?,
            // The timer is boxed, so that other bodies take no memory for it.
            () = async { Box::pin(read.stalled()).await }, if must_move => {
                return Err(CopyError::From(io::ErrorKind::TimedOut.into()));
            }
        }

        self.is_over = true;
        Ok(())
    }

    fn note(&mut self, frame: &Frame) {
        match frame {
            Frame::Data(data) => {
                self.read.0.fetch_add(data.len(), Ordering::Relaxed);
                if self.read.is_kept() {
                    self.data.push(data.clone());
                } else {
                    self.data = SmallVec::new();
                }
            }
            Frame::Trailers(trailers) => self.trailers = Some(trailers.clone()),
        }
    }
}
