//! Runs a [`Plan`]. Changes arrive in time, no lease ends, no import goes backwards, and `status` tells the truth.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::time::{Instant, sleep};
use tombolo_lab::fleet::Role;
use tombolo_lab::wait::{Fatal, SETTLE_LIMIT, until};
use tombolo_lab::wide_area::{Fault, GROUP, Node};
use tombolo_lab::{Disk, Lab};

use super::exports::{POD_BYTES, Probe, check_pod, export};
use super::plan::{Failure, Load, Plan, Round};
use super::{EXPORTER, IMPORTER, check_leases, clusterset};

/// A failure lasts at least so long, which is more than a lease of the profile `lan`.
const FAILURE_MIN: Duration = Duration::from_secs(5);

/// How long `status` may take to name a failure, or to find nothing after its end. TCP retries rarely after a long cut.
const STATUS_LIMIT: Duration = Duration::from_secs(40);

/// The pause between two changes of the small service, and between two steps of a rollout.
const PAUSE: Duration = Duration::from_millis(200);

const BURST_PODS: u32 = 100;

/// Runs `plan` in `lab`, which is not started yet. Returns a summary.
///
/// # Errors
/// Names the first promise that was broken.
pub async fn run(lab: &mut Lab, plan: &Plan) -> Result<String> {
    let brokers = &GROUP[..plan.brokers];
    lab.start(clusterset(plan.brokers, plan.profile())).await?;
    lab.network.set_link(brokers, brokers, plan.peers);
    lab.network
        .set_link(brokers, &[EXPORTER, IMPORTER], plan.clusters);

    let probe = Probe::new(&lab.layout);
    probe.change(plan.limit(0)).await?;
    until_healthy(lab).await?;

    for (number, round) in plan.rounds.iter().enumerate() {
        let leader = lab.leader(SETTLE_LIMIT).await?;
        let mut order = brokers.to_vec();
        order.sort_by_key(|node| *node != leader);
        if !round.hits_leader && round.failure != Failure::Bridge {
            order.swap(0, 1);
        }

        let played = play(lab, plan, &probe, number, *round, &order).await;
        played.with_context(|| {
            format!(
                "round {number}, at {}, with the leader {}",
                order[0].name, leader.name
            )
        })?;
    }

    let fills_disk = plan
        .rounds
        .iter()
        .any(|round| round.failure == Failure::BrokerDisk(Disk::Full));
    let excused = brokers
        .iter()
        .filter(|_| fills_disk)
        .map(|node| (*node, Role::Broker));
    lab.check_processes(&Vec::from_iter(excused))?;
    check_leases(lab, brokers)?;
    Ok("all changes have arrived in time".to_owned())
}

/// The failure hits the first of `brokers`.
async fn play(
    lab: &Lab,
    plan: &Plan,
    probe: &Probe<'_>,
    number: usize,
    round: Round,
    brokers: &[Node],
) -> Result<()> {
    let began = Instant::now();
    let is_named = Cell::new(false);
    let is_loaded = Cell::new(false);
    let goes_on = || !is_named.get() || began.elapsed() < FAILURE_MIN;
    lab.avoided_broker.set(Some(brokers[0]));
    begin(lab, round.failure, brokers).await?;

    let changes = async {
        while goes_on() || !is_loaded.get() {
            probe.change(plan.limit(0)).await?;
            sleep(PAUSE).await;
        }
        Ok(())
    };
    let others = async {
        load(lab, plan, number, round.load, goes_on).await?;
        is_loaded.set(true);
        Ok(())
    };
    let named = async {
        until_named(lab, round.failure, brokers).await?;
        is_named.set(true);
        Ok::<_, anyhow::Error>(())
    };
    tokio::try_join!(changes, others, named)?;

    end(lab, round.failure, brokers)?;
    probe.change(plan.limit(0)).await.context("after the failure")?;
    until_healthy(lab).await
}

async fn load(lab: &Lab, plan: &Plan, number: usize, load: Load, goes_on: impl Fn() -> bool) -> Result<()> {
    let file = format!("load{number}");

    match load {
        Load::Quiet => Ok(()),
        Load::Rollout(pods) => {
            let mut last = pods;
            while goes_on() {
                last += 1;
                export(&lab.layout, &file, [file.clone()], last + 1 - pods..last + 1)?;
                sleep(PAUSE).await;
            }
            until("the rollout arrives", plan.limit(pods * POD_BYTES), async || {
                check_pod(&file, last).await
            })
            .await
        }
        Load::Burst(services) => {
            let mut missing = Vec::from_iter((0..services).map(|service| format!("{file}-{service}")));
            export(&lab.layout, &file, missing.clone(), 0..BURST_PODS)?;

            let has_all = async || {
                while let Some(name) = missing.last() {
                    check_pod(name, 0).await?;
                    missing.pop();
                }
                Ok(())
            };
            until(
                "the burst arrives",
                plan.limit(services * BURST_PODS * POD_BYTES),
                has_all,
            )
            .await
        }
    }
}

