//! The first part of the differential test: the delay and bytes that Tombolo adds on a link without other load.
//!
//! Both ways do the same work at the same time, so a pause of the machine delays both.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tombolo_lab::Lab;
use tombolo_lab::exchange::{call, connect, timed};
use tombolo_lab::fleet::Role;
use tombolo_lab::pair::idle::{KEEPALIVE_PERIOD, POOL_SIZE, monthly_gb};
use tombolo_lab::pair::{self, CALLER, SERVER, Way, WireBytes, as_client, open_pool};

use super::bounds::{Bound, Twins};
use super::plan::Plan;

/// Connections count as idle after this time without calls and without loss.
const IDLE_AFTER: Duration = Duration::from_secs(1);

/// A gateway that cannot be dialled searches for replicas once in this time, also on an idle link.
const SEARCH_PERIOD: Duration = Duration::from_secs(30);

/// Only a step that hangs takes so long.
const STEP_LIMIT: Duration = Duration::from_secs(60);

/// Calls on some connections of a pool.
#[derive(Debug, Clone, Copy)]
struct Calls {
    connections: usize,
    repeats: usize,
    size: u32,
}

const SMALL_CALLS: Calls = Calls {
    connections: 4,
    repeats: 15,
    size: 1_000,
};
const DOWNLOADS: Calls = Calls {
    connections: 4,
    repeats: 1,
    size: 200_000,
};
const FIRST_CALLS: Calls = Calls {
    connections: POOL_SIZE,
    repeats: 1,
    size: 1,
};

/// With 3 % of loss, every seventh new connection loses a packet. Of so many, enough lose none.
const NEW_CONNECTIONS: usize = 15;

/// What [`Calls`] have cost.
struct Cost {
    times: Twins<Vec<Duration>>,
    bytes: WireBytes,
    took: Duration,
}

/// Measures in `lab`, which is not started yet.
pub(super) async fn measure(lab: &mut Lab, plan: &Plan) -> Result<Vec<Bound>> {
    let lossless = plan.link.with_loss(0.0);
    pair::start(lab, plan.gateways.clusterset(), lossless).await?;

    let mut pools = Twins {
        plain: open_pool(Way::Plain.address(lab).await?, POOL_SIZE).await?,
        tombolo: open_pool(plan.way.address(lab).await?, POOL_SIZE).await?,
    };
    let idle = timeout(STEP_LIMIT, idle_bytes(lab, plan))
        .await
        .context("an idle link keeps dialling")??;

    pair::set_link(lab, plan.link, &[]);
    let small = SMALL_CALLS.cost(&mut pools).await.context("small calls")?;
    let downloads = DOWNLOADS.cost(&mut pools).await.context("downloads")?;
    let new = new_connections(lab, plan.way).await.context("new connections")?;

    // Without loss around the gap, even the slowest answer has a bound.
    pair::set_link(lab, lossless, &[]);
    sleep(IDLE_AFTER).await;
    pair::set_link(lab, lossless, &[CALLER, SERVER]);
    sleep(plan.idle_gap).await;

    pair::set_link(lab, lossless, &[]);
    let first = FIRST_CALLS
        .cost(&mut pools)
        .await
        .context("idle connections after a gap")?;

    Ok(vec![
        idle,
        Bound::small_call_bytes(small.bytes, small.took),
        Bound::download_bytes(downloads.bytes, downloads.took),
        Bound::small_call(small.times.percentile(25)),
        Bound::new_connection(new.percentile(25)),
        Bound::answer_after_gap(first.times.percentile(100)),
    ])
}

/// Measures once the gateways have dialled the tunnels for the pool.
async fn idle_bytes(lab: &Lab, plan: &Plan) -> Result<Bound> {
    let tunnels_opened = || lab.metric((CALLER, Role::Gateway), "tombolo_gateway_tunnel_tunnels_total");

    let without_dials = loop {
        let before = tunnels_opened().await?;

        // A new QUIC tunnel finishes its search for the MTU after its first keepalive.
        sleep(if plan.gateways.transport == "quic" {
            KEEPALIVE_PERIOD + IDLE_AFTER
        } else {
            IDLE_AFTER
        })
        .await;
        let gb = monthly_gb(KEEPALIVE_PERIOD).await?;
        if tunnels_opened().await? == before {
            break gb;
        }
    };

    if !plan.gateways.is_reversed {
        return Ok(Bound::idle_bytes(without_dials, 1));
    }

    // Each replica that dials has a pool of its own.
    let pools = 1 + u8::from(plan.gateways.has_replicas);
    Ok(Bound::idle_bytes(monthly_gb(SEARCH_PERIOD).await?, pools))
}

impl Calls {
    async fn cost(self, pools: &mut Twins<Vec<TcpStream>>) -> Result<Cost> {
        let began = Instant::now();
        WireBytes::take()?;

        let times = both(self.times(&mut pools.plain), self.times(&mut pools.tombolo)).await?;

        let bytes = WireBytes::take()?;
        let payload = (self.connections * self.repeats) as u64 * u64::from(self.size);
        ensure!(
            bytes.plain.min(bytes.tombolo) >= payload,
            "the counters have missed packets: {bytes:?}"
        );

        Ok(Cost {
            times,
            bytes,
            took: began.elapsed(),
        })
    }

    async fn times(self, pool: &mut [TcpStream]) -> io::Result<Vec<Duration>> {
        let client = async |stream: &mut TcpStream| {
            let mut times = Vec::new();
            for _ in 0..self.repeats {
                times.push(timed(call(stream, 0, 0, self.size)).await?);
            }
            io::Result::Ok(times)
        };

        let clients = pool.iter_mut().take(self.connections).map(client);
        Ok(try_join_all(clients).await?.concat())
    }
}

async fn new_connections(lab: &Lab, way: Way) -> Result<Twins<Vec<Duration>>> {
    let plain = Way::Plain.address(lab).await?;
    let tombolo = way.address(lab).await?;

    as_client(move || both(connect_in_turn(plain), connect_in_turn(tombolo))).await
}

async fn connect_in_turn(address: SocketAddr) -> io::Result<Vec<Duration>> {
    let mut times = Vec::new();
    for _ in 0..NEW_CONNECTIONS {
        times.push(timed(async { call(&mut connect(address).await?, 0, 0, 1).await }).await?);
    }
    Ok(times)
}

async fn both<T, Step: Future<Output = io::Result<T>>>(plain: Step, tombolo: Step) -> Result<Twins<T>> {
    let (plain, tombolo) = tokio::join!(timeout(STEP_LIMIT, plain), timeout(STEP_LIMIT, tombolo));

    Ok(Twins {
        plain: plain.context("plain TCP hangs")?.context("over plain TCP")?,
        tombolo: tombolo.context("Tombolo hangs")?.context("through Tombolo")?,
    })
}
