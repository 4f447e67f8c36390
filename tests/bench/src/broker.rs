//! Writes to a group of three on one core and one disk: Tombolo's brokers and etcd. Both sync their log before they
//! acknowledge a write.

mod etcd;
mod group;
mod tombolo;
mod watching;

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

pub(crate) use self::group::Group;
use self::group::Writer;
pub(crate) use self::tombolo::start as start_brokers;
use crate::bed::{Bed, Effort};
use crate::row::{Goal, Peer, Row};
use crate::samples::in_turns;
use crate::tools::Tool;

/// Other programs that are needed.
pub(crate) const TOOLS: &[Tool] = &[etcd::ETCD];

/// Concurrent clients. Each waits for its own acknowledgement.
const WRITERS: u32 = 64;

/// Connections that the clients share.
const CONNECTIONS: u32 = 8;

/// Results of one measurement of a group.
struct Turn {
    /// Median write of a single client, µs.
    alone_p50_us: f64,
    per_second: f64,
    cpu_us: f64,
    /// Time from the kill of the leader to the next acknowledged write, ms.
    without_leader_ms: f64,
    /// Time from a write until a watcher has it, ms.
    watch_p99_ms: f64,
    memory_mib: f64,
}

/// Measures both groups.
pub(crate) fn run(bed: &Bed, effort: &Effort) -> Result<Vec<Row>> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    let mut groups = [
        runtime.block_on(tombolo::start(bed))?,
        runtime.block_on(etcd::start(bed))?,
    ];
    let taken = in_turns(&mut groups, effort.rounds, |group| turn(group, effort, &runtime))?;
    let row = |figure: &str, unit, goal, of: fn(&Turn) -> f64| {
        let samples = |turns: &Vec<Turn>| turns.iter().map(of).collect();
        Row {
            peers: vec![Peer {
                name: "etcd",
                samples: samples(&taken[1]),
            }],
            goal,
            ..Row::new(figure, unit, samples(&taken[0]))
        }
    };
    Ok(vec![
        row(
            "one writer: median write",
            "µs",
            Goal::at_most(0.8, "etcd"),
            |turn| turn.alone_p50_us,
        ),
        row(
            "64 writers: writes a second",
            "",
            Goal::at_least(1.5, "etcd"),
            |turn| turn.per_second,
        ),
        row(
            "64 writers: CPU per write",
            "µs",
            Goal::at_most(0.6, "etcd"),
            |turn| turn.cpu_us,
        ),
        row(
            "100 watchers: p99 from a write until they have it",
            "ms",
            Goal::at_most(0.5, "etcd"),
            |turn| turn.watch_p99_ms,
        ),
        row(
            "leader killed: until the next write",
            "ms",
            Goal::at_most(0.6, "etcd"),
            |turn| turn.without_leader_ms,
        ),
        row(
            "memory of all three, after these writes",
            "MiB",
            Goal::at_most(0.3, "etcd"),
            |turn| turn.memory_mib,
        ),
    ])
}

fn turn(group: &mut Group, effort: &Effort, runtime: &Runtime) -> Result<Turn> {
    let leader = runtime.block_on(group.leader())?;
    let writer = runtime.block_on(group.writer(leader))?;
    let mut alone = runtime.block_on(write_on(writer, effort.turn))?;
    alone.sort_unstable();
    let mut latencies = runtime.block_on(watching::watch_latencies(
        group,
        runtime.block_on(group.writer(leader))?,
        effort.turn,
    ))?;
    latencies.sort_unstable();
    let before = group.cpu()?;
    let begun = Instant::now();
    let written = runtime.block_on(write_together(group, leader, effort.turn))?;
    let took = begun.elapsed();
    let cpu = group.cpu()? - before;
    let memory_mib = group.memory_mib()?;
    let without_leader = runtime.block_on(group.kill_leader(leader))?;
    Ok(Turn {
        alone_p50_us: alone
            .get(alone.len() / 2)
            .context("no write was acknowledged")?
            .as_secs_f64()
            * 1e6,
        per_second: written as f64 / took.as_secs_f64(),
        cpu_us: cpu.as_secs_f64() * 1e6 / written as f64,
        without_leader_ms: without_leader.as_secs_f64() * 1e3,
        watch_p99_ms: latencies
            .get(latencies.len() * 99 / 100)
            .context("no watcher received a write")?
            .as_secs_f64()
            * 1e3,
        memory_mib,
    })
}

/// Writes sequentially for `time`. Returns the duration of each write.
async fn write_on(mut writer: Writer, time: Duration) -> Result<Vec<Duration>> {
    let begun = Instant::now();
    let mut took = Vec::new();
    while begun.elapsed() < time {
        let sent = Instant::now();
        writer.write(took.len() as u32).await?;
        took.push(sent.elapsed());
    }
    Ok(took)
}

/// Writes with [`WRITERS`] concurrent clients. Returns the number of writes.
async fn write_together(group: &Group, leader: usize, time: Duration) -> Result<usize> {
    let mut writers = JoinSet::new();
    for _ in 0..CONNECTIONS {
        let connected = group.writer(leader).await?;
        for _ in 0..WRITERS / CONNECTIONS {
            writers.spawn(write_on(connected.clone(), time));
        }
    }
    let mut written = 0;
    while let Some(ended) = writers.join_next().await {
        written += ended??.len();
    }
    Ok(written)
}
