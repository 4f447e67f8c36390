//! Turns TLS sessions and connections with unread bytes into a [`Stream`].

mod lenient;
mod revocable;

use std::fmt::Debug;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio_rustls::TlsStream;
use tombolo_daemon::seam::net::{Duplex, Stream};
use tombolo_tunnel::ReadAhead;

pub(crate) use self::lenient::ending_with_its_socket;
pub(crate) use self::revocable::{Reads, Revoker, revocable, with_revoker};

pub(crate) fn of_tls(session: impl Into<TlsStream<ReadAhead<Stream>>>) -> Stream {
    layer(session.into(), |tls| Some(tls.get_ref().0.get_ref()))
}

/// `stream`, whose first bytes are read again.
pub(crate) fn rewound(unread: BytesMut, stream: Stream) -> Stream {
    if unread.is_empty() {
        stream
    } else {
        Stream::Other(Box::new(Layer::new(stream, Unread(unread), |io| Some(io))))
    }
}

/// A stream that has ended, in the place of one that is not open yet.
pub(crate) fn unconnected() -> Stream {
    layer(tokio::io::empty(), |_| None)
}

/// Writes and flushes `bytes`.
pub(crate) async fn send(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

/// [`Stream::reset_on_drop`] for a connection that may be closed already.
pub(crate) fn set_reset_on_drop(stream: &Stream, resets: bool) {
    if let Err(error) = stream.reset_on_drop(resets) {
        tracing::trace!(%error, "connection was closed already");
    }
}

/// `io` as a stream. `below` finds the stream that carries it.
pub(crate) fn layer<T>(io: T, below: fn(&T) -> Option<&Stream>) -> Stream
where
    T: AsyncRead + AsyncWrite + Send + Unpin + Debug + 'static,
{
    Stream::Other(Box::new(Layer::new(io, Unchanged, below)))
}

/// How a [`Layer`] reads from its `io`.
pub(crate) trait ReadFilter<T: AsyncRead + Unpin>: Send + Unpin + Debug {
    fn read(&mut self, io: &mut T, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>>;

    /// The layer has written so many bytes.
    fn on_written(&mut self, _bytes: usize) {}
}

/// Reads from `io` through `filter`, and passes all writes on.
#[derive(Debug)]
pub(crate) struct Layer<T, F> {
    io: T,
    filter: F,
    below: fn(&T) -> Option<&Stream>,
}

#[derive(Debug)]
struct Unchanged;

/// Bytes that come before those of the stream.
#[derive(Debug)]
struct Unread(BytesMut);

impl<T, F> Layer<T, F> {
    /// `below` finds the stream that carries `io`.
    pub(crate) fn new(io: T, filter: F, below: fn(&T) -> Option<&Stream>) -> Self {
        Self { io, filter, below }
    }
}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + Debug, F: ReadFilter<T>> Duplex for Layer<T, F> {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        (self.below)(&self.io)
            .ok_or(io::ErrorKind::Unsupported)?
            .peer_addr()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        (self.below)(&self.io)
            .ok_or(io::ErrorKind::Unsupported)?
            .local_addr()
    }

    fn set_nodelay(&self, nodelay: bool) -> io::Result<()> {
        (self.below)(&self.io).map_or(Ok(()), |socket| socket.set_nodelay(nodelay))
    }

    fn reset_on_drop(&self, resets: bool) -> io::Result<()> {
        (self.below)(&self.io).map_or(Ok(()), |socket| socket.reset_on_drop(resets))
    }

    fn limit_unsent(&self, bytes: u32) -> io::Result<()> {
        (self.below)(&self.io).map_or(Ok(()), |socket| socket.limit_unsent(bytes))
    }

    fn has_failed(&self) -> bool {
        (self.below)(&self.io).is_some_and(Stream::has_failed)
    }
}

impl<T: AsyncRead + Unpin> ReadFilter<T> for Unchanged {
    fn read(&mut self, io: &mut T, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(io).poll_read(cx, buffer)
    }
}

impl<T: AsyncRead + Unpin> ReadFilter<T> for Unread {
    fn read(&mut self, io: &mut T, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.0.is_empty() {
            return Pin::new(io).poll_read(cx, buffer);
        }

        let len = self.0.len().min(buffer.remaining());
        buffer.put_slice(&self.0[..len]);
        self.0.advance(len);
        if self.0.is_empty() {
            self.0 = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + Unpin, F: ReadFilter<T>> AsyncRead for Layer<T, F> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { io, filter, .. } = self.get_mut();
        filter.read(io, cx, buffer)
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin, F: ReadFilter<T>> AsyncWrite for Layer<T, F> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.io).poll_write(cx, bytes))?;
        self.filter.on_written(written);
        Poll::Ready(Ok(written))
    }

    /// TLS hands over many records at once. Without this, each would take a system call.
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.io).poll_write_vectored(cx, bytes))?;
        self.filter.on_written(written);
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn a_layer_passes_several_buffers_on_in_one_write() {
        let (near, mut far) = tokio::io::duplex(64);
        let mut stream = layer(near, |_| None);
        let records = [IoSlice::new(b"one "), IoSlice::new(b"two")];
        assert_eq!(stream.write_vectored(&records).await.unwrap(), 7);
        let mut received = [0; 7];
        far.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"one two");
    }
}
