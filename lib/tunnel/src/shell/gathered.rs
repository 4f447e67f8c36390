//! Collects what a task writes to a connection and sends it when the task has nothing more to do.
//!
//! `h2` flushes after every DATA frame. Over TLS each flush is a record and a system call of its own. With
//! this layer, the frames of many streams leave together.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::paced::BatchSize;
use crate::pace::{BATCH_MAX, BATCH_USUAL};
use crate::pieces::poll_piece;

/// The bytes that may wait without a [`BatchSize`]. A task that writes more has to wait for the connection.
const WAITING_MAX: usize = 256 * 1024;

/// The most bytes that a tunnel reads for `h2` while it cannot write. `h2` reads nothing while its answer to
/// a ping waits. If both sides did that with full sockets, neither would ever go on. The peer needs to send
/// less than half of this to go on.
const UNREAD_MAX: usize = 16 * BATCH_MAX;

/// The task yields after it has read so much, so that its streams pass the bytes on while these are in the cache.
const READ_PER_TURN: usize = 128 * 1024;

/// A write of this size is sent from where it is. Its copy would cost more than a system call.
const COPIED_MAX: usize = 48 * 1024;

/// Capacity that the buffer keeps when it is empty: enough for the frames of an idle tunnel.
const KEPT_CAPACITY: usize = 4 * 1024;

/// A connection whose writes are collected. Clones share it: one for the task that writes, one for
/// [`Gathered::drive`].
#[derive(Debug)]
pub struct Gathered<T>(Arc<Mutex<Buffered<T>>>);

#[derive(Debug)]
struct Buffered<T> {
    inner: T,
    waiting: BytesMut,
    batch: Option<BatchSize>,
    /// See [`UNREAD_MAX`].
    unread: BytesMut,
    received: usize,
    read_in_turn: usize,
    /// The connection may hold back what it has taken: a TLS session does when its socket is full.
    unflushed: bool,
    /// Whether a write without a copy waits for the connection.
    is_blocked: bool,
    /// Why sending failed. The next write returns it.
    failed: Option<io::Error>,
}

impl<T> Clone for Gathered<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> Gathered<T> {
    /// Collects writes to `inner`.
    pub fn new(inner: T) -> Self {
        Self::build(inner, None)
    }

    /// Collects about one batch, and nothing while `inner` holds back the last one.
    pub(crate) fn paced(inner: T, batch: BatchSize) -> Self {
        Self::build(inner, Some(batch))
    }

    fn build(inner: T, batch: Option<BatchSize>) -> Self {
        Self(Arc::new(Mutex::new(Buffered {
            inner,
            waiting: BytesMut::new(),
            batch,
            unread: BytesMut::new(),
            received: 0,
            read_in_turn: 0,
            unflushed: false,
            is_blocked: false,
            failed: None,
        })))
    }

    /// The bytes that were read since the last call.
    pub fn take_received(&self) -> usize {
        std::mem::take(&mut self.0.lock().received)
    }

    /// Runs `task`, which writes to this connection, and sends what it wrote after each time it was polled.
    pub async fn drive<F: Future>(&self, task: F) -> F::Output {
        let mut task = pin!(task);

        poll_fn(|cx| {
            let polled = task.as_mut().poll(cx);
            let mut buffered = self.0.lock();
            buffered.read_in_turn = 0;
            let is_blocked = std::mem::take(&mut buffered.is_blocked);
            let progress = match buffered.poll_send(cx) {
                Poll::Ready(Err(error)) => Err(error),
                sent if (is_blocked || sent.is_pending()) && buffered.batch.is_some() => {
                    buffered.read_meanwhile(cx)
                }
                _ => Ok(()),
            };

            if let Err(error) = progress {
                buffered.failed = Some(error);
                cx.waker().wake_by_ref();
            }
            polled
        })
        .await
    }
}

impl<T: AsyncRead + Unpin> Buffered<T> {
    /// Takes what has arrived and the task has not read.
    fn read_meanwhile(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        while self.unread.len() < UNREAD_MAX {
            match poll_piece(&mut self.inner, cx, BATCH_USUAL)? {
                Poll::Ready(piece) if !piece.is_empty() => self.unread.extend_from_slice(&piece),
                Poll::Ready(_) | Poll::Pending => break,
            }
            // The task may be waiting for these bytes.
            cx.waker().wake_by_ref();
        }
        Ok(())
    }
}

