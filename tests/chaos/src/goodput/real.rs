//! Runs a [`Plan`] with real processes.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, anyhow};
use tokio::time::sleep;
use tombolo_lab::client::{self, Caller, ClientKind, Load, Outcome, Request};
use tombolo_lab::fleet::Role;
use tombolo_lab::wait::{SETTLE_LIMIT, until};
use tombolo_lab::wide_area::{AKS, EKS, Node};
use tombolo_lab::{Cluster, Clusterset, Lab, Port, Protocol, Service};

use super::bounds::{self, Call};
use super::load::{Arrival, arrivals};
use super::plan::{FAILS_AT, Failure, PRIMARY, Plan, STANDBY, WORK, Way};
use super::simulated::without_other_clusters;

const NODES: [Node; 2] = [AKS, EKS];

/// The calls count for so long.
const COUNTED_FOR: f64 = 20.0;

/// Runs `plan` in `lab`, which is not started yet. Returns the figures.
///
/// # Errors
/// Names the bound that does not hold.
pub async fn run(lab: &mut Lab, plan: &Plan) -> Result<String> {
    let plan = &plan.with_one_caller();
    let arrivals = arrivals(plan, plan.settled_at() + COUNTED_FOR);
    start(lab, plan).await?;

    let behave = |time| {
        for cluster in [PRIMARY, STANDBY] {
            lab.server(NODES[cluster], "web")
                .behave(plan.behaviour(cluster, time));
        }
    };
    let failure = async {
        sleep(Duration::from_secs_f64(FAILS_AT)).await;
        behave(FAILS_AT);
        scale_primary(lab, plan, plan.pods_at(PRIMARY, FAILS_AT))
    };

    behave(0.0);
    let [of_primary, of_standby] = [PRIMARY, STANDBY].map(|from| counted_calls(lab, plan, from, &arrivals));
    let (of_primary, of_standby, ()) = tokio::try_join!(of_primary, of_standby, failure)?;

    let alone = without_other_clusters(plan, &arrivals);
    bounds::check(plan, &[of_primary, of_standby].concat(), &alone).map_err(|fault| anyhow!(fault))
}

/// Starts the clusters. The primary begins without pods, so that a call shows the way to the standby.
async fn start(lab: &mut Lab, plan: &Plan) -> Result<()> {
    let cluster = |at: usize, pods| {
        Cluster::new(NODES[at])
            .with(Role::Sidecar)
            .exporting([web(plan, pods)])
    };
    lab.serve(NODES[PRIMARY], &web(plan, plan.pods[PRIMARY])).await?;
    lab.start(Clusterset::of([
        cluster(PRIMARY, 0),
        cluster(STANDBY, plan.pods[STANDBY]),
    ]))
    .await?;

    let caller = caller(lab, plan, PRIMARY).await?;
    let probe = Request::quick(Duration::from_secs_f64(plan.deadline));

    for ready in [0, plan.pods[PRIMARY], plan.pods_at(PRIMARY, 0.0).0] {
        scale_primary(lab, plan, (ready, ready))?;

        let expected = NODES[if ready > 0 { PRIMARY } else { STANDBY }];
        let is_served = async || caller.check_served_by(expected, Load::of([probe])).await;
        until("the right cluster answers", SETTLE_LIMIT, is_served).await?;
    }
    Ok(())
}

/// Makes the calls that begin in the cluster `from`, and returns those that count.
async fn counted_calls(lab: &Lab, plan: &Plan, from: usize, arrivals: &[Arrival]) -> Result<Vec<Call>> {
    let own = Vec::from_iter(arrivals.iter().filter(|arrival| arrival.from == from));
    let requests = Vec::from_iter(own.iter().map(|arrival| Request {
        at: Duration::from_secs_f64(arrival.time),
        work: (!arrival.is_long_poll).then(|| Duration::from_secs_f64(WORK)),
        deadline: Some(Duration::from_secs_f64(plan.deadline)),
    }));
    let clients = own.first().map_or(0, |arrival| arrival.running_max);
    let calls = caller(lab, plan, from)
        .await?
        .call(Load::of(requests).closed(clients))
        .await?;

    let other = lab.server(NODES[1 - from], "web");
    let moved = BTreeSet::from_iter(other.visits().iter().map(|visit| visit.call));
    let counts = |call: &&client::Call| call.request.at.as_secs_f64() >= plan.settled_at();

    Ok(Vec::from_iter(calls.iter().filter(counts).map(|call| Call {
        from,
        has_left: moved.contains(&call.id),
        is_served: call.outcome == Outcome::Served || call.request.work.is_none(),
    })))
}

async fn caller(lab: &Lab, plan: &Plan, from: usize) -> Result<Caller> {
    Ok(Caller {
        node: NODES[from],
        address: lab.address(NODES[from], "web", plan.way == Way::Sidecar).await?,
        kind: match (plan.way, plan.failure) {
            (Way::NewConnections, Failure::None) => ClientKind::HalfClosing,
            (Way::NewConnections, _) => ClientKind::NewConnections,
            (Way::Sidecar | Way::KeptConnections, _) => ClientKind::Pool,
        },
    })
}

fn scale_primary(lab: &Lab, plan: &Plan, (ready, listed): (usize, usize)) -> Result<()> {
    let mut service = web(plan, listed);
    service.unready = listed - ready;
    lab.layout.export(NODES[PRIMARY], &service)
}

fn web(plan: &Plan, pods: usize) -> Service {
    Service::new("web", Port::new(plan.protocol(), 9000, Protocol::Http), pods)
}
