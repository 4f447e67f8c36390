//! Queries on the cache.

use std::collections::{BTreeMap, BTreeSet};

use tombolo_clusterset::model::endpoint::{IpFamily, Protocol};
use tombolo_clusterset::model::snapshot::GatewayPort;
use tombolo_clusterset::{ClusterId, Locality, Namespace, ServiceKey, ServicePort};
use tombolo_discovery::manifest::ServiceManifest;

use super::entries::{CachedExport, CachedProperty, CachedService, CachedSlice};
use super::store::ObjectId;
use super::{Cache, OwnObjects, id_of};
use crate::api::well_known::derived_service;
use crate::objects::{Consumer, ObjectIdentity, Observed, OwnService, OwnSlice, Role, SelectedPods};

impl Cache {
    /// Every service that is exported, needs an export, or has objects of Tombolo.
    pub fn all_keys(&self) -> impl Iterator<Item = ServiceKey> + '_ {
        let exports = self.exports.iter().map(|(_, export)| &export.manifest.key);
        let imports = self.imports.iter().map(|(_, import)| &import.own.object.key);
        let slices = self.own_slices.keys();
        let services = self.own_derived.iter().chain(self.own_stand_ins.keys());
        let exports = exports.chain(self.services_that_need_exports());
        let all: BTreeSet<&ServiceKey> = exports.chain(imports).chain(slices).chain(services).collect();
        all.into_iter().cloned()
    }

    /// Every service for which Tombolo created a Service.
    pub fn keys_with_services(&self) -> impl Iterator<Item = &ServiceKey> {
        let all: BTreeSet<&ServiceKey> = self.own_derived.iter().chain(self.own_stand_ins.keys()).collect();
        all.into_iter()
    }

    /// Every service whose ServiceImport stores claims to short names.
    pub fn keys_with_claims(&self) -> impl Iterator<Item = &ServiceKey> {
        let imports = self.imports.iter().map(|(_, import)| &import.own.object);
        imports
            .filter(|import| import.claims().is_some())
            .map(|import| &import.key)
    }

    /// Clusters whose endpoints are listed directly in slices, so that clients connect to them without a gateway.
    #[must_use]
    pub fn directly_reached_clusters(&self) -> BTreeSet<ClusterId> {
        let directly = self.slices.iter().filter_map(|(_, slice)| match slice {
            CachedSlice::Own(observed) if observed.object.pod.is_none() => Some(&observed.object),
            _ => None,
        });
        directly
            .filter(|slice| match slice.consumer {
                Consumer::Service(_) => true,
                Consumer::Headless => !self.lists_stand_ins(slice),
                Consumer::Informational => false,
            })
            .filter_map(|slice| slice.source.clone())
            .collect()
    }

    /// Whether a slice of a headless import lists stand-in addresses instead of endpoint addresses.
    fn lists_stand_ins(&self, slice: &OwnSlice) -> bool {
        let stand_ins = self.owned_objects(&slice.import).stand_ins;
        let mut addresses = stand_ins.values().flat_map(|observed| &observed.object.ips);
        addresses.any(|address| {
            slice
                .endpoints
                .iter()
                .any(|endpoint| endpoint.address == *address)
        })
    }

    /// Tombolo's objects of the service `key`.
    #[must_use]
    pub fn owned_objects(&self, key: &ServiceKey) -> OwnObjects<'_> {
        let derived = ObjectId::new(key.namespace.as_str(), derived_service(key));
        let mut own = OwnObjects {
            derived: self.owned_service(&derived),
            import: self.imports.get(&id_of(key)),
            ..OwnObjects::default()
        };
        for id in self.own_stand_ins.get(key).into_iter().flatten() {
            if let Some(observed) = self.owned_service(id)
                && let Role::StandIn(cluster, endpoint) = &observed.object.role
            {
                own.stand_ins.insert((cluster.clone(), *endpoint), observed);
            }
        }
        for id in self.own_slices.get(key).into_iter().flatten() {
            if let Some(CachedSlice::Own(observed)) = self.slices.get(id) {
                own.slices.insert(&id.name, observed);
            }
        }
        own
    }

    fn owned_service(&self, id: &ObjectId) -> Option<&Observed<OwnService>> {
        match self.services.get(id) {
            Some(CachedService::Own(observed)) => Some(observed),
            _ => None,
        }
    }

    /// The gateway ports that are recorded on Tombolo's Services.
    #[must_use]
    pub fn allocated_ports(&self) -> Vec<(ServiceKey, GatewayPort, u16)> {
        let allocated = self.keys_with_services().flat_map(|key| {
            let own = self.owned_objects(key);
            let services = own.derived.into_iter().chain(own.stand_ins.into_values());
            let ports = services.flat_map(|observed| observed.object.gateway_ports());
            ports
                .map(|(port, number)| (key.clone(), port, number))
                .collect::<Vec<_>>()
        });
        allocated.collect()
    }

    /// The gateway ports that gateway slices list.
    #[must_use]
    pub fn listed_ports(&self) -> BTreeSet<(Protocol, u16)> {
        let slices = self.slices.iter().filter_map(|(_, slice)| match slice {
            CachedSlice::Own(observed) if observed.object.pod.is_some() => Some(&observed.object),
            _ => None,
        });
        slices
            .flat_map(|slice| &slice.ports)
            .map(|own| (own.port.protocol, own.port.port))
            .collect()
    }

    /// The invalid slice `id`, if it is still invalid.
    #[must_use]
    pub fn invalid_slice(&self, id: &ObjectId) -> Option<&ObjectIdentity> {
        match self.slices.get(id) {
            Some(CachedSlice::Invalid(identity)) => Some(identity),
            _ => None,
        }
    }

    /// Every slice that has Tombolo's label and cannot be parsed.
    pub fn invalid_slices(&self) -> impl Iterator<Item = &ObjectId> {
        self.slices
            .iter()
            .filter(|(_, slice)| matches!(slice, CachedSlice::Invalid(_)))
            .map(|(id, _)| id)
    }

    #[must_use]
    pub fn cached_export(&self, key: &ServiceKey) -> Option<&CachedExport> {
        self.exports.get(&id_of(key))
    }

    pub(super) fn user_service(&self, key: &ServiceKey) -> Option<&ServiceManifest> {
        self.services.get(&id_of(key))?.of_user()
    }

    /// The ports of the user's Service `key`.
    #[must_use]
    pub fn service_ports(&self, key: &ServiceKey) -> Option<&Vec<ServicePort>> {
        self.user_service(key).map(|service| &service.ports)
    }

    /// The pods that the Service `key` selects. None if it has no selector or does not exist.
    #[must_use]
    pub fn service_pods(&self, key: &ServiceKey) -> Option<&SelectedPods> {
        match self.services.get(&id_of(key)) {
            Some(CachedService::Foreign { pods, .. }) => pods.as_deref(),
            _ => None,
        }
    }

    pub(super) fn is_exported(&self, key: &ServiceKey) -> bool {
        !self.is_leaving() && self.exports.get(&id_of(key)).is_some()
    }

    /// Whether the cluster is leaving the clusterset.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        let system = ObjectId::new("", self.system.as_str());
        self.namespaces
            .get(&system)
            .is_some_and(|namespace| namespace.leaving)
    }

    /// Whether objects can be created in `namespace`.
    #[must_use]
    pub fn is_active(&self, namespace: &Namespace) -> bool {
        let id = ObjectId::new("", namespace.as_str());
        self.namespaces.get(&id).is_some_and(|namespace| namespace.active)
    }

    /// IP families of Service addresses.
    #[must_use]
    pub fn families(&self) -> BTreeSet<IpFamily> {
        self.cidrs
            .iter()
            .flat_map(|(_, families)| families)
            .copied()
            .collect()
    }

    /// The zone of a node; empty if unknown.
    #[must_use]
    pub fn zone_of(&self, node: &str) -> &str {
        self.nodes
            .get(&ObjectId::new("", node))
            .map_or("", |node| &node.zone)
    }

    /// The region and zone of this cluster. The region is that of most nodes; ties go to the first by name. The zone is set
    /// only if all nodes share it. With several zones, the gateways can run in any of them, so a zone would send all remote
    /// traffic to the pods of one zone.
    #[must_use]
    pub fn locality(&self) -> Locality {
        Locality {
            region: most_common(self.nodes.iter().map(|(_, node)| node.region.as_str())),
            zone: common_value(self.nodes.iter().map(|(_, node)| node.zone.as_str())),
            node: String::new(),
        }
    }

    /// The ClusterProperty `name`.
    #[must_use]
    pub fn cached_property(&self, name: &str) -> Option<&CachedProperty> {
        self.properties.get(&ObjectId::new("", name))
    }
}

fn common_value<'a>(mut texts: impl Iterator<Item = &'a str>) -> String {
    let first = texts.next().unwrap_or_default();
    let is_only = texts.all(|text| text == first);
    if is_only { first.to_owned() } else { String::new() }
}

fn most_common<'a>(texts: impl Iterator<Item = &'a str>) -> String {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for text in texts.filter(|text| !text.is_empty()) {
        *counts.entry(text).or_default() += 1;
    }
    let most = counts
        .into_iter()
        .max_by_key(|(text, count)| (*count, std::cmp::Reverse(*text)));
    most.map(|(text, _)| text.to_owned()).unwrap_or_default()
}
