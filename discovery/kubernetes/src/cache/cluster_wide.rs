//! Objects that are not tied to one service: gateway pods, ServiceCIDRs, ClusterProperties, released gateway ports and the
//! settings of sidecars.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use k8s_openapi::api::networking::v1::ServiceCIDR;
use kube::runtime::watcher::Event;
use tombolo_clusterset::mesh::sidecar_settings::SidecarSettings;
use tombolo_clusterset::mesh::{SETTINGS_CONFIG_MAP, SETTINGS_KEY};

use super::entries::{self, CachedPod, CachedProperty};
use super::store::ObjectId;
use super::{Cache, Effects, WorkItem};
use crate::api::ClusterProperty;

impl Cache {
    /// Applies an event of the Pod watch in the system namespace.
    pub fn pod_event(&mut self, event: Event<Pod>, effects: &mut Effects) {
        let changed = !self.pods.apply_event(event, CachedPod::read).is_empty();
        effects.settings |= changed;
        effects.gateways |= changed;
    }

    /// Applies an event of the ServiceCIDR watch.
    pub fn cidr_event(&mut self, event: Event<ServiceCIDR>, effects: &mut Effects) {
        let changed = self
            .cidrs
            .apply_event(event, |cidr| Some(entries::families(cidr)));
        effects.settings |= !changed.is_empty();
    }

    /// Applies an event of the ClusterProperty watch.
    pub fn property_event(&mut self, event: Event<ClusterProperty>, effects: &mut Effects) {
        if !self
            .properties
            .apply_event(event, CachedProperty::read)
            .is_empty()
        {
            effects.dirty.insert(WorkItem::Properties);
        }
    }

    /// Stores a ClusterProperty that this process wrote.
    pub fn property_written(&mut self, property: &ClusterProperty, effects: &mut Effects) {
        if self
            .properties
            .insert_written(property, CachedProperty::read)
            .is_some()
        {
            effects.dirty.insert(WorkItem::Properties);
        }
    }

    /// Applies an event of the watch for the ConfigMap of released gateway ports.
    pub fn released_event(&mut self, event: Event<ConfigMap>, effects: &mut Effects) {
        if !self.released.apply_event(event, data).is_empty() {
            effects.dirty.insert(WorkItem::ReleasedPorts);
        }
    }

    /// Stores this ConfigMap after this process wrote it.
    pub fn released_written(&mut self, map: &ConfigMap, effects: &mut Effects) {
        if self.released.insert_written(map, data).is_some() {
            effects.dirty.insert(WorkItem::ReleasedPorts);
        }
    }

    /// Applies an event of the watch for the ConfigMap with the settings of sidecars.
    pub fn sidecar_settings_event(&mut self, event: Event<ConfigMap>, effects: &mut Effects) {
        let changed = self.sidecar_settings.apply_event(event, settings);
        if !changed.is_empty() {
            effects.dirty.insert(WorkItem::SidecarSettings);
        }
    }

    /// Stores this ConfigMap after this process wrote it.
    pub fn sidecar_settings_written(&mut self, map: &ConfigMap, effects: &mut Effects) {
        if self.sidecar_settings.insert_written(map, settings).is_some() {
            effects.dirty.insert(WorkItem::SidecarSettings);
        }
    }

    /// The settings of sidecars as stored.
    #[must_use]
    pub fn sidecar_settings(&self) -> Option<&SidecarSettings> {
        let id = ObjectId::new(self.system.as_str(), SETTINGS_CONFIG_MAP);
        self.sidecar_settings.get(&id)?.as_ref()
    }
}

fn settings(map: &ConfigMap) -> Option<Option<SidecarSettings>> {
    let text = map.data.as_ref().and_then(|data| data.get(SETTINGS_KEY));
    Some(text.and_then(|text| serde_json::from_str(text).ok()))
}

fn data(map: &ConfigMap) -> Option<BTreeMap<String, String>> {
    Some(map.data.clone().unwrap_or_default())
}