async fn begin(lab: &Lab, failure: Failure, brokers: &[Node]) -> Result<()> {
    let hit = brokers[0];
    let other = brokers[1];
    let impose = |faults: &[Fault]| lab.network.impose(faults);

    match failure {
        Failure::Stop => lab.stop_broker(hit).await,
        Failure::Kill => lab.fleet.kill((hit, Role::Broker)).await,
        Failure::Pause => lab.fleet.pause((hit, Role::Broker)),
        Failure::Isolation => impose(&[Fault::Isolated(hit)]),
        Failure::Cut(true) => impose(&Fault::cut(hit, other)),
        Failure::Cut(false) => impose(&[Fault::OneWay { from: hit, to: other }]),
        Failure::Balancer => impose(&[Fault::Port(hit.api()), Fault::Port(hit.peer())]),
        Failure::Bridge => {
            lab.stop_broker(other).await?;
            impose([Fault::cut(hit, brokers[2]), Fault::cut(hit, brokers[3])].as_flattened())
        }
        Failure::ClusterCut(cluster) => impose(&Fault::cut(cluster, hit)),
        Failure::BrokerDisk(disk) => lab.set_disk(hit, disk),
        Failure::AgentDisk(cluster, disk) => lab.set_disk(cluster, disk),
        Failure::Clock(offset) => lab.set_clock(hit, offset),
    }
}

fn end(lab: &Lab, failure: Failure, brokers: &[Node]) -> Result<()> {
    let hit = brokers[0];
    lab.network.impose(&[])?;

    match failure {
        Failure::Stop | Failure::Kill => lab.fleet.start((hit, Role::Broker)),
        Failure::Bridge => lab.fleet.start((brokers[1], Role::Broker)),
        Failure::Pause => lab.fleet.resume((hit, Role::Broker)),
        Failure::BrokerDisk(_) => lab.set_disk(hit, Disk::Working),
        Failure::AgentDisk(cluster, _) => lab.set_disk(cluster, Disk::Working),
        Failure::Clock(_) => lab.set_clock(hit, "+0"),
        Failure::Isolation | Failure::Cut(_) | Failure::Balancer | Failure::ClusterCut(_) => Ok(()),
    }
}

/// Waits until `status` names a process that has the failure.
async fn until_named(lab: &Lab, failure: Failure, brokers: &[Node]) -> Result<()> {
    let broker = |node: &Node| format!("broker {}: ", node.broker_id());
    let names = match failure {
        // Nothing is lost by these.
        Failure::ClusterCut(_) | Failure::Clock(_) => return Ok(()),
        Failure::AgentDisk(cluster, _) => vec![format!("{}: its agent cannot store", cluster.name)],
        Failure::Cut(_) | Failure::Bridge => brokers[..2].iter().map(broker).collect(),
        _ => vec![broker(&brokers[0])],
    };

    let is_named = |found: &[String]| {
        found
            .iter()
            .any(|line| names.iter().any(|name| line.starts_with(name)))
    };
    until_findings(lab, &format!("status names {names:?}"), is_named).await
}

async fn until_healthy(lab: &Lab) -> Result<()> {
    until_findings(lab, "status finds nothing", <[String]>::is_empty).await
}

async fn until_findings(lab: &Lab, what: &str, holds: impl Fn(&[String]) -> bool) -> Result<()> {
    until(what, STATUS_LIMIT, async || {
        sleep(PAUSE).await;
        let status = lab.status().await.context(Fatal)?;
        let findings = status["findings"].as_array().into_iter().flatten();
        let lines = findings.filter_map(|one| {
            Some(format!(
                "{}: {}",
                one["about"].as_str()?,
                one["message"].as_str()?
            ))
        });

        // The lab's clusters share a network without encryption.
        let found = Vec::from_iter(lines.filter(|line| !line.contains("share this network")));
        ensure!(holds(&found), "the findings are {found:?}");
        Ok(())
    })
    .await
}
