//! What becomes of requests when their cluster is away or slow. A request that was sent waits as on a direct connection.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tokio::time::sleep;
use tombolo_lab::client::{Call, Caller, ClientKind, Load, Request};
use tombolo_lab::fleet::Role;
use tombolo_lab::manifests::object;
use tombolo_lab::pair::{self, CALLER, SERVER};
use tombolo_lab::wait::{SETTLE_LIMIT, until};
use tombolo_lab::wide_area::{EKS, Fault, Link, Node};
use tombolo_lab::{Cluster, Clusterset, Lab, Port, Protocol, Service, command};

/// A more distant cluster with the same service.
const STANDBY: Node = EKS;

/// Long enough for an idle link to notice it, and too short for a reset.
const GAP: Duration = Duration::from_millis(2_500);

/// The time for a call at the server. All calls are open when the failure begins.
const WORK: Duration = Duration::from_millis(700);

const CALLS: usize = 20;
const CALL_LIMIT: Duration = Duration::from_secs(20);

/// What the caller has, or what differs from the usual run with a sidecar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Setup {
    Gateway,
    Sidecar,
    /// The gateways reset connections after 2 s instead of 5 s.
    EarlyReset,
    /// A policy retries a try after 2 s.
    TimeoutOfTry,
    Affinity,
    DrainedStandby,
}

/// Interrupts the link under open GETs. Returns a line for each run.
///
/// # Errors
/// A call has lost its first try, or the standby has got one.
pub async fn short_gap(lab: &mut Lab) -> Result<String> {
    let mut lines = Vec::new();

    for setup in [Setup::Gateway, Setup::Sidecar] {
        let caller = start(lab, setup).await?;
        let calls = calls_in_failure(lab, caller, false, Some(GAP)).await?;
        let at_standby = visits(lab, STANDBY, &calls);
        stop(lab).await?;

        let lost = calls.iter().find(|call| !call.is_served_by(SERVER));
        ensure!(
            lost.is_none(),
            "{setup:?}: a call has lost its first try: {lost:?}"
        );
        ensure!(at_standby == 0, "{setup:?}: the standby got {at_standby} calls");
        lines.push(format!("{setup:?}: their first tries served {CALLS} calls"));
    }
    Ok(lines.join("\n"))
}

/// Lets the serving cluster vanish under open requests. Returns a line with figures for each run.
///
/// # Errors
/// A request has not waited as long as its setup says, a GET has failed, or the standby has got a POST.
pub async fn lost_cluster(lab: &mut Lab) -> Result<String> {
    let mut lines = Vec::new();

    for (setup, is_post, seconds) in [
        (Setup::Gateway, false, 4.0..7.5),
        (Setup::Gateway, true, 4.0..7.0),
        (Setup::Sidecar, false, 4.0..7.5),
        (Setup::EarlyReset, false, 1.5..4.5),
        (Setup::TimeoutOfTry, false, 2.0..4.0),
    ] {
        let caller = start(lab, setup).await?;
        let calls = calls_in_failure(lab, caller, is_post, None).await?;
        let at_standby = visits(lab, STANDBY, &calls);
        stop(lab).await?;

        let waits = waits(&calls);
        let served = calls.iter().filter(|call| call.is_served_by(STANDBY)).count();
        let method = if is_post { "POST" } else { "GET" };
        let line = format!(
            "{setup:?}, {method}: the standby got {at_standby} and served {served} of {CALLS} calls, which took {waits:.1?} s"
        );

        let expected = if is_post { 0 } else { CALLS };
        ensure!(at_standby == expected && served == expected, line);
        ensure!(
            seconds.contains(&waits.start) && seconds.contains(&waits.end),
            line
        );
        lines.push(line);
    }
    Ok(lines.join("\n"))
}

/// Lets the pods of the serving cluster accept no connection for a moment, as under load. Returns a line for each run.
///
/// # Errors
/// A call has broken its affinity or reached a drained cluster, or the other calls have not raced.
pub async fn slow_connects(lab: &mut Lab) -> Result<String> {
    let mut lines = Vec::new();

    for (setup, may_race) in [
        (Setup::Sidecar, true),
        (Setup::Affinity, false),
        (Setup::DrainedStandby, false),
    ] {
        let caller = Caller {
            kind: ClientKind::NewConnections,
            ..start(lab, setup).await?
        };
        let post = Request {
            is_post: true,
            ..Request::quick(CALL_LIMIT)
        };

        filter_connects("drop")?;
        let pause = async {
            sleep(GAP).await;
            filter_connects("accept")
        };
        let ((), calls) = tokio::try_join!(pause, caller.call(Load::of([post; CALLS])))?;
        stop(lab).await?;

        let served = calls
            .iter()
            .filter(|call| call.is_served_by(if may_race { STANDBY } else { SERVER }));
        let moved = calls.iter().filter(|call| call.is_served_by(STANDBY)).count();
        let line = format!("{setup:?}: {moved} of {CALLS} calls went to the standby");
        ensure!(served.count() == CALLS, "{line}: {calls:?}");
        lines.push(line);
    }
    Ok(lines.join("\n"))
}

