//! Wrong clocks.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::sleep;
use tombolo_lab::fleet::Role;
use tombolo_lab::wide_area::{AKS, BROKERS, GKE};

use crate::budget::Budget;
use crate::harness::Harness;
use crate::story::{Affected, COOLDOWN, Needs, Story};

pub(super) const OFF: Story = Story {
    name: "clock-off",
    title: "the wall clocks of a cluster are 10 minutes ahead, those of a broker 10 minutes behind",
    needs: Needs {
        clocks: true,
        ..Needs::USUAL
    },
    affected: Affected::Cluster(AKS.name),
    budget: Budget::FAILOVER,
    run: |harness| Box::pin(off(harness)),
    ..Story::USUAL
};

async fn off(harness: &mut Harness) -> Result<()> {
    harness.lab.set_clock(AKS, "+10m")?;
    harness.lab.set_clock(BROKERS[1], "-10m")?;
    harness.mark("aks-westeurope is 10 minutes ahead, broker-2 10 minutes behind");
    sleep(Duration::from_secs(10)).await;

    // The gateway gets a new certificate, which its agent dates with the wrong clock.
    harness
        .kill(
            "the gateway of aks-westeurope is killed, and its certificate is deleted",
            (AKS, Role::Gateway),
        )
        .await?;
    let cached = harness.lab.layout.data(AKS).join("leaf/gateway");
    fs::remove_dir_all(&cached).with_context(|| format!("cannot remove {}", cached.display()))?;
    // Calls wait for a gateway that is back at once, and no failover could be measured.
    sleep(Duration::from_secs(2)).await;
    let back = harness.now_us();
    harness.start_again((AKS, Role::Gateway))?;
    harness.wait_for_links().await?;
    let took = Duration::from_micros(harness.now_us() - back);
    harness.check_time(
        "peers accept a certificate that was issued with a wrong clock",
        took,
        Duration::from_secs(15),
    );

    let at = harness.now_us();
    harness.lab.fleet.restart((BROKERS[1], Role::Broker)).await?;
    harness.lab.until_ready((BROKERS[1], Role::Broker)).await?;
    harness.exempt_propagation(at, None);
    harness.mark("broker-2 was killed and is back");
    harness
        .check_writes_resume(AKS, GKE, Duration::from_secs(5))
        .await?;
    for node in [AKS, BROKERS[1]] {
        harness.lab.set_clock(node, "+0")?;
    }
    harness.mark("all clocks are right");
    sleep(COOLDOWN).await;
    Ok(())
}
