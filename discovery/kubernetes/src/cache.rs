//! The cache of API objects that the watches delivered. Pure: watch events go in; [`Effects`] list what they affect.

mod cluster_wide;
pub mod confirmations;
mod disks;
mod enforcement;
pub mod entries;
mod failover;
pub mod gateways;
mod nodes;
mod pod_labels;
pub mod policies;
mod queries;
mod reported;
pub mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Namespace as ApiNamespace, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice as ApiSlice;
use kube::runtime::watcher::Event;
use tombolo_clusterset::mesh::sidecar_settings::SidecarSettings;
use tombolo_clusterset::model::endpoint::IpFamily;
use tombolo_clusterset::{ClusterId, Namespace, ServiceKey};
use tombolo_discovery::manifest::Change;
use tombolo_traffic::ObjectName;

use crate::api::ServiceImport;
use crate::api::plural;
use crate::api::well_known::GATEWAY_SERVICE;
use crate::objects::{Observed, OwnService, OwnSlice, Role};
use crate::observe::InvalidObject;
use crate::scrapes::ServiceMonitor;
use disks::Disks;
pub use disks::{DISK_LABEL, Workload};
use entries::{
    CachedExport, CachedImport, CachedNamespace, CachedNode, CachedPod, CachedProperty, CachedService,
    CachedSlice,
};
use gateways::GatewayService;
pub use pod_labels::PodLabels;
use policies::{Policies, policy_kinds};
use store::{ObjectChange, ObjectId, Store};

/// One item of the work queue.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WorkItem {
    /// Reconcile all objects of one service.
    Service(ServiceKey),
    /// Delete a slice that has Tombolo's label and cannot be parsed.
    InvalidSlice(ObjectId),
    /// Reconcile the ClusterProperties.
    Properties,
    /// Store the record of released gateway ports.
    ReleasedPorts,
    /// Store the settings of sidecars.
    SidecarSettings,
    /// Update the status of a traffic policy.
    PolicyStatus(ObjectName),
}

/// What one or more events affect.
#[derive(Debug, Default)]
pub struct Effects {
    /// Changes to report to the agent.
    pub changes: Vec<Change>,
    /// Work items to mark dirty.
    pub dirty: BTreeSet<WorkItem>,
    /// Policies whose pods may have changed.
    pub recount: BTreeSet<WorkItem>,
    /// Services whose assigned addresses may have changed.
    pub addresses: BTreeSet<ServiceKey>,
    /// Whether nodes, gateway pods or IP families changed. Every slice can depend on them.
    pub settings: bool,
    /// Namespaces that were created, deleted or began to terminate.
    pub namespaces: BTreeSet<String>,
    /// Whether the addresses of this cluster's gateways may have changed.
    pub gateways: bool,
    /// Whether traffic policies have changed.
    pub policies: bool,
    /// Whether a Service or a namespace that asks for failover has changed.
    pub failover: bool,
    /// Objects that are ignored because they are invalid.
    pub unusable: Vec<InvalidObject>,
}

/// Tombolo's objects of one service, as observed.
#[derive(Debug, Default)]
pub struct OwnObjects<'a> {
    /// The derived Service.
    pub derived: Option<&'a Observed<OwnService>>,
    /// The stand-in Services, by remote endpoint.
    pub stand_ins: BTreeMap<(ClusterId, IpAddr), &'a Observed<OwnService>>,
    /// The ServiceImport.
    pub import: Option<&'a CachedImport>,
    /// EndpointSlices by name.
    pub slices: BTreeMap<&'a str, &'a Observed<OwnSlice>>,
}

/// All cached objects, with indexes.
#[derive(Debug)]
pub struct Cache {
    has_node_mode: bool,
    /// The routes of each kind that exist, also those that name only Gateways.
    edge_routes: BTreeMap<tombolo_traffic::Kind, Store<()>>,
    system: Namespace,
    services: Store<CachedService>,
    slices: Store<CachedSlice>,
    exports: Store<CachedExport>,
    imports: Store<CachedImport>,
    namespaces: Store<CachedNamespace>,
    nodes: Store<CachedNode>,
    /// Names of the nodes with a notice.
    ending_nodes: BTreeSet<String>,
    /// Pods in the system namespace.
    pods: Store<CachedPod>,
    /// Labels of all pods.
    pod_labels: Store<PodLabels>,
    disks: Disks,
    monitors: Store<ServiceMonitor>,
    /// What sidecars have confirmed.
    pub confirmations: confirmations::Confirmations,
    cidrs: Store<Vec<IpFamily>>,
    properties: Store<CachedProperty>,
    released: Store<BTreeMap<String, String>>,
    /// None if they cannot be read.
    sidecar_settings: Store<Option<SidecarSettings>>,
    policies: Policies,
    /// Labels by which policies select endpoints.
    policy_labels: BTreeSet<String>,
    gateway: Option<GatewayService>,
    /// Slices of user Services, by Service.
    user_slices: BTreeMap<ServiceKey, BTreeSet<ObjectId>>,
    /// Tombolo's slices and stand-ins, by import.
    own_slices: BTreeMap<ServiceKey, BTreeSet<ObjectId>>,
    own_stand_ins: BTreeMap<ServiceKey, BTreeSet<ObjectId>>,
    own_derived: BTreeSet<ServiceKey>,
    /// Whether the Service for sidecars has existed. Then all Services are reported, not only exported ones.
    has_sidecars: bool,
    /// Whether [`Cache::initial_manifests`] returned its result. Only then are changes reported.
    initial_reported: bool,
}

