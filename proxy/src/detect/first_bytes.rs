//! Reads the first bytes of a client, and gives them back.

use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::time::timeout;
use tombolo_daemon::seam::net::{Duplex, Stream};

use super::guess::{HANDSHAKE, is_promising};
use super::{Detected, Guess, Wanted, guess};
use crate::http::Version;

/// How long to wait for the rest of what has begun like a known protocol.
const REST: Duration = Duration::from_secs(10);

/// How long to wait for the rest of what can also be a whole message of another protocol. Clients send a first line in one piece.
const DOUBT: Duration = Duration::from_millis(200);

/// The first bytes of a client.
#[derive(Debug)]
pub(super) struct FirstBytes {
    wanted: Wanted,
    head: BytesMut,
}

impl FirstBytes {
    pub(super) fn new(wanted: Wanted) -> Self {
        Self {
            wanted,
            head: BytesMut::new(),
        }
    }

    /// Reads until the bytes decide. If there is none when `silence` resolves, the client is silent. Cancel-safe.
    pub(super) async fn read(
        &mut self,
        stream: &mut Stream,
        silence: impl Future<Output = ()>,
    ) -> io::Result<Detected> {
        let read = tokio::select! {
            biased;
            read = stream.read_buf(&mut self.head) => read?,
            () = pin!(silence) => return Ok(Detected::Silent),
        };
        let mut is_over = read == 0;
        loop {
            if let Some(detected) = self.detected(is_over) {
                return Ok(detected);
            }
            let is_patient = self.wanted.expects_http || is_promising(&self.head);
            let limit = if is_patient { REST } else { DOUBT };
            is_over = match timeout(limit, stream.read_buf(&mut self.head)).await {
                Ok(read) => read? == 0,
                Err(_) => true,
            };
        }
    }

    /// `is_over`: no further bytes will come in time.
    fn detected(&mut self, is_over: bool) -> Option<Detected> {
        let guess = match guess(&self.head, self.wanted.expects_http) {
            None if is_over && self.head.is_empty() => return Some(Detected::Nothing),
            // A pause in the first line must not hide a request.
            None if is_over && self.wanted.expects_http && self.head[0] != HANDSHAKE => Guess::Http1,
            None if is_over => Guess::Other,
            guess => guess?,
        };
        let Wanted {
            mtls, http, hosts, ..
        } = &mut self.wanted;
        let is_for_others = match hosts {
            Some(hosts) if guess == Guess::Http1 => match hosts.know(&self.head) {
                None if !is_over => return None,
                known => known != Some(true),
            },
            _ => false,
        };
        Some(match guess {
            _ if is_for_others => Detected::Other,
            Guess::Mtls if *mtls => Detected::Mtls,
            Guess::Http1 if *http => Detected::Http(Version::Http1),
            Guess::Http2 if *http => Detected::Http(Version::Http2),
            _ => Detected::Other,
        })
    }

    /// The stream with its first bytes.
    pub(super) fn put_back(self, stream: Stream) -> Stream {
        match self.head.is_empty() {
            true => stream,
            false => Stream::Other(Box::new(Replayed::new(self.head, stream))),
        }
    }
}

/// A connection whose first bytes were read already. They are read again.
#[derive(Debug)]
pub(super) struct Replayed {
    head: BytesMut,
    stream: Stream,
}

impl Replayed {
    pub(super) fn new(head: BytesMut, stream: Stream) -> Self {
        Self { head, stream }
    }
}

impl Duplex for Replayed {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.stream.peer_addr()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.stream.local_addr()
    }

    fn set_nodelay(&self, nodelay: bool) -> io::Result<()> {
        self.stream.set_nodelay(nodelay)
    }

    fn reset_on_drop(&self, resets: bool) -> io::Result<()> {
        self.stream.reset_on_drop(resets)
    }
}

impl AsyncRead for Replayed {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.head.is_empty() {
            return Pin::new(&mut self.stream).poll_read(cx, buffer);
        }
        let len = self.head.len().min(buffer.remaining());
        buffer.put_slice(&self.head[..len]);
        self.head.advance(len);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Replayed {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
