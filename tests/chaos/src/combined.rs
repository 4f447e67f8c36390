//! Several faults at once, under the calls and clients that users have. The test asserts no times.
//!
//! The link is lossy. Then the broker is killed, the primary's pods stop while they stay ready, and the standby sheds
//! 30 % of its calls. Each kind of client must reach the standby, with and without a sidecar, and see its answers.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use tokio::time::Instant;
use tombolo_lab::client::{Call, Caller, Client, ClientKind, Load, Mix, Outcome};
use tombolo_lab::fleet::Role;
use tombolo_lab::server::{Behaviour, Share};
use tombolo_lab::wait::{SETTLE_LIMIT, until};
use tombolo_lab::wide_area::{AKS, BROKERS, EKS, Link, Node};
use tombolo_lab::{Cluster, Clusterset, Lab, Port, Protocol, Service};

const PRIMARY: Node = AKS;
const STANDBY: Node = EKS;

/// Each port is also the name of its service.
const PORTS: [Port; 2] = [
    Port::new("http", 9000, Protocol::Http),
    Port::new("grpc", 9001, Protocol::Http),
];

/// Only cancelled calls have a deadline, so a slow machine fails no call.
const MIX: Mix = Mix {
    deadline: None,
    ..Mix::USERS
};

/// The calls a second of each client.
const RATE: f64 = 10.0;

/// So many calls in a row show where the calls of a client go.
const RUN: usize = 30;

/// Runs the test in `lab`, which is not started yet. Returns a summary.
pub async fn run(lab: &mut Lab) -> Result<String> {
    let services = PORTS.map(|port| Service::new(port.name, port, 2));
    let primary = Cluster::new(PRIMARY)
        .with(Role::Sidecar)
        .exporting(services.clone());
    let standby = Cluster::new(STANDBY).exporting(services);
    lab.start(Clusterset {
        links: vec![(PRIMARY, STANDBY, Link::clean(20).with_loss(0.01))],
        ..Clusterset::of([primary, standby])
    })
    .await?;

    let clients = start_clients(lab).await?;
    until_answered(&clients, PRIMARY, &[Outcome::Served]).await?;

    lab.fleet.kill((BROKERS[0], Role::Broker)).await?;
    for port in PORTS {
        lab.server(STANDBY, port.name)
            .behave(Behaviour::failing(Share::Random(0.3), 429));
        lab.server(PRIMARY, port.name).stop();
    }
    until_answered(&clients, STANDBY, &[Outcome::Served, Outcome::Failed(429)]).await?;

    let calls = try_join_all(clients.into_iter().map(|(_, client)| client.stop()))
        .await?
        .concat();
    check_visits(lab, &calls)?;
    lab.check_processes(&[])?;

    let served = [PRIMARY, STANDBY].map(|node| calls.iter().filter(|call| call.is_served_by(node)).count());
    Ok(format!(
        "of {} calls, primary and standby have served {served:?}",
        calls.len()
    ))
}

/// Returns each client with its name. Those with a sidecar are a closed loop.
async fn start_clients(lab: &Lab) -> Result<Vec<(String, Client)>> {
    let mut clients = Vec::new();

    for kind in [ClientKind::NewConnections, ClientKind::Pool, ClientKind::Grpc] {
        for has_sidecar in [false, true] {
            let service = if kind == ClientKind::Grpc { "grpc" } else { "http" };
            let caller = Caller {
                node: PRIMARY,
                address: lab.address(PRIMARY, service, has_sidecar).await?,
                kind,
            };

            let load = Load::random(RATE, MIX, clients.len() as u64);
            let load = if has_sidecar { load.closed(4) } else { load };
            clients.push((
                format!("{kind:?}, sidecar: {has_sidecar}"),
                Client::start(caller, load)?,
            ));
        }
    }
    Ok(clients)
}

/// Waits until `server` has answered a run of new calls of each client, with exactly these outcomes.
async fn until_answered(clients: &[(String, Client)], server: Node, expected: &[Outcome]) -> Result<()> {
    let since = Instant::now();

    for (name, client) in clients {
        let is_answered = async || {
            let mut calls = client.calls();
            calls.retain(|call| call.began > since && call.request.deadline.is_none());
            ensure!(calls.len() >= RUN, "only {} calls have ended", calls.len());

            let seen = BTreeSet::from_iter(
                calls
                    .iter()
                    .rev()
                    .take(RUN)
                    .map(|call| (call.server, &call.outcome)),
            );
            ensure!(
                seen == expected.iter().map(|outcome| (Some(server), outcome)).collect(),
                "{seen:?}"
            );
            Ok(())
        };
        until(
            &format!("{} answers {name}", server.name),
            SETTLE_LIMIT,
            is_answered,
        )
        .await?;
    }
    Ok(())
}

/// A call that the standby has shed must not be repeated, and its client must know who has answered.
fn check_visits(lab: &Lab, calls: &[Call]) -> Result<()> {
    let visits = PORTS.map(|port| lab.server(STANDBY, port.name).visits()).concat();

    for call in calls.iter().filter(|call| call.server == Some(STANDBY)) {
        let count = visits.iter().filter(|visit| visit.call == call.id).count();
        ensure!(count == 1, "the standby has got {call:?} {count} times");
    }
    Ok(())
}
