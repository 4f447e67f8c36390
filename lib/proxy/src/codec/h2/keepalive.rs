//! Delays the answer to a client's keepalive ping until one of its servers has answered.
//!
//! `h2` answers each PING at once, so the client would never notice a frozen server. This filter gives the frame an unknown type,
//! which `h2` ignores, and inserts the original later. The client's own timeout then decides, as in a direct connection.

use std::fmt::{self, Debug};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};
use tokio::time::Instant;

use super::frames::{FLAGS_AT, FrameScanner, HEADER_BYTES, PING, TYPE_AT};
use crate::stream::ReadFilter;

/// A ping is a keepalive if the client has got nothing for so long. gRPC's other pings follow data, and measure the link.
const QUIET: Duration = Duration::from_secs(1);

/// No frame has this type.
const UNKNOWN: u8 = 0xff;

/// RFC 9113 §6.7.
const PING_PAYLOAD: u8 = 8;
const PING_BYTES: usize = HEADER_BYTES + PING_PAYLOAD as usize;
const ACK: u8 = 1;

/// Most delayed pings. Clients have one or two open, and further ones are answered at once.
const DELAYED_MAX: usize = 16;

/// The servers of a client.
pub(crate) trait Servers: Send + Unpin + Debug {
    /// Whether requests of the client are running there.
    fn are_busy(&self) -> bool;

    /// Resolves when the ping may be answered. It `is_repeated` if the client has got nothing but the answer to its last one.
    /// Only a keepalive does that: Python's and C++'s gRPC also measure the link some seconds after data.
    fn probe(&self, is_repeated: bool) -> BoxFuture<'static, ()>;
}

/// Filters the bytes of one client.
pub(crate) struct KeepaliveFilter<S> {
    /// None: no ping is delayed.
    servers: Option<S>,
    scanner: FrameScanner,
    written_at: Instant,
    /// The bytes that the client has got since its last delayed ping.
    written: usize,
    /// The bytes so far of a ping that is being hidden.
    hidden: Vec<u8>,
    /// Whole pings that wait for `answer`.
    delayed: Vec<u8>,
    answer: Option<BoxFuture<'static, ()>>,
    /// Pings that `h2` gets as soon as the present frame has ended.
    due: Vec<u8>,
}

impl<S: Servers> KeepaliveFilter<S> {
    pub(crate) fn new(servers: Option<S>) -> Self {
        Self {
            servers,
            scanner: FrameScanner::new(),
            written_at: Instant::now(),
            written: 0,
            hidden: Vec::new(),
            delayed: Vec::new(),
            answer: None,
            due: Vec::new(),
        }
    }

    /// Hides the keepalive pings in the next `bytes` of the client.
    fn scan(&mut self, mut bytes: &mut [u8]) {
        while !bytes.is_empty() {
            let (taken, place) = self.scanner.take(bytes);
            let piece;
            (piece, bytes) = bytes.split_at_mut(taken);

            if place == Some(TYPE_AT) && self.is_at_keepalive() {
                self.hidden.extend([0, 0, PING_PAYLOAD, PING]);
                piece[0] = UNKNOWN;
            } else if !self.hidden.is_empty() {
                self.hidden.extend_from_slice(piece);
            }

            if self.hidden.len() == PING_BYTES {
                self.on_hidden();
            }
        }
    }

    fn is_at_keepalive(&self) -> bool {
        self.scanner.kind() == PING
            && self.scanner.length() == usize::from(PING_PAYLOAD)
            && self.delayed.len() + self.due.len() < DELAYED_MAX * PING_BYTES
            && self.written_at.elapsed() >= QUIET
            && self.servers.as_ref().is_some_and(Servers::are_busy)
    }

    fn on_hidden(&mut self) {
        // The flags follow the type, so the client's answer to a ping of `h2` was hidden too.
        if self.hidden[FLAGS_AT] & ACK != 0 {
            self.due.append(&mut self.hidden);
            return;
        }

        self.delayed.append(&mut self.hidden);
        let is_repeated = std::mem::take(&mut self.written) == PING_BYTES;
        if self.answer.is_none() {
            self.answer = self.servers.as_ref().map(|servers| servers.probe(is_repeated));
        }
    }
}

