//! Forwards bytes between two connections, until both directions have ended.
//!
//! The end of one direction (FIN, or TLS close_notify) is forwarded and leaves the other direction open. What a side
//! has sent before its reset is forwarded before the reset, as far as the other side takes it.
//!
//! All flows of a thread read into one shared buffer. Only data that the other side does not accept at once is copied,
//! so a waiting flow holds no buffer.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep, timeout};

use crate::seam::net::Stream;

/// How long the last bytes of a side that was reset may wait for the other side. TCP drops them at once.
pub const LAST_BYTES_WAIT: Duration = Duration::from_millis(250);

/// How often a side that is not being read is checked for a reset.
pub const RESET_CHECK_EVERY: Duration = Duration::from_secs(1);

/// Read size, bytes. Above this, fewer system calls no longer matter. A direction buffers at most this much.
const READ_SIZE: usize = 64 * 1024;

thread_local! {
    /// The read buffer of this thread. It is borrowed for one read and the following write, and never across an await.
    static READ_BUFFER: RefCell<Box<[MaybeUninit<u8>]>> = RefCell::new(Box::new_uninit_slice(READ_SIZE));
}

/// One of the two connections, in the order of the arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Party {
    /// The first one.
    Client,
    /// The second one.
    Server,
}

/// What a party has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event<'a> {
    /// It has sent these bytes.
    Data(&'a [u8]),
    /// It has ended its direction.
    End,
    /// Its connection has failed. This can be reported more than once.
    Reset,
}

impl Party {
    /// The party at the other end.
    #[must_use]
    pub fn other(self) -> Self {
        match self {
            Self::Client => Self::Server,
            Self::Server => Self::Client,
        }
    }
}

