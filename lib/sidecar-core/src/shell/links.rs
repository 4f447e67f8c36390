//! Keeps the tunnels to gateways, and the links to other clusters up to date.

use std::sync::Arc;

use tokio::sync::watch;
use tombolo_daemon::Seams;
use tombolo_daemon::seam::clock::at;
use tombolo_daemon::supervise::TaskResult;
use tombolo_pool::{Dialler, View};
use tombolo_proxy::upstream::Links;
use tombolo_wire::local::{LinksFeed, SnapshotFeed};

use crate::combined_links::CombinedLinks;
use crate::topology::Topology;

/// The task that dials, and publishes the links.
#[derive(Debug)]
pub(super) struct LinkTask {
    pub(super) snapshots: SnapshotFeed,
    /// The links that the gateway of this cluster reports.
    pub(super) reported: LinksFeed,
    pub(super) topology: Topology,
    pub(super) dialler: Dialler,
    pub(super) published: watch::Sender<Arc<Links>>,
    pub(super) seams: Seams,
}

impl LinkTask {
    /// Runs until the process ends.
    pub(super) async fn run(mut self) -> TaskResult {
        let mut snapshots = self.snapshots.receiver();
        let mut reported = self.reported.receiver();
        snapshots.mark_changed();

        let mut combined = CombinedLinks::default();
        let mut view = Arc::default();
        let mut changes_at = None;

        loop {
            tokio::select! {
                Ok(()) = snapshots.changed() => self.set_targets(),
                Ok(()) = reported.changed() => self.set_targets(),
                notices = self.dialler.changed() => drop(notices?),
                () = at(changes_at) => {}
            }

            let old = std::mem::replace(&mut view, self.dialler.update());
            log_changes(&old, &view);
            let Some(snapshot) = self.snapshots.current() else {
                continue;
            };

            let now = self.seams.clock.now();
            let new = combined.update(now.into_std(), &snapshot, &self.reported.current(), &view.links);
            changes_at = new.changes_in.map(|wait| now + wait);
            if **self.published.borrow() != new.links {
                self.published.send_replace(Arc::new(new.links));
            }
        }
    }

    fn set_targets(&mut self) {
        if let Some(snapshot) = self.snapshots.current() {
            let targets = self.topology.targets(&snapshot, &self.reported.current());
            self.dialler.set_targets(&targets);
        }
    }
}

fn log_changes(old: &View, new: &View) {
    for (cluster, link) in &new.clusters {
        let report = &link.report;
        if old.links.get(cluster).copied().unwrap_or_default().state != report.state {
            tracing::info!(%cluster, address = report.peer, state = report.state.as_str(), reason = report.reason, "path changed");
        }
    }
}
