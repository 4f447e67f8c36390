//! Cuts the paths of the running drill.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::time::Instant;
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::operations::drill::Cut;
use tombolo_daemon::seam::clock::at;
use tombolo_daemon::supervise::TaskResult;
use tombolo_tunnel::Endpoint;
use tombolo_wire::local::{DrillFeed, RunningDrill};
use tracing::info;

use super::context::Context;

/// Cuts the paths of the running drill, and restores them when it ends, even if other processes crash.
pub(super) async fn apply_cuts(context: Arc<Context>, drills: DrillFeed, endpoint: Endpoint) -> TaskResult {
    let mut running = drills.receiver();
    let mut snapshots = context.snapshots.receiver();
    let mut cut = (BTreeSet::new(), false);

    loop {
        let drill = running.borrow_and_update().clone();
        let now = context.seams.clock.now();
        context.proxy.upstream.apply_drill(drill.as_ref());

        let wanted = drill
            .as_ref()
            .map(|drill| wanted_cut(&context, drill, now))
            .unwrap_or_default();
        if wanted != cut {
            info!(clusters = ?wanted.0, everything = wanted.1, "drill: paths cut");
            endpoint.set_cut(wanted.0.clone(), wanted.1);
            cut = wanted;
        }

        let next = drill.as_ref().and_then(|drill| drill.next_change(now));
        tokio::select! {
            () = context.shutdown.drain() => return Ok(()),
            changed = running.changed() => changed?,
            changed = snapshots.changed() => changed?,
            () = at(next) => {}
        }
    }
}

fn wanted_cut(context: &Context, running: &RunningDrill, now: Instant) -> (BTreeSet<ClusterId>, bool) {
    let RunningDrill { drill, .. } = running;
    let here = &context.site.cluster;
    let age = running.age(now);
    let Some(snapshot) = context.snapshots.current() else {
        return Default::default();
    };

    let is_cut = |peer: &ClusterId| peer != here && drill.cuts(here, peer, age);
    let clusters: BTreeSet<ClusterId> = snapshot
        .clusters
        .keys()
        .filter(|peer| is_cut(peer))
        .cloned()
        .collect();

    // A cluster or gateway that is down answers nobody, not even clusters that its snapshot does not contain.
    let alone = drill.kind.properties().cuts == Some(Cut::Target) && here == &drill.target;
    let everything = alone && drill.cuts(here, &drill.from, age);
    (clusters, everything)
}
