//! A TCP relay that puts a gateway far away.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

const ROUND_TRIP: Duration = Duration::from_millis(100);

/// Most reads on their way in one direction. The clients of the test cause far fewer.
const IN_FLIGHT_MAX: usize = 1_024;

/// Forwards the connections of `listener` to `gateway`.
pub(super) async fn relay(listener: TcpListener, gateway: SocketAddr) -> io::Result<()> {
    let mut connections = JoinSet::new();

    loop {
        connections.spawn(forward(listener.accept().await?.0, gateway));
        // The gateways notice the errors of their tunnels.
        while connections.try_join_next().is_some() {}
    }
}

async fn forward(mut near: TcpStream, gateway: SocketAddr) -> io::Result<()> {
    let mut far = TcpStream::connect(gateway).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;

    let (from_near, to_near) = near.split();
    let (from_far, to_far) = far.split();
    tokio::try_join!(delay(from_near, to_far), delay(from_far, to_near)).map(drop)
}

async fn delay(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
    let (departures, mut arrivals) = mpsc::channel(IN_FLIGHT_MAX);

    let reading = async move {
        let mut buffer = vec![0; 16 << 10];
        while let read @ 1.. = from.read(&mut buffer).await? {
            let piece = (Instant::now() + ROUND_TRIP / 2, buffer[..read].to_vec());
            departures.send(piece).await.map_err(io::Error::other)?;
        }
        Ok(())
    };
    let writing = async {
        while let Some((at, bytes)) = arrivals.recv().await {
            sleep_until(at).await;
            to.write_all(&bytes).await?;
        }
        to.shutdown().await
    };

    tokio::try_join!(reading, writing).map(drop)
}