/// Forwards until both directions have ended. `observe` learns of each event before the other party does.
///
/// # Errors
/// The error that ended it early. The caller must reset both connections, so that truncated data does not look
/// complete.
pub async fn relay(a: &mut Stream, b: &mut Stream, observe: impl Fn(Party, Event<'_>)) -> io::Result<()> {
    let mut both = Directions::default();
    let mut next_check = None;
    let relayed = poll_fn(|cx| match both.poll_forward(cx, a, b, &observe) {
        Poll::Pending => both.poll_reset(cx, &mut next_check, a, b).map(|party| {
            observe(party, Event::Reset);
            Err(io::ErrorKind::ConnectionReset.into())
        }),
        ended => ended,
    });
    let Err(error) = relayed.await else {
        return Ok(());
    };

    // A write can notice a reset before the reads have reached it.
    let last_bytes = poll_fn(
        |cx| match (both.forth.has_failed_write, both.back.has_failed_write) {
            (true, _) => both
                .back
                .poll_last_bytes(cx, b, a, &|event| observe(Party::Server, event)),
            (_, true) => both
                .forth
                .poll_last_bytes(cx, a, b, &|event| observe(Party::Client, event)),
            _ => Poll::Ready(()),
        },
    );
    if Box::pin(timeout(LAST_BYTES_WAIT, last_bytes)).await.is_err() {
        tracing::trace!("the last bytes before a reset were not taken");
    }

    if both.forth.has_failed_write {
        observe(Party::Server, Event::Reset);
    }
    if both.back.has_failed_write {
        observe(Party::Client, Event::Reset);
    }
    Err(error)
}

#[derive(Debug, Default)]
struct Directions {
    /// From `a` to `b`.
    forth: Direction,
    back: Direction,
    is_back_first: bool,
}

impl Directions {
    /// Ready once both have ended, or one has failed.
    fn poll_forward(
        &mut self,
        cx: &mut Context<'_>,
        a: &mut (impl AsyncRead + AsyncWrite + Unpin),
        b: &mut (impl AsyncRead + AsyncWrite + Unpin),
        observe: &impl Fn(Party, Event<'_>),
    ) -> Poll<io::Result<()>> {
        // Alternate the order, because a direction that never waits could use up the task's budget.
        self.is_back_first = !self.is_back_first;
        let mut ended = true;

        for is_back in [self.is_back_first, !self.is_back_first] {
            let forwarded = if is_back {
                self.back
                    .poll_forward(cx, b, a, &|event| observe(Party::Server, event))?
            } else {
                self.forth
                    .poll_forward(cx, a, b, &|event| observe(Party::Client, event))?
            };
            ended &= forwarded.is_ready();
        }

        if ended { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    /// Ready when a side that is not being read has been reset.
    fn poll_reset(
        &self,
        cx: &mut Context<'_>,
        next_check: &mut Option<Pin<Box<Sleep>>>,
        a: &Stream,
        b: &Stream,
    ) -> Poll<Party> {
        while !(self.forth.is_reading() && self.back.is_reading()) {
            let check = next_check.get_or_insert_with(|| Box::pin(sleep(RESET_CHECK_EVERY)));
            ready!(check.as_mut().poll(cx));
            *next_check = None;

            if !self.forth.is_reading() && a.has_failed() {
                return Poll::Ready(Party::Client);
            }
            if !self.back.is_reading() && b.has_failed() {
                return Poll::Ready(Party::Server);
            }
        }

        *next_check = None;
        Poll::Pending
    }
}

/// One direction of a relay.
#[derive(Debug, Default)]
struct Direction {
    /// Data that was read but not written yet.
    rest: Bytes,
    /// Whether the other side may have unflushed data.
    is_unflushed: bool,
    has_failed_write: bool,
    state: State,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum State {
    #[default]
    Open,
    /// The end was read and must be forwarded.
    Ending,
    Ended,
}

impl Direction {
    fn is_reading(&self) -> bool {
        self.state == State::Open && self.rest.is_empty() && !self.is_unflushed
    }

    /// Forwards the available data. Ready once the end was forwarded.
    fn poll_forward(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
        observe: &impl Fn(Event<'_>),
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_data(cx, from, to, observe))?;

        if self.state == State::Ending {
            ready!(self.note(Pin::new(to).poll_shutdown(cx)))?;
            self.state = State::Ended;
        }
        Poll::Ready(Ok(()))
    }

    /// Forwards what is left in a side that has failed. Its end is not forwarded: a socket reports one after its error.
    fn poll_last_bytes(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
        observe: &impl Fn(Event<'_>),
    ) -> Poll<()> {
        self.poll_data(cx, from, to, observe).map(drop)
    }

    /// Forwards the available data. Ready once the end was read.
    fn poll_data(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
        observe: &impl Fn(Event<'_>),
    ) -> Poll<io::Result<()>> {
        loop {
            while !self.rest.is_empty() {
                let written = Pin::new(&mut *to).poll_write(cx, &self.rest);
                let taken = ready!(self.note(written))?;
                if taken == 0 {
                    return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
                }
                self.rest.advance(taken);
                if self.rest.is_empty() {
                    // Free the memory.
                    self.rest = Bytes::new();
                }
            }

            if self.state != State::Open {
                return Poll::Ready(Ok(()));
            }
            if self.is_unflushed {
                ready!(self.note(Pin::new(&mut *to).poll_flush(cx)))?;
                self.is_unflushed = false;
            }
            ready!(self.poll_read(cx, from, to, observe))?;
        }
    }

    /// Reads data and tries to write it. The rest is buffered.
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
        observe: &impl Fn(Event<'_>),
    ) -> Poll<io::Result<()>> {
        READ_BUFFER.with_borrow_mut(|buffer| {
            let mut buffer = ReadBuf::uninit(buffer);
            ready!(Pin::new(from).poll_read(cx, &mut buffer)).inspect_err(|_| observe(Event::Reset))?;
            let piece = buffer.filled();
            if piece.is_empty() {
                observe(Event::End);
                self.state = State::Ending;
                return Poll::Ready(Ok(()));
            }
            observe(Event::Data(piece));
            let taken = match self.note(Pin::new(to).poll_write(cx, piece))? {
                Poll::Ready(taken) => taken,
                Poll::Pending => 0,
            };
            if taken < piece.len() {
                self.rest = Bytes::copy_from_slice(&piece[taken..]);
            }
            self.is_unflushed = true;
            Poll::Ready(Ok(()))
        })
    }

    /// Passes on the result of a write, and remembers its failure.
    fn note<T>(&mut self, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        self.has_failed_write |= matches!(written, Poll::Ready(Err(_)));
        written
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use tombolo_test_seams::count_only_idle_time;

    /// Every byte arrives once and in order, then the end, even with small buffers.
    #[tokio::test]
    async fn every_byte_is_forwarded_and_then_the_end() {
        let whole: Vec<u8> = (0..300_000_u32)
            .map(|at| at.to_le_bytes()[at as usize % 3])
            .collect();
        for (takes, gives) in [(1_000, 7_001), (100_000, 100_000), (7_001, 1_000)] {
            let (mut source, mut from) = duplex(takes);
            let (mut to, mut sink) = duplex(gives);
            let mut direction = Direction::default();
            let mut received = Vec::new();
            let written = async {
                source.write_all(&whole).await?;
                source.shutdown().await
            };
            let forwarded = poll_fn(|cx| direction.poll_forward(cx, &mut from, &mut to, &|_| ()));
            let (written, forwarded, read) =
                tokio::join!(written, forwarded, sink.read_to_end(&mut received));
            written.and(forwarded).and(read).unwrap();
            assert!(received == whole, "{takes} {gives}");
        }
    }

    /// One side sends without end, and its data is always accepted.
    #[tokio::test]
    async fn a_busy_direction_does_not_block_the_other() {
        let (mut client, mut near) = duplex(READ_SIZE);
        let (mut far, mut backend) = duplex(READ_SIZE);
        let received = RefCell::new([0, 0]);
        let count = |party: Party, event: Event<'_>| {
            if let Event::Data(data) = event {
                received.borrow_mut()[party as usize] += data.len();
            }
        };
        let mut both = Directions::default();
        let mut answer = [0; 4];
        for _ in 0..10 {
            client.write_all(&[7; READ_SIZE]).await.unwrap();
            backend.write_all(b"pong").await.unwrap();
            assert!(
                poll_fn(|cx| Poll::Ready(both.poll_forward(cx, &mut near, &mut far, &count)))
                    .await
                    .is_pending()
            );
            client.read_exact(&mut answer).await.unwrap();
            backend.read_exact(&mut vec![0; READ_SIZE]).await.unwrap();
        }
        assert_eq!(received.take(), [10 * READ_SIZE, 40]);
    }

    async fn connected() -> (TcpStream, Stream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (near, listener.accept().await.unwrap().0.into())
    }

    #[tokio::test]
    async fn the_last_bytes_arrive_also_if_a_write_notices_the_reset() {
        count_only_idle_time();

        for is_swapped in [false, true] {
            let (mut client, mut a) = connected().await;
            let (mut server, mut b) = connected().await;
            client.write_all(b"upload").await.unwrap();
            server.write_all(b"too large").await.unwrap();
            Stream::from(server).abort();
            if is_swapped {
                std::mem::swap(&mut a, &mut b);
            }

            assert!(relay(&mut a, &mut b, |_, _| ()).await.is_err());

            drop((a, b));
            let mut answer = [0; 9];
            client.read_exact(&mut answer).await.unwrap();
            assert_eq!(&answer, b"too large");
        }
    }

    #[tokio::test]
    async fn a_reset_after_the_end_is_noticed() {
        let (mut client, mut a) = connected().await;
        let (mut server, mut b) = connected().await;
        let ends = async {
            client.shutdown().await.unwrap();
            assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
            Stream::from(client).abort();
        };

        let (relayed, ()) = tokio::join!(
            timeout(30 * RESET_CHECK_EVERY, relay(&mut a, &mut b, |_, _| ())),
            ends
        );

        assert_eq!(
            relayed.unwrap().unwrap_err().kind(),
            io::ErrorKind::ConnectionReset
        );
    }

    #[tokio::test]
    async fn a_closed_side_ends_the_relay() {
        let (mut source, mut from) = duplex(100);
        let (mut to, sink) = duplex(100);
        drop(sink);
        source.write_all(b"hello").await.unwrap();
        let mut direction = Direction::default();
        let forwarded = poll_fn(|cx| direction.poll_forward(cx, &mut from, &mut to, &|_| ())).await;
        assert_eq!(forwarded.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }
}
