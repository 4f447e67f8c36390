//! `conformance`: runs the unmodified conformance suite of the Multi-Cluster Services API against Tombolo in two real
//! clusters.
//!
//! Fails if an unexpected spec fails, or if fewer specs run than the suite contains.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use anyhow::Result;
use clap::{Parser, ValueEnum};
use tombolo_bed::{ClusterSpec, Installation, ProxyMode, Testbed};
use tombolo_conformance::{ExpectedFailure, Suite, Verdict};
use tombolo_test_support::repository;

/// Starts two clusters and runs the MCS conformance suite in them.
#[derive(Debug, Parser)]
struct Args {
    /// Address families of the clusters.
    #[arg(long, value_enum, default_value_t = Families::Single, env = "FAMILIES")]
    families: Families,
    /// Mode of kube-proxy.
    #[arg(long, value_enum, default_value_t = Mode::Iptables, env = "PROXY_MODE")]
    proxy_mode: Mode,
    /// Network between the clusters.
    #[arg(long, value_enum, default_value_t = Network::Flat, env = "NETWORK")]
    network: Network,
    /// The Tombolo binary.
    #[arg(long, env = "TOMBOLO_BIN", default_value = "target/release/tombolo")]
    tombolo: PathBuf,
    /// Folder for report.yaml and report.html.
    #[arg(long, default_value = "target/conformance")]
    report: PathBuf,
    /// Only build the suite.
    #[arg(long)]
    build: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Families {
    /// IPv4.
    Single,
    /// IPv4 and IPv6.
    Dual,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Mode {
    Iptables,
    Nftables,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Network {
    /// One network: pods can reach each other directly.
    Flat,
    /// Both clusters use the same address ranges. All traffic goes through the gateways.
    Gateway,
}

/// Specs that cannot pass if the clusters use the same pod ranges.
const THROUGH_GATEWAYS: &[ExpectedFailure] = &[ExpectedFailure {
    description: "A DNS query of the <service>.<ns>.svc.clusterset.local domain for a headless service should return the \
                  ready endpoint addresses of all the backing pods",
    reason: "it wants the exporter's pod IPs verbatim, which in a cluster with the same pod range belong to others; the \
             name resolves to addresses that lead to those pods",
}];

fn main() -> ExitCode {
    match run(&Args::parse()) {
        Ok(verdict) => verdict,
        Err(error) => {
            eprintln!("conformance: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &Args) -> Result<ExitCode> {
    let suite = Suite::get()?;
    if args.build {
        return Ok(ExitCode::SUCCESS);
    }
    let tombolo = repository().join(&args.tombolo);
    let folder = repository().join(&args.report);
    let began = Instant::now();
    let testbed = Testbed::start(&args.clusters())?;
    println!(
        "two clusters are ready after {:.0} s",
        began.elapsed().as_secs_f32()
    );
    let result = install_and_evaluate(&testbed, &tombolo, &suite, &folder, args);
    if !matches!(&result, Ok(verdict) if verdict.is_good()) {
        let logs = folder.join("logs");
        testbed.collect_logs(&logs)?;
        println!("the clusters' logs are in {}", logs.display());
    }
    let verdict = result?;
    print!("{verdict}");
    Ok(if verdict.is_good() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn install_and_evaluate(
    testbed: &Testbed,
    tombolo: &Path,
    suite: &Suite,
    folder: &Path,
    args: &Args,
) -> Result<Verdict> {
    let began = Instant::now();
    let installation = Installation::new(testbed, tombolo)?;
    println!(
        "Tombolo is installed after {:.0} s",
        began.elapsed().as_secs_f32()
    );
    let version = installation.run(&["--version"])?;
    let expected = match args.network {
        Network::Flat => &[],
        Network::Gateway => THROUGH_GATEWAYS,
    };
    tombolo_conformance::run(testbed, suite, &version, folder, expected)
}

impl Args {
    fn clusters(&self) -> [ClusterSpec; 2] {
        [1, 2].map(|number| {
            let own = ClusterSpec::numbered(number);
            let spec = match self.network {
                Network::Flat => own,
                Network::Gateway => ClusterSpec {
                    name: own.name,
                    ..ClusterSpec::numbered(1)
                }
                .apart(),
            };
            let proxy_mode = match self.proxy_mode {
                Mode::Iptables => ProxyMode::Iptables,
                Mode::Nftables => ProxyMode::Nftables,
            };
            let spec = ClusterSpec { proxy_mode, ..spec };
            match self.families {
                Families::Single => spec,
                Families::Dual => spec.dual_stack(),
            }
        })
    }
}
