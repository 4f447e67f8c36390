//! Calls leave a cluster that has vanished within a second, but packet loss does not take a link down. They also leave
//! a replica that answers its peers and cannot reach the pods.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};
use tombolo_lab::client::{Call, Caller, ClientKind, Load, Outcome, Request};
use tombolo_lab::fleet::Role;
use tombolo_lab::pair::{self, CALLER, Gateways, SERVER, Way};
use tombolo_lab::wait::{SETTLE_LIMIT, until};
use tombolo_lab::wide_area::{EKS, Fault, Link, Node};
use tombolo_lab::{Cluster, Clusterset, Lab, Port, Protocol, Service};

use super::gateways::{filter_replica, has_replica_dialled, link_metric, mark_replica};
use crate::clock::percentile;

/// A further cluster with the same services.
const STANDBY: Node = EKS;

/// The round trip to the cluster that vanishes, and from then on to the standby.
const RTT_MS: u64 = 100;

/// Until then the standby is so distant that it gets no calls.
const DISTANT_RTT_MS: u64 = 250;

/// A new call begins so often, whether or not the earlier ones have ended.
const CALL_INTERVAL: Duration = Duration::from_millis(20);

/// The first calls after the failure. Later ones would only hide those that were slow.
const JUDGED_CALLS: usize = 100;

/// The time for 99 of them.
const FAILOVER_MAX: Duration = Duration::from_secs(1);

/// A client gives up after this time.
const CALL_LIMIT: Duration = Duration::from_secs(5);

/// How long a link is busy or idle before the failure.
const BEFORE_FAILURE: Duration = Duration::from_secs(6);

/// How long calls go on after it.
const AFTER_FAILURE: Duration = Duration::from_secs(3);

/// How long a stream keeps its channel busy.
const CHANNEL_TIME: Duration = Duration::from_secs(8);

const LOSSY_LINK: Link = Link::clean(80).with_loss(0.01);

/// How long that link is idle, and then busy. It loses about two probes while it is idle, and ten times as many later.
const LOSSY_TIME: Duration = Duration::from_secs(45);

/// The state of a link is read several times in each round trip.
const STATE_INTERVAL: Duration = Duration::from_millis(20);

/// The value of `tombolo_gateway_link_state`.
const UP: u64 = 1;

/// What a link carries before the failure.
#[derive(Debug, Clone, Copy)]
enum Activity {
    Busy,
    Idle,
}

/// Lets the serving cluster vanish, with and without sidecars and traffic. Returns a line with figures for each run.
///
/// # Errors
/// Too many calls were late or have failed.
pub async fn vanishing_cluster(lab: &mut Lab) -> Result<String> {
    let mut lines = Vec::new();
    let mut is_in_time = true;

    for way in [Way::Gateways, Way::Sidecars] {
        for activity in [Activity::Busy, Activity::Idle] {
            let name = format!("{way:?}, {activity:?}");
            let calls = calls_after_failure(lab, way, activity)
                .await
                .context(name.clone())?;
            lab.check_processes(&[])?;
            lab.stop().await?;

            let answered = calls.iter().filter(|call| call.outcome == Outcome::Served);
            let times: Vec<Duration> = answered.map(|call| call.wait).collect();
            let in_time = times.iter().filter(|took| **took <= FAILOVER_MAX).count();

            is_in_time &= 100 * in_time >= 99 * JUDGED_CALLS;
            lines.push(format!(
                "{name}: {in_time} of {JUDGED_CALLS} calls within {FAILOVER_MAX:?}, {} failed, the slowest answer took {} ms",
                calls.len() - times.len(),
                percentile(&times, 100).as_millis(),
            ));
        }
    }

    let figures = lines.join("\n");
    ensure!(is_in_time, "too few calls were in time:\n{figures}");
    Ok(figures)
}

/// Lets the serving cluster vanish under a pool and a gRPC channel without sidecars. Returns a line with figures for each.
///
/// # Errors
/// A call that began after [`FAILOVER_MAX`] was not served by the standby within that time.
pub async fn vanishing_under_kept_connections(lab: &mut Lab) -> Result<String> {
    let web = Service::new("web", Port::new("http", pair::PORT, Protocol::Http), 2);
    let exporters = [SERVER, STANDBY].map(|node| Cluster::new(node).exporting([web.clone()]));
    lab.start(Clusterset {
        links: vec![
            (CALLER, SERVER, Link::clean(RTT_MS)),
            (CALLER, STANDBY, Link::clean(DISTANT_RTT_MS)),
        ],
        ..Clusterset::of([Cluster::new(CALLER)].into_iter().chain(exporters))
    })
    .await?;

    let address = lab.address(CALLER, "web", false).await?;
    let callers = [ClientKind::Pool, ClientKind::Grpc].map(|kind| Caller {
        node: CALLER,
        address,
        kind,
    });
    let is_preferred = async || callers[0].check_served_by(SERVER, load(10 * CALL_INTERVAL)).await;
    until("the nearer cluster gets all calls", SETTLE_LIMIT, is_preferred).await?;

    let failure = async {
        sleep(BEFORE_FAILURE).await;
        lab.network.impose(&[Fault::Isolated(SERVER)])?;
        anyhow::Ok(Instant::now())
    };
    let calls = try_join_all(callers.map(|caller| caller.call(load(BEFORE_FAILURE + AFTER_FAILURE))));
    let (failed_at, calls) = tokio::try_join!(failure, calls)?;

    let mut lines = Vec::new();
    for (caller, calls) in callers.iter().zip(calls) {
        let is_bad = |call: &&Call| !call.is_served_by(STANDBY) || call.wait > FAILOVER_MAX;
        let last_bad = calls
            .iter()
            .filter(is_bad)
            .map(|call| call.began)
            .max()
            .context("the server got no call")?;
        let after = last_bad.saturating_duration_since(failed_at);

        let line = format!(
            "{:?}: the last late or failed call began {after:.0?} after the failure",
            caller.kind
        );
        ensure!(after < FAILOVER_MAX, line);
        lines.push(line);
    }
    Ok(lines.join("\n"))
}