impl Cache {
    /// An empty cache. `system` is the namespace that Tombolo runs in. `istio_kinds`: whether Istio's policies apply.
    #[must_use]
    pub fn new(system: Namespace, istio_kinds: bool, has_node_mode: bool) -> Self {
        Self {
            system,
            has_node_mode,
            edge_routes: BTreeMap::new(),
            services: Store::default(),
            slices: Store::default(),
            exports: Store::default(),
            imports: Store::default(),
            namespaces: Store::default(),
            nodes: Store::default(),
            ending_nodes: BTreeSet::new(),
            pods: Store::default(),
            pod_labels: Store::default(),
            disks: Disks::default(),
            monitors: Store::default(),
            confirmations: confirmations::Confirmations::default(),
            cidrs: Store::default(),
            properties: Store::default(),
            released: Store::default(),
            sidecar_settings: Store::default(),
            policies: policy_kinds(istio_kinds)
                .map(|kind| (kind, Store::default()))
                .collect(),
            policy_labels: BTreeSet::new(),
            gateway: None,
            user_slices: BTreeMap::new(),
            own_slices: BTreeMap::new(),
            own_stand_ins: BTreeMap::new(),
            own_derived: BTreeSet::new(),
            has_sidecars: false,
            initial_reported: false,
        }
    }

