//! HTTP and gRPC requests through sidecars. Each proxy matches a route by path and header, adds a header, counts, and keeps
//! connections to the backend.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;

use super::load::{self, Seen};
use super::tombolo::Clusterset;
use super::{BACKEND, CLIENTS, Field, IDLE, Turn, grpc, peers, proxies, serving};
use crate::bed::{Bed, Effort, SERVER_CORE};
use crate::process::spent;
use crate::row::{Goal, Row};

/// Clients that ask for large answers.
pub(super) const DOWNLOADERS: usize = 8;

/// With their pauses, so many clients send about 1,000 requests a second.
const PACED_CLIENTS: usize = 16;

/// Measures sidecars in one cluster.
pub(crate) fn run(bed: &Bed, effort: &Effort) -> Result<Vec<Row>> {
    let runtime = serving()?;
    let clusterset = Clusterset::start(bed)?;
    // The peers use the certificates that the gateways get at their start.
    drop(clusterset.gateways(bed, SERVER_CORE)?);
    let mut one = [
        clusterset.sidecar(bed, "backend")?,
        proxies::envoy(bed)?,
        proxies::haproxy(bed)?,
        peers::one_relay(bed, BACKEND)?,
    ];
    let mut rows = one_proxy(Field::new(&mut one, &runtime, effort))?;
    drop(one);
    let mut two = [
        clusterset.sidecars(bed)?,
        proxies::envoys_with_mtls(bed, &clusterset)?,
        proxies::haproxies_with_mtls(bed, &clusterset)?,
    ];
    rows.extend(two_proxies(Field::new(&mut two, &runtime, effort))?);
    drop(two);
    let mut calls = [
        clusterset.sidecar(bed, "grpc")?,
        proxies::envoy_for_grpc(bed)?,
        proxies::haproxy_for_grpc(bed)?,
    ];
    let figure = "one proxy, gRPC: CPU per request";
    rows.push(cpu_row(
        &mut Field::new(&mut calls, &runtime, effort),
        figure,
        0.95,
        CLIENTS,
        grpc::calls,
    )?);
    Ok(rows)
}

/// Measures requests between two clusters.
pub(crate) fn run_clusters(bed: &Bed, effort: &Effort) -> Result<Vec<Row>> {
    let runtime = serving()?;

    let clusterset = Clusterset::start(bed)?;
    let mut far = [
        clusterset.sidecars_in_two_clusters(bed)?,
        proxies::haproxies_in_two_clusters(bed, &clusterset)?,
    ];
    let mut rows = two_clusters(Field::new(&mut far, &runtime, effort))?;
    drop(far);

    let mut unmeshed = [
        clusterset.gateways_for_requests(bed, &runtime)?,
        proxies::haproxies_with_mtls(bed, &clusterset)?,
    ];
    let figure = "two gateways that balance requests, no sidecars: CPU per request";
    let mut field = Field::new(&mut unmeshed, &runtime, effort);
    rows.push(cpu_row(&mut field, figure, 1.0, CLIENTS, load::calls)?);
    drop((unmeshed, clusterset));

    let clusterset = Clusterset::start_on_shared_network(bed)?;
    let mut direct = [
        clusterset.sidecars_in_two_clusters(bed)?,
        proxies::envoys_with_mtls(bed, &clusterset)?,
        proxies::haproxies_with_mtls(bed, &clusterset)?,
    ];
    let figure = "two sidecars in two clusters on a flat network: CPU per request";
    rows.push(cpu_row(
        &mut Field::new(&mut direct, &runtime, effort),
        figure,
        0.85,
        CLIENTS,
        load::calls,
    )?);
    Ok(rows)
}

/// The CPU per request under `load`. The goal is a part of HAProxy's.
fn cpu_row<F: Future<Output = Result<Seen>>>(
    field: &mut Field<'_>,
    figure: &str,
    goal: f64,
    clients: usize,
    load: impl Fn(SocketAddr, usize, Duration) -> F,
) -> Result<Row> {
    let runtime = field.runtime;
    let cpu = field.measure(|contender, effort| {
        let before = contender.thread_times()?;
        let seen = runtime.block_on(load(contender.entry, clients, effort.turn))?;
        Ok(spent(&before, &contender.thread_times()?).as_secs_f64() * 1e6 / seen.count() as f64)
    })?;
    Ok(field.row(figure, "µs", Goal::at_most(goal, "HAProxy"), &cpu, |us| *us))
}

fn one_proxy(mut field: Field<'_>) -> Result<Vec<Row>> {
    let memory = field.memory(IDLE)?;
    let cpu = cpu_row(
        &mut field,
        "one proxy, HTTP/1.1: CPU per request",
        0.9,
        CLIENTS,
        load::calls,
    )?;
    Ok(vec![
        field.row(
            "memory with 100 services",
            "MiB",
            Goal::no_more_than(8.0),
            &memory.idle,
            |mib| *mib,
        ),
        field.row(
            "memory of an idle connection",
            "KiB",
            Goal::no_more_than(6.0),
            &memory.per_flow,
            |kib| *kib,
        ),
        cpu,
    ])
}

fn two_proxies(mut field: Field<'_>) -> Result<Vec<Row>> {
    let runtime = field.runtime;
    let busy = field.measure(|contender, effort| Turn::take(contender, runtime, CLIENTS, effort))?;
    let alone = field.measure(|contender, effort| Turn::take(contender, runtime, 1, effort))?;
    let figure = "two proxies with mTLS: CPU per request";
    Ok(vec![
        field.row(figure, "µs", Goal::at_most(0.85, "HAProxy"), &busy, |turn| {
            turn.cpu_us
        }),
        cpu_row(
            &mut field,
            "the same with 64 addresses of callers",
            0.85,
            CLIENTS,
            load::calls_from_many_addresses,
        )?,
        Row {
            goal: Goal::at_most(0.7, "Envoy"),
            ..cpu_row(
                &mut field,
                "the same with responses of 1 MiB",
                0.7,
                DOWNLOADERS,
                load::large_calls,
            )?
        },
        field.row(
            "two proxies with mTLS: requests a second, 64 clients",
            "",
            Goal::at_least(4.5, "Envoy"),
            &busy,
            |turn| turn.seen.per_second(),
        ),
        field.row(
            "two proxies with mTLS: p50, one client",
            "µs",
            Goal::at_most(0.35, "Envoy"),
            &alone,
            |turn| turn.seen.wait_us(0.5),
        ),
    ])
}

/// Each contender has two gateways too.
fn two_clusters(mut field: Field<'_>) -> Result<Vec<Row>> {
    let busy = "two sidecars and two gateways: CPU per request";
    let paced = "the same at 1,000 requests a second";
    let large = "the same with responses of 1 MiB, in two clusters";

    Ok(vec![
        cpu_row(&mut field, busy, 0.95, CLIENTS, load::calls)?,
        cpu_row(&mut field, paced, 0.9, PACED_CLIENTS, load::paced_calls)?,
        cpu_row(&mut field, large, 0.9, DOWNLOADERS, load::large_calls)?,
    ])
}
