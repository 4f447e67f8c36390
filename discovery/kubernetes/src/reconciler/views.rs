//! Views of the agent: which services they affect.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use tombolo_clusterset::{ClusterId, Label, Readiness, ServiceKey};
use tombolo_discovery::platform::{ImportState, View};

use super::Reconciler;
use crate::cache::WorkItem;
use crate::desired::is_directly_reachable;
use crate::queue::Priority;

impl Reconciler {
    /// Applies a new view of the agent.
    pub fn apply_view(&mut self, view: Arc<View>, now: Instant) {
        let Some(before) = self.view.replace(Arc::clone(&view)) else {
            self.mark_all_dirty(now);
            self.refresh_cluster_problems();
            return;
        };
        let verdicts_changed = !Arc::ptr_eq(&before.verdicts, &view.verdicts)
            && !before.verdicts.has_same_verdicts(&view.verdicts);
        let clusterset_facts = |view: &View| {
            let snapshot = &view.snapshot;
            let networks: Vec<(ClusterId, bool)> = snapshot
                .clusters
                .keys()
                .map(|cluster| (cluster.clone(), is_directly_reachable(snapshot, cluster)))
                .collect();
            (
                snapshot.has_clusterset_data(),
                networks,
                snapshot.trust_domain.clone(),
            )
        };
        // Removals are allowed only with a fresh snapshot, so everything must be reconciled again.
        let broker_recovered = view.snapshot.fresh && !before.snapshot.fresh;
        if broker_recovered || clusterset_facts(&before) != clusterset_facts(&view) {
            self.mark_all_dirty(now);
        }
        fn sidecar_facts(view: &View) -> (&[Vec<u8>], Option<(&Label, &str)>) {
            let snapshot = &view.snapshot;
            let own = snapshot.clusters.get(&snapshot.cluster);
            let own = own.map(|own| (&own.network, own.locality.region.as_str()));
            (&snapshot.roots, own)
        }
        if sidecar_facts(&before) != sidecar_facts(&view) {
            self.queue
                .mark_dirty(WorkItem::SidecarSettings, Priority::Normal, now);
        }
        if verdicts_changed {
            for key in view.imports.keys() {
                self.queue
                    .mark_dirty(WorkItem::Service(key.clone()), Priority::Withdrawal, now);
            }
        }
        let ports = |view: &View, key: &ServiceKey| {
            let state = view.imports.get(key)?;
            Some(state.import.spec.ports.clone())
        };
        let keys: BTreeSet<&ServiceKey> = before.imports.keys().chain(view.imports.keys()).collect();
        let mut affects_failover = false;
        for key in keys {
            let priority = match (before.imports.get(key), view.imports.get(key)) {
                (Some(old), Some(new)) if Arc::ptr_eq(old, new) => continue,
                (Some(old), Some(new)) if !removes_ready_endpoints(old, new) => Priority::Normal,
                (None, _) => Priority::Normal,
                (Some(_), _) => Priority::Withdrawal,
            };
            self.queue
                .mark_dirty(WorkItem::Service(key.clone()), priority, now);
            affects_failover |= self.cache.failover_service(key).is_some();
            if ports(&before, key) != ports(&view, key) {
                for item in self.cache.policy_statuses_of_service(key) {
                    self.queue.mark_dirty(item, Priority::Normal, now);
                }
            }
        }
        if affects_failover {
            self.refresh_cluster_problems();
        }
        for (key, export) in &view.exports {
            if before
                .exports
                .get(key)
                .is_none_or(|old| !Arc::ptr_eq(old, export))
            {
                self.queue
                    .mark_dirty(WorkItem::Service(key.clone()), Priority::Normal, now);
            }
        }
    }
}

/// Whether an endpoint that was ready in `old` is not ready in `new`.
fn removes_ready_endpoints(old: &ImportState, new: &ImportState) -> bool {
    let usable = |state: &ImportState| -> BTreeSet<(ClusterId, IpAddr)> {
        let clusters = state.import.clusters.iter();
        clusters
            .flat_map(|(cluster, imported)| {
                let endpoints = imported.slices.iter().flat_map(|slice| &slice.endpoints);
                endpoints
                    .filter(|endpoint| endpoint.readiness == Readiness::Ready)
                    .map(|endpoint| (cluster.clone(), endpoint.address))
            })
            .collect()
    };
    !usable(old).is_subset(&usable(new))
}
