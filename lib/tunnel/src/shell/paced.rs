//! The TCP connection of a tunnel. It keeps as few unsent bytes as [`crate::pace`] decides, changes to
//! BBR when [`crate::loss`] says so, and sends nothing while it is [held](super::hold).

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;
use tombolo_daemon::seam::net::{Acknowledgements, Stream};

use super::hold::Hold;
use super::tcp_options;
use crate::loss::LossMeter;
use crate::pace::{BATCH_MIN, BATCH_USUAL, Pace};

/// The current size of batches, for the layers that write to the connection.
#[derive(Debug, Clone)]
pub(crate) struct BatchSize(Arc<AtomicUsize>);

impl BatchSize {
    #[cfg(test)]
    pub(crate) fn usual() -> Self {
        Self(Arc::new(AtomicUsize::new(BATCH_USUAL)))
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

/// When the connection last lost packets, and the kernel refused BBR. Clones share it.
pub(crate) type BbrRefusal = Arc<Mutex<Option<Instant>>>;

/// The kernel finds a connection by these.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SocketAddresses {
    pub(crate) local: SocketAddr,
    pub(crate) peer: SocketAddr,
}

#[derive(Debug)]
pub(crate) struct PacedStream {
    inner: Stream,
    pace: Pace,
    /// None once the congestion control is final.
    loss: Option<LossMeter>,
    bbr_refusal: BbrRefusal,
    batch: BatchSize,
    hold: Hold,
    /// The bytes since the kernel last had room.
    unchecked: usize,
}

impl PacedStream {
    pub(crate) fn new(inner: Stream) -> io::Result<Self> {
        let stream = Self {
            inner,
            pace: Pace::new(Instant::now()),
            loss: Some(LossMeter::new(Instant::now())),
            bbr_refusal: BbrRefusal::default(),
            batch: BatchSize(Arc::default()),
            hold: Hold::default(),
            unchecked: 0,
        };
        stream.set_batch(BATCH_MIN)?;
        Ok(stream)
    }

    pub(crate) fn batch(&self) -> BatchSize {
        self.batch.clone()
    }

    pub(crate) fn bbr_refusal(&self) -> BbrRefusal {
        Arc::clone(&self.bbr_refusal)
    }

    /// None unless it is a TCP socket of the host.
    pub(crate) fn addresses(&self) -> Option<SocketAddresses> {
        let Stream::Tcp(tcp) = &self.inner else {
            return None;
        };

        Some(SocketAddresses {
            local: tcp.local_addr().ok()?,
            peer: tcp.peer_addr().ok()?,
        })
    }

    pub(crate) fn hold(&self) -> Hold {
        self.hold.clone()
    }

    /// Asks the kernel once for each small batch. It keeps the limit of large ones by itself.
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let batch = self.batch.bytes();
        if self.unchecked < batch {
            return Poll::Ready(Ok(()));
        }

        if batch < BATCH_USUAL {
            ready!(self.inner.poll_few_unsent(cx))?;
        }
        self.unchecked = 0;
        Poll::Ready(Ok(()))
    }

    fn watch_loss(&mut self, written: usize, now: Instant) -> io::Result<()> {
        let (Stream::Tcp(tcp), Some(meter)) = (&self.inner, &mut self.loss) else {
            return Ok(());
        };

        if meter.on_written(written, now)
            && let Some(state) = Acknowledgements::of(tcp)?
            && meter.is_lossy(state.segments, state.round_trips)
        {
            let changed = tcp_options::use_bbr(tcp);
            tracing::debug!(peer = ?tcp.peer_addr(), ?changed, "a tunnel loses packets, and asks for BBR");

            // A refusal is not final, because the node may load the module later.
            *self.bbr_refusal.lock() = changed.is_err().then_some(now);
            self.loss.take_if(|_| changed.is_ok());
        }
        Ok(())
    }

    fn set_batch(&self, bytes: usize) -> io::Result<()> {
        if self.batch.bytes() == bytes {
            return Ok(());
        }
        self.batch.0.store(bytes, Ordering::Relaxed);

        // The kernel wakes a writer at half of the limit.
        self.inner
            .limit_unsent(u32::try_from(2 * bytes).unwrap_or(u32::MAX))
    }
}

impl AsyncRead for PacedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(cx, buffer)
    }
}

impl AsyncWrite for PacedStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.hold.poll_released(cx));

        let written = match self.poll_room(cx)?.is_ready() {
            true => Pin::new(&mut self.inner).poll_write_vectored(cx, bytes)?,
            false => Poll::Pending,
        };
        let Poll::Ready(written) = written else {
            self.pace.on_full();
            return Poll::Pending;
        };

        self.unchecked += written;
        let now = Instant::now();
        if let Err(error) = self.watch_loss(written, now) {
            tracing::debug!(%error, "the kernel does not tell the retransmissions of a tunnel");
            self.loss = None;
        }

        let batch = self.pace.on_written(written, now);
        self.set_batch(batch)?;
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