fn filter_connects(verdict: &str) -> Result<()> {
    let rule = format!("tcp dport {} tcp flags syn {verdict}", pair::PORT);
    let chain = format!("chain out {{\n type filter hook output priority 0;\n {rule}\n }}");

    command::set_table(Some(SERVER), "connects", &chain)
}

/// The server vanishes when it has all calls, and returns after `gap`.
async fn calls_in_failure(
    lab: &Lab,
    caller: Caller,
    is_post: bool,
    gap: Option<Duration>,
) -> Result<Vec<Call>> {
    let slow = Request {
        work: Some(WORK),
        is_post,
        ..Request::quick(CALL_LIMIT)
    };

    // Only a request on a reused connection is repeated. So the pool and the proxy get a connection for each call first.
    let client = Load::of(
        [Request {
            is_post: false,
            ..slow
        }; CALLS]
            .into_iter()
            .chain([Request { at: 2 * WORK, ..slow }; CALLS]),
    );

    let visits = || lab.server(SERVER, "web").visits().len();
    let earlier_visits = visits();
    let failure = async {
        until("the server has all calls", SETTLE_LIMIT, async || {
            let arrived = visits() - earlier_visits;
            ensure!(arrived >= 2 * CALLS, "it has {arrived}");
            Ok(())
        })
        .await?;

        lab.network.impose(&[Fault::Isolated(SERVER)])?;
        if let Some(gap) = gap {
            sleep(gap).await;
            lab.network.impose(&[])?;
        }
        anyhow::Ok(())
    };

    let ((), mut calls) = tokio::try_join!(failure, caller.call(client))?;
    calls.sort_by_key(|call| call.began);
    Ok(calls.split_off(CALLS))
}

/// How often the server in `node` has got one of `calls`.
fn visits(lab: &Lab, node: Node, calls: &[Call]) -> usize {
    let visits = lab.server(node, "web").visits();
    visits
        .iter()
        .filter(|visit| calls.iter().any(|call| call.id == visit.call))
        .count()
}

/// The shortest and the longest time of `calls`, in seconds.
fn waits(calls: &[Call]) -> Range<f64> {
    let waits = || calls.iter().map(|call| call.wait.as_secs_f64());
    waits().fold(f64::MAX, f64::min)..waits().fold(0.0, f64::max)
}

/// Returns a client with a pool, once its calls go to [`SERVER`].
async fn start(lab: &mut Lab, setup: Setup) -> Result<Caller> {
    let mut spec = match setup {
        Setup::TimeoutOfTry => {
            json!({ "timeouts": { "backendRequest": "2s" }, "retries": { "attempts": 1, "on": ["Timeout"] } })
        }
        Setup::Affinity => {
            json!({ "loadBalancing": { "algorithm": "ConsistentHash", "hashOn": { "address": true } } })
        }
        _ => json!({}),
    };
    spec["targetRefs"] = json!([{ "kind": "Service", "name": "web" }]);
    let policy = object("mesh.tombolo.io/v1alpha1", "TrafficPolicy", "web", spec);
    lab.layout.apply(CALLER, "policy", &[policy])?;

    // With two pods, a call can go to the one whose connections are all busy. It then has a new connection, and is not repeated.
    let pods = if setup == Setup::Affinity { 2 } else { 1 };
    let web = Service::new("web", Port::new("http", pair::PORT, Protocol::Http), pods);
    let exporters = [SERVER, STANDBY].map(|node| Cluster::new(node).exporting([web.clone()]));
    let mut home = Cluster::new(CALLER).with(Role::Sidecar);
    home.gateway.reset_after_seconds = (setup == Setup::EarlyReset).then_some(2);

    lab.network.impose(&[])?;
    lab.start(Clusterset {
        links: vec![
            (CALLER, SERVER, Link::clean(20)),
            (CALLER, STANDBY, Link::clean(120)),
        ],
        ..Clusterset::of([home].into_iter().chain(exporters))
    })
    .await
    .with_context(|| format!("{setup:?}"))?;

    let caller = Caller {
        node: CALLER,
        address: lab.address(CALLER, "web", setup != Setup::Gateway).await?,
        kind: ClientKind::Pool,
    };
    let probes = || Load::of([Request::quick(CALL_LIMIT); CALLS]);
    let is_preferred = async || caller.check_served_by(SERVER, probes()).await;
    until("the nearer cluster gets all calls", SETTLE_LIMIT, is_preferred).await?;

    if setup == Setup::DrainedStandby {
        let drain = format!("drain {} --steps 0 --step-duration 1s", STANDBY.name);
        lab.must(&drain).await?;
    }
    Ok(caller)
}

async fn stop(lab: &Lab) -> Result<()> {
    lab.check_processes(&[])?;
    lab.stop().await
}
