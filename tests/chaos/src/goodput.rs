//! Runs a scenario of `tombolo-goodput` with real processes, and compares the result with its simulation.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::future::{join_all, try_join_all};
use serde_json::json;
use tokio::time::{Instant, sleep_until};
use tombolo_goodput::calls::{self, Call};
use tombolo_goodput::scenario::{Failure, Family, HOME, Policy, RETRIES, Scenario, Way};
use tombolo_goodput::score::{EndedCall, Score};
use tombolo_goodput::simulation::{Placement, clients_of_proxy, simulate};
use tombolo_lab::client::{Caller, ClientKind, Load, Outcome, Request};
use tombolo_lab::fleet::Role;
use tombolo_lab::manifests::object;
use tombolo_lab::wait::{SETTLE_LIMIT, until};
use tombolo_lab::wide_area::CLUSTERS;
use tombolo_lab::{Cluster, Clusterset, Lab, Port, Protocol, Service};

const PORT: u16 = 9000;

/// Chance alone moves the goodput of so short a run. So the simulation runs so often, each time with other draws.
const SIMULATIONS: u64 = 20;

/// The real goodput may be so many points outside of their range.
const TOLERANCE: f64 = 5.0;

/// Runs `scenario` in `lab`, which is not started yet. Returns the figures.
///
/// # Errors
/// The real processes and the simulation disagree.
pub async fn run(lab: &mut Lab, scenario: &Scenario) -> Result<String> {
    let calls = calls::draw(scenario);
    start(lab, scenario).await?;

    let clusters = 0..scenario.pods.len();
    let servers = join_all(
        clusters
            .clone()
            .map(|cluster| lab.server(CLUSTERS[cluster], "web").follow(scenario, cluster)),
    );
    let clients = try_join_all(clusters.map(|origin| make_calls(lab, scenario, origin, &calls)));
    let (_, ended, scaled) = tokio::join!(servers, clients, change_readiness(lab, scenario));
    scaled?;

    let mut ended = ended?.concat();
    ended.sort_by(|one, other| one.at.total_cmp(&other.at));
    let real = Score::of(scenario, &ended);

    let goodput = |seed| {
        let scenario = &Scenario {
            seed,
            ..scenario.clone()
        };
        Score::of(scenario, &simulate(scenario, &calls, Placement::Product)).goodput
    };
    let simulated = Vec::from_iter((0..SIMULATIONS).map(goodput));
    let lowest = simulated.iter().copied().fold(100.0, f64::min);
    let highest = simulated.iter().copied().fold(0.0, f64::max);

    let figures = format!(
        "{:.1} % were served, and {lowest:.1} to {highest:.1} % in the simulation; {:.1} % left their cluster",
        real.goodput, real.remote
    );
    ensure!(
        (lowest - TOLERANCE..=highest + TOLERANCE).contains(&real.goodput),
        figures
    );
    ensure!(
        scenario.clients.way != Way::Database || real.remote == 0.0,
        "connections of a database have moved: {figures}"
    );
    Ok(figures)
}

/// Starts the clusters. Home begins without pods, so that a call shows the way to a standby.
async fn start(lab: &mut Lab, scenario: &Scenario) -> Result<()> {
    let cluster = |(at, pods): (usize, &usize)| {
        let service = web(scenario, if at == HOME { 0 } else { *pods });
        Cluster::new(CLUSTERS[at])
            .with(Role::Sidecar)
            .exporting([service])
    };
    lab.serve(CLUSTERS[HOME], &web(scenario, scenario.pods[HOME]))
        .await?;
    lab.start(Clusterset::of(scenario.pods.iter().enumerate().map(cluster)))
        .await?;
    apply_policy(lab, scenario.clients.policy)?;

    let caller = caller(lab, scenario, HOME).await?;
    let probe = Request::quick(Duration::from_secs_f64(scenario.deadline));

    for ready in [0, scenario.pods[HOME], scenario.ready_pods(HOME, 0.0).0] {
        scale_home(lab, scenario, (ready, ready))?;

        let is_served = async || {
            let calls = caller.call(Load::of([probe])).await?;
            let is_right =
                calls[0].outcome == Outcome::Served && calls[0].is_served_by(CLUSTERS[HOME]) == (ready > 0);
            ensure!(is_right, "{calls:?}");
            Ok(())
        };
        until("the right cluster answers", SETTLE_LIMIT, is_served).await?;
    }
    Ok(())
}

