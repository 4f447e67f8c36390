//! Killed, drained and moved gateways.

use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::sleep;
use tombolo_lab::fleet::Role;
use tombolo_lab::wait::until;
use tombolo_lab::wide_area::{AKS, GKE};

use crate::budget::Budget;
use crate::harness::Harness;
use crate::load::Load;
use crate::story::{Affected, COOLDOWN, Story};

/// Timeout of a drain, which may take 25 s. The flows of these stories take at most 6 s.
const DRAIN: Duration = Duration::from_secs(26);

/// Pause between failures. Links that flap faster are damped.
const PAUSE: Duration = Duration::from_secs(12);

pub(super) const KILLED: Story = Story {
    name: "gateway-killed",
    title: "the gateway of the serving cluster is killed and started again 3 s later, twice",
    affected: Affected::Cluster(AKS.name),
    budget: Budget::FAILOVER,
    run: |harness| Box::pin(killed(harness)),
    ..Story::USUAL
};

async fn killed(harness: &mut Harness) -> Result<()> {
    for _ in 0..2 {
        harness
            .kill("the gateway of aks-westeurope is killed", (AKS, Role::Gateway))
            .await?;
        sleep(Duration::from_secs(3)).await;
        harness.start_again((AKS, Role::Gateway))?;
        harness.wait_for_links().await?;
        sleep(PAUSE).await;
        harness.check_serves_again(AKS);
    }
    Ok(())
}

pub(super) const OWN_KILLED: Story = Story {
    name: "own-gateway-killed",
    title: "the gateway of the calling cluster is killed for 5 s; sidecars reach other clusters without it",
    load: Load {
        gateway: 0.0,
        sidecar: 60.0,
        flows: 0.0,
        datagram_flows: 0.0,
        ..Load::STEADY
    },
    affected: Affected::Path,
    budget: Budget {
        // There are no datagrams, because only sidecars are used.
        datagrams_lost_per_mille: None,
        ..Budget::FAILOVER
    },
    run: |harness| Box::pin(own_killed(harness)),
    ..Story::USUAL
};

async fn own_killed(harness: &mut Harness) -> Result<()> {
    harness
        .kill("the gateway of gke-us-central1 is killed", (GKE, Role::Gateway))
        .await?;
    sleep(Duration::from_secs(5)).await;
    harness.start_again((GKE, Role::Gateway))?;
    harness.wait_for_links().await?;
    sleep(COOLDOWN).await;
    Ok(())
}

pub(super) const DRAINED: Story = Story {
    name: "gateway-drained",
    title: "the gateway of the serving cluster is drained and replaced",
    budget: Budget {
        // UDP flows have no end that a draining gateway could wait for. It drops them, and their next datagram starts a
        // new flow.
        datagram_outage_ms: Some(500.0),
        ..Budget::NOTHING
    },
    run: |harness| Box::pin(drained(harness)),
    ..Story::USUAL
};

async fn drained(harness: &mut Harness) -> Result<()> {
    harness.mark_failure("the gateway of aks-westeurope gets SIGTERM");
    let (status, took) = harness.lab.fleet.stop((AKS, Role::Gateway), DRAIN).await?;
    harness.mark(format!("the drain took {} ms", took.as_millis()));
    harness.check(
        "the gateway exits successfully",
        status.success(),
        status.to_string(),
    );
    harness.check(
        "the gateway waits for its flows",
        took > Duration::from_millis(500),
        format!("{} ms", took.as_millis()),
    );
    harness.check_time("the gateway exits", took, Duration::from_secs(10));
    harness.mark_recovery("a new gateway is started");
    harness.lab.fleet.start((AKS, Role::Gateway))?;
    harness.wait_for_links().await?;
    sleep(PAUSE).await;
    harness.check_serves_again(AKS);
    Ok(())
}

pub(super) const MOVED: Story = Story {
    name: "gateway-moved",
    title: "the gateway of the serving cluster moves to another address",
    budget: Budget {
        datagram_outage_ms: Some(500.0),
        ..Budget::NOTHING
    },
    run: |harness| Box::pin(moved(harness)),
    ..Story::USUAL
};

async fn moved(harness: &mut Harness) -> Result<()> {
    const HOST: u8 = 2;
    let at = harness.mark_failure("gateway and agent of aks-westeurope get SIGTERM");
    for role in [Role::Gateway, Role::Agent] {
        harness.lab.fleet.stop((AKS, role), DRAIN).await?;
    }

    let mut cluster = harness.lab.cluster(AKS)?.clone();
    cluster.gateway.host = HOST;
    harness.lab.configure(&cluster)?;

    harness.mark_recovery("both are back, the gateway at 10.90.1.2");
    for role in [Role::Agent, Role::Gateway] {
        harness.lab.fleet.start((AKS, role))?;
    }
    harness.wait_for_links().await?;
    harness.wait_for_control_plane(AKS).await?;
    harness.exempt_propagation(at, Some(AKS));

    // The moved gateway may dial first, and its tunnel comes from the first address of its node.
    let is_dialled = async || {
        let peer = harness.lab.link(GKE, AKS).await?["peer"].to_string();
        ensure!(peer.contains(&AKS.address(HOST).to_string()), "they use {peer}");
        Ok(peer)
    };
    let what = "peers use the new address";
    let peer = until(what, PAUSE, is_dialled).await;
    harness.check_result(what, peer);

    sleep(PAUSE).await;
    harness.check_serves_again(AKS);
    Ok(())
}
