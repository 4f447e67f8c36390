//! The two directions of an HTTP/1 connection.
//!
//! A direction has a buffer only while it has data, so that a waiting connection takes little memory.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, ReadBuf};
use tokio_util::io::poll_read_buf;
use tombolo_daemon::seam::net::Stream;

use super::body::{BodyDecoder, Encoding, Next};
use super::halves::{self, ReadHalf, WriteHalf};
use super::head::{self, Connection, Malformed, Search};
use crate::codec::message::{Frame, Headers, Length, REASON_HEADER, RequestHead, ResponseHead};

/// Maximum number of bytes of one read.
const READ_MAX: usize = 64 * 1024;

/// Data of at least this size is sent from where it is, not through the buffer.
const COPIED_MAX: usize = 16 * 1024;

/// Room for a usual head.
const USUAL_HEAD: usize = 1024;

thread_local! {
    /// All connections of a thread read into this buffer. It is borrowed for one read, never across an await.
    static SCRATCH: RefCell<Box<[MaybeUninit<u8>]>> = RefCell::new(Box::new_uninit_slice(READ_MAX));
}

/// Splits a connection into its directions.
pub(crate) fn split(stream: Stream) -> (Reader, Writer) {
    let (reader, writer) = halves::split(stream);
    (
        Reader {
            half: reader,
            input: BytesMut::new(),
            search: Search::default(),
        },
        Writer {
            half: writer,
            output: BytesMut::new(),
        },
    )
}

/// Joins the directions again. Returns the bytes that were read but not used.
pub(crate) fn join(reader: Reader, writer: Writer) -> (Stream, BytesMut) {
    (reader.half.join(writer.half), reader.input)
}

/// The incoming direction.
#[derive(Debug)]
pub(crate) struct Reader {
    half: ReadHalf,
    input: BytesMut,
    search: Search,
}

/// A head could not be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HeadError {
    /// It is not valid.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// The connection failed, or ended within the head.
    #[error(transparent)]
    Connection(#[from] io::Error),
}

impl Reader {
    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let mut stream = self.half.lock();
        if let Some(chunk) = stream.poll_chunk(cx) {
            return chunk.map_ok(|chunk| append(&mut self.input, chunk));
        }

        SCRATCH.with_borrow_mut(|scratch| {
            let mut buffer = ReadBuf::uninit(scratch);
            ready!(Pin::new(&mut *stream).poll_read(cx, &mut buffer))?;
            self.input.extend_from_slice(buffer.filled());
            Poll::Ready(Ok(buffer.filled().len()))
        })
    }

    /// Reads more. Returns how much; 0 at the end.
    async fn fill(&mut self) -> io::Result<usize> {
        poll_fn(|cx| self.poll_fill(cx)).await
    }

    /// Like [`Self::fill`], for the middle of a long body. It reads into a buffer of its own, which saves a
    /// copy.
    async fn fill_long(&mut self) -> io::Result<usize> {
        poll_fn(|cx| {
            let mut stream = self.half.lock();
            if let Some(chunk) = stream.poll_chunk(cx) {
                return chunk.map_ok(|chunk| append(&mut self.input, chunk));
            }

            let mut part = BytesMut::with_capacity(READ_MAX);
            let read = ready!(poll_read_buf(Pin::new(&mut *stream), cx, &mut part))?;
            // A short part must not keep a large buffer alive.
            self.input = if read < COPIED_MAX { part[..].into() } else { part };
            Poll::Ready(Ok(read))
        })
        .await
    }

    /// Waits for the next message. False if the peer has ended the connection.
    pub(crate) async fn begins(&mut self) -> io::Result<bool> {
        Ok(!self.input.is_empty() || self.fill().await? > 0)
    }

    /// Whether the peer has neither sent anything nor ended the connection.
    pub(crate) fn is_quiet(&mut self, cx: &mut Context<'_>) -> bool {
        self.input.is_empty() && self.poll_fill(cx).is_pending()
    }

    /// Resolves when the peer ends the connection without a further message. One that it sends meanwhile is
    /// kept.
    pub(crate) async fn ended(&mut self) -> io::Result<()> {
        // Some clients send an empty line after a body.
        while self.input.len() <= USUAL_HEAD && self.input.iter().all(u8::is_ascii_whitespace) {
            if self.fill().await? == 0 {
                return Ok(());
            }
        }
        std::future::pending().await
    }

    /// Resolves when the peer ends the connection, also behind a short unread body. That body is kept.
    /// Cancel-safe.
    pub(crate) async fn ended_behind_body(&mut self) -> io::Result<()> {
        while self.input.len() <= READ_MAX {
            if self.fill().await? == 0 {
                return Ok(());
            }
        }
        std::future::pending().await
    }

    /// The head of the next request, if all of it has arrived.
    pub(crate) fn arrived_request(&mut self) -> Result<Option<(RequestHead, Connection)>, Malformed> {
        let found = head::take_request(&mut self.input, &mut self.search);
        self.free_if_empty();
        found
    }

    /// An empty rest of a buffer keeps all of that buffer alive.
    fn free_if_empty(&mut self) {
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
    }

    /// The head of the next request. None if the peer has ended the connection before.
    pub(crate) async fn request(&mut self) -> Result<Option<(RequestHead, Connection)>, HeadError> {
        loop {
            if let Some(found) = self.arrived_request()? {
                return Ok(Some(found));
            }
            if self.fill().await? == 0 {
                // Some clients end a connection with an empty line.
                let is_empty = self.input.iter().all(u8::is_ascii_whitespace);
                return if is_empty {
                    Ok(None)
                } else {
                    Err(io::Error::from(io::ErrorKind::UnexpectedEof).into())
                };
            }
        }
    }

    /// The head of the next response.
    pub(crate) async fn response(&mut self, method: &[u8]) -> Result<(ResponseHead, Connection), HeadError> {
        loop {
            if let Some(found) = head::take_response(&mut self.input, &mut self.search, method)? {
                self.free_if_empty();
                return Ok(found);
            }
            if self.fill().await? == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
        }
    }

    /// Whether any byte of the next message has arrived.
    pub(crate) fn has_begun(&self) -> bool {
        !self.input.is_empty()
    }

    /// Reads and drops what the peer sends next. False if it has ended the connection.
    pub(crate) async fn discard(&mut self) -> io::Result<bool> {
        self.input.clear();
        Ok(self.fill().await? > 0)
    }

    /// The next part of a body. None at its end.
    pub(crate) async fn frame(&mut self, remaining: &mut BodyDecoder) -> io::Result<Option<Frame>> {
        loop {
            let next = remaining.take(&mut self.input).map_err(io::Error::other)?;
            self.free_if_empty();
            match next {
                Next::Frame(frame) => return Ok(Some(frame)),
                Next::End => return Ok(None),
                Next::More => {}
            }

            let read = match *remaining {
                BodyDecoder::Bytes(left) if left >= COPIED_MAX as u64 && self.input.is_empty() => {
                    self.fill_long().await?
                }
                _ => self.fill().await?,
            };

            if read == 0 {
                if !remaining.may_end_with_connection() {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                *remaining = BodyDecoder::Nothing;
                return Ok(None);
            }
        }
    }
}

