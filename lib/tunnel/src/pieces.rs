//! Read sizes of a flow. They grow with use, and a waiting flow holds no buffer.
//!
//! This halves the memory of an idle flow.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use tokio::io::AsyncRead;
use tokio_util::io::poll_read_buf;

/// First read size, bytes. Most flows are small.
const MIN: usize = 4 * 1024;

/// Largest read size, bytes. A larger piece and its copies no longer fit into the cache of a core.
const MAX: usize = 128 * 1024;

/// The read size of one direction of a flow.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pieces {
    size: usize,
}

impl Default for Pieces {
    fn default() -> Self {
        Self { size: MIN }
    }
}

impl Pieces {
    /// Waits for data from `source` and returns it. Empty at the end. It reads little more than `room`.
    /// Cancel-safe.
    ///
    /// # Errors
    /// Those of `source`.
    pub(crate) async fn next(
        &mut self,
        source: &mut (impl AsyncRead + Unpin),
        room: usize,
    ) -> io::Result<Bytes> {
        let size = room.clamp(MIN, self.size);
        let piece = poll_fn(|cx| poll_piece(source, cx, size)).await?;
        self.taken(piece.len());
        Ok(piece)
    }

    /// The next read size, bytes.
    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// Doubles the read size if the last read filled its buffer. Halves it after a tiny read, which would keep
    /// a large buffer alive.
    pub(crate) fn taken(&mut self, len: usize) {
        if len >= self.size {
            self.size = (self.size * 2).min(MAX);
        } else if len < MIN {
            self.size = (self.size / 2).max(MIN);
        }
    }
}

/// Reads up to `size` bytes. A buffer is only kept if there is data.
pub(crate) fn poll_piece(
    source: &mut (impl AsyncRead + Unpin),
    cx: &mut Context<'_>,
    size: usize,
) -> Poll<io::Result<Bytes>> {
    let mut buffer = BytesMut::with_capacity(size);
    ready!(poll_read_buf(Pin::new(source), cx, &mut buffer))?;
    Poll::Ready(Ok(buffer.freeze()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_read_size_grows_up_to_a_limit() {
        let mut pieces = Pieces::default();
        pieces.taken(MIN - 1);
        assert_eq!(pieces.size(), MIN);
        for _ in 0..10 {
            pieces.taken(pieces.size());
        }
        assert_eq!(pieces.size(), MAX);
    }

    #[tokio::test]
    async fn every_byte_is_read_once_and_the_end_is_empty() {
        let whole: Vec<u8> = (0..300_000_u32)
            .map(|at| at.to_le_bytes()[at as usize % 3])
            .collect();
        let mut source = &whole[..];
        let mut received = Vec::new();
        let mut pieces = Pieces::default();
        loop {
            let piece = pieces.next(&mut source, usize::MAX).await.unwrap();
            if piece.is_empty() {
                break;
            }
            received.extend_from_slice(&piece);
        }
        assert!(received == whole);
    }
}
