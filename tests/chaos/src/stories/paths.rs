//! Changes of the path between two gateways.

use std::time::Duration;

use anyhow::Result;
use tokio::time::sleep;
use tombolo_lab::Profile;
use tombolo_lab::wide_area::{AKS, BROKERS, CLUSTERS, Fault, GKE, Link};

use crate::budget::Budget;
use crate::harness::Harness;
use crate::load::Load;
use crate::story::{Affected, COOLDOWN, Needs, Story};

pub(super) const UDP_BLOCKED: Story = Story {
    name: "udp-blocked",
    title: "a firewall starts to drop UDP on the only path to the only serving cluster",
    load: Load {
        service: "invoices",
        ..Load::STEADY
    },
    affected: Affected::Path,
    budget: Budget::FAILOVER,
    run: |harness| Box::pin(udp_blocked(harness)),
    ..Story::USUAL
};

async fn udp_blocked(harness: &mut Harness) -> Result<()> {
    harness.apply_faults("UDP to aks-westeurope is dropped", &[Fault::Udp(AKS, GKE)])?;
    sleep(Duration::from_secs(10)).await;
    check_transport(harness, "the link is up over TCP", "h2").await?;
    harness.clear_faults("UDP is allowed again")?;
    sleep(COOLDOWN).await;
    Ok(())
}

pub(super) const TCP_BLOCKED: Story = Story {
    name: "tcp-blocked",
    title: "a firewall starts to drop TCP on the only path to the only serving cluster",
    budget: Budget {
        // The tunnels count as silent after half a second. A new dial tries TCP first.
        failover_p99_ms: Some(2_100.0),
        ..Budget::FAILOVER
    },
    run: |harness| Box::pin(tcp_blocked(harness)),
    ..UDP_BLOCKED
};

async fn tcp_blocked(harness: &mut Harness) -> Result<()> {
    check_transport(harness, "the link is up over TCP", "h2").await?;

    harness.apply_faults("TCP to aks-westeurope is dropped", &[Fault::Tcp(AKS, GKE)])?;
    sleep(Duration::from_secs(10)).await;
    check_transport(harness, "the link is up over QUIC", "quic").await?;

    harness.clear_faults("TCP is allowed again")?;
    sleep(COOLDOWN).await;
    Ok(())
}

/// Checks the transport of the link from the clients' cluster to AKS.
async fn check_transport(harness: &mut Harness, what: &str, transport: &str) -> Result<()> {
    let link = harness.lab.link(GKE, AKS).await?;
    harness.check(
        what,
        link["state"] == "up" && link["transport"] == transport,
        format!("{} over {}", link["state"], link["transport"]),
    );
    Ok(())
}

pub(super) const LOSSY: Story = Story {
    name: "loss-and-latency",
    title: "5 % of all packets are lost, and all round trips take 80 ms",
    needs: Needs {
        profile: Profile::Wan,
        ..Needs::USUAL
    },
    budget: Budget {
        // A request and its answer are two packets without retransmission, so 9.75 % fail. The rest is three standard
        // deviations.
        datagrams_lost_per_mille: Some(130.0),
        datagram_outage_ms: None,
        // Each lost packet of a write, its replication or its delivery needs a retransmission, which takes 200 ms or
        // more.
        propagation_p99_ms: Some(3_000.0),
        ..Budget::NOTHING
    },
    run: |harness| Box::pin(lossy(harness)),
    ..Story::USUAL
};

async fn lossy(harness: &mut Harness) -> Result<()> {
    let nodes = [CLUSTERS, BROKERS].concat();
    let link = Link::clean(80).with_jitter(4);

    let losses = harness.mark_failure("round trips take 80 ms, and 5 % of all packets are lost");
    harness.lab.network.set_link(&nodes, &nodes, link.with_loss(0.05));
    sleep(Duration::from_secs(40)).await;
    harness.check_link_flaps(AKS, losses, 2);

    harness.lab.network.set_link(&nodes, &nodes, link);
    harness.mark_recovery("no more losses");
    sleep(COOLDOWN).await;
    Ok(())
}
