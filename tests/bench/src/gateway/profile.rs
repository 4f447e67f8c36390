//! Shows where gateways, sidecars and the edge spend their time, with `perf`.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;

use super::edge::Site;
use super::requests::DOWNLOADERS;
use super::tombolo::Clusterset;
use super::{CLIENTS, grpc, load, serving};
use crate::bed::{Bed, SERVER_CORE};

const SECONDS: u64 = 5;

/// The load of a row.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum Load {
    /// One long answer through two gateways
    Bulk,
    /// Requests of one client through two gateways
    Latency,
    /// HTTP/1.1 requests through one sidecar
    Http,
    /// The same through two sidecars with mTLS
    Mtls,
    /// The same with responses of 1 MiB
    Large,
    /// HTTP/1.1 requests through two sidecars and the gateways of two clusters
    Clusters,
    /// HTTP/1.1 requests through two gateways that balance them
    Balancing,
    /// gRPC calls through one sidecar
    Grpc,
    /// HTTP/1.1 requests with TLS through the edge
    Edge,
    /// The same with HTTP/2
    EdgeHttp2,
}

/// Prints the share of the kernel and of the program, and the most expensive functions.
pub(crate) fn profile(bed: &Bed, wanted: Load) -> Result<()> {
    let runtime = serving()?;
    let site = Site::new()?;
    let clusterset = Clusterset::start(bed)?;
    let ours = match wanted {
        Load::Bulk | Load::Latency => clusterset.gateways(bed, SERVER_CORE)?,
        Load::Http => clusterset.sidecar(bed, "backend")?,
        Load::Mtls | Load::Large => clusterset.sidecars(bed)?,
        Load::Clusters => clusterset.sidecars_in_two_clusters(bed)?,
        Load::Balancing => clusterset.gateways_for_requests(bed, &runtime)?,
        Load::Grpc => clusterset.sidecar(bed, "grpc")?,
        Load::Edge | Load::EdgeHttp2 => site.edge(bed, &clusterset)?,
    };
    let ids: Vec<String> = ours
        .processes
        .iter()
        .map(|process| process.id().to_string())
        .collect();
    let samples = bed.logs.join("perf.data");
    let mut perf = Command::new("perf");
    perf.args(["record", "--quiet", "--pid", &ids.join(","), "--output"])
        .arg(&samples);
    let perf = perf.args(["--", "sleep", &SECONDS.to_string()]).spawn();
    let mut perf = perf.context("cannot start perf; Debian has it in linux-perf")?;
    let entry = ours.entry;
    let turn = Duration::from_secs(SECONDS);
    let loaded = match wanted {
        Load::Bulk => runtime.block_on(load::bulk(entry, 1, turn)).map(drop),
        Load::Latency => runtime.block_on(load::calls(entry, 1, turn)).map(drop),
        Load::Large => runtime
            .block_on(load::large_calls(entry, DOWNLOADERS, turn))
            .map(drop),
        Load::Http | Load::Mtls | Load::Clusters | Load::Balancing => {
            runtime.block_on(load::calls(entry, CLIENTS, turn)).map(drop)
        }
        Load::Grpc => runtime.block_on(grpc::calls(entry, CLIENTS, turn)).map(drop),
        Load::Edge => {
            let calls = async { load::run_turn(&mut site.http1_clients(entry).await?, turn).await };
            runtime.block_on(calls).map(drop)
        }
        Load::EdgeHttp2 => {
            let calls = async { load::run_turn(&mut site.http2_clients(entry).await?, turn).await };
            runtime.block_on(calls).map(drop)
        }
    };
    ensure!(perf.wait()?.success(), "perf cannot record; it needs root");
    loaded?;
    for sort in ["dso", "symbol"] {
        let mut report = Command::new("perf");
        report.args([
            "report",
            "--stdio",
            "--quiet",
            "--percent-limit=1",
            "--sort",
            sort,
            "--input",
        ]);
        let output = report.arg(&samples).stderr(Stdio::inherit()).output()?;
        ensure!(output.status.success(), "{report:?} failed");
        for line in String::from_utf8_lossy(&output.stdout).lines() {
            // perf pads each name to the longest one, and adds two empty columns.
            println!("{}", line.trim_end_matches([' ', '-']));
        }
    }
    Ok(())
}
