//! Loss of brokers. DNS, traffic and acknowledged writes must survive it.

use std::time::Duration;

use anyhow::Result;
use tokio::time::sleep;
use tombolo_lab::fleet::Role;
use tombolo_lab::wide_area::{AKS, BROKERS, Fault, GKE};

use crate::budget::Budget;
use crate::harness::Harness;
use crate::story::{COOLDOWN, Story};

/// Time for an election. A follower starts one after 560 to 740 ms without a leader (`Profile::Lan`), and then agents
/// reconnect. The requirement after the kill of a leader is 3 s.
const ELECTION: Duration = Duration::from_secs(3);

/// Time until an agent uses another broker. It switches after its broker has confirmed nothing for five sixths of a
/// lease (3 s). The rest is for an election and the network.
const OTHER_BROKER: Duration = Duration::from_secs(4);

pub(super) const MINORITY: Story = Story {
    name: "broker-minority-lost",
    title: "each of three brokers becomes unreachable in turn, the leader last",
    budget: Budget {
        // Agents of the lost broker first need to find another one.
        propagation_p99_ms: Some(4_000.0),
        ..Budget::NOTHING
    },
    run: |harness| Box::pin(minority(harness)),
    ..Story::USUAL
};

async fn minority(harness: &mut Harness) -> Result<()> {
    let leader = harness.lab.leader(ELECTION).await?;
    let followers = BROKERS.into_iter().filter(|broker| *broker != leader);
    for lost in followers.chain([leader]) {
        let what = format!("{} becomes unreachable", lost.name);
        harness.apply_faults(&what, &[Fault::Isolated(lost)])?;
        harness.check_writes_resume(AKS, GKE, OTHER_BROKER).await?;
        sleep(Duration::from_secs(6)).await;
        harness.clear_faults(&format!("{} is back", lost.name))?;
        harness.lab.until_ready((lost, Role::Broker)).await?;
        sleep(COOLDOWN).await;
    }
    harness.check_leases_kept();
    Ok(())
}

pub(super) const MAJORITY: Story = Story {
    name: "broker-majority-lost",
    title: "two of three brokers are killed for 15 s: writes stop, and everything else continues",
    run: |harness| Box::pin(majority(harness)),
    ..Story::USUAL
};

async fn majority(harness: &mut Harness) -> Result<()> {
    harness.check_writes_resume(AKS, GKE, ELECTION).await?;

    let [first, second, _] = BROKERS;
    let at = harness.mark_failure("broker-1 and broker-2 are killed");
    for broker in [first, second] {
        harness.lab.fleet.kill((broker, Role::Broker)).await?;
    }
    let kept = harness.export(AKS, "written-without-quorum")?;
    sleep(Duration::from_secs(15)).await;
    harness.check_absent(GKE, &kept).await;
    harness.mark_recovery("they are started again");
    for broker in [first, second] {
        harness.lab.fleet.start((broker, Role::Broker))?;
    }
    harness.lab.until_all_ready().await?;
    harness.check_visible(GKE, &kept, Duration::from_secs(10)).await;
    for cluster in [AKS, GKE] {
        harness.wait_for_control_plane(cluster).await?;
    }
    harness.exempt_propagation(at, None);
    sleep(COOLDOWN).await;
    // A new leader extends all leases by a full term, which has passed by now.
    harness.check_leases_kept();
    Ok(())
}

pub(super) const LEADERS: Story = Story {
    name: "leaders-killed",
    title: "the leader is killed every 5 s for a minute",
    budget: Budget {
        // Each kill delays writes by an election.
        propagation_p99_ms: Some(3_000.0),
        ..Budget::NOTHING
    },
    run: |harness| Box::pin(leaders(harness)),
    ..Story::USUAL
};

async fn leaders(harness: &mut Harness) -> Result<()> {
    const KILLS: u32 = 12;
    for _ in 0..KILLS {
        let leader = harness.lab.leader(ELECTION).await?;
        harness
            .kill(
                format!("the leader {} is killed", leader.name),
                (leader, Role::Broker),
            )
            .await?;
        sleep(Duration::from_secs(1)).await;
        harness.mark_recovery(format!("{} is started again", leader.name));
        harness.lab.fleet.start((leader, Role::Broker))?;
        sleep(Duration::from_secs(4)).await;
    }
    harness.lab.until_all_ready().await?;
    sleep(COOLDOWN).await;
    harness.check_leases_kept();
    harness.check_writes_resume(AKS, GKE, ELECTION).await
}
