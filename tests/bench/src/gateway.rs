//! Connections carried: client → near gateway → far gateway → backend, both gateways on one core and the load on the other,
//! beside Envoy and HAProxy with mTLS between them and a pair of relays without; and requests through sidecars, beside the same
//! programs as HTTP proxies.
//!
//! ```text
//! load ─▶ contenders (tombolo, peers, relay) ─▶ backend; content says what is asked and answered, and load checks it
//! ```

mod backend;
mod contender;
mod content;
mod edge;
mod grpc;
mod load;
mod peers;
mod policies;
mod profile;
mod proxies;
mod relay;
mod requests;
mod tombolo;
mod workers;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use anyhow::Result;
use tokio::runtime::{Builder, Runtime};

use self::contender::Contender;
use self::load::Seen;
use crate::bed::{Bed, Effort, LOAD_CORE, SERVER_CORE};
use crate::curve::Curve;
use crate::row::{Goal, Peer, Row};
use crate::samples::{Samples, in_turns};
use crate::tools::Tool;

pub(crate) use self::edge::run as run_edge;
pub(crate) use self::peers::{ENVOY, HAPROXY};
pub(crate) use self::policies::run as run_policies;
pub(crate) use self::profile::{Load, profile};
pub(crate) use self::relay::relay;
pub(crate) use self::requests::{run as run_sidecar, run_clusters};
pub(crate) use self::tombolo::Clusterset;
pub(crate) use self::workers::run as run_workers;

/// Programs besides Tombolo.
pub(crate) const TOOLS: &[Tool] = &[ENVOY, HAPROXY];

/// Where the backend listens, over TCP and UDP.
const BACKEND: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 22, 1, 1)), 8080);

/// Where the sidecar in front of the backend listens.
const GUARDED: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 22, 1, 2)), 8080);

/// Where the gRPC server listens.
const GRPC: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 22, 1, 1)), 8081);

/// Clients of a busy service that keep their connections.
const CLIENTS: usize = 64;

/// Clients that connect again and again.
const NEWCOMERS: usize = 32;

/// Clients that keep their connections, to see how costs grow.
const GROWING: [usize; 3] = [16, 128, 1_024];

/// Connections that wait.
const IDLE: usize = 1000;

/// Measures the gateways.
pub(crate) fn run(bed: &Bed, effort: &Effort) -> Result<Vec<Row>> {
    let runtime = serving()?;
    let clusterset = Clusterset::start(bed)?;
    let mut pairs = [
        clusterset.gateways(bed, SERVER_CORE)?,
        peers::relays(bed)?,
        peers::envoy_tcp(bed, &clusterset)?,
        peers::envoy_http2(bed, &clusterset)?,
        peers::haproxy(bed, &clusterset)?,
    ];
    let mut field = Field::new(&mut pairs, &runtime, effort);
    let mut rows = field.idle()?;
    rows.extend(field.calls()?);
    rows.push(field.growth()?);
    rows.extend(field.connections()?);
    rows.extend(field.bulk()?);
    // The others carry no datagrams.
    let mut field = Field::new(&mut pairs[..2], &runtime, effort);
    rows.extend(field.datagrams()?);
    // Their addresses are needed again.
    drop(pairs);
    rows.push(second_core(&clusterset, bed, &runtime, effort)?);
    rows.extend(over_quic(&clusterset, bed, &runtime, effort)?);
    Ok(rows)
}

/// Requests and new connections with tunnels over QUIC.
fn over_quic(clusterset: &Clusterset, bed: &Bed, runtime: &Runtime, effort: &Effort) -> Result<[Row; 2]> {
    let mut pairs = [
        clusterset.gateways_over_quic(bed, SERVER_CORE)?,
        peers::haproxy(bed, clusterset)?,
    ];
    let mut field = Field::new(&mut pairs, runtime, effort);

    let calls =
        field.measure(|pair, effort| runtime.block_on(load::calls(pair.entry, CLIENTS, effort.turn)))?;
    let connections = field
        .measure(|pair, effort| runtime.block_on(load::connections(pair.entry, NEWCOMERS, effort.turn)))?;

    let row = |figure, taken| {
        field.row(
            figure,
            "",
            Goal::at_least(1.0, "HAProxy"),
            taken,
            Seen::per_second,
        )
    };
    Ok([
        row("QUIC: requests a second, 64 clients", &calls),
        row("QUIC: new connections a second", &connections),
    ])
}

