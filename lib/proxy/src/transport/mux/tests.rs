use std::task::Waker;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tombolo_test_seams::count_only_idle_time;

use super::frame::{Decoder, FRAME_MAX, Frame};
use super::state::OPENED_MAX;
use super::*;

async fn sockets() -> (Stream, Stream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let caller = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let callee = listener.accept().await.unwrap().0;
    let pair: (Stream, Stream) = (caller.into(), callee.into());
    pair.0.set_nodelay(true).unwrap();
    pair.1.set_nodelay(true).unwrap();
    pair
}

/// Both sides of a multiplexed connection.
struct Pair {
    sides: [Multiplexer; 2],
    drivers: [JoinHandle<io::Result<()>>; 2],
    accepted: mpsc::UnboundedReceiver<Stream>,
}

impl Pair {
    async fn new() -> Self {
        Self::with(Growth::none()).await
    }

    async fn with(growth: Growth) -> Self {
        let sides = [Side::Caller, Side::Callee].map(|side| Multiplexer::new(side, growth.clone()));
        let (near, far) = sockets().await;
        let (sender, accepted) = mpsc::unbounded_channel();
        let drivers = [
            tokio::spawn(sides[0].drive(near, drop)),
            tokio::spawn(sides[1].drive(far, move |stream| sender.send(stream.accept()).unwrap())),
        ];
        Self {
            sides,
            drivers,
            accepted,
        }
    }

    async fn streams(&mut self) -> (Stream, Stream) {
        let mut caller = self.sides[0].open().unwrap();
        caller.accepted().await.unwrap();
        (caller.into(), self.accepted.recv().await.unwrap())
    }
}

async fn rest(stream: &mut Stream) -> Result<Vec<u8>, io::ErrorKind> {
    let mut bytes = Vec::new();
    stream
        .read_to_end(&mut bytes)
        .await
        .map_err(|error| error.kind())?;
    Ok(bytes)
}

/// What the reader sees after each way to end a connection.
async fn ends(mut connect: impl AsyncFnMut() -> (Stream, Stream)) -> Vec<Result<Vec<u8>, io::ErrorKind>> {
    let mut seen = Vec::new();
    let (mut caller, mut callee) = connect().await;
    caller.write_all(b"half").await.unwrap();
    caller.shutdown().await.unwrap();
    seen.push(rest(&mut callee).await);
    callee.write_all(b"answer").await.unwrap();
    callee.reset_on_drop(false).unwrap();
    drop(callee);
    seen.push(rest(&mut caller).await);

    let (caller, mut callee) = connect().await;
    caller.abort();
    seen.push(rest(&mut callee).await);

    let (mut caller, mut callee) = connect().await;
    callee.write_all(b"unread").await.unwrap();
    caller.read_u8().await.unwrap();
    drop(caller);
    seen.push(rest(&mut callee).await);

    let (caller, mut callee) = connect().await;
    drop(caller);
    seen.push(rest(&mut callee).await);
    assert!(
        callee.write_all(&vec![0; 64 << 20]).await.is_err(),
        "nobody reads"
    );
    seen
}

