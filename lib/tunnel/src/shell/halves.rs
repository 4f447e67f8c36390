//! The two halves of a stream, for both transports.
//!
//! [`SendHalf::finish`] ends a direction; [`SendHalf::reset`] with [`RecvHalf::stop`] resets both. Dropping
//! an unfinished half resets it, so that truncated data never looks complete.

use std::fmt;
use std::future::{pending, poll_fn};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use prost::Message;
use quinn::VarInt;
use tokio::io::ReadBuf;
use tombolo_wire::frame::{self, FrameError};

use crate::metrics::Transport;
use crate::pieces::poll_piece;

/// The QUIC code of a reset. The reason of a refusal is in the reply, so one code is enough.
const RESET: VarInt = VarInt::from_u32(1);

/// Read size while a frame is incomplete, bytes.
const FRAME_READ: usize = 2048;

/// Both halves of a stream.
pub(crate) type Stream = (SendHalf, RecvHalf);

/// Why no frame could be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameReadError {
    #[error("the stream failed: {0}")]
    Io(#[from] io::Error),
    #[error("the stream ended in the middle of a frame")]
    Ended,
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("the frame has {len} bytes; at most {max} are allowed")]
    TooLong { len: usize, max: usize },
}

/// The sending half of a stream.
pub(crate) struct SendHalf {
    sink: Sink,
    finished: bool,
}

enum Sink {
    Quic {
        stream: quinn::SendStream,
        /// Created at the first call of `stopped` and kept, because each new one locks the whole connection.
        stopped: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
    },
    H2(h2::SendStream<Bytes>),
}

impl fmt::Debug for SendHalf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SendHalf")
            .field("finished", &self.finished)
            .finish_non_exhaustive()
    }
}

impl SendHalf {
    pub(crate) fn quic(stream: quinn::SendStream) -> Self {
        Self {
            sink: Sink::Quic {
                stream,
                stopped: None,
            },
            finished: false,
        }
    }

    pub(crate) fn h2(stream: h2::SendStream<Bytes>) -> Self {
        Self {
            sink: Sink::H2(stream),
            finished: false,
        }
    }

    pub(crate) fn transport(&self) -> Transport {
        match self.sink {
            Sink::Quic { .. } => Transport::Quic,
            Sink::H2(_) => Transport::H2,
        }
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.finished
    }

    /// The number of the stream, which is the same on both sides.
    pub(crate) fn id(&self) -> u64 {
        match &self.sink {
            Sink::Quic { stream, .. } => stream.id().into(),
            Sink::H2(stream) => stream.stream_id().as_u32().into(),
        }
    }

