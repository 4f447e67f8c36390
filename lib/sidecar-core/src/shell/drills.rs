//! Applies the running drill until it ends: cuts tunnels, and injects faults into HTTP requests. Other flows of the sidecar
//! continue, so that a drill measures real effects.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::time::Instant;
use tombolo_clusterset::Namespace;
use tombolo_clusterset::model::snapshot::Interest;
use tombolo_clusterset::{ClusterId, Snapshot};
use tombolo_daemon::seam::Seams;
use tombolo_daemon::seam::clock::at;
use tombolo_proxy::outbound::Outbound;
use tombolo_tunnel::Endpoint;
use tombolo_wire::local::{AgentConnection, DrillFeed, RunningDrill, SnapshotFeed};

/// The drills for an edge. It injects HTTP faults, but must not be the one that sends their requests. So it names only Tombolo's own
/// namespace, which exports nothing.
pub fn of_edge(agent: &AgentConnection, seams: &Seams) -> DrillFeed {
    let interest = Interest {
        namespaces: Namespace::parse("tombolo-system").into_iter().collect(),
        ..Interest::default()
    };
    DrillFeed::with_http_faults(agent, &interest, seams.clone())
}

/// Applies the current drill until the process ends.
pub(super) async fn apply(
    drills: DrillFeed,
    snapshots: SnapshotFeed,
    endpoint: Endpoint,
    proxy: Arc<Outbound>,
    seams: Seams,
) {
    let mut running = drills.receiver();
    let mut members = snapshots.receiver();
    let mut cut = BTreeSet::new();
    loop {
        let now = seams.clock.now();
        let drill = running
            .borrow_and_update()
            .clone()
            .filter(|drill| !drill.is_over(now));
        proxy.apply_faults(drill.as_ref());
        proxy.upstream.apply_drill(drill.as_ref());
        let snapshot = members.borrow_and_update().clone();
        let wanted = match (&drill, &snapshot) {
            (Some(drill), Some(snapshot)) => cuts(drill, snapshot, now),
            _ => BTreeSet::new(),
        };
        if wanted != cut {
            tracing::info!(clusters = ?wanted, "drill: paths cut");
            endpoint.set_cut(wanted.clone(), false);
            cut = wanted;
        }
        let next = drill.as_ref().and_then(|drill| drill.next_change(now));
        tokio::select! {
            Ok(()) = running.changed() => {}
            Ok(()) = members.changed() => {}
            () = at(next) => {}
        }
    }
}

/// The clusters to which the paths are cut now.
fn cuts(running: &RunningDrill, snapshot: &Snapshot, now: Instant) -> BTreeSet<ClusterId> {
    let here = &snapshot.cluster;
    let age = running.age(now);
    let others = snapshot.clusters.keys().filter(|peer| *peer != here);
    others
        .filter(|peer| running.drill.cuts(here, peer, age))
        .cloned()
        .collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tombolo_clusterset::operations::drill::{Drill, DrillId, DrillKind};

    use super::*;
    use tombolo_test_support::fixtures::{self, cluster, key};

    #[tokio::test]
    async fn paths_are_cut_only_during_the_fault() {
        let second = Duration::from_secs(1);
        let began = Seams::host().clock.now();
        let drill = |kind, from: &str, target: &str| RunningDrill {
            drill: Drill {
                id: DrillId(1),
                kind,
                target: cluster(target),
                from: cluster(from),
                service: key("shop/checkout"),
                port: None,
                http_get: None,
                rate_per_second: 10,
                baseline: 2 * second,
                duration: 3 * second,
                recovery: second,
                real: false,
            },
            began,
            sends_traffic: true,
        };
        let snapshot = fixtures::snapshot();
        let down = drill(DrillKind::ClusterDown, "home", "gke");
        for (at, expected) in [(0, ""), (2, "gke"), (4, "gke"), (5, ""), (6, "")] {
            let now = began + second * at;
            let expected: BTreeSet<_> = expected.split_terminator(' ').map(cluster).collect();
            assert_eq!(cuts(&down, &snapshot, now), expected, "after {at} s");
        }
        let all = cuts(
            &drill(DrillKind::ClusterDown, "gke", "home"),
            &snapshot,
            began + 3 * second,
        );
        assert_eq!(all, ["eks", "gke", "kind"].into_iter().map(cluster).collect());
        let link = cuts(
            &drill(DrillKind::LinkCut, "eks", "gke"),
            &snapshot,
            began + 3 * second,
        );
        assert_eq!(link, BTreeSet::new());
    }
}