impl<T: AsyncRead + Unpin, S: Servers> ReadFilter<T> for KeepaliveFilter<S> {
    fn read(&mut self, io: &mut T, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.servers.is_none() {
            return Pin::new(io).poll_read(cx, buffer);
        }
        if self
            .answer
            .take_if(|answer| answer.as_mut().poll(cx).is_ready())
            .is_some()
        {
            self.due.append(&mut self.delayed);
        }

        let before = buffer.filled().len();
        if self.due.is_empty() {
            ready!(Pin::new(io).poll_read(cx, buffer))?;
        } else if self.scanner.is_between_frames() {
            let length = self.due.len().min(buffer.remaining());
            buffer.put_slice(self.due.drain(..length).as_slice());
            return Poll::Ready(Ok(()));
        } else {
            ready!(Pin::new(&mut io.take(self.scanner.rest() as u64)).poll_read(cx, buffer))?;
        }

        self.scan(&mut buffer.filled_mut()[before..]);
        Poll::Ready(Ok(()))
    }

    fn on_written(&mut self, bytes: usize) {
        self.written = self.written.saturating_add(bytes);
        self.written_at = Instant::now();
    }
}

impl<S: Debug> Debug for KeepaliveFilter<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeepaliveFilter")
            .field("delayed", &self.delayed)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::AsyncWriteExt;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::stream::Layer;

    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

    /// These servers answer when the token is cancelled.
    impl Servers for CancellationToken {
        fn are_busy(&self) -> bool {
            true
        }

        fn probe(&self, _is_repeated: bool) -> BoxFuture<'static, ()> {
            self.clone().cancelled_owned().boxed()
        }
    }

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, 0], payload].concat()
    }

    /// Everything that can be read now, in pieces of `size`.
    fn arrived(stream: &mut (impl AsyncRead + Unpin), size: usize) -> Vec<u8> {
        let mut all = Vec::new();
        let mut piece = vec![0; size];
        while let Some(read) = tokio::task::unconstrained(stream.read(&mut piece)).now_or_never() {
            all.extend(&piece[..read.unwrap()]);
        }
        all
    }

    #[tokio::test(start_paused = true)]
    async fn a_keepalive_waits_for_the_servers_and_interrupts_no_head() {
        let ping = |kind| frame(kind, 0, b"12345678");
        let head_start = frame(1, 0, b"start");
        let head_end = frame(9, 4, b"end");
        let data = frame(0, 0, &ping(PING));

        for size in 1..100 {
            let servers = CancellationToken::new();
            let (mut client, near) = tokio::io::duplex(1024);
            let mut stream = Layer::new(near, KeepaliveFilter::new(Some(servers.clone())), |_| None);

            let early = [PREFACE, &ping(PING)].concat();
            client.write_all(&early).await.unwrap();
            assert_eq!(arrived(&mut stream, size), early, "a ping soon after data passes");

            tokio::time::advance(QUIET).await;
            client
                .write_all(&[&ping(PING)[..], &data, &head_start].concat())
                .await
                .unwrap();
            assert_eq!(
                arrived(&mut stream, size),
                [&ping(UNKNOWN)[..], &data, &head_start].concat()
            );

            servers.cancel();
            assert_eq!(arrived(&mut stream, size), b"");
            client.write_all(&[&head_end[..], &data].concat()).await.unwrap();
            assert_eq!(
                arrived(&mut stream, size),
                [&head_end[..], &ping(PING), &data].concat()
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_answer_to_a_ping_of_the_proxy_waits_for_no_server() {
        let (mut client, near) = tokio::io::duplex(1024);
        let mut stream = Layer::new(near, KeepaliveFilter::new(Some(CancellationToken::new())), |_| {
            None
        });
        let answer = frame(PING, ACK, b"12345678");

        tokio::time::advance(QUIET).await;
        client.write_all(&[PREFACE, &answer].concat()).await.unwrap();
        assert!(arrived(&mut stream, 100).ends_with(&answer));
    }
}
