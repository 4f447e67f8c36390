//! Benchmarks: measures Tombolo and comparable programs with the same work in the same run.
//!
//! ```text
//! main ─▶ work (dns, …) ─▶ rows ─▶ baseline (the stored values) ─▶ report (a table, report.json)
//!             └─ process, samples, tools: start programs on a core, measure in turns, find installed programs
//! ```
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests fail by panicking"))]

mod admin;
mod baseline;
mod bed;
mod broker;
mod curve;
mod dns;
mod failover;
mod gateway;
mod lab;
mod link;
mod mesh;
mod network;
mod node_mode;
mod process;
mod report;
mod row;
mod samples;
mod scale;
mod services;
mod size;
mod start;
mod tools;

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::{Parser, Subcommand};
use tombolo_test_support::repository;

use crate::baseline::Baseline;
use crate::bed::{Bed, Effort};
use crate::report::Report;
use crate::row::Row;
use crate::tools::Tool;

/// A benchmark.
struct Work {
    name: &'static str,
    about: &'static str,
    /// Other programs that are needed.
    tools: &'static [Tool],
    run: fn(&Bed, &Effort) -> Result<Vec<Row>>,
}

/// All benchmarks, in the order of the report.
const WORKS: &[Work] = &[
    Work {
        name: "dns",
        about: "DNS queries on one core, compared with NSD, Knot, BIND and CoreDNS",
        tools: dns::TOOLS,
        run: dns::run,
    },
    Work {
        name: "gateway",
        about: "connections through a pair of gateways on one core, compared with Envoy and HAProxy",
        tools: gateway::TOOLS,
        run: gateway::run,
    },
    Work {
        name: "link",
        about: "bytes and CPU of an idle link",
        tools: &[],
        run: link::run,
    },
    Work {
        name: "network",
        about: "calls and downloads between clusters with delay and loss, compared with HAProxy",
        tools: network::TOOLS,
        run: network::run,
    },
    Work {
        name: "failover",
        about: "calls that are served in a failure, compared with Envoy and HAProxy",
        tools: failover::TOOLS,
        run: failover::run,
    },
    Work {
        name: "sidecar",
        about: "HTTP and gRPC requests through sidecars on one core, compared with Envoy and HAProxy",
        tools: gateway::TOOLS,
        run: gateway::run_sidecar,
    },
    Work {
        name: "clusters",
        about: "requests through sidecars in two clusters on one core, compared with HAProxy",
        tools: gateway::TOOLS,
        run: gateway::run_clusters,
    },
    Work {
        name: "edge",
        about: "requests with TLS through the edge on one core, compared with Envoy and HAProxy",
        tools: gateway::TOOLS,
        run: gateway::run_edge,
    },
    Work {
        name: "workers",
        about: "sidecar, gateways and edge with two workers, compared with one",
        tools: &[],
        run: gateway::run_workers,
    },
    Work {
        name: "policies",
        about: "what access rules, logs and traces add to a request through two sidecars",
        tools: &[],
        run: gateway::run_policies,
    },
    Work {
        name: "broker",
        about: "writes to a group of three on one core and one disk, compared with etcd",
        tools: broker::TOOLS,
        run: broker::run,
    },
    Work {
        name: "scale",
        about: "250 clusters, 10,000 services and 250,000 endpoints, of which 325 change each second",
        tools: &[],
        run: scale::run,
    },
    Work {
        name: "mesh",
        about: "10,000 sidecars in the pods of a cluster, of which 1,000 restart",
        tools: &[],
        run: mesh::run,
    },
    Work {
        name: "node-mode",
        about: "50 running pods of a real node join the mesh; their proxies compared with a sidecar",
        tools: &[],
        run: node_mode::run,
    },
    Work {
        name: "start",
        about: "start time of each role",
        tools: &[],
        run: start::run,
    },
    Work {
        name: "size",
        about: "size of the program that `make dist` builds",
        tools: &[],
        run: size::run,
    },
];

