//! The imports of this cluster: the exports of all clusters, merged and then filtered for this cluster.
//!
//! The merge ([`tombolo_clusterset::model::merge`]) depends only on the export records, so all clusters compute the same result. Grants
//! filter endpoints afterwards. Leases are part of the snapshot and never affect the merge. This cluster's own endpoints come
//! directly from its manifests, so new local pods are usable even without a reachable broker.

mod failbacks;
mod service;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tombolo_clusterset::balance::moves::Move;
use tombolo_clusterset::model::merge::Conflict;
use tombolo_clusterset::model::remote_calls::RemoteCalls;
use tombolo_clusterset::model::snapshot::{LocalExport, SharedMap};
use tombolo_clusterset::{
    ClusterId, ClusterView, Export, ExportRecord, Import, Lease, ServiceKey, Snapshot, Steering, Version,
};
use tombolo_wire::local::ClusterSite;

use self::service::{ServiceView, compute};
use crate::addresses::Addresses;
use crate::outages::Outages;
use crate::platform::{ImportState, OwnGateways};
use crate::port_changes::for_gateways;
use crate::watched::{ClustersetState, WatchState};

/// The inputs of the view.
#[derive(Debug, Clone, Copy)]
pub struct Inputs<'a> {
    /// This cluster.
    pub site: &'a ClusterSite,
    /// The state that the brokers sent.
    pub watched: &'a ClustersetState,
    /// This cluster's exports, from its manifests.
    pub exports: &'a BTreeMap<ServiceKey, Arc<Export>>,
    /// The same with all labels of their endpoints.
    pub local_exports: &'a BTreeMap<ServiceKey, Arc<Export>>,
    /// Their limits for the calls of other clusters, unless these are the default.
    pub remote_calls: &'a BTreeMap<ServiceKey, RemoteCalls>,
    /// Clusters of the same network to which a tunnel has been up. None if the gateways carry all flows between clusters, so
    /// that the flat network is not used.
    pub proven: Option<&'a BTreeSet<ClusterId>>,
    /// Whether kube-proxy prefers local endpoints, unless a service says otherwise.
    pub local_first: bool,
    /// The calls of this cluster that go elsewhere now.
    pub moves: &'a BTreeSet<Move>,
    /// Wall clock, milliseconds since the Unix epoch.
    pub now_unix_ms: u64,
}

/// All imports and this cluster's exports. Services can be updated one at a time.
#[derive(Debug, Clone, Default)]
pub struct ImportView {
    services: BTreeMap<ServiceKey, ServiceView>,
    /// The usable imports of `services`, in the form of a snapshot.
    usable: SharedMap<ServiceKey, Import>,
    exports: SharedMap<ServiceKey, LocalExport>,
    /// When the next stage begins, for each import whose detour is ending or whose failback runs.
    stages_end_ms: BTreeMap<ServiceKey, u64>,
    /// The outages from the cache, each until the export of its cluster is known again.
    cached_outages: BTreeMap<ServiceKey, Outages>,
}

impl ImportView {
    /// An empty view that continues the failbacks of an earlier process.
    #[must_use]
    pub fn after(cached_outages: BTreeMap<ServiceKey, Outages>) -> Self {
        Self {
            cached_outages,
            ..Self::default()
        }
    }

    /// The services that have outages.
    pub fn outages(&self) -> impl Iterator<Item = (&ServiceKey, &Outages)> {
        let all = self.imports().map(|(key, state)| (key, &state.required.outages));
        all.filter(|(_, outages)| !outages.is_empty())
    }

    /// Updates the services in `dirty`, or all if None. Assigns addresses from `addresses` and releases those that are no longer
    /// needed. The caller must store the address book before it uses the view.
    pub fn refresh(
        &mut self,
        inputs: Inputs<'_>,
        addresses: &mut Addresses,
        dirty: Option<&BTreeSet<ServiceKey>>,
    ) {
        let all: BTreeSet<ServiceKey>;
        let keys = match dirty {
            Some(dirty) => dirty,
            None => {
                let known = inputs.watched.records.keys().chain(inputs.exports.keys());
                all = known
                    .chain(self.services.keys())
                    .chain(self.exports.keys())
                    .cloned()
                    .collect();
                &all
            }
        };
        let mut released = dirty.is_none();
        for key in keys {
            let before = self.services.remove(key);
            let view = compute(
                inputs,
                addresses,
                key,
                before.as_ref(),
                self.cached_outages.get(key),
            );
            if let Some(state) = view.as_ref().and_then(|view| view.state.as_ref()) {
                self.forget_cached_outages(&state.import);
            }
            let mut earlier_holders = before.iter().flat_map(|before| &before.holders);
            released |= earlier_holders.any(|holder| view.as_ref().is_none_or(|view| !view.holds(holder)));
            match view.as_ref().and_then(ServiceView::usable) {
                Some(import) => drop(self.usable.insert(key.clone(), Arc::clone(import))),
                None => drop(self.usable.remove(key)),
            }
            self.refresh_export(inputs, key);
            match view
                .as_ref()
                .and_then(|view| view.next_stage_ms(inputs.now_unix_ms))
            {
                Some(at_ms) => self.stages_end_ms.insert(key.clone(), at_ms),
                None => self.stages_end_ms.remove(key),
            };
            if let Some(view) = view {
                self.services.insert(key.clone(), view);
            }
        }
        // Without a state from a broker or the cache, missing imports may still exist. Keep their addresses.
        if let Some(book) = addresses.book_mut()
            && released
            && inputs.watched.incarnation != 0
        {
            let live = self
                .services
                .values()
                .flat_map(|view| view.holders.iter().cloned())
                .collect();
            book.release_all_except(&live, inputs.now_unix_ms);
        }
    }