impl<T: AsyncWrite + Unpin> Buffered<T> {
    /// Sends everything that waits, and the start of `parts` in the same write. Returns how much of these.
    fn poll_send_with(&mut self, cx: &mut Context<'_>, parts: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        loop {
            let waiting = self.waiting.len();
            let all = [&[IoSlice::new(&self.waiting)], parts].concat();
            let sent = ready!(Pin::new(&mut self.inner).poll_write_vectored(cx, &all))?;

            self.unflushed = true;
            self.waiting.advance(sent.min(waiting));
            if sent == 0 || sent > waiting {
                return Poll::Ready(Ok(sent.saturating_sub(waiting)));
            }
        }
    }

    /// Sends everything that waits.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.waiting.is_empty() {
            let sent = ready!(Pin::new(&mut self.inner).poll_write(cx, &self.waiting))?;
            if sent == 0 {
                self.waiting.clear();
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.waiting.advance(sent);
            self.unflushed = true;
        }

        if self.waiting.capacity() > KEPT_CAPACITY {
            self.waiting = BytesMut::new();
        }
        if self.unflushed {
            ready!(Pin::new(&mut self.inner).poll_flush(cx))?;
            self.unflushed = false;
        }

        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Gathered<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut buffered = self.0.lock();
        if buffered.read_in_turn >= READ_PER_TURN {
            buffered.read_in_turn = 0;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }

        if buffered.unread.is_empty() {
            let room = buffer.remaining();
            let read = Pin::new(&mut buffered.inner).poll_read(cx, buffer);
            let len = room - buffer.remaining();
            buffered.received = buffered.received.saturating_add(len);
            buffered.read_in_turn += len;
            return read;
        }

        let len = buffered.unread.len().min(buffer.remaining());
        buffer.put_slice(&buffered.unread.split_to(len));
        if buffered.unread.is_empty() {
            buffered.unread = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Gathered<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut buffered = self.0.lock();
        if let Some(error) = buffered.failed.take() {
            return Poll::Ready(Err(error));
        }

        let waiting_max = buffered.batch.as_ref().map_or(WAITING_MAX, BatchSize::bytes);
        let is_held_back = buffered.batch.is_some() && buffered.unflushed;
        if is_held_back || buffered.waiting.len() >= waiting_max {
            ready!(buffered.poll_send(cx))?;
        }

        let len: usize = parts.iter().map(|part| part.len()).sum();
        if len.min(waiting_max) >= COPIED_MAX && buffered.inner.is_write_vectored() {
            let sent = buffered.poll_send_with(cx, parts);
            buffered.is_blocked = sent.is_pending();
            return sent;
        }

        let mut room = waiting_max;
        for part in parts {
            let fitting = &part[..part.len().min(room)];
            buffered.waiting.extend_from_slice(fitting);
            room -= fitting.len();
        }
        Poll::Ready(Ok(waiting_max - room))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// [`Gathered::drive`] flushes.
    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.0.lock().failed.take() {
            Some(error) => Poll::Ready(Err(error)),
            None => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffered = self.0.lock();
        ready!(buffered.poll_send(cx))?;
        Pin::new(&mut buffered.inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn writes_leave_together_when_the_task_waits() {
        let (near, mut far) = duplex(1024);
        let connection = Gathered::new(near);
        let mut writer = connection.clone();
        let task = async {
            for word in ["one ", "two ", "three"] {
                writer.write_all(word.as_bytes()).await.unwrap();
                writer.flush().await.unwrap();
                assert!(!connection.0.lock().waiting.is_empty());
            }
            std::future::pending::<()>().await;
        };
        let read = async {
            let mut buffer = [0; 100];
            let len = far.read(&mut buffer).await.unwrap();
            assert_eq!(&buffer[..len], b"one two three");
        };
        tokio::select! {
            () = connection.drive(task) => unreachable!(),
            () = read => {}
        }
    }

    #[tokio::test]
    async fn more_than_the_limit_waits_for_the_connection_and_arrives_whole() {
        let (near, mut far) = duplex(1000);
        let connection = Gathered::new(near);
        let sent: Vec<u8> = (0..3 * WAITING_MAX).map(|at| at.to_le_bytes()[0]).collect();
        let mut writer = connection.clone();
        let task = async {
            writer.write_all(&sent).await.unwrap();
            writer.shutdown().await.unwrap();
        };
        let mut received = Vec::new();
        let (read, ()) = tokio::join!(far.read_to_end(&mut received), connection.drive(task));
        read.unwrap();
        assert!(received == sent);
    }

    #[tokio::test]
    async fn a_failed_send_is_the_error_of_the_next_write() {
        let (near, far) = duplex(1000);
        drop(far);
        let connection = Gathered::new(near);
        let mut writer = connection.clone();
        let task = async {
            writer.write_all(b"hello").await.unwrap();
            tokio::task::yield_now().await;
            writer.write_all(b"again").await.unwrap_err().kind()
        };
        assert_eq!(connection.drive(task).await, io::ErrorKind::BrokenPipe);
    }

    #[tokio::test(start_paused = true)]
    async fn two_tunnels_that_write_before_they_read_go_on() {
        const LEN: usize = 4 * BATCH_MAX;
        let side = async |stream| {
            let connection = Gathered::paced(stream, BatchSize::usual());
            let mut io = connection.clone();
            let task = async {
                io.write_all(&vec![7; LEN]).await.unwrap();
                io.shutdown().await.unwrap();
                io.read_to_end(&mut Vec::new()).await.unwrap()
            };
            connection.drive(task).await
        };
        let (near, far) = duplex(1024);

        let both = async { tokio::join!(side(near), side(far)) };
        let received = tokio::time::timeout(std::time::Duration::from_secs(1), both).await;

        assert_eq!(received, Ok((LEN, LEN)));
    }
}
