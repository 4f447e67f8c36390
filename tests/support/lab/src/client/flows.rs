//! Flows that last for the time of a request's work: lines over TCP, and datagrams.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, interval, sleep_until, timeout};

use super::{Call, Reply, Request};

/// The time between two lines or datagrams.
const INTERVAL: Duration = Duration::from_millis(100);

/// A flow of lines fails if one step takes so long. Failure detection takes less.
const STEP_LIMIT: Duration = Duration::from_secs(5);

/// Exchanges lines, and then ends the connection in order.
pub(super) async fn lines(address: SocketAddr, request: Request) -> Result<Reply> {
    let end = Instant::now() + request.work.unwrap_or_default();
    let (input, mut output) = step("connect", TcpStream::connect(address)).await?.into_split();
    let mut lines = BufReader::new(input).lines();
    let greeting = step("receive", lines.next_line())
        .await?
        .context("closed by the other side")?;

    for number in 0_u32.. {
        let next = Instant::now() + INTERVAL;
        step("send", output.write_all(format!("{number}\n").as_bytes())).await?;

        let line = step("receive", lines.next_line()).await?;
        ensure!(
            line == Some(number.to_string()),
            "the answer to a line was {line:?}"
        );
        if next >= end {
            break;
        }
        sleep_until(next).await;
    }

    step("finish", output.shutdown()).await?;
    let rest = step("finish", lines.next_line()).await?;
    ensure!(rest.is_none(), "{rest:?} has arrived after the end");
    Ok(Reply::success(Some(greeting.parse()?)))
}

/// Sends datagrams without waiting for their answers. Each must be answered within the request's deadline.
pub(super) async fn datagrams(address: SocketAddr, request: Request) -> Result<Vec<Call>> {
    let deadline = request.deadline.context("datagrams need a deadline")?;
    let end = Instant::now() + request.work.unwrap_or_default();
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    let mut ticks = interval(INTERVAL);
    let mut calls: Vec<Call> = Vec::new();
    let mut answer = [0; size_of::<usize>()];

    loop {
        tokio::select! {
            _ = ticks.tick(), if Instant::now() < end => {
                let number = calls.len();
                calls.push(Call { wait: deadline, ..Call::begin(request) });
                socket.send_to(&number.to_be_bytes(), address).await?;
            }
            received = socket.recv_from(&mut answer) => {
                ensure!(received?.1 == address, "an answer has come from another address");
                let call = calls.get_mut(usize::from_be_bytes(answer)).context("a datagram was changed")?;
                if call.began.elapsed() < deadline {
                    call.end(Ok(Reply::success(None)));
                }
            }
            () = sleep_until(end + INTERVAL + deadline) => return Ok(calls),
        }
    }
}

async fn step<T>(name: &'static str, work: impl Future<Output = io::Result<T>>) -> Result<T> {
    timeout(STEP_LIMIT, work).await.context(name)?.context(name)
}