/// What a second core gives: the load shares it.
fn second_core(clusterset: &Clusterset, bed: &Bed, runtime: &Runtime, effort: &Effort) -> Result<Row> {
    let both = format!("{SERVER_CORE},{LOAD_CORE}");
    let mut cores = [both, SERVER_CORE.to_string()];
    let taken = in_turns(&mut cores, effort.rounds, |cores| {
        let pair = clusterset.gateways(bed, &*cores)?;
        let seen = runtime.block_on(load::calls(pair.entry, CLIENTS, effort.turn))?;
        Ok(seen.per_second())
    })?;
    let mut samples = taken.into_iter().map(|turns| turns.into_iter().collect());
    let ours = samples.next().unwrap_or_default();
    Ok(Row {
        peers: vec![Peer {
            name: "one core",
            samples: samples.next().unwrap_or_default(),
        }],
        ..Row::new(
            "requests a second, 64 clients, gateways on the load's core too",
            "",
            ours,
        )
    })
}

/// A runtime with the backend in it: one thread for all load, on the core of this process.
fn serving() -> Result<Runtime> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(backend::start(BACKEND))?;
    runtime.block_on(grpc::serve(GRPC))?;
    Ok(runtime)
}

/// Memory of each contender in each round.
struct Memory {
    /// MiB before any traffic.
    idle: Vec<Vec<f64>>,
    /// MiB with flows that wait.
    held: Vec<Vec<f64>>,
    /// KiB that each flow adds.
    per_flow: Vec<Vec<f64>>,
}

/// Those who are measured, Tombolo first.
struct Field<'a> {
    contenders: &'a mut [Contender],
    runtime: &'a Runtime,
    effort: &'a Effort,
}

/// One contender's turn.
struct Turn {
    seen: Seen,
    /// µs of CPU for each answer, over all its processes.
    cpu_us: f64,
}

impl Turn {
    fn take(contender: &Contender, runtime: &Runtime, clients: usize, effort: &Effort) -> Result<Turn> {
        let before = contender.cpu()?;
        let seen = runtime.block_on(load::calls(contender.entry, clients, effort.turn))?;
        let cpu = contender.cpu()? - before;
        Ok(Turn {
            cpu_us: cpu.as_secs_f64() * 1e6 / seen.count() as f64,
            seen,
        })
    }
}

impl<'a> Field<'a> {
    fn new(contenders: &'a mut [Contender], runtime: &'a Runtime, effort: &'a Effort) -> Self {
        Self {
            contenders,
            runtime,
            effort,
        }
    }

    fn measure<T>(&mut self, mut take: impl FnMut(&Contender, &Effort) -> Result<T>) -> Result<Vec<Vec<T>>> {
        in_turns(self.contenders, self.effort.rounds, |contender| {
            take(contender, self.effort).map_err(|error| error.context(contender.name))
        })
    }

    fn row<T>(
        &self,
        figure: &str,
        unit: &'static str,
        goal: Option<Goal>,
        taken: &[Vec<T>],
        of: impl Fn(&T) -> f64,
    ) -> Row {
        let samples = |at: usize| taken[at].iter().map(&of).collect::<Samples>();
        let peers = (1..taken.len()).map(|at| Peer {
            name: self.contenders[at].name,
            samples: samples(at),
        });
        Row {
            peers: peers.collect(),
            goal,
            ..Row::new(figure, unit, samples(0))
        }
    }

    fn memory(&mut self, flows: usize) -> Result<Memory> {
        let runtime = self.runtime;
        let idle = self.measure(|contender, _| contender.memory_mib())?;
        let held = self.measure(|contender, _| {
            let _flows = runtime.block_on(load::hold(contender.entry, flows))?;
            contender.memory_mib()
        })?;
        // Not what a round adds: what an allocator has kept of the round before would hide it.
        let per_flow = |(held, idle): (&Vec<f64>, &Vec<f64>)| {
            let added = held.iter().zip(idle).map(|(held, idle)| held - idle);
            added.map(|mib| mib * 1024.0 / flows as f64).collect()
        };
        let per_flow = held.iter().zip(&idle).map(per_flow).collect();
        Ok(Memory { idle, held, per_flow })
    }