    /// Kinds whose watch has not completed its initial list. Nothing may be reconciled before this is empty.
    #[must_use]
    pub fn unsynced_kinds(&self) -> Vec<&'static str> {
        let kinds = [
            ("services", self.services.is_synced()),
            ("endpointslices", self.slices.is_synced()),
            ("serviceexports", self.exports.is_synced()),
            ("serviceimports", self.imports.is_synced()),
            ("namespaces", self.namespaces.is_synced()),
            ("nodes", self.nodes.is_synced()),
            ("pods", self.pods.is_synced()),
            ("pod-labels", self.pod_labels.is_synced()),
            ("servicecidrs", self.cidrs.is_synced()),
            ("clusterproperties", self.properties.is_synced()),
            ("configmaps", self.released.is_synced()),
            ("sidecar-settings", self.sidecar_settings.is_synced()),
            ("servicemonitors", self.monitors.is_synced()),
        ];
        let workloads = self.disks.workloads.iter();
        let workloads = workloads.map(|(kind, store)| (kind.plural(), store.is_synced()));
        let policies = self.policies.iter();
        let policies = policies.map(|(kind, store)| (plural(*kind), store.is_synced()));
        kinds
            .into_iter()
            .chain(workloads)
            .chain(policies)
            .filter(|(_, synced)| !synced)
            .map(|(kind, _)| kind)
            .collect()
    }

    /// Applies an event of the Service watch.
    pub fn service_event(&mut self, event: Event<Service>, effects: &mut Effects) {
        let gateway = ObjectId::new(self.system.as_str(), GATEWAY_SERVICE);
        match &event {
            Event::Apply(service) | Event::InitApply(service)
                if ObjectId::of(&service.metadata) == gateway =>
            {
                self.gateway = Some(GatewayService::read(service));
                effects.gateways = true;
            }
            Event::Delete(service) if ObjectId::of(&service.metadata) == gateway => {
                self.gateway = None;
                effects.gateways = true;
            }
            _ => {}
        }
        let relisted = matches!(event, Event::InitDone);
        let changed = self.services.apply_event(event, |service| {
            record_unusable(CachedService::read(service), effects).flatten()
        });
        // The gateway Service was deleted while the watch was disconnected.
        if relisted && changed.iter().any(|changed| changed.id == gateway) {
            self.gateway = None;
            effects.gateways = true;
        }
        for changed in changed {
            self.service_changed(&changed, effects);
        }
    }

    /// Stores a Service that this process wrote.
    pub fn service_written(&mut self, service: &Service, effects: &mut Effects) {
        let read = |service: &Service| CachedService::read(service).ok().flatten();
        if let Some(changed) = self.services.insert_written(service, read) {
            self.service_changed(&changed, effects);
        }
    }

    /// Removes a Service that this process deleted.
    pub fn service_deleted(&mut self, id: &ObjectId, uid: &str, effects: &mut Effects) {
        if let Some(changed) = self.services.remove_deleted(id, uid) {
            self.service_changed(&changed, effects);
        }
    }

    fn service_changed(&mut self, changed: &ObjectChange<CachedService>, effects: &mut Effects) {
        let known = self.services.get(&changed.id).or(changed.before.as_ref());
        if let Some(key) = known
            .and_then(CachedService::of_user)
            .map(|service| service.key.clone())
        {
            self.review_disk(&key, effects);
        }

        let now = self.services.get(&changed.id);
        for (seen, present) in [(changed.before.as_ref(), false), (now, true)] {
            let Some(CachedService::Own(own)) = seen else {
                continue;
            };
            let import = &own.object.import;
            match &own.object.role {
                Role::Derived if present => _ = self.own_derived.insert(import.clone()),
                Role::Derived => _ = self.own_derived.remove(import),
                Role::StandIn(..) => index(&mut self.own_stand_ins, import, &changed.id, present),
            }
            effects.addresses.insert(import.clone());
            effects.dirty.insert(WorkItem::Service(import.clone()));
        }
        if self.initial_reported
            && changed.before.as_ref().and_then(CachedService::edge) != now.and_then(CachedService::edge)
        {
            effects.dirty.extend(self.policy_statuses_of_edges());
        }

        let before = changed.before.as_ref().and_then(CachedService::of_user);
        let now = now.and_then(CachedService::of_user);
        if let Some(key) = before.or(now).map(|manifest| &manifest.key) {
            let has_failover = before
                .iter()
                .chain(&now)
                .any(|manifest| manifest.failover.is_some());
            let has_failover = has_failover || self.is_labelled(key.namespace.as_str());
            effects.failover |= has_failover && self.initial_reported;
            if self.is_exported(key) || has_failover {
                // The derived Service has the same selector, and slices for failover have the same ports.
                effects.dirty.insert(WorkItem::Service(key.clone()));
            }
            if self.initial_reported && before.map(|one| &one.ports) != now.map(|one| &one.ports) {
                effects.dirty.extend(self.policy_statuses_of_service(key));
            }
            if self.initial_reported && self.is_reported(key) && before != now {
                effects.changes.push(match now {
                    Some(now) => self.service_change(now),
                    None => Change::Service(key.clone(), None),
                });
            }
        }
        self.mesh_service_changed(&changed.id, effects);
    }

    /// Applies an event of the EndpointSlice watch.
    pub fn slice_event(&mut self, event: Event<ApiSlice>, effects: &mut Effects) {
        let changed = self.slices.apply_event(event, |slice| {
            record_unusable(CachedSlice::read(slice), effects).flatten()
        });
        for changed in changed {
            self.slice_changed(&changed, effects);
        }
    }

    /// Stores a slice that this process wrote.
    pub fn slice_written(&mut self, slice: &ApiSlice, effects: &mut Effects) {
        let read = |slice: &ApiSlice| CachedSlice::read(slice).ok().flatten();
        if let Some(changed) = self.slices.insert_written(slice, read) {
            self.slice_changed(&changed, effects);
        }
    }

    /// Removes a slice that this process deleted.
    pub fn slice_deleted(&mut self, id: &ObjectId, uid: &str, effects: &mut Effects) {
        if let Some(changed) = self.slices.remove_deleted(id, uid) {
            self.slice_changed(&changed, effects);
        }
    }

    fn slice_changed(&mut self, changed: &ObjectChange<CachedSlice>, effects: &mut Effects) {
        let now = self.slices.get(&changed.id);
        if let Some(CachedSlice::Invalid(_)) = now {
            effects.dirty.insert(WorkItem::InvalidSlice(changed.id.clone()));
        }
        for (seen, present) in [(changed.before.as_ref(), false), (now, true)] {
            if let Some(CachedSlice::Own(own)) = seen {
                index(&mut self.own_slices, &own.object.import, &changed.id, present);
                effects.dirty.insert(WorkItem::Service(own.object.import.clone()));
            }
        }
        let before = changed.before.as_ref().and_then(CachedSlice::of_user);
        let now = now.and_then(CachedSlice::of_user);
        if self.initial_reported && before.map(|slice| &slice.pods) != now.map(|slice| &slice.pods) {
            self.recount(&changed.id.namespace, effects);
        }
        if self.initial_reported {
            self.relabel_unnamed(&changed.id, [before, now], effects);
        }
        for service in before.iter().chain(&now).map(|slice| &slice.manifest.service) {
            if self.fails_over(service) {
                effects.dirty.insert(WorkItem::Service(service.clone()));
            }
        }
        let service_now = now.map(|now| &now.manifest.service);
        if let Some(before) = before.map(|before| &before.manifest.service)
            && service_now != Some(before)
        {
            index(&mut self.user_slices, before, &changed.id, false);
            if self.initial_reported && self.is_reported(before) {
                let deleted = Change::Slice(before.clone(), changed.id.name.clone(), None);
                effects.changes.push(deleted);
            }
        }
        if let Some(now) = now {
            index(&mut self.user_slices, &now.manifest.service, &changed.id, true);
            if self.initial_reported && self.is_reported(&now.manifest.service) {
                effects.changes.push(self.slice_change(&changed.id, now));
            }
        }
    }

    /// Applies an event of the ServiceImport watch.
    pub fn import_event(&mut self, event: Event<ServiceImport>, effects: &mut Effects) {
        for changed in self.imports.apply_event(event, CachedImport::read) {
            self.import_changed(&changed, effects);
        }
    }

    /// Stores a ServiceImport that this process wrote.
    pub fn import_written(&mut self, import: &ServiceImport, effects: &mut Effects) {
        if let Some(changed) = self.imports.insert_written(import, CachedImport::read) {
            self.import_changed(&changed, effects);
        }
    }

    /// Removes a ServiceImport that this process deleted.
    pub fn import_deleted(&mut self, id: &ObjectId, uid: &str, effects: &mut Effects) {
        if let Some(changed) = self.imports.remove_deleted(id, uid) {
            self.import_changed(&changed, effects);
        }
    }

    fn import_changed(&self, changed: &ObjectChange<CachedImport>, effects: &mut Effects) {
        let now = self.imports.get(&changed.id);
        if let Some(import) = now.or(changed.before.as_ref()) {
            effects
                .dirty
                .insert(WorkItem::Service(import.own.object.key.clone()));

            let stored = |import: Option<&CachedImport>| {
                import
                    .map(|import| (import.own.object.claims(), import.own.object.outages()))
                    .unwrap_or_default()
            };
            if stored(now) != stored(changed.before.as_ref()) {
                effects.addresses.insert(import.own.object.key.clone());
            }
        }
    }

    /// Applies an event of the Namespace watch.
    pub fn namespace_event(&mut self, event: Event<ApiNamespace>, effects: &mut Effects) {
        let was_leaving = self.is_leaving();
        let changed = self
            .namespaces
            .apply_event(event, |namespace| Some(CachedNamespace::read(namespace)));
        for ObjectChange { id, before } in changed {
            if self.is_labelled(&id.name) != before.is_some_and(|before| before.has_failover_label) {
                self.label_changed(&id.name, effects);
            }
            effects.namespaces.insert(id.name);
        }
        if self.initial_reported && self.is_leaving() != was_leaving {
            for (_, export) in self.exports.iter() {
                let key = &export.manifest.key;
                effects.dirty.insert(WorkItem::Service(key.clone()));
                effects.changes.extend(if was_leaving {
                    self.changes_to_add(key)
                } else {
                    self.changes_to_remove(key)
                });
            }
        }
    }
}