    /// Writes up to the first `most` bytes of `parts`, as flow control allows.
    pub(crate) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
        most: usize,
    ) -> Poll<io::Result<usize>> {
        let Some(first) = parts.iter().find(|part| !part.is_empty()) else {
            return Poll::Ready(Ok(0));
        };

        match &mut self.sink {
            Sink::Quic { stream, .. } => Pin::new(stream)
                .poll_write(cx, &first[..first.len().min(most)])
                .map_err(io::Error::from),
            Sink::H2(stream) => {
                let len = ready!(poll_room(stream, cx, most))?.min(most);
                let mut frame = Vec::with_capacity(len);
                for part in parts {
                    frame.extend_from_slice(&part[..part.len().min(len - frame.len())]);
                }

                stream.send_data(frame.into(), false).map_err(h2_error)?;
                Poll::Ready(Ok(len))
            }
        }
    }

    /// Writes all of `bytes` without copying them. Not cancel-safe: a part may have been written.
    pub(crate) async fn write(&mut self, mut bytes: Bytes) -> io::Result<()> {
        match &mut self.sink {
            Sink::Quic { stream, .. } => Ok(stream.write_chunk(bytes).await?),
            Sink::H2(stream) => {
                while !bytes.is_empty() {
                    let room = poll_fn(|cx| poll_room(stream, cx, bytes.len())).await?;
                    let part = bytes.split_to(room.min(bytes.len()));
                    stream.send_data(part, false).map_err(h2_error)?;
                }
                Ok(())
            }
        }
    }

    /// Ends this direction. Further calls do nothing.
    pub(crate) fn finish(&mut self) -> io::Result<()> {
        if std::mem::replace(&mut self.finished, true) {
            return Ok(());
        }
        match &mut self.sink {
            Sink::Quic { stream, .. } => stream
                .finish()
                .map_err(|error| io::Error::new(io::ErrorKind::BrokenPipe, error)),
            Sink::H2(stream) => stream.send_data(Bytes::new(), true).map_err(h2_error),
        }
    }

    /// Resets this direction, even after its end. On HTTP/2 this resets both.
    pub(crate) fn reset(&mut self) {
        self.finished = true;
        match &mut self.sink {
            // An error means that the stream is already closed.
            Sink::Quic { stream, .. } => drop(stream.reset(RESET)),
            Sink::H2(stream) => stream.send_reset(h2::Reason::CANCEL),
        }
    }

    /// Resolves when the peer stops reading before this side has finished. On QUIC, call it only after the
    /// peer has finished: after this call, quinn keeps the state of a stream that this side resets until the
    /// connection closes.
    pub(crate) async fn stopped(&mut self) {
        match &mut self.sink {
            Sink::Quic { stream, stopped } => {
                let kept = stopped.get_or_insert_with(|| {
                    let stopped = stream.stopped();
                    Box::pin(async {
                        // None: the peer has read the stream to its end, so it did not stop early.
                        if let Ok(None) = stopped.await {
                            pending().await
                        }
                    })
                });
                kept.await;

                // Start again at the next call.
                *stopped = None;
            }
            // Every result means that the stream is closed.
            Sink::H2(stream) => drop(poll_fn(|cx| stream.poll_reset(cx)).await),
        }
    }

    /// Sends this stream's data before that of other streams.
    pub(crate) fn prefer(&mut self) {
        if let Sink::Quic { stream, .. } = &mut self.sink {
            // An error means that the stream is closed.
            drop(stream.set_priority(1));
        }
    }
}

impl Drop for SendHalf {
    fn drop(&mut self) {
        if !self.finished {
            self.reset();
        }
    }
}

/// Waits for flow control, for up to `wanted` bytes.
fn poll_room(
    stream: &mut h2::SendStream<Bytes>,
    cx: &mut Context<'_>,
    wanted: usize,
) -> Poll<io::Result<usize>> {
    stream.reserve_capacity(wanted);

    loop {
        let room = stream.capacity();
        if room > 0 {
            return Poll::Ready(Ok(room));
        }

        match ready!(stream.poll_capacity(cx)) {
            Some(Ok(_)) => {}
            Some(Err(error)) => return Poll::Ready(Err(h2_error(error))),
            None => {
                let closed = io::Error::new(io::ErrorKind::BrokenPipe, "the stream was closed");
                return Poll::Ready(Err(closed));
            }
        }
    }
}

/// The receiving half of a stream.
#[derive(Debug)]
pub(crate) struct RecvHalf {
    source: Source,
    /// Received bytes that have not been read yet.
    ahead: BytesMut,
    /// How many of these bytes still count towards the flow control window.
    held: usize,
    ended: bool,
}

#[derive(Debug)]
enum Source {
    Quic(quinn::RecvStream),
    H2(H2Body),
}

/// The peer's direction of an HTTP/2 stream. The opener sends before the response has arrived, which saves a
/// round trip.
#[derive(Debug)]
enum H2Body {
    Awaited(h2::client::ResponseFuture),
    Open(h2::RecvStream),
    Refused,
}

impl RecvHalf {
    pub(crate) fn quic(stream: quinn::RecvStream) -> Self {
        Self::new(Source::Quic(stream))
    }

    pub(crate) fn h2(stream: h2::RecvStream) -> Self {
        Self::new(Source::H2(H2Body::Open(stream)))
    }

    pub(crate) fn h2_response(response: h2::client::ResponseFuture) -> Self {
        Self::new(Source::H2(H2Body::Awaited(response)))
    }

