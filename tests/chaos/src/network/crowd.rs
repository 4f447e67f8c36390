//! A gateway with many idle connections and stopped readers stays within its memory, resets nothing, and serves others.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, interval};
use tombolo_lab::exchange::{ENDLESS, call, connect, open_all, request};
use tombolo_lab::fleet::Role;
use tombolo_lab::pair::{self, CALLER, Gateways, SERVER, Way, as_client};
use tombolo_lab::wide_area::Link;
use tombolo_lab::{Lab, command};

use super::clients::is_open;
use super::gateways::resets;
use crate::resources::memory_kib;

const IDLE: usize = 10_000;
const STOPPED: usize = 1_000;

/// Connections that are opened at once.
const AT_ONCE: usize = 200;

/// What the guide tells users to request: the default buffer, 16 KiB for each flow, and 64 MiB for itself.
const MEMORY_MAX_MIB: usize = 512 + (IDLE + STOPPED) * 16 / 1024 + 64;

/// How long the other client calls. The windows of the stopped readers fill meanwhile.
const CALLING: Duration = Duration::from_secs(20);

/// The longest call of the other client in the second half of that time.
const CALL_MAX: Duration = Duration::from_secs(1);

/// Runs the test in `lab`, which is not started yet. Returns a line with figures for each transport.
pub async fn run(lab: &mut Lab) -> Result<String> {
    let quic = run_over(lab, "quic").await?;
    lab.stop().await?;
    Ok(format!("{quic}\n{}", run_over(lab, "h2").await?))
}

async fn run_over(lab: &mut Lab, transport: &'static str) -> Result<String> {
    // With the usual limits, the readers would stop only after the link has carried several gigabytes into the kernel.
    for node in [CALLER, SERVER] {
        let limit = "echo 4096 65536 262144 | tee /proc/sys/net/ipv4/tcp_rmem /proc/sys/net/ipv4/tcp_wmem";
        command::run("ip", &["netns", "exec", node.name, "sh", "-c", limit])?;
    }

    let gateways = Gateways {
        transport,
        ..Gateways::DEFAULT
    };
    pair::start(lab, gateways.clusterset(), Link::clean(10)).await?;
    let address = Way::Gateways.address(lab).await?;

    let longest = as_client(move || crowd(address)).await?;
    ensure!(longest <= CALL_MAX, "a call beside the crowd took {longest:?}");
    let resets = resets(lab).await?;
    ensure!(resets.is_empty(), "{resets:?}");

    let peak_mib =
        |node| anyhow::Ok(memory_kib(lab.fleet.pid((node, Role::Gateway))?, "VmHWM:")? as usize / 1024);
    let caller = peak_mib(CALLER)?;
    let server = peak_mib(SERVER)?;
    let figures = format!(
        "{transport}: the gateways took {caller} and {server} MiB, and another call at most {longest:.0?}"
    );
    ensure!(
        caller.max(server) <= MEMORY_MAX_MIB,
        "{figures}; the limit is {MEMORY_MAX_MIB} MiB"
    );
    Ok(figures)
}

/// Returns the longest call of another client.
async fn crowd(address: SocketAddr) -> Result<Duration> {
    let mut idle = open_all(address, IDLE, AT_ONCE)
        .await
        .context("a new connection")?;
    let mut stopped = open_all(address, STOPPED, AT_ONCE)
        .await
        .context("a new connection")?;
    for stream in &mut stopped {
        request(stream, 0, 0, ENDLESS).await?;
    }

    let began = Instant::now();
    let mut longest = Duration::ZERO;
    let mut ticks = interval(Duration::from_millis(100));
    while began.elapsed() < CALLING {
        ticks.tick().await;
        let call_began = Instant::now();
        call(&mut connect(address).await?, 0, 100, 20_000).await?;
        if began.elapsed() > CALLING / 2 {
            longest = longest.max(call_began.elapsed());
        }
    }

    stopped.iter().try_for_each(is_open).context("a stopped reader")?;
    let calls = stream::iter(&mut idle).map(|stream| call(stream, 0, 1, 1));
    calls
        .buffer_unordered(AT_ONCE)
        .try_collect::<()>()
        .await
        .context("an idle connection")?;
    Ok(longest)
}
