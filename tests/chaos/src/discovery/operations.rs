//! What operators do to a group: a rolling restart, a new broker, and an upgrade.

use std::cell::Cell;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::time::Instant;
use tombolo_lab::fleet::Role;
use tombolo_lab::wait::{SETTLE_LIMIT, until};
use tombolo_lab::wide_area::{BROKERS, GROUP, Link, Node};
use tombolo_lab::{Lab, Profile};

use super::exports::{Probe, check_pod, export};
use super::{EXPORTER, IMPORTER, check_leases, clusterset};

/// Between brokers in different regions.
const FAR: Link = Link::clean(80).with_rate(50, 50);

const RESTART_DELAY_MAX: Duration = Duration::from_secs(2);

/// The limits of a clusterset are 10,000 services and 250,000 endpoints.
const FILES: u32 = 100;
const SERVICES_PER_FILE: u32 = 100;
const PODS_PER_SERVICE: u32 = 25;

/// Restarts three distant brokers one by one, the leader first. No change may wait for more than two seconds.
///
/// # Errors
/// A change took longer, or a lease has ended.
pub async fn rolling_restart(lab: &mut Lab) -> Result<String> {
    lab.start(clusterset(BROKERS.len(), Profile::Wan)).await?;
    lab.network.set_link(&BROKERS, &BROKERS, FAR);

    let restarts = async {
        for broker in BROKERS {
            lab.stop_broker(broker).await?;
            lab.start_broker(broker, lab.binaries.current()).await?;
        }
        Ok(())
    };
    let slowest = under_changes(lab, restarts).await?;

    ensure!(slowest <= RESTART_DELAY_MAX, "a change took {slowest:.2?}");
    check_leases(lab, &BROKERS)?;
    Ok(format!("the slowest change took {slowest:.2?}"))
}

/// Adds a distant broker to a clusterset at its limits.
///
/// # Errors
/// It does not get the state.
pub async fn new_broker(lab: &mut Lab) -> Result<String> {
    let [first, second, _] = BROKERS;
    let endpoints = FILES * SERVICES_PER_FILE * PODS_PER_SERVICE;
    let mut clusterset = clusterset(1, Profile::Wan);
    clusterset.clusters.retain(|cluster| cluster.node == EXPORTER);
    lab.start(clusterset).await?;

    for file in 0..FILES {
        let names = (0..SERVICES_PER_FILE).map(|service| format!("app-{file}-{service}"));
        export(&lab.layout, &format!("apps{file}"), names, 0..PODS_PER_SERVICE)?;
    }
    let has_all = async |broker| {
        let state = lab.state((broker, Role::Broker)).await?;
        ensure!(state["endpoints"] == endpoints, "its state is {state}");
        Ok(())
    };
    until("the first broker has all exports", 2 * SETTLE_LIMIT, async || {
        has_all(first).await
    })
    .await?;

    lab.network.set_link(&BROKERS, &BROKERS, FAR);
    let began = Instant::now();
    lab.add_broker(second, second.broker_id(), lab.binaries.current())
        .await?;

    has_all(second)
        .await
        .context("the new broker is ready too early")?;
    Ok(format!(
        "it had {endpoints} endpoints after {:.1?}",
        began.elapsed()
    ))
}

