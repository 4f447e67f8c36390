//! Expired certificates and root rotations.

use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;
use tokio::time::{Instant, sleep};
use tombolo_lab::fleet::Role;
use tombolo_lab::wait::until;
use tombolo_lab::wide_area::{AKS, BROKERS, CLUSTERS, GKE};

use crate::budget::Budget;
use crate::harness::Harness;
use crate::story::{COOLDOWN, Needs, Story};

/// Time until processes notice a new wall clock, which they check every minute, and renew their certificates.
const RENEWAL_TIME: Duration = Duration::from_secs(70);

/// Timeout of a rotation step. It waits for all clusters, which renew their certificates at different times within 30
/// s.
const STAGE_DEADLINE: Duration = Duration::from_secs(60);

pub(super) const EXPIRED: Story = Story {
    name: "certificates-expire",
    title: "all clocks jump by 13 hours, so that all leaf certificates (12 h) have expired",
    needs: Needs {
        clocks: true,
        ..Needs::USUAL
    },
    budget: Budget {
        interrupted: None,
        datagram_outage_ms: Budget::FAILOVER.datagram_outage_ms,
        ..Budget::NOTHING
    },
    run: |harness| Box::pin(expired(harness)),
    ..Story::USUAL
};

async fn expired(harness: &mut Harness) -> Result<()> {
    for node in CLUSTERS.iter().chain(&BROKERS) {
        harness.lab.set_clock(*node, "+13h")?;
    }
    harness.mark("every wall clock jumps 13 hours ahead");
    sleep(RENEWAL_TIME).await;
    // Open connections have stayed open. Now the peers must authenticate again.
    let at = harness
        .kill("the gateway of aks-westeurope is killed", (AKS, Role::Gateway))
        .await?;
    harness.start_again((AKS, Role::Gateway))?;
    harness.wait_for_links().await?;
    let took = Duration::from_micros(harness.now_us() - at);
    harness.check_time(
        "peers authenticate each other with new certificates",
        took,
        Duration::from_secs(15),
    );
    for broker in BROKERS {
        let at = harness.now_us();
        harness.lab.fleet.restart((broker, Role::Broker)).await?;
        harness.lab.until_ready((broker, Role::Broker)).await?;
        harness.exempt_propagation(at, None);
    }
    harness.mark("each broker was killed and is back");
    harness
        .check_writes_resume(AKS, GKE, Duration::from_secs(5))
        .await?;
    sleep(COOLDOWN).await;
    Ok(())
}

pub(super) const ROTATED: Story = Story {
    name: "root-rotated",
    title: "the root is rotated under load, in all three steps",
    run: |harness| Box::pin(rotated(harness)),
    ..Story::USUAL
};

async fn rotated(harness: &mut Harness) -> Result<()> {
    for expected in ["staged", "switched", "steady"] {
        let took = advance(harness).await?;
        let status: Value = serde_json::from_str(&harness.lab.must("ca status -o json").await?)
            .context("`ca status` prints JSON")?;
        harness.mark(format!("the rotation is {}", status["stage"]));
        harness.check(
            format!("the rotation becomes {expected}"),
            status["stage"] == expected,
            format!("{} after {} ms", status["stage"], took.as_millis()),
        );
        sleep(Duration::from_secs(5)).await;
    }
    // No part may still need the old root.
    harness.lab.fleet.restart((AKS, Role::Agent)).await?;
    let at = harness.mark("the agent of aks-westeurope was killed and is back");
    harness.wait_for_control_plane(AKS).await?;
    harness.exempt_propagation(at, Some(AKS));
    sleep(COOLDOWN).await;
    Ok(())
}

/// Repeats `ca rotate` until all clusters are ready. Returns how long that took.
pub(super) async fn advance(harness: &Harness) -> Result<Duration> {
    let began = Instant::now();
    until("the rotation advances", STAGE_DEADLINE, async || {
        harness.lab.must("ca rotate").await
    })
    .await?;
    Ok(began.elapsed())
}