fn apply_policy(lab: &Lab, policy: Policy) -> Result<()> {
    let mut spec = match policy {
        Policy::None => return Ok(()),
        // The simulation has no pause between tries, and no budget.
        Policy::Retries => json!({
            "retries": { "attempts": RETRIES, "codes": [500, 503], "backoff": "1ms", "budget": { "minPerSecond": 1000 } }
        }),
        Policy::Ejection => json!({ "ejection": { "enabled": true } }),
    };

    spec["targetRefs"] = json!([{ "kind": "Service", "name": "web" }]);
    lab.layout.apply(
        CLUSTERS[HOME],
        "policy",
        &[object("mesh.tombolo.io/v1alpha1", "TrafficPolicy", "web", spec)],
    )
}

/// Changes the ready pods of home as `scenario` says, from now on.
async fn change_readiness(lab: &Lab, scenario: &Scenario) -> Result<()> {
    let start = Instant::now();

    for time in scenario.changes() {
        sleep_until(start + Duration::from_secs_f64(time)).await;
        scale_home(lab, scenario, scenario.ready_pods(HOME, time))?;
    }
    Ok(())
}

/// Makes the calls that begin in the cluster `origin`.
async fn make_calls(lab: &Lab, scenario: &Scenario, origin: usize, calls: &[Call]) -> Result<Vec<EndedCall>> {
    let requests = Vec::from_iter(
        calls
            .iter()
            .filter(|call| call.origin == origin)
            .map(Request::from),
    );
    let load = Load::of(requests).closed(clients_of_proxy(scenario, origin));
    let made = caller(lab, scenario, origin).await?.call(load).await?;

    let mut visits = Vec::new();
    for (cluster, node) in CLUSTERS.into_iter().enumerate().take(scenario.pods.len()) {
        visits.extend(
            lab.server(node, "web")
                .visits()
                .iter()
                .map(|visit| (visit.at, visit.call, cluster)),
        );
    }
    visits.sort_unstable();
    let last_cluster = BTreeMap::from_iter(visits.into_iter().map(|(_, call, cluster)| (call, cluster)));

    let answerable = made.iter().filter(|call| call.request.work.is_some());
    Ok(Vec::from_iter(answerable.map(|call| EndedCall {
        at: call.request.at.as_secs_f64(),
        origin,
        cluster: last_cluster.get(&call.id).copied().unwrap_or(origin),
        is_served: call.outcome == Outcome::Served,
    })))
}

async fn caller(lab: &Lab, scenario: &Scenario, origin: usize) -> Result<Caller> {
    let node = CLUSTERS[origin];
    let way = scenario.clients.way;

    // In the basic scenarios, the callers of a standby stay there. All its pods have one queue.
    let address = match scenario.family {
        Family::Basic if origin != HOME => (web(scenario, 1).pods[0], PORT).into(),
        _ => lab.address(node, "web", way == Way::Sidecar).await?,
    };
    let kind = match (way, scenario.failure) {
        (Way::NewConnections, Failure::None) => ClientKind::HalfClosing,
        (Way::NewConnections, _) => ClientKind::NewConnections,
        (Way::Channel, _) => ClientKind::Grpc,
        (Way::Sidecar | Way::KeptConnections | Way::Database, _) => ClientKind::Pool,
    };
    Ok(Caller { node, address, kind })
}

fn scale_home(lab: &Lab, scenario: &Scenario, (ready, listed): (usize, usize)) -> Result<()> {
    let mut service = web(scenario, listed);
    service.unready = listed - ready;
    lab.layout.export(CLUSTERS[HOME], &service)
}

fn web(scenario: &Scenario, pods: usize) -> Service {
    let name = if scenario.clients.way == Way::Database {
        "tcp"
    } else {
        "http"
    };
    Service::new("web", Port::new(name, PORT, Protocol::Http), pods)
}