    /// The imports whose detour or failback goes to its next stage when they are updated.
    #[must_use]
    pub fn ended_stages(&self, now_unix_ms: u64) -> BTreeSet<ServiceKey> {
        let ended = self
            .stages_end_ms
            .iter()
            .filter(|(_, at_ms)| **at_ms <= now_unix_ms);
        ended.map(|(key, _)| key.clone()).collect()
    }

    fn forget_cached_outages(&mut self, import: &Import) {
        let Some(cached) = self.cached_outages.get_mut(&import.key) else {
            return;
        };

        cached
            .0
            .retain(|cluster, _| !import.clusters.contains_key(cluster));
        if cached.is_empty() {
            self.cached_outages.remove(&import.key);
        }
    }

    fn refresh_export(&mut self, inputs: Inputs<'_>, key: &ServiceKey) {
        let own = &inputs.site.cluster;
        let export = inputs
            .local_exports
            .get(key)
            .filter(|_| inputs.watched.may_export(&key.namespace, own));
        let Some(export) = export else {
            self.exports.remove(key);
            return;
        };
        let admitted = inputs
            .watched
            .records
            .get(key)
            .and_then(|records| records.get(own));
        let (spec, slices) = for_gateways(export, admitted.map(|record| &record.export));
        let local = LocalExport {
            key: key.clone(),
            spec,
            slices,
            granted: inputs.watched.importers(key, own),
            remote_calls: inputs.remote_calls.get(key).copied().unwrap_or_default(),
        };
        if self.exports.get(key).is_none_or(|old| **old != local) {
            self.exports.insert(key.clone(), Arc::new(local));
        }
    }

    /// The conflicts between the exports of `key`.
    #[must_use]
    pub fn conflicts(&self, key: &ServiceKey) -> &[(Conflict, String)] {
        self.services.get(key).map_or(&[], |view| &view.conflicts)
    }

    /// Every import, with or without addresses.
    pub fn imports(&self) -> impl Iterator<Item = (&ServiceKey, &Arc<ImportState>)> {
        self.services
            .iter()
            .filter_map(|(key, view)| Some((key, view.state.as_ref()?)))
    }

    /// The snapshot of this view. The state of leases is unknown unless `watch` is fresh.
    #[must_use]
    pub fn snapshot(
        &self,
        watch: &WatchState,
        site: &ClusterSite,
        gateways: &OwnGateways,
        local: u64,
    ) -> Snapshot {
        let watched = watch.current();
        let mut clusters = watched.members.clone();
        clusters.retain(|id, _| !watched.kept.has_removed(id));
        let own = clusters
            .entry(site.cluster.clone())
            .or_insert_with(|| ClusterView {
                id: site.cluster.clone(),
                locality: site.locality.clone(),
                network: site.network.clone(),
                gateways: Vec::new(),
                network_gateways: Vec::new(),
                ingresses: Vec::new(),
                lease: Lease::Unknown,
                steering: Steering::default(),
                labels: BTreeMap::new(),
                platform: None,
            });
        own.locality = site.locality.clone();
        own.network = site.network.clone();
        own.gateways.clone_from(&gateways.external);
        own.network_gateways.clone_from(&gateways.network);
        if !watch.is_fresh() {
            clusters.values_mut().for_each(|view| view.lease = Lease::Unknown);
        }
        Snapshot {
            version: Version {
                incarnation: watched.incarnation,
                revision: watched.revision,
                local,
            },
            cluster: site.cluster.clone(),
            fresh: watch.is_fresh(),
            confirmed_unix_ms: watch.confirmed_unix_ms(),
            clusters,
            imports: self.usable.clone(),
            exports: self.exports.clone(),
            services: SharedMap::new(),
            addresses: SharedMap::new(),
            policies: SharedMap::new(),
            roots: watched.trust.roots.clone(),
            denied: watched.trust.denied.clone(),
            foreign: watched.foreign_bundles(),
            trust_domain: watched.trust.trust_domain.clone(),
        }
    }
}

/// The export records of `key` that this cluster merges: those from the brokers, with the own record adjusted to the manifests.
///
/// An admitted own export is merged as admitted, even if it was edited since, because all clusters must get the same result. An
/// own export that is not admitted yet has the lowest precedence, because no other cluster knows it. A deleted one is dropped
/// at once.
#[must_use]
pub fn records(
    watched: &ClustersetState,
    own: &ClusterId,
    exports: &BTreeMap<ServiceKey, Arc<Export>>,
    key: &ServiceKey,
) -> Vec<Arc<ExportRecord>> {
    let admitted = watched.records.get(key);
    let mut records: Vec<Arc<ExportRecord>> = admitted
        .into_iter()
        .flatten()
        .filter(|(cluster, _)| *cluster != own && watched.kept.may_export(&key.namespace, cluster))
        .map(|(_, record)| Arc::clone(record))
        .collect();
    let export = exports
        .get(key)
        .filter(|_| watched.may_export(&key.namespace, own));
    if let Some(export) = export {
        let own_record = admitted
            .and_then(|records| records.get(own))
            .filter(|record| record.export.uid == export.uid);
        records.push(match own_record {
            Some(record) => Arc::clone(record),
            None => Arc::new(ExportRecord {
                export: export.as_ref().clone(),
                admitted: u64::MAX,
                created_ms: u64::MAX,
            }),
        });
    }
    records
}

#[cfg(test)]
mod tests;
