//! Lets small calls overtake the transfers in a tunnel.
//!
//! HTTP/2 sends one frame of each stream in turn, so a call would wait for a frame of every transfer. Here the
//! transfers wait before HTTP/2, which holds only one of their frames. A flow that sends little after a pause
//! needs no turn, like a sparse flow of FQ-CoDel (RFC 8290 §3).
//!
//! The streams of QUIC share one send buffer. Transfers leave a part of it to the calls.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::limits::SEND_WINDOW;

/// The part of QUIC's send buffer that transfers may fill.
const TRANSFER_BYTES_MAX: u32 = (SEND_WINDOW - SEND_WINDOW / 16) as u32;

/// A flow may send so much after a pause: the first flight of TCP (RFC 6928).
const BURST_MAX: usize = 14_600;

/// The queue of the transfers in one tunnel.
#[derive(Debug)]
pub(crate) struct Turns {
    room: Arc<Semaphore>,
    /// A larger frame takes all of it.
    capacity: u32,
}

/// What one flow has sent since its last pause.
#[derive(Debug, Default)]
pub(crate) struct Burst {
    bytes: usize,
    written: Option<Instant>,
}

/// A frame whose turn ends when its transport needs it no more.
struct Frame {
    bytes: Bytes,
    _turn: Option<OwnedSemaphorePermit>,
}

impl Turns {
    pub(crate) fn of_http2() -> Self {
        Self::new(1)
    }

    pub(crate) fn of_quic() -> Self {
        Self::new(TRANSFER_BYTES_MAX)
    }

    fn new(capacity: u32) -> Self {
        Self {
            room: Arc::new(Semaphore::new(capacity as usize)),
            capacity,
        }
    }

    /// Returns `bytes` when it is their turn. Cancel-safe.
    pub(crate) async fn wait(&self, bytes: Bytes) -> Bytes {
        let size = u32::try_from(bytes.len()).unwrap_or(u32::MAX).min(self.capacity);

        // The semaphore is never closed.
        let _turn = Arc::clone(&self.room).acquire_many_owned(size).await.ok();
        Bytes::from_owner(Frame { bytes, _turn })
    }
}

impl Burst {
    /// Whether the next `bytes` belong to a transfer. Between two calls, a flow pauses for a round trip.
    pub(crate) fn is_transfer(&mut self, bytes: usize, rtt: Duration, now: Instant) -> bool {
        if self.written.is_some_and(|written| now >= written + rtt / 2) {
            self.bytes = 0;
        }

        self.bytes = self.bytes.saturating_add(bytes);
        self.bytes > BURST_MAX
    }

    pub(crate) fn on_written(&mut self, now: Instant) {
        self.written = Some(now);
    }
}

impl AsRef<[u8]> for Frame {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_small_burst_after_a_pause_needs_no_turn() {
        // (pause, bytes, is a transfer)
        let writes = [
            (0, 5_000, false),
            (1, 5_000, false),
            (1, 5_000, true),
            (1, 10, true),
            (80, 5_000, false),
            (80, 50_000, true),
        ];
        let mut now = Instant::now();
        let mut burst = Burst::default();

        for (pause_ms, bytes, expected) in writes {
            now += Duration::from_millis(pause_ms);
            assert_eq!(burst.is_transfer(bytes, Duration::from_millis(80), now), expected);
            burst.on_written(now);
        }
    }

    #[tokio::test]
    async fn a_turn_ends_with_the_last_part_of_its_frame() {
        let turns = Turns::of_http2();
        let mut frame = turns.wait(Bytes::from_static(b"frame")).await;

        drop(frame.split_to(2));
        assert_eq!(turns.room.available_permits(), 0);

        drop(frame);
        assert_eq!(turns.room.available_permits(), 1);
    }
}
