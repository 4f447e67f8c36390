//! The speed of calls and downloads on a link with delay, loss or a limited rate.

use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout_at};
use tombolo_lab::Lab;
use tombolo_lab::exchange::{ENDLESS, call, request};
use tombolo_lab::pair;
use tombolo_lab::wide_area::Link;

/// The pause of a client between two calls.
const PAUSE: Duration = Duration::from_millis(100);

/// What is measured. Each result is a rate, so more is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Load {
    /// Calls a second of 64 clients that fetch 20 kB.
    Calls,
    /// Mbit/s of one download.
    Download,
    /// The inverse of the median time of a call for 10 kB, beside 16 downloads.
    CallsBesideDownloads,
}

/// Measures `load` for `time`, after as long a time in which the windows settle.
///
/// # Errors
/// A call has failed.
pub(super) async fn measure(
    lab: &Lab,
    address: SocketAddr,
    link: Link,
    load: Load,
    time: Duration,
) -> Result<f64> {
    // Connections open on a link without loss, because only their use is measured.
    pair::set_link(lab, Link::clean(link.rtt_ms), &[]);
    let count = match load {
        Load::Calls => 64,
        Load::Download => 1,
        Load::CallsBesideDownloads => 17,
    };
    let mut streams = pair::open_pool(address, count).await?;
    pair::set_link(lab, link, &[]);

    let period = Period::after(time);

    match load {
        Load::Calls => Ok(calls(&mut streams, 20_000, period).await?.len() as f64 / time.as_secs_f64()),
        Load::Download => Ok(downloads(&mut streams, period).await? as f64 * 8.0 / 1e6 / time.as_secs_f64()),
        Load::CallsBesideDownloads => {
            let (small, large) = streams.split_at_mut(1);
            let (mut times, _) = tokio::try_join!(calls(small, 10_000, period), downloads(large, period))?;
            ensure!(!times.is_empty(), "no call was answered");
            times.sort();
            Ok(1.0 / times[times.len() / 2].as_secs_f64())
        }
    }
}

/// The time that counts.
#[derive(Debug, Clone, Copy)]
struct Period {
    start: Instant,
    end: Instant,
}

impl Period {
    fn after(time: Duration) -> Self {
        let start = Instant::now() + time;
        Self {
            start,
            end: start + time,
        }
    }

    /// Repeats `step` until the end.
    async fn repeat(self, mut step: impl AsyncFnMut() -> io::Result<()>) -> io::Result<()> {
        while Instant::now() < self.end {
            timeout_at(self.end, step()).await.unwrap_or(Ok(()))?;
        }
        Ok(())
    }
}

/// The time of each call that ends within the period.
async fn calls(streams: &mut [TcpStream], size: u32, period: Period) -> io::Result<Vec<Duration>> {
    let client = async |stream: &mut TcpStream| {
        let mut times = Vec::new();
        let step = async || {
            let began = Instant::now();
            call(stream, 0, 0, size).await?;
            times.extend((Instant::now() >= period.start).then(|| began.elapsed()));
            sleep(PAUSE).await;
            Ok(())
        };
        period.repeat(step).await.map(|()| times)
    };
    Ok(try_join_all(streams.iter_mut().map(client)).await?.concat())
}

/// The bytes that arrive within the period.
async fn downloads(streams: &mut [TcpStream], period: Period) -> io::Result<usize> {
    const STEP: usize = 32 * 1024;
    let total = Cell::new(0);

    let client = async |stream: &mut TcpStream| {
        let mut content = request(stream, 0, 0, ENDLESS).await?;
        let step = async || {
            content.read(stream, STEP).await?;
            total.set(total.get() + STEP * usize::from(Instant::now() >= period.start));
            Ok(())
        };
        period.repeat(step).await
    };
    try_join_all(streams.iter_mut().map(client)).await?;
    Ok(total.get())
}