/// Upgrades a group of the previous release broker by broker, under writes. On the way, a leader of each version feeds a broker
/// of the other one by snapshot.
pub async fn upgrade(lab: &mut Lab) -> Result<String> {
    lab.prepare(clusterset(1, Profile::Lan)).await?;

    let earlier = lab
        .binaries
        .earlier()
        .context("set TOMBOLO_EARLIER_BIN and TOMBOLO_EARLIER_CLUSTER")?;
    let current = lab.binaries.current();
    let [first, second, third, fourth, _] = GROUP;

    lab.start_broker(first, earlier).await?;
    restore(lab).await?;
    lab.add_broker(second, second.broker_id(), earlier).await?;
    lab.add_broker(third, third.broker_id(), current).await?;
    lab.until_voters(3).await?;
    for cluster in [EXPORTER, IMPORTER] {
        lab.join(cluster, lab.binaries.of(cluster)).await?;
    }
    lab.until_all_ready().await?;

    let steps = async {
        elect(lab, third)
            .await
            .context("a new broker becomes the leader")?;
        lab.add_broker(fourth, fourth.broker_id(), earlier).await?;
        lab.until_voters(4).await?;

        lab.stop_broker(third).await?;
        ensure!(
            lab.leader(SETTLE_LIMIT).await? != third,
            "an old broker becomes the leader"
        );
        lab.start_broker(third, current).await?;

        for broker in [first, second, fourth] {
            lab.stop_broker(broker).await?;
            lab.start_broker(broker, current).await?;
        }
        Ok(())
    };
    let slowest = under_changes(lab, steps).await?;

    for broker in [third, fourth] {
        let snapshots = fs::read_dir(lab.layout.data(broker).join("snapshots"))?;
        ensure!(snapshots.count() > 0, "{} got no snapshot", broker.name);
    }
    Ok(format!("the slowest change took {slowest:.2?}"))
}

/// Restores the only broker from its back-up. Its log then begins after a snapshot, which each further broker needs.
async fn restore(lab: &Lab) -> Result<()> {
    let broker = GROUP[0];
    let earlier = lab.binaries.earlier().context("there is no earlier release")?;
    lab.must_with(earlier, "broker backup --out backup").await?;
    lab.stop_broker(broker).await?;

    let data = lab.layout.data(broker);
    let lost = lab.layout.root.join("lost");
    fs::rename(&data, &lost)?;
    fs::create_dir(&data)?;
    fs::set_permissions(&data, lost.metadata()?.permissions())?;
    fs::copy(lost.join("kek"), data.join("kek"))?;

    let words = format!(
        "broker restore --from-backup backup --config {}/broker.toml",
        broker.name
    );
    lab.must_with(earlier, &words).await?;
    lab.start_broker(broker, earlier).await
}

/// Makes `wanted` the leader of three brokers. It gets an entry that the only other voter lacks.
async fn elect(lab: &Lab, wanted: Node) -> Result<()> {
    let leader = lab.leader(SETTLE_LIMIT).await?;
    let Some(other) = BROKERS
        .into_iter()
        .find(|node| ![leader, wanted].contains(node))
        .filter(|_| leader != wanted)
    else {
        return Ok(());
    };

    lab.stop_broker(other).await?;
    lab.must("token create --cluster unused").await?;
    lab.stop_broker(leader).await?;

    for broker in [other, leader] {
        lab.fleet.start((broker, Role::Broker))?;
        lab.until_ready((broker, Role::Broker)).await?;
    }
    ensure!(
        lab.leader(SETTLE_LIMIT).await? == wanted,
        "{} is not the leader",
        wanted.name
    );
    Ok(())
}

/// Runs `work` while one service changes and others appear. Returns the time of the slowest change.
async fn under_changes(lab: &Lab, work: impl Future<Output = Result<()>>) -> Result<Duration> {
    let probe = Probe::new(&lab.layout);
    let is_done = Cell::new(false);
    probe.change(SETTLE_LIMIT).await?;

    let working = async {
        work.await?;
        is_done.set(true);
        Ok(())
    };
    let changing = async {
        let mut times = Vec::new();
        while !is_done.get() {
            let name = format!("app{}", times.len());
            export(&lab.layout, &name, [name.clone()], 0..1)?;
            times.push(probe.change(SETTLE_LIMIT).await?);
        }
        Ok::<_, anyhow::Error>(times)
    };
    let ((), times) = tokio::try_join!(working, changing)?;

    for name in (0..times.len()).map(|number| format!("app{number}")) {
        until(&format!("{name} is imported"), SETTLE_LIMIT, async || {
            check_pod(&name, 0).await
        })
        .await?;
    }
    times.into_iter().max().context("nothing has changed")
}
