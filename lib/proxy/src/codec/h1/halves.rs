//! The two directions of a stream, for two owners. Unlike those of tokio, they pass on chunks without a copy.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use parking_lot::{Mutex, MutexGuard};
use tokio::io::AsyncWrite;
use tombolo_daemon::seam::net::Stream;

use crate::stream::unconnected;

#[derive(Debug)]
pub(super) struct ReadHalf(Arc<Mutex<Stream>>);

#[derive(Debug)]
pub(super) struct WriteHalf(Arc<Mutex<Stream>>);

pub(super) fn split(stream: Stream) -> (ReadHalf, WriteHalf) {
    let stream = Arc::new(Mutex::new(stream));
    (ReadHalf(Arc::clone(&stream)), WriteHalf(stream))
}

impl ReadHalf {
    /// The stream, for one poll.
    pub(super) fn lock(&self) -> MutexGuard<'_, Stream> {
        self.0.lock()
    }

    /// The stream of this half and of `writer`.
    pub(super) fn join(self, writer: WriteHalf) -> Stream {
        drop(writer);
        std::mem::replace(&mut self.0.lock(), unconnected())
    }
}

impl WriteHalf {
    /// Writes and flushes `bytes`. TLS keeps what its socket cannot take at once, and sends it only with a
    /// flush.
    pub(super) async fn send(&mut self, mut bytes: Bytes) -> io::Result<()> {
        while !bytes.is_empty() {
            match poll_fn(|cx| self.0.lock().poll_write_chunk(cx, &bytes)).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                sent => bytes.advance(sent),
            }
        }

        poll_fn(|cx| Pin::new(&mut *self.0.lock()).poll_flush(cx)).await
    }

    pub(super) async fn shutdown(&mut self) -> io::Result<()> {
        poll_fn(|cx| Pin::new(&mut *self.0.lock()).poll_shutdown(cx)).await
    }
}
