//! Bounds the memory for the small DATA frames of a client of the edge.
//!
//! `h2` reads as long as the socket has data, and keeps about 250 bytes for each frame until its request takes
//! it. So a window of tiny frames would take 250 times its size. Here, reading pauses after a batch of such
//! frames, until the task of the connection has joined them. It waits for no request.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};

use super::body::{Gatherer, Receiver};
use super::frames::{DATA, FrameScanner, HEADER_BYTES};
use crate::stream::{Layer, ReadFilter};

/// A frame with fewer bytes is small. A larger one has more data than overhead, even with the most padding.
const SMALL_FRAME_BYTES: usize = 512;

/// Reading pauses after so many small frames.
const BATCH_FRAMES: usize = 256;

/// The most bytes of one read: a full frame. That adds at most 1,640 frames to a batch, or 400 KiB.
const READ_MAX: u64 = 16 * 1024 + HEADER_BYTES as u64;

/// The running request bodies of one connection.
#[derive(Debug, Default)]
pub(crate) struct Bodies {
    gatherers: Vec<Gatherer>,
    /// The small frames since they were last joined.
    batch: Arc<AtomicUsize>,
}

/// Reads nothing from a connection while the batch of its [`Bodies`] is full.
#[derive(Debug)]
pub(crate) struct BatchReader {
    scanner: FrameScanner,
    /// None: it never pauses.
    batch: Option<Arc<AtomicUsize>>,
}

impl Bodies {
    /// Adds a body, which runs until the result is dropped.
    pub(crate) fn add(&mut self, stream: h2::RecvStream) -> Receiver {
        let (receiver, gatherer) = Receiver::with_gatherer(stream);
        self.gatherers.retain(Gatherer::has_receiver);
        self.gatherers.push(gatherer);

        receiver
    }

    /// How many were running when the last one was added.
    pub(crate) fn count(&self) -> usize {
        self.gatherers.len()
    }

    /// Joins the frames of a full batch, and lets the connection read on. Call it whenever the connection has
    /// no further request.
    pub(crate) fn finish_batch(&self, cx: &Context<'_>) {
        if self.batch.load(Ordering::Relaxed) >= BATCH_FRAMES {
            self.gatherers.iter().for_each(Gatherer::gather);
            self.batch.store(0, Ordering::Relaxed);
            cx.waker().wake_by_ref();
        }
    }
}

impl BatchReader {
    pub(crate) fn of<T>(connection: T, bodies: Option<&Bodies>) -> Layer<T, Self> {
        let reader = Self {
            scanner: FrameScanner::new(),
            batch: bodies.map(|bodies| Arc::clone(&bodies.batch)),
        };
        Layer::new(connection, reader, |_| None)
    }
}

impl<T: AsyncRead + Unpin> ReadFilter<T> for BatchReader {
    fn read(&mut self, io: &mut T, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { scanner, batch } = self;
        let Some(batch) = batch else {
            return Pin::new(io).poll_read(cx, buffer);
        };
        if batch.load(Ordering::Relaxed) >= BATCH_FRAMES {
            // `Bodies::finish_batch` wakes the task.
            return Poll::Pending;
        }

        let before = buffer.filled().len();
        ready!(Pin::new(&mut io.take(READ_MAX)).poll_read(cx, buffer))?;
        batch.fetch_add(
            count_small(scanner, &buffer.filled()[before..]),
            Ordering::Relaxed,
        );

        Poll::Ready(Ok(()))
    }
}

/// The number of small DATA frames whose header ends in the next `bytes` of the connection.
fn count_small(scanner: &mut FrameScanner, mut bytes: &[u8]) -> usize {
    let mut count = 0;

    while !bytes.is_empty() {
        let (taken, place) = scanner.take(bytes);
        bytes = &bytes[taken..];

        let ends_header = place == Some(HEADER_BYTES - 1);
        count += usize::from(ends_header && scanner.kind() == DATA && scanner.length() < SMALL_FRAME_BYTES);
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_data_frames_are_counted_however_the_bytes_arrive() {
        let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        for (kind, len) in [
            (4, 0),
            (DATA, 1),
            (DATA, 512),
            (1, 20),
            (DATA, 0),
            (DATA, 511_u16),
        ] {
            let [high, low] = len.to_be_bytes();
            bytes.extend([0, high, low, kind, 0, 0, 0, 0, 1]);
            bytes.extend(vec![0; len.into()]);
        }

        for size in 1..=bytes.len() {
            let mut scanner = FrameScanner::new();
            let count: usize = bytes
                .chunks(size)
                .map(|part| count_small(&mut scanner, part))
                .sum();
            assert_eq!(count, 3, "{size}");
        }
    }
}
