//! DNS queries on one core: Tombolo with its agent's snapshot, and NSD, Knot, BIND and CoreDNS with a zone file with
//! the same records. An echo server shows the cost of the kernel alone.

mod changes;
mod floor;
mod load;
mod names;
mod servers;
mod tcp;

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Result;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tombolo_clusterset::Snapshot;
use tombolo_wire::local::AGENT_SOCKET;

pub(crate) use self::floor::echo;
use self::load::{Load, LoadResult};
use self::names::{Names, Question};
use self::servers::{Kind, Server};
use crate::bed::{Bed, Effort};
use crate::curve::Curve;
use crate::row::{Goal, Peer, Row};
use crate::samples::in_turns;
use crate::tools::Tool;
use tombolo_lab::simulated_agent;

/// Other programs that are needed.
pub(crate) const TOOLS: &[Tool] = &[
    servers::NSD,
    servers::KNOT,
    servers::BIND,
    servers::COREDNS,
    tcp::DNSPERF,
];

/// Tombolo is the first, the echo server the last.
const KINDS: [Kind; 6] = [
    Kind::Tombolo,
    Kind::Nsd,
    Kind::Knot,
    Kind::Bind,
    Kind::CoreDns,
    Kind::Floor,
];

/// A rate at which no server is busy, so that latencies do not include queueing.
const LOW_RATE: u32 = 10_000;

/// Number of names: the largest supported clusterset, and ten times as many.
const SIZES: [u32; 2] = [10_000, 100_000];

/// A small number of names, to measure how costs grow.
const SMALL: u32 = 1_000;

/// Runs all DNS measurements.
pub(crate) fn run(bed: &Bed, effort: &Effort) -> Result<Vec<Row>> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    let small = Site::prepare(Names { count: SMALL }, &[Kind::Tombolo], bed, &runtime)?;
    let mut grown = vec![small.cost(effort)?];
    drop(small);
    let mut rows = Vec::new();
    for count in SIZES {
        let mut site = Site::prepare(Names { count }, &KINDS, bed, &runtime)?;
        grown.push(site.cost(effort)?);
        rows.extend(site.over_udp(effort)?);
        rows.push(changes::row(&mut site, effort, &runtime)?);
        if count == SIZES[0] {
            rows.extend(site.with_edns(effort)?);
            rows.extend(tcp::rows(&mut site, effort)?);
        }
    }
    let curve = |cost, unit, of: fn(&Cost) -> f64| {
        let points = grown.iter().map(|cost| (cost.names, of(cost))).collect();
        let size = "names";
        Curve {
            cost,
            unit,
            size,
            points,
        }
        .row()
    };
    rows.extend([
        curve("CPU of a query for every name", "µs", |cost| cost.cpu_us),
        curve("memory", "MiB", |cost| cost.memory_mib),
    ]);
    Ok(rows)
}

/// Tombolo's cost for a number of names.
struct Cost {
    names: f64,
    /// CPU time of one query for each name.
    cpu_us: f64,
    memory_mib: f64,
}

/// All servers with the same names. Tombolo is the first, the echo server the last.
struct Site {
    names: Names,
    folder: PathBuf,
    snapshots: watch::Sender<Option<Arc<Snapshot>>>,
    servers: Vec<Server>,
}

/// Results of one measurement of a server.
struct Turn {
    saturated: LoadResult,
    /// CPU time per correct answer, µs.
    cpu_us: f64,
    at_low_rate: LoadResult,
    memory_mib: f64,
}

impl Site {
    fn prepare(names: Names, kinds: &[Kind], bed: &Bed, runtime: &Runtime) -> Result<Site> {
        let folder = bed.folder(&format!("dns-{}", names.count))?;
        fs::write(folder.join("zone"), names.zone_file())?;
        let (snapshots, newest) = watch::channel(Some(Arc::new(names.snapshot()?)));
        runtime.block_on(simulated_agent::serve(
            &folder.join(AGENT_SOCKET),
            newest,
            None,
            Arc::default(),
        ))?;
        let questions = names.questions(false);
        let start = |kind: &Kind| kind.start(bed, &folder, &questions);
        Ok(Site {
            names,
            snapshots,
            servers: kinds.iter().map(start).collect::<Result<_>>()?,
            folder,
        })
    }