/// Stops or freezes each gateway replica in turn, under gRPC channels that a stream keeps busy. Returns a line for each run.
///
/// # Errors
/// A call has failed although its gateway has announced its end, or calls have not left a frozen replica.
pub async fn busy_channel(lab: &mut Lab) -> Result<String> {
    let web = Service::new("web", Port::new("grpc", pair::PORT, Protocol::Http), 1);
    let home = Cluster::new(CALLER).with(Role::Sidecar).exporting([Service {
        pods: Vec::new(),
        ..web.clone()
    }]);
    let server = Cluster::new(SERVER).with(Role::Replica).exporting([web]);
    lab.start(Clusterset {
        links: vec![(CALLER, SERVER, Link::clean(20))],
        ..Clusterset::of([home, server])
    })
    .await?;

    let mut callers = Vec::new();
    for has_sidecar in [false, true] {
        callers.push(Caller {
            node: CALLER,
            address: lab.address(CALLER, "web", has_sidecar).await?,
            kind: ClientKind::Grpc,
        });
    }

    let mut lines = Vec::new();
    for (is_frozen, role) in [false, true]
        .into_iter()
        .flat_map(|one| [(one, Role::Gateway), (one, Role::Replica)])
    {
        until("both replicas have tunnels", SETTLE_LIMIT, async || {
            has_both_replicas(lab).await
        })
        .await?;

        let failure = async {
            sleep(CHANNEL_TIME / 4).await;
            let at = Instant::now();
            if is_frozen {
                lab.fleet.pause((SERVER, role))?;
            } else {
                lab.fleet.stop((SERVER, role), SETTLE_LIMIT).await?;
            }
            anyhow::Ok(at)
        };
        let calls = try_join_all(callers.iter().map(|caller| caller.call(busy_load())));
        let (failed_at, calls) = tokio::try_join!(failure, calls)?;
        if is_frozen {
            lab.fleet.kill((SERVER, role)).await?;
        }
        lab.fleet.start((SERVER, role))?;

        let short = calls
            .iter()
            .flatten()
            .filter(|call| call.request.work != Some(CHANNEL_TIME));
        let bad: Vec<&Call> = short
            .filter(|call| !call.is_served_by(SERVER) || call.wait > FAILOVER_MAX)
            .collect();
        let last = bad
            .iter()
            .map(|call| call.began.saturating_duration_since(failed_at))
            .max();

        let line = format!(
            "{role:?}, frozen: {is_frozen}: {} calls were late or failed, the last one began after {last:.0?}",
            bad.len()
        );
        ensure!(
            last.is_none_or(|last| is_frozen && last < FAILOVER_MAX),
            "{line}: {:?}",
            bad.last()
        );
        lines.push(line);
    }
    Ok(lines.join("\n"))
}

/// A stream, and short calls for as long as it is open.
fn busy_load() -> Load {
    let stream = Request {
        work: Some(CHANNEL_TIME),
        ..Request::quick(CHANNEL_TIME + CALL_LIMIT)
    };
    let count = CHANNEL_TIME.div_duration_f64(CALL_INTERVAL) as u32;
    let call = |number| Request {
        at: number * CALL_INTERVAL,
        ..Request::quick(CALL_LIMIT)
    };

    Load::of([stream].into_iter().chain((0..count).map(call)))
}

async fn has_both_replicas(lab: &Lab) -> Result<()> {
    for role in [Role::Gateway, Role::Replica] {
        let series = format!(
            "tombolo_gateway_link_state{{cluster=\"{0}\",member=\"{0}\"}} ",
            CALLER.name
        );
        let state = lab.metric((SERVER, role), &series).await?;
        ensure!(state == Some(UP), "{role:?} has the link in state {state:?}");
    }
    Ok(())
}