/// Adds `chunk` to `input`, without a copy if that is empty. Returns its length.
fn append(input: &mut BytesMut, chunk: BytesMut) -> usize {
    let len = chunk.len();
    input.unsplit(chunk);
    len
}

/// The outgoing direction. What it writes waits until [`Writer::flush`].
#[derive(Debug)]
pub(crate) struct Writer {
    half: WriteHalf,
    output: BytesMut,
}

impl Writer {
    /// Makes room for a head and a short body, so that the buffer does not grow in many steps.
    fn reserve(&mut self, length: Length) {
        let body = match length {
            Length::Known(length) if length < COPIED_MAX as u64 => length as usize,
            _ => 0,
        };
        self.output.reserve(USUAL_HEAD + body);
    }

    pub(crate) fn request(&mut self, head: &RequestHead) {
        self.reserve(head.length);
        head::write_request(head, &mut self.output);
    }

    /// Writes the head of a response. Returns how its body is written.
    pub(crate) fn response(&mut self, head: &ResponseHead, connection: Connection) -> Encoding {
        self.reserve(head.length);
        if head::write_response(head, connection, &mut self.output) {
            Encoding::Chunked
        } else {
            Encoding::Plain
        }
    }

    /// Writes an answer to a request that cannot be read. The connection must end after it.
    pub(crate) fn refuse(&mut self, status: u16, reason: &str) {
        let body = format!("{reason}\n");
        let mut head = ResponseHead::new(status, body.len());
        head.headers.set(REASON_HEADER, reason);

        self.response(&head, Connection::default());
        self.output.extend_from_slice(body.as_bytes());
    }

    pub(crate) async fn data(&mut self, data: Bytes, encoding: Encoding) -> io::Result<()> {
        encoding.begin(data.len(), &mut self.output);
        if data.len() < COPIED_MAX {
            self.output.extend_from_slice(&data);
        } else {
            self.flush().await?;
            self.half.send(data).await?;
        }

        encoding.end(&mut self.output);
        if self.output.len() >= COPIED_MAX {
            self.flush().await?;
        }

        Ok(())
    }

    pub(crate) fn finish(&mut self, trailers: Option<&Headers>, encoding: Encoding) {
        encoding.finish(trailers, &mut self.output);
    }

    /// Sends everything that waits.
    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        if self.output.is_empty() {
            return Ok(());
        }
        let output = std::mem::take(&mut self.output);
        self.half.send(output.freeze()).await
    }

    /// Ends the direction.
    pub(crate) async fn end(&mut self) -> io::Result<()> {
        self.flush().await?;
        self.half.shutdown().await
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, BufStream, duplex};

    use super::*;
    use crate::stream::layer;

    #[tokio::test]
    async fn a_stream_that_holds_bytes_back_sends_the_end_of_every_body() {
        for length in [1, COPIED_MAX - 1, COPIED_MAX, READ_MAX] {
            let (near, mut far) = duplex(2 * READ_MAX);
            let (_reader, mut writer) =
                split(layer(BufStream::with_capacity(1, 2 * READ_MAX, near), |_| None));
            writer
                .data(vec![7; length].into(), Encoding::Plain)
                .await
                .unwrap();
            writer.flush().await.unwrap();
            let mut body = vec![0; length];
            assert!(
                far.read_exact(&mut body).now_or_never().is_some(),
                "{length} bytes"
            );
        }
    }

    #[tokio::test]
    async fn a_waiting_connection_keeps_no_buffer_of_the_last_body() {
        let (near, mut far) = duplex(2 * READ_MAX);
        let (mut reader, _writer) = split(layer(near, |_| None));
        let head = b"POST / HTTP/1.1\r\nhost: shop\r\ncontent-length: 60000\r\n\r\n";
        far.write_all(&[&head[..], &[7; 60_000]].concat()).await.unwrap();

        let length = reader.request().await.unwrap().unwrap().0.length;
        let last = reader.frame(&mut BodyDecoder::new(length, false)).await.unwrap();

        let Some(Frame::Data(body)) = last else {
            panic!("{last:?}")
        };
        assert_eq!(body.len(), 60_000);
        assert!(body.is_unique(), "the reader shares its buffer");
    }
}