    fn cost(&self, effort: &Effort) -> Result<Cost> {
        let ours = &self.servers[0];
        let names = f64::from(self.names.count);
        let (_, cpu_us) = saturate(ours, &self.names.questions(false), effort)?;
        Ok(Cost {
            names,
            cpu_us: cpu_us * names,
            memory_mib: ours.process.memory_mib()?,
        })
    }

    fn over_udp(&mut self, effort: &Effort) -> Result<Vec<Row>> {
        let questions = self.names.questions(false);
        let taken = in_turns(&mut self.servers, effort.rounds, |server| {
            turn(server, &questions, effort)
        })?;
        let row = |figure, unit, goal, of: fn(&Turn) -> f64| self.row(figure, unit, goal, &taken, of);
        Ok(vec![
            row("CPU per query", "µs", Goal::at_most(0.87, "Knot"), |turn| {
                turn.cpu_us
            }),
            row("queries a second", "", Goal::at_least(0.95, "echo"), |turn| {
                turn.saturated.per_second()
            }),
            row(
                "queries a second compared with CoreDNS",
                "",
                Goal::at_least(10.0, "CoreDNS"),
                |turn| turn.saturated.per_second(),
            ),
            row(
                "p99 at 10,000 a second",
                "µs",
                Goal::at_most(1.0, "Knot"),
                |turn| turn.at_low_rate.p99_us(),
            ),
            row("lost at 10,000 a second", "", Goal::no_more_than(0.0), |turn| {
                turn.at_low_rate.lost as f64
            }),
            row("memory", "MiB", None, |turn| turn.memory_mib),
        ])
    }

    fn with_edns(&mut self, effort: &Effort) -> Result<Vec<Row>> {
        let questions = self.names.questions(true);
        let taken = in_turns(&mut self.servers, effort.rounds, |server| {
            saturate(server, &questions, effort)
        })?;
        Ok(vec![
            self.row("CPU per query with EDNS", "µs", None, &taken, |(_, cpu_us)| {
                *cpu_us
            }),
            self.row(
                "queries a second with EDNS",
                "",
                Goal::at_least(1.0, "Knot"),
                &taken,
                |(asked, _)| asked.per_second(),
            ),
        ])
    }

    /// The number of names as text.
    fn size(&self) -> String {
        format!("{},000 names", self.names.count / 1_000)
    }

    /// A row with one figure of all servers. `taken` may omit the echo server, which only supports UDP.
    fn row<T>(
        &self,
        figure: &str,
        unit: &'static str,
        goal: Option<Goal>,
        taken: &[Vec<T>],
        of: impl Fn(&T) -> f64,
    ) -> Row {
        let samples = |turns: &Vec<T>| turns.iter().map(&of).collect();
        let mut measured = self.servers.iter().zip(taken).map(|(server, turns)| Peer {
            name: server.kind.name(),
            samples: samples(turns),
        });
        let ours = measured.next().map(|ours| ours.samples).unwrap_or_default();
        Row {
            peers: measured.collect(),
            goal,
            ..Row::new(format!("{figure}, {}", self.size()), unit, ours)
        }
    }
}

fn turn(server: &mut Server, questions: &[Question], effort: &Effort) -> Result<Turn> {
    let (saturated, cpu_us) = saturate(server, questions, effort)?;
    let mut load = Load::new(server.address, questions, server.kind == Kind::Floor)?;
    Ok(Turn {
        saturated,
        cpu_us,
        // Twice as long, because a disturbance of one percent of the time determines the p99.
        at_low_rate: load.at_rate(LOW_RATE, 2 * effort.turn)?,
        memory_mib: server.process.memory_mib()?,
    })
}

/// Sends as many queries as possible. Returns the answers and the CPU time per answer in µs.
fn saturate(server: &Server, questions: &[Question], effort: &Effort) -> Result<(LoadResult, f64)> {
    let mut load = Load::new(server.address, questions, server.kind == Kind::Floor)?;
    let before = server.process.cpu()?;
    let asked = load.saturate(effort.turn)?;
    let cpu = server.process.cpu()? - before;
    let cpu_us = cpu.as_secs_f64() * 1e6 / asked.answered as f64;
    Ok((asked, cpu_us))
}
