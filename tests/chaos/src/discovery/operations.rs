//! What operators do to a group: a rolling restart, a new broker, and an upgrade.

use std::cell::Cell;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tokio::time::Instant;

use super::exports::{Probe, export, has_pod};
use super::lab::{EXPORTER, GROUP, IMPORTER, Lab, START_LIMIT, until, until_ready};
use crate::fleet::Role;
use crate::http;
use crate::layout::Profile;
use crate::network::lab::Link;
use crate::wide_area::{BROKERS, Node, Shape};

/// Between brokers in different regions.
const FAR: Link = Link {
    rtt_ms: 80,
    shape: Shape {
        loss: 0.0,
        megabits: Some(50),
        queue: Duration::from_millis(50),
    },
};

const RESTART_DELAY_MAX: Duration = Duration::from_secs(2);

/// The limits of a clusterset are 10,000 services and 250,000 endpoints.
const FILES: u32 = 100;
const SERVICES_PER_FILE: u32 = 100;
const PODS_PER_SERVICE: u32 = 25;

/// Restarts three distant brokers one by one, the leader first. No change may wait for more than two seconds.
///
/// # Errors
/// A change took longer, or a lease has ended.
pub async fn rolling_restart(lab: &Lab) -> Result<String> {
    lab.start(&BROKERS, Profile::Wan).await?;
    lab.set_links(&BROKERS, &BROKERS, FAR);

    let restarts = async {
        for broker in BROKERS {
            lab.stop_broker(broker).await?;
            lab.start_broker(broker, lab.binaries.current()).await?;
        }
        Ok(())
    };
    let slowest = under_changes(lab, restarts).await?;

    ensure!(slowest <= RESTART_DELAY_MAX, "a change took {slowest:.2?}");
    lab.check_leases(&BROKERS)?;
    Ok(format!("the slowest change took {slowest:.2?}"))
}

/// Adds a distant broker to a clusterset at its limits.
///
/// # Errors
/// It does not get the state.
pub async fn new_broker(lab: &Lab) -> Result<String> {
    let [first, second, _] = BROKERS;
    let endpoints = FILES * SERVICES_PER_FILE * PODS_PER_SERVICE;
    lab.found(Profile::Wan, lab.binaries.current()).await?;
    lab.join(EXPORTER).await?;

    for file in 0..FILES {
        let names = (0..SERVICES_PER_FILE).map(|service| format!("app-{file}-{service}"));
        export(&lab.layout, &format!("apps{file}"), names, 0..PODS_PER_SERVICE)?;
    }
    let has_all = async || Ok(state(first).await?["endpoints"] == endpoints);
    until("the first broker has all exports", 2 * START_LIMIT, has_all).await?;

    lab.set_links(&BROKERS, &BROKERS, FAR);
    let began = Instant::now();
    lab.add_broker(second, lab.binaries.current()).await?;

    let state = state(second).await?;
    ensure!(
        state["endpoints"] == endpoints,
        "the new broker is ready with {state}"
    );
    Ok(format!(
        "it had {endpoints} endpoints after {:.1?}",
        began.elapsed()
    ))
}

/// Upgrades a group of an earlier release broker by broker, under writes. On the way, a leader of each version feeds a broker
/// of the other one by snapshot.
///
/// # Errors
/// Names the step that failed.
pub async fn upgrade(lab: &Lab) -> Result<String> {
    let earlier = lab
        .binaries
        .earlier()
        .context("set TOMBOLO_EARLIER_BIN and TOMBOLO_EARLIER_CLUSTER")?;
    let current = lab.binaries.current();
    let [first, second, third, fourth, _] = GROUP;

    lab.found(Profile::Lan, earlier).await?;
    restore(lab).await?;
    lab.add_broker(second, earlier).await?;
    lab.add_broker(third, current).await?;
    lab.until_voters(3).await?;
    lab.join(EXPORTER).await?;
    lab.join(IMPORTER).await?;

    let steps = async {
        elect(lab, third)
            .await
            .context("a new broker becomes the leader")?;
        lab.add_broker(fourth, earlier).await?;
        lab.until_voters(4).await?;

        lab.stop_broker(third).await?;
        ensure!(lab.leader().await? != third, "an old broker becomes the leader");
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
    let backup = lab.layout.root.join("backup");
    lab.tombolo(earlier, &format!("broker backup --out {}", backup.display()))
        .await?;
    lab.stop_broker(broker).await?;

    let data = lab.layout.data(broker);
    let lost = lab.layout.root.join("lost");
    fs::rename(&data, &lost)?;
    fs::create_dir(&data)?;
    fs::set_permissions(&data, lost.metadata()?.permissions())?;
    fs::copy(lost.join("kek"), data.join("kek"))?;

    let config = lab.layout.config(broker);
    lab.tombolo(
        earlier,
        &format!(
            "broker restore --from {} --config {}",
            backup.display(),
            config.display()
        ),
    )
    .await?;
    lab.start_broker(broker, earlier).await
}

/// Makes `wanted` the leader of three brokers. It gets an entry that the only other voter lacks.
async fn elect(lab: &Lab, wanted: Node) -> Result<()> {
    let leader = lab.leader().await?;
    let Some(other) = BROKERS
        .into_iter()
        .find(|node| ![leader, wanted].contains(node))
        .filter(|_| leader != wanted)
    else {
        return Ok(());
    };

    lab.stop_broker(other).await?;
    lab.tombolo(lab.binaries.current(), "token create --cluster unused")
        .await?;
    lab.stop_broker(leader).await?;

    for broker in [other, leader] {
        lab.fleet.start((broker, Role::Broker), None)?;
        until_ready(broker, broker.broker_admin().port()).await?;
    }
    ensure!(lab.leader().await? == wanted, "{} is not the leader", wanted.name);
    Ok(())
}

/// Runs `work` while one service changes and others appear. Returns the time of the slowest change.
async fn under_changes(lab: &Lab, work: impl Future<Output = Result<()>>) -> Result<Duration> {
    let probe = Probe::new(&lab.layout);
    let is_done = Cell::new(false);
    probe.change(START_LIMIT).await?;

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
            times.push(probe.change(START_LIMIT).await?);
        }
        Ok::<_, anyhow::Error>(times)
    };
    let ((), times) = tokio::try_join!(working, changing)?;

    for name in (0..times.len()).map(|number| format!("app{number}")) {
        until(&format!("{name} is imported"), START_LIMIT, async || {
            has_pod(&name, 0).await
        })
        .await?;
    }
    times.into_iter().max().context("nothing has changed")
}

async fn state(broker: Node) -> Result<Value> {
    Ok(serde_json::from_str(
        &http::get(broker.broker_admin(), "/state").await?.body,
    )?)
}
