//! The clients of the differential test.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tombolo_lab::exchange::{ENDLESS, RESET_KEY, call, connect, request, timed};

use super::bounds::TimedCall;
use super::plan::Client;

const KB: u32 = 1_000;

/// The pause of clients that do not send all the time.
const PAUSE: Duration = Duration::from_millis(100);

/// Plain TCP does not repeat a lost reset, so its client would wait for ever.
const RESET_LIMIT: Duration = Duration::from_secs(20);

/// Tells the clients whether to go on.
pub(super) type Running = watch::Receiver<bool>;

/// Runs one client until `running` is false, and then completes its work. `key` chooses its bytes. A chatty client
/// adds the time of each call to `times`.
pub(super) async fn run(
    client: Client,
    address: SocketAddr,
    key: u16,
    mut running: Running,
    times: &mut Vec<TimedCall>,
) -> io::Result<()> {
    if client == Client::Udp {
        return datagrams(address, key, &running).await;
    }
    let mut stream = match client {
        Client::Stopped => connect_with_small_buffer(address).await?,
        _ => connect(address).await?,
    };
    call(&mut stream, key, 10, 10).await?;

    match client {
        Client::Idle | Client::Udp => until_end(&mut running).await?,
        Client::Chatty => {
            repeat(&running, PAUSE, async || {
                let began = Instant::now();
                let took = timed(call(&mut stream, key, 100, 5 * KB)).await?;
                times.push(TimedCall { began, took });
                Ok(())
            })
            .await?
        }
        Client::Newcomer => {
            repeat(&running, 2 * PAUSE, async || half_closed_call(address, key).await).await?
        }
        Client::Download => {
            repeat(&running, Duration::ZERO, async || {
                call(&mut stream, key, 0, 200 * KB).await
            })
            .await?
        }
        Client::Upload => {
            repeat(&running, Duration::ZERO, async || {
                call(&mut stream, key, 200 * KB, 1).await
            })
            .await?
        }
        Client::Slow => {
            let mut content = request(&mut stream, key, 0, ENDLESS).await?;
            repeat(&running, PAUSE, async || content.read(&mut stream, 5_000).await).await?;
            return is_open(&stream);
        }
        Client::Reset => {
            until_end(&mut running).await?;
            call(&mut stream, key, 10, 10).await?;
            return timeout(RESET_LIMIT, last_call(stream)).await?;
        }
        Client::Stopped => {
            let mut content = request(&mut stream, key, 0, ENDLESS).await?;
            until_end(&mut running).await?;
            content.read(&mut stream, 20_000).await?;
            return is_open(&stream);
        }
    }
    call(&mut stream, key, 10, 10).await
}

/// The buffers on the way fill within a seed, also on a thin link.
async fn connect_with_small_buffer(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.set_recv_buffer_size(8 * KB)?;
    socket.connect(address).await
}

async fn until_end(running: &mut Running) -> io::Result<()> {
    running
        .wait_for(|runs| !runs)
        .await
        .map(drop)
        .map_err(io::Error::other)
}

async fn repeat(
    running: &Running,
    pause: Duration,
    mut step: impl AsyncFnMut() -> io::Result<()>,
) -> io::Result<()> {
    while *running.borrow() {
        step().await?;
        sleep(pause).await;
    }
    Ok(())
}

/// A reset shows here before the reader has come to it.
pub(super) fn is_open(stream: &TcpStream) -> io::Result<()> {
    stream.take_error()?.map_or(Ok(()), Err)
}

async fn half_closed_call(address: SocketAddr, key: u16) -> io::Result<()> {
    let mut stream = connect(address).await?;
    let mut content = request(&mut stream, key, KB, 20 * KB).await?;
    stream.shutdown().await?;

    content.read(&mut stream, 20 * KB as usize).await?;
    match stream.read(&mut [0]).await? {
        0 => Ok(()),
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "bytes follow the answer",
        )),
    }
}

/// The answer must arrive before the reset, and the reset must not look like an orderly end.
async fn last_call(mut stream: TcpStream) -> io::Result<()> {
    call(&mut stream, RESET_KEY, 10, KB).await?;

    match stream.read(&mut [0]).await {
        Err(error) if error.kind() == io::ErrorKind::ConnectionReset => Ok(()),
        other => Err(io::Error::other(format!("a reset was expected: {other:?}"))),
    }
}

/// Datagrams may be lost, but not changed. One that is sent after the end must be answered.
async fn datagrams(address: SocketAddr, key: u16, running: &Running) -> io::Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    socket.connect(address).await?;
    let payload = |is_last: bool| [key.to_be_bytes(), [u8::from(is_last); 2]].concat().repeat(100);
    let mut answer = [0; 2048];

    loop {
        socket.send(&payload(!*running.borrow())).await?;
        while let Ok(len) = timeout(PAUSE, socket.recv(&mut answer)).await {
            match &answer[..len?] {
                answer if answer == payload(true) => return Ok(()),
                answer if answer == payload(false) => {}
                _ => {
                    return Err(io::Error::new(
                        io::ErrorKind::InvalidData,
                        "a datagram was changed",
                    ));
                }
            }
        }
    }
}