    fn new(source: Source) -> Self {
        Self {
            source,
            ahead: BytesMut::new(),
            held: 0,
            ended: false,
        }
    }

    /// The next bytes, at most about `want`. None at the end. Cancel-safe.
    pub(crate) async fn next(&mut self, want: usize) -> io::Result<Option<Bytes>> {
        poll_fn(|cx| self.poll_next(cx, want)).await
    }

    fn poll_next(&mut self, cx: &mut Context<'_>, want: usize) -> Poll<io::Result<Option<Bytes>>> {
        if !self.ahead.is_empty() {
            let bytes = self.ahead.split_to(self.ahead.len().min(want)).freeze();
            self.release_held(bytes.len())?;
            if self.ahead.is_empty() {
                // The buffer may have held a whole window.
                self.ahead = BytesMut::new();
            }
            return Poll::Ready(Ok(Some(bytes)));
        }

        if self.ended {
            return Poll::Ready(Ok(None));
        }

        match &mut self.source {
            Source::Quic(stream) => {
                let piece = ready!(poll_piece(stream, cx, want))?;
                self.ended = piece.is_empty();
                Poll::Ready(Ok((!self.ended).then_some(piece)))
            }
            Source::H2(stream) => {
                let Some(data) = ready!(poll_data(stream, cx))? else {
                    self.ended = true;
                    return Poll::Ready(Ok(None));
                };
                release(stream, data.len())?;
                Poll::Ready(Ok(Some(data)))
            }
        }
    }

    /// Collects arriving data in one buffer, until that has `most` bytes or the direction has ended.
    /// Cancel-safe.
    ///
    /// On HTTP/2 this does not extend the window. Many small frames would each use memory of their own, and
    /// h2 closes connections that hold too many ([`h2::server::Builder::data_frame_budget`]).
    pub(crate) async fn fetch_ahead(&mut self, most: usize) -> io::Result<()> {
        while !self.ended && self.ahead.len() < most {
            let data = match &mut self.source {
                Source::Quic(stream) => stream
                    .read_chunk(usize::MAX, true)
                    .await?
                    .map(|chunk| chunk.bytes),
                Source::H2(stream) => poll_fn(|cx| poll_data(stream, cx)).await?,
            };

            match data {
                Some(data) => {
                    self.held += data.len();
                    self.ahead.extend_from_slice(&data);
                }
                None => self.ended = true,
            }
        }

        Ok(())
    }

    /// Whether everything has been read, also the end.
    pub(crate) fn is_finished(&self) -> bool {
        self.ended && self.ahead.is_empty()
    }

    /// The bytes that were fetched and not read.
    pub(crate) fn unread(&self) -> usize {
        self.ahead.len()
    }

    pub(crate) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if buffer.remaining() == 0 {
            return Poll::Ready(Ok(()));
        }

        if self.ahead.is_empty() && !self.ended {
            match &mut self.source {
                Source::Quic(stream) => {
                    let before = buffer.filled().len();
                    ready!(tokio::io::AsyncRead::poll_read(Pin::new(stream), cx, buffer))?;
                    self.ended = buffer.filled().len() == before;
                    return Poll::Ready(Ok(()));
                }
                Source::H2(stream) => match ready!(poll_data(stream, cx))? {
                    Some(data) => {
                        let (fitting, rest) = data.split_at(data.len().min(buffer.remaining()));
                        buffer.put_slice(fitting);
                        self.held += rest.len();
                        self.ahead = rest.into();
                        return Poll::Ready(release(stream, fitting.len()));
                    }
                    None => self.ended = true,
                },
            }
        }

        let taken = self.ahead.split_to(self.ahead.len().min(buffer.remaining()));
        buffer.put_slice(&taken);
        if self.ahead.is_empty() {
            self.ahead = BytesMut::new();
        }

