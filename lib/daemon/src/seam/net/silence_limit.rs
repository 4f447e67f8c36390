//! Ends a connection on which nothing moves.
//!
//! A time limit for the answer to a ping does not work on a slow link, because the ping waits behind the data.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use crate::seam::clock::Clock;

/// The most bytes that the kernel holds before it has sent them. Other streams and pings of HTTP/2 wait behind them.
pub const UNSENT_MAX: u32 = 32 * 1024;

/// A connection whose read fails after a time without progress. The user must read all the time, and must ping an idle peer.
///
/// Progress is a byte that arrives, or room for a write that had to wait. The latter means that the peer has acknowledged data.
#[derive(Debug)]
pub struct SilenceLimit<S> {
    stream: S,
    limit: Duration,
    progress_at: Instant,
    clock: Arc<dyn Clock>,
    check: Pin<Box<Sleep>>,
    is_write_waiting: bool,
}

impl<S> SilenceLimit<S> {
    /// Lets `stream` be silent for `limit`.
    pub fn new(stream: S, limit: Duration, clock: Arc<dyn Clock>) -> Self {
        Self {
            stream,
            limit,
            progress_at: clock.now(),
            clock,
            check: Box::pin(sleep(limit)),
            is_write_waiting: false,
        }
    }

    fn poll_silent(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(self.check.as_mut().poll(cx));

            let now = self.clock.now();
            // This process did not run, so it has sent no ping.
            if now > self.check.deadline() + self.limit / 4 {
                self.progress_at = now;
            }
            if now >= self.progress_at + self.limit {
                return Poll::Ready(());
            }

            let next = (self.progress_at + self.limit).min(now + self.limit / 4);
            self.check.as_mut().reset(next);
        }
    }

    fn record_write(&mut self, result: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        let has_waited = std::mem::replace(&mut self.is_write_waiting, result.is_pending());
        if has_waited && result.is_ready() {
            self.progress_at = self.clock.now();
        }
        result
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for SilenceLimit<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Poll::Ready(result) = Pin::new(&mut self.stream).poll_read(cx, buf) {
            self.progress_at = self.clock.now();
            return Poll::Ready(result);
        }

        ready!(self.poll_silent(cx));
        let message = format!("the peer was silent for {} ms", self.limit.as_millis());
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, message)))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for SilenceLimit<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.record_write(result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.record_write(result)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex, split};

    use super::*;
    use crate::seam::clock::HostClock;

    const LIMIT: Duration = Duration::from_secs(4);

    #[tokio::test(start_paused = true)]
    async fn a_slow_upload_lives_until_the_peer_stops_reading() {
        let (near, mut far) = duplex(100);
        let (mut reader, mut writer) = split(SilenceLimit::new(near, LIMIT, Arc::new(HostClock)));
        let began = HostClock.now();

        let slow_peer = async {
            for _ in 0..10 {
                sleep(LIMIT / 2).await;
                far.read_exact(&mut [0; 100]).await.unwrap();
            }
            std::future::pending::<()>().await;
        };
        let error = tokio::select! {
            read = reader.read_u8() => read.unwrap_err(),
            _ = writer.write_all(&[0; 5_000]) => panic!("the peer has not read so much"),
            () = slow_peer => unreachable!(),
        };

        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(began.elapsed(), 6 * LIMIT);
    }

    #[tokio::test(start_paused = true)]
    async fn writes_into_a_buffer_are_no_progress() {
        let (near, _far) = duplex(100);
        let (mut reader, mut writer) = split(SilenceLimit::new(near, LIMIT, Arc::new(HostClock)));
        let began = HostClock.now();

        let pings = async {
            for _ in 0..100 {
                sleep(LIMIT / 3).await;
                writer.write_u8(0).await.unwrap();
            }
        };
        tokio::select! {
            read = reader.read_u8() => assert!(read.is_err()),
            () = pings => panic!("the connection has not ended"),
        }
        assert_eq!(began.elapsed(), LIMIT);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_of_this_process_is_no_silence() {
        let (near, _far) = duplex(100);
        let mut connection = SilenceLimit::new(near, LIMIT, Arc::new(HostClock));
        tokio::time::advance(3 * LIMIT).await;
        let resumed = HostClock.now();

        connection.read_u8().await.unwrap_err();
        assert_eq!(resumed.elapsed(), LIMIT);
    }
}
