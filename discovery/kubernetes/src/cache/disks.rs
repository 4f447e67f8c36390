//! The Services whose pods mount a writable claim. The label for failover leaves them local.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Pod;
use kube::core::PartialObjectMeta;
use kube::runtime::watcher::Event;
use tombolo_clusterset::ServiceKey;

use super::store::{ObjectId, Store};
use super::{Cache, Effects, WorkItem};
use crate::disks::{Labels, selects};

/// The watches pass on only metadata. They add this label to pods that have a disk. No real label can have this name.
pub const DISK_LABEL: &str = "has disk";

/// The kinds whose templates tell about pods that do not exist at the moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Workload {
    Deployment,
    StatefulSet,
}

impl Workload {
    /// Its name in the API.
    #[must_use]
    pub fn plural(self) -> &'static str {
        match self {
            Self::Deployment => "deployments",
            Self::StatefulSet => "statefulsets",
        }
    }
}

#[derive(Debug)]
pub(super) struct Disks {
    /// The labels of the pods of each workload with a disk.
    pub(super) workloads: BTreeMap<Workload, Store<Labels>>,
    /// The labels of each pod with a disk.
    pods: BTreeMap<ObjectId, Labels>,
    /// A Service stays here while it has no pods. Those of an operator have no workload that would tell.
    services: BTreeSet<ServiceKey>,
}

impl Default for Disks {
    fn default() -> Self {
        Self {
            workloads: [Workload::Deployment, Workload::StatefulSet]
                .map(|kind| (kind, Store::default()))
                .into(),
            pods: BTreeMap::new(),
            services: BTreeSet::new(),
        }
    }
}

impl Cache {
    /// Applies an event of a watch for workloads. Its labels are those of the pods.
    pub fn workload_event(
        &mut self,
        kind: Workload,
        event: Event<PartialObjectMeta<Pod>>,
        effects: &mut Effects,
    ) {
        let store = self.disks.workloads.entry(kind).or_default();
        let with_disk = |pod: &PartialObjectMeta<Pod>| {
            pod.metadata
                .labels
                .clone()
                .filter(|labels| labels.contains_key(DISK_LABEL))
        };

        for changed in store.apply_event(event, with_disk) {
            self.review_disks_in(&changed.id.namespace, effects);
        }
    }

    pub(super) fn has_disk(&self, key: &ServiceKey) -> bool {
        self.disks.services.contains(key)
    }

    /// The pod `id` is new, has changed or is gone.
    pub(super) fn note_disk_of_pod(&mut self, id: &ObjectId, effects: &mut Effects) {
        let pod = self.pod_labels.get(id);
        let is_new_without_disk = pod.is_some_and(|pod| !pod.has(DISK_LABEL));
        let has_changed = match pod.filter(|pod| pod.has(DISK_LABEL)) {
            Some(pod) => {
                self.disks.pods.insert(id.clone(), pod.all());
                true
            }
            None => self.disks.pods.remove(id).is_some(),
        };

        if has_changed {
            self.review_disks_in(&id.namespace, effects);
        } else if is_new_without_disk {
            let known = self
                .disks
                .services
                .iter()
                .filter(|key| key.namespace.as_str() == id.namespace);
            for key in Vec::from_iter(known.cloned()) {
                self.review_disk(&key, effects);
            }
        }
    }

    /// Finds the disks of all Services, once the watches have listed everything.
    pub(super) fn find_all_disks(&mut self) {
        let services = self
            .services
            .iter()
            .filter_map(|(_, service)| Some(&service.of_user()?.key));
        self.disks.services = services.filter(|key| self.finds_disk(key)).cloned().collect();
    }

    /// Decides again whether the Service `key` has a disk.
    pub(super) fn review_disk(&mut self, key: &ServiceKey, effects: &mut Effects) {
        if !self.initial_reported {
            return;
        }

        let has_changed = match self.finds_disk(key) {
            true => self.disks.services.insert(key.clone()),
            false => self.disks.services.remove(key),
        };
        let Some(service) = self.user_service(key).filter(|_| has_changed) else {
            return;
        };

        effects.failover = true;
        effects.dirty.insert(WorkItem::Service(key.clone()));
        if self.is_reported(key) {
            effects.changes.push(self.service_change(service));
        }
    }

    fn review_disks_in(&mut self, namespace: &str, effects: &mut Effects) {
        if !self.initial_reported {
            return;
        }

        let services = self.services.in_namespace(namespace);
        let keys = Vec::from_iter(services.filter_map(|(_, service)| Some(service.of_user()?.key.clone())));
        for key in keys {
            self.review_disk(&key, effects);
        }
    }

    fn finds_disk(&self, key: &ServiceKey) -> bool {
        let Some(selector) = self.service_pods(key).map(|pods| &pods.selector) else {
            return false;
        };
        let namespace = key.namespace.as_str();

        let pods = self.disks.pods.range(ObjectId::new(namespace, "")..);
        let pods = pods.take_while(|(id, _)| id.namespace == namespace);
        let workloads = self
            .disks
            .workloads
            .values()
            .flat_map(|store| store.in_namespace(namespace));
        let has_pods = || {
            self.pod_labels
                .in_namespace(namespace)
                .any(|(_, pod)| pod.is_selected_by(selector))
        };

        pods.chain(workloads).any(|(_, labels)| selects(selector, labels))
            || (self.has_disk(key) && !has_pods())
    }
}
