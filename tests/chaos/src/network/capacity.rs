//! One sidecar or ingress gateway holds 10,000 connections to another cluster through its own gateway, also after churn.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, timeout};
use tombolo_lab::Lab;
use tombolo_lab::exchange::call;
use tombolo_lab::fleet::Role;
use tombolo_lab::manifests::object;
use tombolo_lab::pair::{self, CALLER, Gateways, PORT, SERVER, Way, as_client};
use tombolo_lab::wide_area::Link;

use super::gateways::{link_metric, resets};
use crate::clock::percentile;

const HELD: usize = 10_000;

/// Connections that open and close first. They are few, because QUIC announces free streams only in batches.
const EARLY: usize = 100;

/// Each round of churn replaces every n-th connection, and so leaves holes in all tunnels.
const CHURN_STRIDES: [usize; 3] = [100, 5, 2];

/// Calls that run at once.
const AT_ONCE: usize = 50;

/// The clients have so many addresses, because the ingress gateway limits the connections of each.
const SOURCES: u8 = 49;

/// The time for 99 of 100 new connections. A full tunnel may cost a dial, but no timeout.
const OPEN_MAX: Duration = Duration::from_secs(1);

/// The time for every call.
const CALL_LIMIT: Duration = Duration::from_secs(5);

/// Runs the test in `lab`, which is not started yet. Returns a line with the figures.
pub async fn run(lab: &mut Lab, way: Way) -> Result<String> {
    // The server's cluster only dials out, so the only way leads through the caller's gateway, as in Kubernetes.
    let gateways = Gateways {
        is_reversed: true,
        ..Gateways::DEFAULT
    };
    let mut clusterset = gateways.clusterset();
    if way == Way::Edge {
        clusterset.clusters[0].roles.push(Role::Edge);
        lab.layout.apply(CALLER, "edge", &ingress())?;
    }
    pair::start(lab, clusterset, Link::clean(10)).await?;

    let address = way.address(lab).await?;
    pair::until_served(address).await?;
    let (_held, times) = as_client(move || fill_and_churn(address)).await?;

    let flows = link_metric(lab, CALLER, SERVER, "flows_open").await?;
    ensure!(
        flows >= HELD as u64,
        "the caller's gateway has only {flows} flows"
    );

    let resets = resets(lab).await?;
    ensure!(resets.is_empty(), "{resets:?}");
    lab.check_processes(&[])?;

    let p99 = percentile(&times, 99);
    let figures = format!("the gateway has {flows} flows, and 99 of 100 connections opened within {p99:.2?}");
    ensure!(p99 < OPEN_MAX, "{figures}; the limit is {OPEN_MAX:?}");
    Ok(figures)
}

/// A Gateway that passes TCP connections to the server.
fn ingress() -> [Value; 2] {
    let listener = json!({ "name": "tcp", "protocol": "TCP", "port": PORT });
    let gateway = json!({ "gatewayClassName": "tombolo", "listeners": [listener] });

    let backend =
        json!({ "group": "multicluster.x-k8s.io", "kind": "ServiceImport", "name": "bare", "port": PORT });
    let route = json!({ "parentRefs": [{ "name": "public" }], "rules": [{ "backendRefs": [backend] }] });

    [
        object("gateway.networking.k8s.io/v1", "Gateway", "public", gateway),
        object("gateway.networking.k8s.io/v1", "TCPRoute", "public", route),
    ]
}

/// Returns the open connections, and the time that each new one took.
async fn fill_and_churn(address: SocketAddr) -> Result<(Vec<TcpStream>, Vec<Duration>)> {
    let mut held = Vec::new();
    let mut times = fill(&mut held, address, EARLY).await?;
    held.clear();

    times.extend(fill(&mut held, address, HELD).await?);

    for stride in CHURN_STRIDES {
        let mut position = 0;
        held.retain(|_| {
            position += 1;
            position % stride != 0
        });
        times.extend(fill(&mut held, address, HELD).await.context("after churn")?);
    }

    stream::iter(&mut held)
        .map(async |stream| timeout(CALL_LIMIT, call(stream, 0, 0, 1)).await?)
        .buffer_unordered(AT_ONCE)
        .try_collect::<()>()
        .await
        .context("a held connection")?;

    Ok((held, times))
}

/// Opens connections until `held` has `count`. Returns the time that each took.
async fn fill(held: &mut Vec<TcpStream>, address: SocketAddr, count: usize) -> Result<Vec<Duration>> {
    let sources = (1..=SOURCES).cycle().take(count - held.len());
    let mut opening = stream::iter(sources)
        .map(async |source| timeout(CALL_LIMIT, open(source, address)).await?)
        .buffer_unordered(AT_ONCE);

    let mut times = Vec::new();
    while let Some(opened) = opening.next().await {
        let (stream, took) =
            opened.with_context(|| format!("a new connection beside {} others", held.len()))?;
        held.push(stream);
        times.push(took);
    }
    Ok(times)
}

async fn open(source: u8, address: SocketAddr) -> Result<(TcpStream, Duration)> {
    let began = Instant::now();
    let socket = TcpSocket::new_v4()?;
    socket.bind(([127, 3, 0, source], 0).into())?;

    let mut stream = socket.connect(address).await?;
    call(&mut stream, 0, 0, 1).await?;
    Ok((stream, began.elapsed()))
}