    /// Memory, before any traffic and with flows that wait.
    fn idle(&mut self) -> Result<Vec<Row>> {
        let Memory { idle, held, per_flow } = self.memory(IDLE)?;
        Ok(vec![
            self.row(
                "memory, idle",
                "MiB",
                Goal::at_most(0.15, "Envoy"),
                &idle,
                |mib| *mib,
            ),
            self.row("memory, 1,000 idle flows", "MiB", None, &held, |mib| *mib),
            self.row(
                "memory per idle flow",
                "KiB",
                Goal::no_more_than(16.0),
                &per_flow,
                |kib| *kib,
            ),
        ])
    }

    /// Requests over connections that stay.
    fn calls(&mut self) -> Result<Vec<Row>> {
        let runtime = self.runtime;
        let busy = self.measure(|contender, effort| Turn::take(contender, runtime, CLIENTS, effort))?;
        let alone = self.measure(|contender, effort| Turn::take(contender, runtime, 1, effort))?;
        Ok(vec![
            self.row(
                "requests a second, 64 clients",
                "",
                Goal::at_least(1.6, "Envoy"),
                &busy,
                |turn| turn.seen.per_second(),
            ),
            self.row(
                "p99, 64 clients",
                "µs",
                Goal::at_most(0.15, "Envoy"),
                &busy,
                |turn| turn.seen.wait_us(0.99),
            ),
            self.row(
                "CPU per request, 64 clients",
                "µs",
                Goal::at_most(0.45, "HAProxy"),
                &busy,
                |turn| turn.cpu_us,
            ),
            self.row(
                "p50, one client",
                "µs",
                Goal::at_most(1.4, "relays"),
                &alone,
                |turn| turn.seen.wait_us(0.5),
            ),
        ])
    }

    /// What a request on each of ever more flows costs Tombolo.
    fn growth(&mut self) -> Result<Row> {
        let ours = &self.contenders[0];
        let runtime = self.runtime;
        // So long that the beginning of the flows weighs little.
        let effort = &Effort {
            turn: 4 * self.effort.turn,
            ..*self.effort
        };
        let cost = |flows: usize| {
            let turn = Turn::take(ours, runtime, flows, effort)?;
            Ok((flows as f64, turn.cpu_us * flows as f64))
        };
        Ok(Curve {
            cost: "CPU of a request on every flow",
            unit: "µs",
            size: "flows",
            points: GROWING.into_iter().map(cost).collect::<Result<_>>()?,
        }
        .row())
    }

    /// Connections that come and go.
    fn connections(&mut self) -> Result<Vec<Row>> {
        let runtime = self.runtime;
        let taken = self.measure(|contender, effort| {
            runtime.block_on(load::connections(contender.entry, NEWCOMERS, effort.turn))
        })?;
        let goal = Goal::at_least(6.0, "Envoy");
        let row = self.row("new connections a second", "", goal, &taken, Seen::per_second);
        Ok(vec![row])
    }

    /// Long answers.
    fn bulk(&mut self) -> Result<Vec<Row>> {
        let runtime = self.runtime;
        let goals = [(1, "bulk, 1 stream", 1.1), (8, "bulk, 8 streams", 1.2)];
        let rows = goals.map(|(streams, figure, factor)| {
            let taken = self.measure(|contender, effort| {
                runtime.block_on(load::bulk(contender.entry, streams, effort.turn))
            })?;
            Ok(self.row(
                figure,
                "Gbit/s",
                Goal::at_least(factor, "Envoy"),
                &taken,
                |gbits| *gbits,
            ))
        });
        rows.into_iter().collect()
    }

    /// Datagrams there and back.
    fn datagrams(&mut self) -> Result<Vec<Row>> {
        let runtime = self.runtime;
        let taken = self.measure(|contender, effort| {
            runtime.block_on(load::datagrams(contender.entry, CLIENTS, effort.turn))
        })?;
        let goal = Goal::at_least(0.5, "relays");
        Ok(vec![self.row(
            "datagrams a second, 64 flows",
            "",
            goal,
            &taken,
            Seen::per_second,
        )])
    }
}