#[tokio::test]
async fn a_stream_ends_like_a_tcp_connection() {
    let mut pair = Pair::new().await;
    assert_eq!(ends(async || pair.streams().await).await, ends(sockets).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_that_nobody_reads_do_not_stop_the_others() {
    let mut pair = Pair::new().await;
    let mut stalled = Vec::new();
    for _ in 1..OPENED_MAX {
        let (caller, mut callee) = pair.streams().await;
        callee.write_all(&vec![1; WINDOW]).await.unwrap();
        assert!(callee.write(&[1]).now_or_never().is_none(), "the window is full");
        stalled.push((caller, callee));
    }
    let (mut caller, mut callee) = pair.streams().await;
    assert!(pair.sides[0].open().is_none(), "the connection is full");
    let body: Vec<u8> = (0..5 * WINDOW).map(|at| (at % 251) as u8).collect();
    let send = async {
        callee.write_all(&body).await.unwrap();
        callee.shutdown().await.unwrap();
    };
    assert!(tokio::join!(send, rest(&mut caller)).1.unwrap() == body);
}

#[tokio::test]
async fn a_connection_that_goes_away_ends_after_its_last_stream() {
    let mut pair = Pair::new().await;
    let (mut caller, mut callee) = pair.streams().await;
    let mut late = pair.sides[0].open().unwrap();
    let view = late.view();
    pair.sides[1].go_away();
    assert!(late.accepted().await.is_err());
    drop(late);
    assert!(pair.sides[0].open().is_none());
    assert!(view.is_going_away());
    callee.write_all(&[7; WINDOW]).await.unwrap();
    callee.reset_on_drop(false).unwrap();
    drop(callee);
    for driver in pair.drivers {
        driver.await.unwrap().unwrap();
    }
    assert!(rest(&mut caller).await.unwrap() == [7; WINDOW]);
}

#[tokio::test]
async fn the_first_stream_is_served_although_the_callee_goes_away() {
    let mut pair = Pair::new().await;
    let mut caller = Stream::from(pair.sides[0].open().unwrap());
    pair.sides[1].go_away();

    caller.write_all(b"request").await.unwrap();
    caller.shutdown().await.unwrap();

    let mut callee = pair.accepted.recv().await.unwrap();
    assert_eq!(rest(&mut callee).await.unwrap(), b"request");
}

/// The bytes that a stream takes for a reader that has stopped, after it has read `before` bytes quickly.
async fn window_after(growth: Growth, before: usize) -> usize {
    count_only_idle_time();

    let mut pair = Pair::with(growth).await;
    let (mut caller, mut callee) = pair.streams().await;
    let body = vec![1; before];
    let mut received = body.clone();
    tokio::try_join!(callee.write_all(&body), caller.read_exact(&mut received)).unwrap();

    // The credit arrives before this byte.
    caller.write_u8(0).await.unwrap();
    callee.read_u8().await.unwrap();
    let mut taken = 0;
    while let Ok(written) = tokio::time::timeout(Duration::from_millis(200), callee.write(&body)).await {
        taken += written.unwrap();
    }
    taken
}

#[tokio::test]
async fn only_a_window_to_another_cluster_grows_with_its_reader() {
    let growth = |budget| Growth {
        budget: Budget::new(budget),
        rtt: Duration::from_secs(10),
    };

    assert!(window_after(Growth::none(), 32 * WINDOW).await <= WINDOW);
    assert!(window_after(growth(GROWTH_BUDGET), 32 * WINDOW).await > 8 * WINDOW);
    assert!(window_after(growth(32 * WINDOW), 32 * WINDOW).await <= 2 * WINDOW);
}

#[tokio::test]
async fn an_idle_stream_returns_its_grown_window_and_still_works() {
    count_only_idle_time();

    let budget = Budget::new(GROWTH_BUDGET);
    let mut pair = Pair::with(Growth {
        budget: Arc::clone(&budget),
        rtt: Duration::from_secs(10),
    })
    .await;
    let (mut caller, mut callee) = pair.streams().await;
    let body = vec![1; 32 * WINDOW];
    let mut received = body.clone();

    for _ in 0..2 {
        tokio::try_join!(callee.write_all(&body), caller.read_exact(&mut received)).unwrap();
        let grown = budget.used();
        assert!(grown > 8 * WINDOW);

        // Up to a quarter of the window was read, and not announced yet.
        let has_returned = async {
            while budget.used() > grown / 4 + WINDOW {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        (tokio::time::timeout(Duration::from_secs(20), has_returned).await).unwrap();
    }
}

#[tokio::test]
async fn a_stream_that_the_callee_drops_is_never_accepted() {
    let sides = [Side::Caller, Side::Callee].map(|side| Multiplexer::new(side, Growth::none()));
    let (near, far) = sockets().await;
    tokio::spawn(sides[0].drive(near, drop));
    tokio::spawn(sides[1].drive(far, drop));

    assert!(sides[0].open().unwrap().accepted().await.is_err());
}

#[tokio::test]
async fn a_stream_that_both_sides_have_ended_outlives_its_connection() {
    let mut pair = Pair::new().await;
    let (mut caller, mut callee) = pair.streams().await;
    caller.shutdown().await.unwrap();
    assert_eq!(rest(&mut callee).await.unwrap(), b"");

    callee.write_all(b"tail").await.unwrap();
    callee.reset_on_drop(false).unwrap();
    drop(callee);
    pair.sides[1].go_away();
    for driver in pair.drivers {
        driver.await.unwrap().unwrap();
    }

    assert!(!caller.has_failed());
    assert_eq!(rest(&mut caller).await.unwrap(), b"tail");
}

#[tokio::test(start_paused = true)]
async fn only_a_cancelled_transfer_occupies_its_connection_after_its_stream() {
    let body = vec![0; FRAME_MAX];
    let cx = Context::from_waker(Waker::noop());

    for is_cancelled in [false, true] {
        let mut state = State::new(Side::Caller, Growth::none());
        let id = state.open().unwrap();
        state.receive(id, Frame::Data(&body)).unwrap();
        while state.poll_read(id, &cx, usize::MAX).is_ready() {}
        state.reset_on_drop(id, is_cancelled);
        state.remove(id);

        tokio::time::advance(Duration::from_secs(1)).await;
        state.receive(id, Frame::Data(b"backlog")).unwrap();
        assert_eq!(state.transfer(Instant::now()).is_some(), is_cancelled);
    }
}

#[tokio::test]
async fn a_large_chunk_arrives_whole_and_marks_the_other_streams() {
    let mut pair = Pair::with(Growth {
        rtt: Duration::from_secs(10),
        ..Growth::none()
    })
    .await;
    let download = pair.sides[0].open().unwrap();
    let other = pair.sides[0].open().unwrap();
    let views = [download.view(), other.view()];
    let mut download = Stream::from(download);
    let mut callee = pair.accepted.recv().await.unwrap();
    assert!(!views[1].is_beside_transfer());

    let chunk: Bytes = (0..FRAME_MAX).map(|at| (at % 251) as u8).collect();
    let written = poll_fn(|cx| callee.poll_write_chunk(cx, &chunk)).await;
    let mut received = vec![0; written.unwrap()];
    download.read_exact(&mut received).await.unwrap();

    assert!(received == chunk);
    assert_eq!(views.map(|view| view.is_beside_transfer()), [false, true]);
}

#[tokio::test]
async fn a_lost_connection_does_not_look_like_the_end_of_a_stream() {
    let mut pair = Pair::new().await;
    let (mut caller, mut callee) = pair.streams().await;
    pair.drivers[1].abort();
    assert_eq!(rest(&mut caller).await, Err(io::ErrorKind::ConnectionReset));
    assert_eq!(rest(&mut callee).await, Err(io::ErrorKind::ConnectionReset));
}

#[test]
fn frames_are_read_as_they_were_written_wherever_the_bytes_are_split() {
    let frames = [
        Frame::Open,
        Frame::Data(b"x"),
        Frame::Window(70_000),
        Frame::Accept,
        Frame::End,
        Frame::Reset,
        Frame::GoAway,
        Frame::Return(9),
    ];
    let mut bytes = BytesMut::new();
    frames
        .iter()
        .for_each(|frame| frame.encode(0x0102_0304, &mut bytes));
    assert_eq!(
        bytes[8..25],
        *b"\x01\x02\x03\x04\x02\0\0\x01x\x01\x02\x03\x04\x05\x01\x11\x70"
    );
    for size in 1..bytes.len() {
        let mut decoder = Decoder::default();
        let mut read = Vec::new();
        for mut part in bytes.chunks(size) {
            read.extend(std::iter::from_fn(|| decoder.next(&mut part).unwrap()));
        }
        assert_eq!(read, frames.clone().map(|frame| (0x0102_0304, frame)));
    }
}

#[test]
fn a_peer_cannot_make_a_stream_hold_more_than_its_window() {
    let data = vec![0; WINDOW];
    let cx = Context::from_waker(Waker::noop());
    let mut violations = 0;
    for seed in 0..500 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut state = State::new(Side::Callee, Growth::none());
        (1..4).for_each(|id| assert_eq!(state.receive(id, Frame::Open).unwrap(), Some(id)));
        for _ in 0..20 {
            let size = rng.random_range(0..WINDOW / 2);
            let rare = [
                Frame::Open,
                Frame::Accept,
                Frame::End,
                Frame::Reset,
                Frame::Window(size),
                Frame::Return(size),
                Frame::GoAway,
            ];
            let frame = rare
                .get(rng.random_range(0..30))
                .cloned()
                .unwrap_or(Frame::Data(&data[..size]));
            if state.receive(rng.random_range(0..5), frame).is_err() {
                violations += 1;
                break;
            }
        }
        for id in 1..4 {
            let mut held = 0;
            while let Poll::Ready(Ok(chunk)) = state.poll_read(id, &cx, usize::MAX)
                && !chunk.is_empty()
            {
                held += chunk.len();
            }
            assert!(held <= WINDOW, "seed {seed}");
        }
    }
    assert!(violations > 400, "{violations}");
}

#[test]
fn a_peer_that_never_reads_loses_its_connection() {
    let mut state = State::new(Side::Callee, Growth::none());
    assert!((0..5_000_000).any(|_| state.receive(1, Frame::Data(b"x")).is_err()));
}
