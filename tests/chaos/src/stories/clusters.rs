//! Loss of a cluster, or of one of its paths.

use std::time::Duration;

use anyhow::Result;
use tokio::time::sleep;
use tombolo_clusterset::peers::reachability::WITHDRAW_GRACE;
use tombolo_lab::wide_area::{AKS, BROKERS, Fault, GKE, Node};

use crate::budget::Budget;
use crate::harness::Harness;
use crate::story::{Affected, COOLDOWN, Story};

/// Duration of a long failure. It is longer than the lease (3 s), the grace period after both signals are lost, and the
/// second after which DNS answers count as stale.
const LONG: Duration = Duration::from_secs(3 + WITHDRAW_GRACE.as_secs() + 3);

/// Duration of a short failure: long enough for a failover, too short for a withdrawal.
const SHORT: Duration = Duration::from_secs(5);

/// Pause between failures. Links that flap faster are damped.
const PAUSE: Duration = Duration::from_secs(10);

pub(super) const VANISHES: Story = Story {
    name: "cluster-vanishes",
    title: "a cluster becomes unreachable three times, once long enough to be withdrawn",
    affected: Affected::Cluster(AKS.name),
    budget: Budget::FAILOVER,
    run: |harness| Box::pin(vanishes(harness)),
    ..Story::USUAL
};

async fn vanishes(harness: &mut Harness) -> Result<()> {
    for hold in [LONG, SHORT, SHORT] {
        let what = format!("{} becomes unreachable", AKS.name);
        let at = harness.apply_faults(&what, &[Fault::Isolated(AKS)])?;
        sleep(hold).await;
        harness.clear_faults(&format!("{} is back", AKS.name))?;
        harness.wait_for_links().await?;
        harness.wait_for_control_plane(AKS).await?;
        harness.exempt_propagation(at, Some(AKS));
        sleep(PAUSE).await;
    }
    harness.check_withdrawn(AKS);
    harness.check_serves_again(AKS);
    Ok(())
}

pub(super) const CONTROL_PATH: Story = Story {
    name: "control-path-lost",
    title: "the serving cluster cannot reach the brokers, then the calling cluster cannot; the links stay up",
    run: |harness| Box::pin(control_path(harness)),
    ..Story::USUAL
};

async fn control_path(harness: &mut Harness) -> Result<()> {
    for cluster in [AKS, GKE] {
        let faults = BROKERS.iter().flat_map(|broker| Fault::cut(cluster, *broker));
        let what = format!("{} cannot reach the brokers", cluster.name);
        let at = harness.apply_faults(&what, &Vec::from_iter(faults))?;
        sleep(LONG).await;
        if cluster == AKS {
            harness.check_lease_lost(AKS);
        }
        harness.clear_faults(&format!("{} can reach the brokers", cluster.name))?;
        harness.wait_for_control_plane(cluster).await?;
        harness.exempt_propagation(at, Some(cluster));
        sleep(COOLDOWN).await;
    }
    Ok(())
}

pub(super) const DATA_PATH: Story = Story {
    name: "data-path-lost",
    title: "the gateways of two clusters cannot reach each other; both reach the brokers",
    affected: Affected::Cluster(AKS.name),
    budget: Budget::FAILOVER,
    run: |harness| Box::pin(data_path(harness)),
    ..Story::USUAL
};

async fn data_path(harness: &mut Harness) -> Result<()> {
    lose(harness, "no path to aks-westeurope", &Fault::cut(AKS, GKE)).await
}

pub(super) const ONE_WAY: Story = Story {
    name: "one-way-partition",
    title: "packets are lost in one direction between two clusters, then in the other",
    affected: Affected::Cluster(AKS.name),
    budget: Budget::FAILOVER,
    run: |harness| Box::pin(one_way(harness)),
    ..Story::USUAL
};

async fn one_way(harness: &mut Harness) -> Result<()> {
    let way = |from: Node, to: Node| [Fault::OneWay { from, to }];
    lose(harness, "packets from aks-westeurope are dropped", &way(AKS, GKE)).await?;
    lose(harness, "packets to aks-westeurope are dropped", &way(GKE, AKS)).await
}

async fn lose(harness: &mut Harness, what: &str, faults: &[Fault]) -> Result<()> {
    harness.apply_faults(what, faults)?;
    sleep(SHORT * 2).await;
    harness.clear_faults("the path is back")?;
    harness.wait_for_links().await?;
    sleep(PAUSE).await;
    harness.check_serves_again(AKS);
    Ok(())
}