#[derive(Debug, Parser)]
#[command(about = "Measures Tombolo and comparable programs with the same work in the same run")]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the benchmarks
    List,
    /// Measure, print the table and write `report.json`; fails if a row is worse than its stored value
    Run(RunArgs),
    /// Print the most expensive functions under a load; needs perf
    Profile { load: gateway::Load },
    /// Install missing programs
    Install { works: Vec<String> },
    /// Run an echo server, the lower limit for any DNS server
    #[command(hide = true)]
    Echo { listen: SocketAddr },
    /// Measure in the namespaces of the benchmark `network`
    #[command(hide = true)]
    NetworkLab(lab::Args),
    /// The same for `link`
    #[command(hide = true)]
    LinkLab(lab::Args),
    /// The same for `failover`
    #[command(hide = true)]
    FailoverLab(lab::Args),
    /// Run a plain relay, the lower limit for any gateway
    #[command(hide = true)]
    Relay { listen: SocketAddr, target: SocketAddr },
}

#[derive(Debug, clap::Args)]
struct RunArgs {
    /// Names of the benchmarks; default: all
    works: Vec<String>,
    /// Only check that everything can be measured; the figures are not meaningful
    #[arg(long)]
    smoke: bool,
    /// Store the measured rows in tests/bench/baseline.json, even if they are worse
    #[arg(long, conflicts_with = "smoke")]
    record: bool,
    /// Folder for the report and the programs' logs
    #[arg(long, default_value = "target/bench")]
    out: PathBuf,
}

fn main() -> Result<()> {
    match Args::parse().command {
        Command::List => {
            for work in WORKS {
                println!("{:<10} {}", work.name, work.about);
            }
            Ok(())
        }
        Command::Run(args) => run(&args),
        Command::Profile { load } => {
            gateway::profile(&Bed::prepare(&repository().join("target/profile"))?, load)
        }
        Command::Install { works } => {
            let works = chosen(&works)?;
            if works.iter().any(|work| work.name == "node-mode") {
                node_mode::prepare()?;
            }
            tools::install(&needed(&works))
        }
        Command::NetworkLab(args) => lab::as_child(&args, network::measure),
        Command::LinkLab(args) => lab::as_child(&args, link::measure),
        Command::FailoverLab(args) => lab::as_child(&args, failover::measure),
        Command::Echo { listen } => dns::echo(listen),
        Command::Relay { listen, target } => gateway::relay(listen, target),
    }
}

fn run(args: &RunArgs) -> Result<()> {
    let works = chosen(&args.works)?;
    tools::check(&needed(&works))?;

    let baseline_path = repository().join(baseline::PATH);
    let mut baseline = Baseline::read(&baseline_path)?;

    let effort = if args.smoke { Effort::SMOKE } else { Effort::FULL };
    let out = repository().join(&args.out);
    let bed = Bed::prepare(&out)?;
    let mut report = Report::begin(args.smoke)?;

    let mut measure = |work: &Work| {
        let rows = (work.run)(&bed, &effort)?;
        report.add(work.name, &rows, &baseline);

        if args.record {
            baseline.record(work.name, &rows)?;
            baseline.write(&baseline_path)?;
        }
        anyhow::Ok(())
    };

    let mut failed = Ok(());
    for work in works {
        eprintln!("measuring {}: {}", work.name, work.about);

        // The other benchmarks still run.
        if let Err(error) = measure(work) {
            eprintln!("{}: {error:#}", work.name);
            failed = failed.and(Err(error.context(format!("measuring {}", work.name))));
        }
    }

    println!("{}", report.table());
    report.write(&out)?;
    failed?;

    let regressions = report.regressions();
    ensure!(
        args.record || regressions.is_empty(),
        "these rows are worse than in {}:\n  {}",
        baseline::PATH,
        regressions.join("\n  ")
    );
    Ok(())
}

fn chosen(names: &[String]) -> Result<Vec<&'static Work>> {
    if names.is_empty() {
        return Ok(WORKS.iter().collect());
    }
    let named = |name: &String| {
        let found = WORKS.iter().find(|work| work.name == name);
        found.with_context(|| format!("no benchmark `{name}`; see `list`"))
    };
    names.iter().map(named).collect()
}

fn needed(works: &[&'static Work]) -> Vec<&'static Tool> {
    works.iter().flat_map(|work| work.tools).collect()
}