/// Watches a link with loss, first idle and then busy. Returns a line with the figures.
///
/// # Errors
/// The link was not always up, or a call has failed.
pub async fn lossy_link(lab: &mut Lab) -> Result<String> {
    let address = start(lab, Way::Gateways, LOSSY_LINK.rtt_ms).await?;
    pair::set_link(lab, LOSSY_LINK, &[]);

    stays_up(lab).await.context("the idle link")?;

    let (calls, watched) = tokio::join!(calls(address, LOSSY_TIME), stays_up(lab));
    watched.context("the busy link")?;
    lab.check_processes(&[])?;

    let calls = calls?;
    let failed = calls.iter().find(|call| call.outcome != Outcome::Served);
    ensure!(failed.is_none(), "a call has failed: {failed:?}");

    let moved = calls.iter().filter(|call| !call.is_served_by(SERVER)).count();
    Ok(format!(
        "the link stayed up, and {moved} of {} calls went to another cluster",
        calls.len()
    ))
}

/// Keeps one of two replicas from the server. Returns a line with figures for each run.
///
/// # Errors
/// A call has failed.
pub async fn sick_replica(lab: &mut Lab) -> Result<String> {
    let mut lines = Vec::new();
    let gateways = Gateways {
        has_replicas: true,
        ..Gateways::DEFAULT
    };

    for (way, verdict) in [
        (Way::Gateways, "reject with tcp reset"),
        (Way::CallerSidecar, "drop"),
    ] {
        filter_replica("accept")?;
        pair::start(lab, gateways.clusterset(), Link::clean(RTT_MS)).await?;
        mark_replica(lab).await?;

        let address = way.address(lab).await?;
        until("the second replica carries calls", SETTLE_LIMIT, async || {
            calls(address, 20 * CALL_INTERVAL).await?;
            ensure!(has_replica_dialled()?, "it has not dialled");
            Ok(())
        })
        .await?;

        filter_replica(verdict)?;
        let calls = calls(address, AFTER_FAILURE).await?;
        ensure!(has_replica_dialled()?, "the sick replica has got no call");
        lab.check_processes(&[])?;
        lab.stop().await?;

        let failed = calls
            .iter()
            .filter(|call| call.outcome != Outcome::Served)
            .count();
        let slowest = calls.iter().map(|call| call.wait).max().unwrap_or_default();
        let line = format!(
            "{way:?}, {verdict}: {failed} of {} calls failed, the slowest took {slowest:.1?}",
            calls.len()
        );
        ensure!(failed == 0, "{line}");
        lines.push(line);
    }
    Ok(lines.join("\n"))
}

/// Starts the lab, and waits until the standby is ready but gets no calls. Returns the address for clients.
async fn start(lab: &mut Lab, way: Way, rtt_ms: u64) -> Result<SocketAddr> {
    let mut clusterset = Gateways::DEFAULT.clusterset();
    clusterset.clusters.push(pair::exporter(STANDBY));
    clusterset
        .links
        .push((CALLER, STANDBY, Link::clean(DISTANT_RTT_MS)));

    lab.network.impose(&[])?;
    pair::start(lab, clusterset, Link::clean(rtt_ms)).await?;

    let address = way.address(lab).await?;
    let is_preferred = async || {
        pair::caller(address)
            .check_served_by(SERVER, load(10 * CALL_INTERVAL))
            .await
    };
    until("the nearer cluster gets all calls", SETTLE_LIMIT, is_preferred).await?;
    Ok(address)
}

async fn calls_after_failure(lab: &mut Lab, way: Way, activity: Activity) -> Result<Vec<Call>> {
    let address = start(lab, way, RTT_MS).await?;
    let failure = async {
        sleep(BEFORE_FAILURE).await;
        lab.network.impose(&[Fault::Isolated(SERVER)])?;
        lab.network.set_link(&[CALLER], &[STANDBY], Link::clean(RTT_MS));
        anyhow::Ok(Instant::now())
    };

    let (failed_at, mut calls) = match activity {
        Activity::Busy => tokio::try_join!(failure, calls(address, BEFORE_FAILURE + AFTER_FAILURE))?,
        Activity::Idle => (failure.await?, calls(address, AFTER_FAILURE).await?),
    };

    calls.retain(|call| call.began >= failed_at);
    calls.truncate(JUDGED_CALLS);
    ensure!(
        calls.len() == JUDGED_CALLS,
        "only {} calls began after the failure",
        calls.len()
    );
    Ok(calls)
}

/// Begins calls for `time`. Returns them in that order.
async fn calls(address: SocketAddr, time: Duration) -> Result<Vec<Call>> {
    pair::caller(address).call(load(time)).await
}

fn load(time: Duration) -> Load {
    let load = Load::steady(1.0 / CALL_INTERVAL.as_secs_f64(), Request::quick(CALL_LIMIT));
    load.take(time.div_duration_f64(CALL_INTERVAL).round() as usize)
}

async fn stays_up(lab: &Lab) -> Result<()> {
    let began = Instant::now();

    while began.elapsed() < LOSSY_TIME {
        for [node, peer] in [[CALLER, SERVER], [SERVER, CALLER]] {
            let state = link_metric(lab, node, peer, "state").await?;
            ensure!(
                state == UP,
                "after {:.1?}, {} has the link in state {state}",
                began.elapsed(),
                node.name
            );
        }
        sleep(STATE_INTERVAL).await;
    }
    Ok(())
}
