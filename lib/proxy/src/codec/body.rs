//! Bodies on their way from one connection to another, in any version of HTTP.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::io;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::poll;
use tokio::time::timeout;

use super::gzip::Encoder;
use super::h1::body::{BodyDecoder, Encoding};
use super::h1::connection::{Reader, Writer};
use super::h2::body::Receiver;
use super::h2::{of_h2, reset_code, to_map};
use super::message::{Frame, Headers};

/// Longest response to a request of this process, bytes.
const KEPT_MAX: usize = 256 << 10;

/// A body that arrives.
#[derive(Debug)]
pub(crate) enum Body<'a> {
    Http1 {
        reader: &'a mut Reader,
        remaining: &'a mut BodyDecoder,
    },
    Http2(Receiver),
    /// A copy in memory.
    Kept(VecDeque<Bytes>),
}

impl Body<'_> {
    /// Whether there is nothing more to read.
    pub(crate) fn is_over(&self) -> bool {
        match self {
            Self::Http1 { remaining, .. } => **remaining == BodyDecoder::Nothing,
            Self::Http2(stream) => stream.is_over(),
            Self::Kept(data) => data.is_empty(),
        }
    }

    /// The next part. None at the end.
    pub(crate) async fn next(&mut self) -> io::Result<Option<Frame>> {
        match self {
            Self::Http1 { reader, remaining } => reader.frame(remaining).await,
            Self::Http2(stream) => stream.next().await,
            Self::Kept(data) => Ok(data.pop_front().map(Frame::Data)),
        }
    }

    /// Resolves when the peer ends its HTTP/1 connection after this body. An error is a reset.
    pub(crate) async fn peer_ended(&mut self) -> io::Result<()> {
        match self {
            Self::Http1 { reader, remaining } if **remaining == BodyDecoder::Nothing => reader.ended().await,
            _ => pending().await,
        }
    }

    /// Takes care of what arrives while the other side is not ready.
    async fn hold(&mut self) -> Infallible {
        match self {
            Self::Http2(stream) => stream.gather().await,
            Self::Http1 { .. } | Self::Kept(_) => pending().await,
        }
    }
}

/// Where a body goes.
#[derive(Debug)]
pub(crate) enum Sink<'a> {
    Http1 {
        writer: &'a mut Writer,
        encoding: Encoding,
    },
    /// With the time for which the peer may accept no data.
    Http2(h2::SendStream<Bytes>, Option<Duration>),
    /// A copy in memory, of at most [`KEPT_MAX`].
    Kept(&'a mut Vec<u8>),
    /// Nobody reads the body.
    Closed,
}

impl Sink<'_> {
    pub(crate) async fn put(&mut self, frame: Frame) -> io::Result<()> {
        match (self, frame) {
            (Self::Http1 { writer, encoding }, Frame::Data(data)) if !data.is_empty() => {
                writer.data(data, *encoding).await
            }
            (Self::Http1 { writer, encoding }, Frame::Trailers(trailers)) => {
                writer.finish(Some(&trailers), *encoding);
                writer.flush().await
            }
            (Self::Http2(stream, stall_max), Frame::Data(data)) => {
                send(stream, data, false, *stall_max).await
            }
            (Self::Http2(stream, _), Frame::Trailers(trailers)) => {
                stream.send_trailers(to_map(&trailers)).map_err(of_h2)
            }
            (Self::Kept(body), Frame::Data(data)) if body.len() + data.len() > KEPT_MAX => Err(
                io::Error::other(format!("the answer has more than {KEPT_MAX} bytes")),
            ),
            (Self::Kept(body), Frame::Data(data)) => {
                body.extend_from_slice(&data);
                Ok(())
            }
            (Self::Http1 { .. } | Self::Kept(_) | Self::Closed, _) => Ok(()),
        }
    }

    /// Sends the last data of a body without trailers. In HTTP/2, the same frame ends the stream.
    async fn put_last(&mut self, data: Bytes) -> io::Result<()> {
        if let Self::Http2(stream, stall_max) = self {
            return send(stream, data, true, *stall_max).await;
        }
        self.put(Frame::Data(data)).await?;
        self.finish().await
    }

    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Http1 { writer, .. } => writer.flush().await,
            Self::Http2(..) | Self::Kept(_) | Self::Closed => Ok(()),
        }
    }

    /// Ends a body without trailers.
    pub(crate) async fn finish(&mut self) -> io::Result<()> {
        match self {
            Self::Http1 { writer, encoding } => {
                writer.finish(None, *encoding);
                writer.flush().await
            }
            Self::Http2(stream, _) => stream.send_data(Bytes::new(), true).map_err(of_h2),
            Self::Kept(_) | Self::Closed => Ok(()),
        }
    }

    /// Ends this direction of an HTTP/1 connection.
    pub(crate) async fn end_connection(&mut self) -> io::Result<()> {
        match self {
            Self::Http1 { writer, .. } => writer.end().await,
            Self::Http2(..) | Self::Kept(_) | Self::Closed => Ok(()),
        }
    }

    /// Tells the client that `error` has cut the response off, as the server's connection would have.
    /// `shows_truncation`: the client notices if the connection ends before the body.
    ///
    /// # Errors
    /// The client's connection must be reset.
    pub(crate) fn abort(
        &mut self,
        error: io::Error,
        is_grpc: bool,
        shows_truncation: bool,
    ) -> io::Result<()> {
        match (self, reset_code(&error)) {
            (Self::Http2(stream, _), None) if is_grpc => {
                let trailers = grpc_trailers(&error);
                stream.send_trailers(to_map(&trailers)).map_err(of_h2)
            }
            (Self::Http2(stream, _), code) => {
                // REFUSED_STREAM would let the client repeat a request that was processed.
                let code = code.filter(|code| *code != h2::Reason::REFUSED_STREAM);
                stream.send_reset(code.unwrap_or(h2::Reason::INTERNAL_ERROR));
                Ok(())
            }
            (Self::Http1 { .. }, _) if shows_truncation && error.kind() == io::ErrorKind::UnexpectedEof => {
                Ok(())
            }
            _ => Err(error),
        }
    }

    /// Resolves when the peer has reset its HTTP/2 stream.
    async fn cancelled(&mut self) -> io::Error {
        match self {
            Self::Http2(stream, _) => cancellation(poll_fn(|cx| stream.poll_reset(cx)).await),
            Self::Http1 { .. } | Self::Kept(_) | Self::Closed => pending().await,
        }
    }
}