        self.release_held(taken.len())?;
        Poll::Ready(Ok(()))
    }

    /// The next frame, at most `max` bytes long. Bytes after it stay for the next read. Cancel-safe.
    pub(crate) async fn frame<M: Message + Default>(&mut self, max: usize) -> Result<M, FrameReadError> {
        // Bytes that this call reads no longer count towards the window.
        self.release_held(self.ahead.len())?;

        loop {
            if let Some(message) = decode(&mut self.ahead, max)? {
                return Ok(message);
            }
            if self.ended {
                return Err(FrameReadError::Ended);
            }

            match poll_fn(|cx| self.poll_more(cx)).await? {
                Some(bytes) => self.ahead.extend_from_slice(&bytes),
                None => self.ended = true,
            }
        }
    }

    /// Waits for the first byte without consuming it. False if the stream ended without one. Cancel-safe.
    pub(crate) async fn has_begun(&mut self) -> io::Result<bool> {
        if self.ahead.is_empty() && !self.ended {
            match poll_fn(|cx| self.poll_more(cx)).await? {
                Some(bytes) => self.ahead.extend_from_slice(&bytes),
                None => self.ended = true,
            }
        }
        Ok(!self.ahead.is_empty())
    }

    /// Reads more bytes from the source, even if `ahead` is not empty.
    fn poll_more(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
        let ahead = std::mem::take(&mut self.ahead);
        let more = self.poll_next(cx, FRAME_READ);
        self.ahead = ahead;
        more
    }

    /// Tells the peer that nothing more will be read.
    pub(crate) fn stop(&mut self) {
        if let Source::Quic(stream) = &mut self.source {
            // An error means that the stream is already closed.
            drop(stream.stop(RESET));
        }
    }

    fn release_held(&mut self, len: usize) -> io::Result<()> {
        let len = len.min(self.held);
        self.held -= len;
        match &mut self.source {
            Source::H2(stream) if len > 0 => release(stream, len),
            _ => Ok(()),
        }
    }
}

impl Drop for RecvHalf {
    fn drop(&mut self) {
        if !self.ended {
            self.stop();
        }
    }
}

fn poll_data(body: &mut H2Body, cx: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
    if let H2Body::Awaited(response) = body {
        let response = ready!(Pin::new(response).poll(cx));
        *body = H2Body::Refused;

        let response = response.map_err(h2_error)?;
        if response.status() == http::StatusCode::OK {
            *body = H2Body::Open(response.into_body());
        }
    }

    match body {
        // The end arrives in an empty frame. A reader would take that for the end before `ended` is set.
        H2Body::Open(stream) => loop {
            match ready!(stream.poll_data(cx)).transpose().map_err(h2_error)? {
                Some(data) if data.is_empty() => {}
                data => return Poll::Ready(Ok(data)),
            }
        },
        H2Body::Awaited(_) | H2Body::Refused => {
            Poll::Ready(Err(io::Error::other("the peer refused the CONNECT")))
        }
    }
}

fn release(body: &mut H2Body, len: usize) -> io::Result<()> {
    match body {
        H2Body::Open(stream) => stream.flow_control().release_capacity(len).map_err(h2_error),
        H2Body::Awaited(_) | H2Body::Refused => Ok(()),
    }
}

/// Removes the first frame from `buffer`, at most `max` bytes long. None if it is incomplete.
fn decode<M: Message + Default>(buffer: &mut BytesMut, max: usize) -> Result<Option<M>, FrameReadError> {
    if let Some(prefix) = buffer.first_chunk::<{ frame::PREFIX }>() {
        let len = u32::from_be_bytes(*prefix) as usize;
        if len > max {
            return Err(FrameReadError::TooLong { len, max });
        }
    }
    Ok(frame::decode(buffer)?)
}

/// Converts an error. A reset becomes `ConnectionReset`.
pub(crate) fn h2_error(error: h2::Error) -> io::Error {
    if error.is_reset() {
        return io::Error::new(io::ErrorKind::ConnectionReset, error);
    }
    match error.is_io() {
        true => error
            .into_io()
            .unwrap_or_else(|| io::Error::other("the connection failed")),
        false => io::Error::other(error),
    }
}
