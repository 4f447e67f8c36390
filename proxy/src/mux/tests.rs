use std::task::Waker;

use futures_util::FutureExt;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::frame::Frame;
use super::state::{OPENED_MAX, WINDOW};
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

/// Both sides of a shared connection.
struct Pair {
    sides: [Multiplexer; 2],
    drivers: [JoinHandle<io::Result<()>>; 2],
    accepted: mpsc::UnboundedReceiver<Stream>,
}

impl Pair {
    async fn new() -> Self {
        let sides = [Side::Caller, Side::Callee].map(Multiplexer::new);
        let ((near, far), (sender, accepted)) = (sockets().await, mpsc::unbounded_channel());
        let drivers = [
            tokio::spawn(sides[0].drive(near, drop)),
            tokio::spawn(sides[1].drive(far, move |stream| sender.send(stream).unwrap())),
        ];
        Self {
            sides,
            drivers,
            accepted,
        }
    }

    async fn streams(&mut self) -> (Stream, Stream) {
        let caller = self.sides[0].open().unwrap().await.unwrap();
        (caller, self.accepted.recv().await.unwrap())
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
    let late = pair.sides[0].open().unwrap();
    pair.sides[1].go_away();
    assert!(late.await.is_err());
    assert!(pair.sides[0].open().is_none());
    callee.write_all(&[7; WINDOW]).await.unwrap();
    callee.reset_on_drop(false).unwrap();
    drop(callee);
    for driver in pair.drivers {
        driver.await.unwrap().unwrap();
    }
    assert!(rest(&mut caller).await.unwrap() == [7; WINDOW]);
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
    ];
    let mut bytes = Vec::new();
    frames
        .iter()
        .for_each(|frame| frame.encode(0x0102_0304, &mut bytes));
    assert_eq!(
        bytes[8..25],
        *b"\x01\x02\x03\x04\x02\0\0\x01x\x01\x02\x03\x04\x05\x01\x11\x70"
    );
    for size in 1..bytes.len() {
        let (mut decoder, mut read) = (Decoder::default(), Vec::new());
        for mut part in bytes.chunks(size) {
            read.extend(std::iter::from_fn(|| decoder.next(&mut part).unwrap()));
        }
        assert_eq!(read, frames.map(|frame| (0x0102_0304, frame)));
    }
}

#[test]
fn a_peer_cannot_make_a_stream_hold_more_than_its_window() {
    let (data, cx) = (vec![0; WINDOW], Context::from_waker(Waker::noop()));
    let mut violations = 0;
    for seed in 0..500 {
        let (mut rng, mut state) = (StdRng::seed_from_u64(seed), State::new(Side::Callee));
        (1..4).for_each(|id| assert_eq!(state.receive(id, Frame::Open).unwrap(), Some(id)));
        for _ in 0..20 {
            let size = rng.random_range(0..WINDOW / 2);
            let rare = [
                Frame::Open,
                Frame::Accept,
                Frame::End,
                Frame::Reset,
                Frame::Window(size),
                Frame::GoAway,
            ];
            let frame = rare
                .get(rng.random_range(0..30))
                .copied()
                .unwrap_or(Frame::Data(&data[..size]));
            if state.receive(rng.random_range(0..5), frame).is_err() {
                violations += 1;
                break;
            }
        }
        for id in 1..4 {
            let mut room = vec![0; 2 * WINDOW];
            let mut buffer = ReadBuf::new(&mut room);
            drop(state.poll_read(id, &cx, &mut buffer));
            assert!(buffer.filled().len() <= WINDOW, "seed {seed}");
        }
    }
    assert!(violations > 400, "{violations}");
}

#[test]
fn a_peer_that_never_reads_loses_its_connection() {
    let mut state = State::new(Side::Callee);
    assert!((0..5_000_000).any(|_| state.receive(1, Frame::Data(b"x")).is_err()));
}