/// The end of a gRPC call that `error` has cut off: DEADLINE_EXCEEDED after a timeout, else UNAVAILABLE.
fn grpc_trailers(error: &io::Error) -> Headers {
    let (status, message) = match error.kind() {
        io::ErrorKind::TimedOut => ("4", "the response did not end in time"),
        _ => ("14", "the connection to the server was lost"),
    };
    let mut trailers = Headers::default();
    trailers.set("grpc-status", status);
    trailers.set("grpc-message", message);
    trailers
}

/// The reset of a stream, or the end of its connection, as an error.
pub(crate) fn cancellation(reset: Result<h2::Reason, h2::Error>) -> io::Error {
    of_h2(reset.map_or_else(|error| error, h2::Error::from))
}

/// Sends data as fast as the peer accepts it.
async fn send(
    stream: &mut h2::SendStream<Bytes>,
    mut data: Bytes,
    ends: bool,
    stall_max: Option<Duration>,
) -> io::Result<()> {
    if ends && data.is_empty() {
        return stream.send_data(data, true).map_err(of_h2);
    }

    while !data.is_empty() {
        stream.reserve_capacity(data.len());

        let capacity = match stream.capacity() {
            0 => {
                let room = poll_fn(|cx| stream.poll_capacity(cx));
                let room = match stall_max {
                    Some(limit) => Box::pin(timeout(limit, room)).await?,
                    None => room.await,
                };
                room.ok_or(io::ErrorKind::BrokenPipe)?.map_err(of_h2)?
            }
            capacity => capacity,
        };

        let part = data.split_to(capacity.min(data.len()));
        stream.send_data(part, ends && data.is_empty()).map_err(of_h2)?;
    }

    Ok(())
}

/// Which side of a copy has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CopyError {
    #[error("reading the body failed: {0}")]
    From(#[source] io::Error),
    #[error("sending the body failed: {0}")]
    To(#[source] io::Error),
}

/// Copies `body` to its end. What has arrived leaves together; nothing waits for more data.
pub(crate) fn copy(
    body: &mut Body<'_>,
    sink: &mut Sink<'_>,
    seen: impl FnMut(&Frame),
) -> impl Future<Output = Result<(), CopyError>> {
    copy_encoded(body, sink, None, seen)
}

/// Like [`copy`]. With `gzip`, the sink gets compressed data.
pub(crate) async fn copy_encoded(
    body: &mut Body<'_>,
    sink: &mut Sink<'_>,
    mut gzip: Option<Box<Encoder>>,
    mut seen: impl FnMut(&Frame),
) -> Result<(), CopyError> {
    loop {
        let frame = {
            let mut next = pin!(body.next());
            match poll!(next.as_mut()) {
                std::task::Poll::Ready(frame) => frame,
                std::task::Poll::Pending => {
                    sink.flush().await.map_err(CopyError::To)?;
                    tokio::select! {
                        biased;
                        frame = next => frame,
                        error = sink.cancelled() => return Err(CopyError::To(error)),
                    }
                }
            }
        };
        let frame = frame.map_err(CopyError::From)?;
        frame.iter().for_each(&mut seen);

        let is_over = body.is_over();
        let frame = match (frame, &mut gzip) {
            (None, None) => return sink.finish().await.map_err(CopyError::To),
            (Some(frame), None) => frame,
            (Some(Frame::Data(data)), Some(gzip)) => {
                Frame::Data(gzip.encode(&data, is_over).map_err(CopyError::From)?)
            }
            (end, Some(gzip)) => {
                let rest = gzip.encode(&[], true).map_err(CopyError::From)?;
                let Some(trailers) = end else {
                    return sink.put_last(rest).await.map_err(CopyError::To);
                };
                sink.put(Frame::Data(rest)).await.map_err(CopyError::To)?;
                trailers
            }
        };
        let frame = match frame {
            Frame::Data(data) if is_over => return sink.put_last(data).await.map_err(CopyError::To),
            frame => frame,
        };

        let is_last = matches!(frame, Frame::Trailers(_));

        tokio::select! {
            biased;
            put = sink.put(frame) => put.map_err(CopyError::To)?,
            never = body.hold() => match never {},
        }
        if is_last {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If `h2` queued the rest, the request would count as sent. After an early response, nothing would then reset its stream.
    #[tokio::test]
    async fn a_body_is_not_sent_until_the_peer_has_room_for_its_end() {
        const DEFAULT_WINDOW: usize = 65_535;
        let (near, _silent_peer) = tokio::io::duplex(1 << 20);
        let (mut client, connection) = h2::client::handshake(near).await.unwrap();
        tokio::spawn(connection);
        let request = http::Request::post("http://shop/").body(()).unwrap();
        let (_response, mut stream) = client.send_request(request, false).unwrap();

        let whole_window = vec![7; DEFAULT_WINDOW].into();
        send(&mut stream, whole_window, false, None).await.unwrap();

        let end = pin!(send(&mut stream, Bytes::from_static(b"end"), true, None));
        assert!(poll!(end).is_pending());
    }
}