#[cfg(test)]
impl Cache {
    /// Marks the kinds as synced that most tests do not need.
    pub(crate) fn sync_remaining_kinds(&mut self) {
        self.namespaces.set_synced();
        self.nodes.set_synced();
        self.pods.set_synced();
        self.pod_labels.set_synced();
        self.disks.workloads.values_mut().for_each(Store::set_synced);
        self.monitors.set_synced();
        self.cidrs.set_synced();
        self.properties.set_synced();
        self.released.set_synced();
        self.sidecar_settings.set_synced();
        self.policies.values_mut().for_each(Store::set_synced);
    }

    /// Marks every kind as synced.
    pub(crate) fn set_synced(&mut self) {
        self.services.set_synced();
        self.slices.set_synced();
        self.exports.set_synced();
        self.imports.set_synced();
        self.sync_remaining_kinds();
    }
}

/// Adds `id` to the entry `key`, or removes it.
fn index(
    index: &mut BTreeMap<ServiceKey, BTreeSet<ObjectId>>,
    key: &ServiceKey,
    id: &ObjectId,
    present: bool,
) {
    if present {
        index.entry(key.clone()).or_default().insert(id.clone());
    } else if let Some(ids) = index.get_mut(key) {
        ids.remove(id);
        if ids.is_empty() {
            index.remove(key);
        }
    }
}

fn id_of(key: &ServiceKey) -> ObjectId {
    ObjectId::new(key.namespace.as_str(), key.name.as_str())
}

/// The parsed object. An error is added to the effects.
fn record_unusable<T>(read: Result<T, InvalidObject>, effects: &mut Effects) -> Option<T> {
    read.map_err(|unusable| effects.unusable.push(unusable)).ok()
}

#[cfg(test)]
mod tests;
