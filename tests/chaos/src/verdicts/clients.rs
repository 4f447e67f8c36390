//! A client that begins requests at a fixed rate, however long they take, and records their outcomes.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::plan::Caller;

/// The client gives up after this time.
const PATIENCE: Duration = Duration::from_millis(1_500);

type Connection = BufReader<TcpStream>;

/// One request.
#[derive(Debug, Clone, Copy)]
pub(super) struct Call {
    pub(super) caller: Caller,
    pub(super) began: Instant,
    pub(super) took: Duration,
    pub(super) outcome: Outcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    Status(u16),
    /// The connection was refused or has ended.
    Broken,
    Late,
}

/// A running client.
#[derive(Debug)]
pub(super) struct Client {
    stop: oneshot::Sender<()>,
    task: JoinHandle<Vec<Call>>,
}

impl Client {
    /// Begins `rate` requests a second.
    pub(super) fn start(caller: Caller, address: SocketAddr, rate: u32) -> Self {
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(send(caller, address, rate, stopped));
        Self { stop, task }
    }

    /// Waits for the open requests, and returns all.
    pub(super) async fn stop(self) -> anyhow::Result<Vec<Call>> {
        drop(self.stop);
        Ok(self.task.await?)
    }
}

/// One request on a new connection.
pub(super) async fn call_once(address: SocketAddr) -> Outcome {
    call(address, None).await.0
}

async fn send(
    caller: Caller,
    address: SocketAddr,
    rate: u32,
    mut stopped: oneshot::Receiver<()>,
) -> Vec<Call> {
    let mut ticks = interval(Duration::from_secs(1) / rate);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut open = JoinSet::new();
    let mut pool = Vec::new();
    let mut calls = Vec::new();

    loop {
        tokio::select! {
            _ = &mut stopped => break,
            Some(Ok((call, connection))) = open.join_next() => {
                calls.push(call);
                pool.extend(Option::filter(connection, |_| caller.has_pool));
            }
            _ = ticks.tick() => {
                // A pool notices that an idle connection has ended.
                pool.retain_mut(|idle: &mut Connection| idle.fill_buf().now_or_never().is_none());

                let began = Instant::now();
                let answered = call(address, pool.pop());
                open.spawn(answered.map(move |(outcome, connection)| {
                    (Call { caller, began, took: began.elapsed(), outcome }, connection)
                }));
            }
        }
    }

    calls.extend(open.join_all().await.into_iter().map(|(call, _)| call));
    calls
}

/// The outcome, and the connection if it can be used again.
async fn call(address: SocketAddr, idle: Option<Connection>) -> (Outcome, Option<Connection>) {
    let answered = async {
        let mut connection = match idle {
            Some(connection) => connection,
            None => BufReader::new(TcpStream::connect(address).await?),
        };
        let (status, is_last) = exchange(&mut connection).await?;
        io::Result::Ok((Outcome::Status(status), Some(connection).filter(|_| !is_last)))
    };

    match timeout(PATIENCE, answered).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(_)) => (Outcome::Broken, None),
        Err(_) => (Outcome::Late, None),
    }
}

/// The status, and whether the server closes the connection.
async fn exchange(connection: &mut Connection) -> io::Result<(u16, bool)> {
    connection
        .write_all(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n")
        .await?;

    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if connection.read_line(&mut head).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }

    let head = head.to_ascii_lowercase();
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    connection.read_exact(&mut vec![0; length.unwrap_or(0)]).await?;

    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    Ok((
        status.ok_or(io::ErrorKind::InvalidData)?,
        head.contains("connection: close"),
    ))
}
