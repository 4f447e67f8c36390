//! The objects that are reported to the agent. Services and slices are those of exports, and in a cluster with sidecars all.

use std::collections::BTreeSet;
use std::net::IpAddr;

use kube::runtime::watcher::Event;
use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::mesh::MESH_SERVICE;
use tombolo_discovery::manifest::{Change, Manifests};

use super::entries::{CachedExport, CachedService, UserSlice};
use super::store::{ObjectChange, ObjectId};
use super::{Cache, Effects, WorkItem, id_of, record_unusable};
use crate::api::ServiceExport;

impl Cache {
    /// Applies an event of the ServiceExport watch.
    pub fn export_event(&mut self, event: Event<ServiceExport>, effects: &mut Effects) {
        let changed = self.exports.apply_event(event, |export| {
            record_unusable(CachedExport::read(export), effects)
        });
        for changed in changed {
            self.export_changed(changed, effects);
        }
    }

    /// Removes a ServiceExport that this process deleted.
    pub fn export_deleted(&mut self, id: &ObjectId, uid: &str, effects: &mut Effects) {
        if let Some(changed) = self.exports.remove_deleted(id, uid) {
            self.export_changed(changed, effects);
        }
    }

    /// Stores a ServiceExport that this process wrote.
    pub fn export_written(&mut self, export: &ServiceExport, effects: &mut Effects) {
        let read = |export: &ServiceExport| CachedExport::read(export).ok();
        if let Some(changed) = self.exports.insert_written(export, read) {
            self.export_changed(changed, effects);
        }
    }

    fn export_changed(&self, changed: ObjectChange<CachedExport>, effects: &mut Effects) {
        let before = changed.before.map(|export| export.manifest);
        let now = self.exports.get(&changed.id).map(|export| &export.manifest);
        let Some(key) = now.or(before.as_ref()).map(|manifest| manifest.key.clone()) else {
            return;
        };
        effects.dirty.insert(WorkItem::Service(key.clone()));
        if self.initial_reported && !self.is_leaving() && before.as_ref() != now {
            match (before, now) {
                (None, _) => effects.changes.extend(self.changes_to_add(&key)),
                (_, None) => effects.changes.extend(self.changes_to_remove(&key)),
                (Some(before), Some(now)) => {
                    if before.subset_labels != now.subset_labels {
                        effects.changes.extend(self.slice_changes(&key));
                    }
                    let now = Some(Box::new(now.clone()));
                    effects.changes.push(Change::Export(key, now));
                }
            }
        }
    }

    /// Whether sidecars may run in this cluster.
    #[must_use]
    pub fn has_sidecars(&self) -> bool {
        self.has_sidecars
    }

    /// Whether the agent knows this Service and its slices.
    pub(super) fn is_reported(&self, key: &ServiceKey) -> bool {
        self.has_sidecars || self.is_exported(key)
    }

    /// The changes that add an export with its Service and slices.
    pub(super) fn changes_to_add(&self, key: &ServiceKey) -> Vec<Change> {
        let mut changes = self.service_changes(key);
        if let Some(export) = self.exports.get(&id_of(key)) {
            let manifest = Box::new(export.manifest.clone());
            changes.push(Change::Export(key.clone(), Some(manifest)));
        }
        changes
    }

    /// The changes that remove an export, and its Service and slices unless sidecars need them.
    pub(super) fn changes_to_remove(&self, key: &ServiceKey) -> Vec<Change> {
        let mut changes = vec![Change::Export(key.clone(), None)];
        if self.has_sidecars {
            changes.extend(self.slice_changes(key));
            return changes;
        }
        changes.push(Change::Service(key.clone(), None));
        let slices = self.slices_of_service(key);
        changes.extend(slices.map(|(id, _)| Change::Slice(key.clone(), id.name.clone(), None)));
        changes
    }

    /// The current state of a Service and its slices.
    fn service_changes(&self, key: &ServiceKey) -> Vec<Change> {
        let service = self.user_service(key).map(|service| self.service_change(service));
        service.into_iter().chain(self.slice_changes(key)).collect()
    }

    fn slice_changes(&self, key: &ServiceKey) -> impl Iterator<Item = Change> {
        let slices = self.slices_of_service(key);
        slices.map(|(id, slice)| self.slice_change(id, slice))
    }

    /// The current state of a slice.
    pub(super) fn slice_change(&self, id: &ObjectId, slice: &UserSlice) -> Change {
        let manifest = self.with_notices(self.with_labels(slice));
        Change::Slice(
            manifest.service.clone(),
            id.name.clone(),
            Some(Box::new(manifest)),
        )
    }

    pub(super) fn slices_of_service(
        &self,
        key: &ServiceKey,
    ) -> impl Iterator<Item = (&ObjectId, &UserSlice)> {
        let ids = self.user_slices.get(key).into_iter().flatten();
        ids.filter_map(|id| Some((id, self.slices.get(id)?.of_user()?)))
    }

    /// All objects that the agent must know, returned once, when every watch is synced. After that, [`Effects::changes`] hold
    /// the differences.
    pub fn initial_manifests(&mut self) -> Option<Manifests> {
        if self.initial_reported || !self.unsynced_kinds().is_empty() {
            return None;
        }
        self.initial_reported = true;
        self.refresh_policy_labels();
        self.find_all_disks();
        let policies = self.usable_policies();
        let mut manifests = Manifests {
            policies: policies
                .map(|policy| (policy.object.name.clone(), policy.clone()))
                .collect(),
            ..Manifests::default()
        };
        if self.has_sidecars {
            let changes = self.changes_of_all_services();
            changes.for_each(|change| manifests.apply(change));
        }
        if !self.is_leaving() {
            let keys = self.exports.iter().map(|(_, export)| &export.manifest.key);
            keys.flat_map(|key| self.changes_to_add(key))
                .for_each(|change| manifests.apply(change));
        }
        Some(manifests)
    }

    fn changes_of_all_services(&self) -> impl Iterator<Item = Change> {
        let services = self
            .services
            .iter()
            .filter_map(|(_, service)| Some(&service.of_user()?.key));
        let keys: BTreeSet<&ServiceKey> = services.chain(self.user_slices.keys()).collect();
        keys.into_iter().flat_map(|key| self.service_changes(key))
    }

    /// Reports all Services once the Service for sidecars exists. They stay reported when it is deleted, because running sidecars
    /// still need them.
    pub(super) fn mesh_service_changed(&mut self, changed: &ObjectId, effects: &mut Effects) {
        if *changed != self.mesh_service() {
            return;
        }
        effects.dirty.insert(WorkItem::SidecarSettings);
        if !self.has_sidecars && !self.mesh_addresses().is_empty() {
            self.has_sidecars = true;
            effects.dirty.extend(self.policy_statuses());
            if self.initial_reported {
                effects.changes.extend(self.changes_of_all_services());
            }
        }
    }

    /// The ClusterIPs of the Service for sidecars. Empty if the mesh is not installed.
    #[must_use]
    pub fn mesh_addresses(&self) -> &[IpAddr] {
        match self.services.get(&self.mesh_service()) {
            Some(CachedService::Foreign { manifest, .. }) => &manifest.cluster_ips,
            _ => &[],
        }
    }

    fn mesh_service(&self) -> ObjectId {
        ObjectId::new(self.system.as_str(), MESH_SERVICE)
    }
}
