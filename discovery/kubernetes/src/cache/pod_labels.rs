//! The labels of all pods. Endpoints get those that policies may select by.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Pod;
use kube::core::PartialObjectMeta;
use kube::runtime::watcher::Event;
use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::mesh::node_mode::STATUS_ANNOTATION;
use tombolo_clusterset::mesh::{DISABLED, MESH_LABEL, SIDECAR_LABEL};
use tombolo_clusterset::model::endpoint::share_labels;
use tombolo_clusterset::model::policy::subset_labels;
use tombolo_discovery::manifest::SliceManifest;

use super::entries::UserSlice;
use super::store::ObjectId;
use super::{Cache, Effects, id_of};
use crate::disks::Labels;

/// The labels of one pod in a single text, because a cluster may have more than 10,000 pods: a line `NAME=VALUE` for each. Neither
/// part of a label can contain `=` or a line break.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodLabels(Box<str>);

/// Whether the label of `pod` is stale. Pruning node mode ends its proxy, and also removes the agent's permission to change labels.
pub(super) fn has_lost_its_proxy(pod: &PartialObjectMeta<Pod>, has_node_mode: bool) -> bool {
    let annotations = pod.metadata.annotations.as_ref();
    !has_node_mode && annotations.is_some_and(|all| all.contains_key(STATUS_ANNOTATION))
}

impl PodLabels {
    /// The labels of `pod`.
    #[must_use]
    pub fn read(pod: &PartialObjectMeta<Pod>, has_node_mode: bool) -> Self {
        let is_stale = has_lost_its_proxy(pod, has_node_mode);

        let labels = pod.metadata.labels.iter().flatten();
        let lines: String = labels
            .filter(|(name, _)| !is_stale || *name != SIDECAR_LABEL)
            .flat_map(|(name, value)| [name, "=", value, "\n"])
            .collect();
        Self(lines.into())
    }

    pub(super) fn has_sidecar(&self) -> bool {
        self.has(SIDECAR_LABEL)
    }

    pub(super) fn opts_out(&self) -> bool {
        self.pairs().any(|pair| pair == (MESH_LABEL, DISABLED))
    }

    pub(super) fn has(&self, label: &str) -> bool {
        self.pairs().any(|(name, _)| name == label)
    }

    pub(super) fn is_selected_by(&self, selector: &Labels) -> bool {
        let has = |(name, value): (&String, &String)| {
            self.pairs().any(|pair| pair == (name.as_str(), value.as_str()))
        };
        selector.iter().all(has)
    }

    pub(super) fn all(&self) -> Labels {
        self.pairs()
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect()
    }

    fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.lines().filter_map(|line| line.split_once('='))
    }

    /// The labels in `names`.
    fn select(&self, names: &BTreeSet<String>) -> BTreeMap<String, String> {
        self.pairs()
            .filter(|(name, _)| names.contains(*name))
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect()
    }
}

impl Cache {
    /// Applies an event of the watch for the labels of all pods.
    pub fn pod_labels_event(&mut self, event: Event<PartialObjectMeta<Pod>>, effects: &mut Effects) {
        let changed = self
            .pod_labels
            .apply_event(event, |pod| Some(PodLabels::read(pod, self.has_node_mode)));
        for changed in &changed {
            self.note_disk_of_pod(&changed.id, effects);
        }

        if !self.initial_reported {
            return;
        }
        for changed in changed {
            self.recount(&changed.id.namespace, effects);
            // The slices of a deleted pod change soon. Until then, its endpoints keep their labels.
            let Some(now) = self.pod_labels.get(&changed.id) else {
                continue;
            };
            for (id, slice) in self.slices.in_namespace(&changed.id.namespace) {
                let Some(slice) = slice.of_user() else {
                    continue;
                };
                let service = &slice.manifest.service;
                let may_have = slice
                    .pods
                    .iter()
                    .any(|pod| pod.is_empty() || *pod == changed.id.name);
                if !may_have
                    || !self.is_reported(service)
                    || !self.pods_of(slice).contains(&changed.id.name.as_str())
                {
                    continue;
                }
                let names = self.selecting_labels(service);
                let before = changed.before.as_ref().map(|before| before.select(&names));
                if before.unwrap_or_default() != now.select(&names) {
                    effects.changes.push(self.slice_change(id, slice));
                }
            }
        }
    }

    /// The slice with the labels of its endpoints.
    pub(super) fn with_labels(&self, slice: &UserSlice) -> SliceManifest {
        let mut manifest = slice.manifest.clone();
        let names = self.selecting_labels(&manifest.service);
        for (endpoint, pod) in manifest.slice.endpoints.iter_mut().zip(self.pods_of(slice)) {
            let id = ObjectId::new(manifest.service.namespace.as_str(), pod);
            if let Some(labels) = self.pod_labels.get(&id) {
                endpoint.labels = labels.select(&names).into();
            }
        }
        share_labels(&mut manifest.slice.endpoints);
        manifest
    }

    /// The pod behind each endpoint of `slice`; empty if it is unknown. A slice that somebody wrote by hand may have only addresses.
    /// Other slices of the namespace may name the pods there.
    fn pods_of<'a>(&'a self, slice: &'a UserSlice) -> Vec<&'a str> {
        let mut named = BTreeMap::new();
        let unnamed = slice.endpoints().filter(|(_, pod)| pod.is_empty());
        let unnamed: BTreeSet<IpAddr> = unnamed.map(|(address, _)| address).collect();
        if !unnamed.is_empty() {
            let all = self
                .slices
                .in_namespace(slice.manifest.service.namespace.as_str());
            let all = all
                .filter_map(|(_, other)| other.of_user())
                .flat_map(UserSlice::endpoints);
            named.extend(all.filter(|(address, pod)| !pod.is_empty() && unnamed.contains(address)));
        }
        let pod = |(address, pod): (IpAddr, &'a str)| match pod {
            "" => named.get(&address).copied().unwrap_or_default(),
            pod => pod,
        };
        slice.endpoints().map(pod).collect()
    }

    /// Reports the slices again that have only the address of a pod which the slice `changed` has begun or ceased to name.
    pub(super) fn relabel_unnamed(
        &self,
        changed: &ObjectId,
        versions: [Option<&UserSlice>; 2],
        effects: &mut Effects,
    ) {
        let [before, now] = versions.map(|slice| {
            let endpoints = slice.into_iter().flat_map(UserSlice::endpoints);
            endpoints
                .filter(|(_, pod)| !pod.is_empty())
                .collect::<BTreeSet<_>>()
        });
        let moved: BTreeSet<IpAddr> = before
            .symmetric_difference(&now)
            .map(|(address, _)| *address)
            .collect();
        if moved.is_empty() {
            return;
        }
        for (id, slice) in self.slices.in_namespace(&changed.namespace) {
            if let Some(slice) = slice.of_user()
                && id != changed
                && slice
                    .endpoints()
                    .any(|(address, pod)| pod.is_empty() && moved.contains(&address))
                && self.is_reported(&slice.manifest.service)
            {
                effects.changes.push(self.slice_change(id, slice));
            }
        }
    }

    /// The labels by which policies may select endpoints of `service`, here and in other clusters.
    fn selecting_labels(&self, service: &ServiceKey) -> BTreeSet<String> {
        let mut names = match self.exports.get(&id_of(service)) {
            Some(export) => export.manifest.subset_labels.clone(),
            None => subset_labels(None),
        };
        names.extend(self.policy_labels.iter().cloned());
        names
    }
}
