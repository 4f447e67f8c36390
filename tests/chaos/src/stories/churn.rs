//! Many failures under high load.

use std::time::Duration;

use anyhow::Result;
use tokio::time::sleep;
use tombolo_lab::fleet::Role;
use tombolo_lab::wide_area::{AKS, Fault, GKE};

use crate::budget::Budget;
use crate::harness::Harness;
use crate::load::Load;
use crate::story::{Affected, COOLDOWN, Story};

/// How long each failure lasts.
const FAILURE: Duration = Duration::from_secs(5);

/// Pause between failures. Links that flap faster are damped.
const PAUSE: Duration = Duration::from_secs(12);

pub(super) const CHURN: Story = Story {
    name: "churn",
    title: "200 connections per second, during the loss of a cluster, the kill of a leader and of a gateway, a one-way partition and a root rotation",
    load: Load {
        gateway: 140.0,
        sidecar: 60.0,
        ..Load::STEADY
    },
    affected: Affected::Cluster(AKS.name),
    budget: Budget::FAILOVER,
    run: |harness| Box::pin(churn(harness)),
    ..Story::USUAL
};

async fn churn(harness: &mut Harness) -> Result<()> {
    let at = harness.apply_faults("aks-westeurope becomes unreachable", &[Fault::Isolated(AKS)])?;
    sleep(FAILURE).await;
    harness.clear_faults("it is back")?;
    settle(harness, at).await?;

    let leader = harness.lab.leader(FAILURE).await?;
    let at = harness.mark(format!("the leader {} is killed", leader.name));
    harness.lab.fleet.kill((leader, Role::Broker)).await?;
    sleep(FAILURE).await;
    harness.lab.fleet.start((leader, Role::Broker))?;
    harness.lab.until_ready((leader, Role::Broker)).await?;
    settle(harness, at).await?;

    let at = harness
        .kill("the gateway of aks-westeurope is killed", (AKS, Role::Gateway))
        .await?;
    sleep(FAILURE).await;
    harness.start_again((AKS, Role::Gateway))?;
    settle(harness, at).await?;

    let way = Fault::OneWay { from: AKS, to: GKE };
    let at = harness.apply_faults("packets from aks-westeurope are dropped", &[way])?;
    sleep(FAILURE).await;
    harness.clear_faults("the path is back")?;
    settle(harness, at).await?;

    let at = harness.mark("the root is rotated");
    for _ in 0..3 {
        super::trust::advance(harness).await?;
    }
    settle(harness, at).await?;
    harness.check_serves_again(AKS);
    sleep(COOLDOWN).await;
    Ok(())
}

async fn settle(harness: &mut Harness, since: u64) -> Result<()> {
    harness.wait_for_links().await?;
    harness.wait_for_control_plane(AKS).await?;
    harness.exempt_propagation(since, None);
    sleep(PAUSE).await;
    Ok(())
}
