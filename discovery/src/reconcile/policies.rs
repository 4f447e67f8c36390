//! The policies as sidecars get them: encoded, with the keys of their token issuers.

use std::collections::BTreeSet;
use std::sync::Arc;

use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::model::snapshot::{PolicyObject, SharedMap};
use tombolo_traffic::ObjectName;
use tombolo_traffic::token::fetched::KeySets;
use tombolo_traffic_api::Object;

use super::Reconciler;
use crate::key_sets::KeySources;
use crate::manifest::Manifests;

impl Reconciler {
    /// The sources of all keys that policies need.
    #[must_use]
    pub fn key_sources(&self) -> KeySources {
        let policies = self
            .manifests
            .iter()
            .flat_map(|manifests| manifests.policies.values());
        let mut sources = KeySources::new();
        for policy in policies {
            let namespace = policy.object.name.namespace.clone();
            sources
                .entry(namespace)
                .or_default()
                .extend(policy.object.key_sources());
        }
        sources
    }

    /// Replaces the fetched keys of token issuers.
    pub fn set_key_sets(&mut self, key_sets: KeySets) {
        self.key_sets = key_sets;
        if let Some(manifests) = self.manifests.take() {
            self.set_policies(&manifests);
            self.manifests = Some(manifests);
        }
    }

    /// Replaces all policies. Unchanged ones keep their place in memory, so that sidecars receive only the changes.
    pub(super) fn set_policies(&mut self, manifests: &Manifests) {
        let objects = manifests.policies.values().map(|policy| &policy.object);
        let encoded = objects.map(|object| (object.name.to_string(), Arc::new(self.encode(object))));
        let policies: SharedMap<String, PolicyObject> = encoded.collect();
        if policies != self.policies {
            self.policies = policies;
            self.mark_metadata_dirty();
        }
    }

    /// Replaces or removes one policy.
    pub(super) fn set_policy(&mut self, name: &ObjectName, object: Option<&Object>) {
        let key = name.to_string();
        let policy = object.map(|object| self.encode(object));
        if self.policies.get(&key).map(AsRef::as_ref) == policy.as_ref() {
            return;
        }
        match policy {
            Some(policy) => drop(self.policies.insert(key, Arc::new(policy))),
            None => drop(self.policies.remove(&key)),
        }
        self.mark_metadata_dirty();
    }

    /// Encodes the entries again whose waypoints are among the Services `changed`.
    pub(super) fn refresh_waypoints(&mut self, changed: &BTreeSet<ServiceKey>) {
        let all = self
            .manifests
            .iter()
            .flat_map(|manifests| manifests.policies.values());
        let concerned = all.filter(|policy| {
            policy
                .object
                .waypoint()
                .is_some_and(|service| changed.contains(&service))
        });
        let concerned: Vec<Object> = concerned.map(|policy| policy.object.clone()).collect();
        for object in concerned {
            self.set_policy(&object.name, Some(&object));
        }
    }

    fn encode(&self, object: &Object) -> PolicyObject {
        let mut object = object.clone();
        // Istio's label can be left from a waypoint of Istio, and must not make calls fail.
        if object
            .waypoint()
            .is_some_and(|service| !self.services.contains(&service))
        {
            object.egress_gateway = None;
        }
        object.add_keys(&self.key_sets);
        object.to_snapshot()
    }
}
