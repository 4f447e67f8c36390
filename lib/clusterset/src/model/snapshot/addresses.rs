//! What a sidecar knows about every address of the mesh before it asks for details.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use super::{Import, ImportedCluster, SharedMap, Snapshot};
use crate::model::endpoint::SIDECAR_LABEL;
use crate::model::export::ServiceType;
use crate::model::name::{ClusterId, Namespace};
use crate::model::pod_name::has_named_pods;

/// An address of a Service, of a pod with a sidecar, or of a named pod of a headless service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct KnownAddress {
    /// The namespace of the Service or pod.
    pub namespace: Namespace,
    /// Whether a sidecar answers there, at least at some endpoints of the Service.
    pub has_sidecar: bool,
}

/// The known addresses of `snapshot`. The result shares unchanged entries with `old`.
#[must_use]
pub fn known_addresses(
    snapshot: &Snapshot,
    old: &SharedMap<IpAddr, KnownAddress>,
) -> SharedMap<IpAddr, KnownAddress> {
    let mut found = BTreeMap::new();
    for service in snapshot.services.values().chain(snapshot.imports.values()) {
        add_service(&snapshot.cluster, service, &mut found);
    }
    for import in snapshot.imports.values() {
        // Only the details say which cluster the pod must prove.
        for (place, ..) in snapshot.protected_remote_pods(import) {
            add(&mut found, import, place.ip(), false);
        }
    }
    for service in snapshot.services.values() {
        // Several Services and a node can share such an address. Only the details say which ports have a sidecar.
        for &address in &service.external_ips {
            add(&mut found, service, address, false);
        }
    }
    for service in snapshot.services.values().chain(snapshot.imports.values()) {
        // Clients call such a pod at its address. The details say when it has left its service.
        if service
            .clusters
            .values()
            .any(|cluster| has_named_pods(&service.spec, &cluster.slices))
        {
            for address in snapshot.direct_endpoints(service) {
                add(&mut found, service, address, false);
            }
        }
    }

    let mut addresses = old.clone();
    for gone in old.keys().filter(|address| !found.contains_key(*address)) {
        addresses.remove(gone);
    }
    // Most addresses mean the same, so few values exist.
    let mut values: BTreeMap<KnownAddress, Arc<KnownAddress>> = BTreeMap::new();
    for (address, known) in found {
        if old.get(&address).is_none_or(|old| **old != known) {
            let value = values.entry(known.clone()).or_insert_with(|| Arc::new(known));
            addresses.insert(address, Arc::clone(value));
        }
    }
    addresses
}

impl Snapshot {
    /// The endpoints of `service` that a pod of this cluster can call by their address: those of this cluster, and for a headless service
    /// those of clusters in the same network.
    pub fn direct_endpoints<'s>(&'s self, service: &'s Import) -> impl Iterator<Item = IpAddr> + 's {
        let own = service.clusters.get(&self.cluster).map(AsRef::as_ref);
        let near = own
            .into_iter()
            .chain(self.neighbours(service).map(|(_, cluster)| cluster));
        let slices = near.flat_map(|cluster| &cluster.slices);
        slices.flat_map(|slice| &slice.endpoints).map(|pod| pod.address)
    }

    /// The parts of a headless `service` that other clusters of this network serve.
    pub(crate) fn neighbours<'s>(
        &'s self,
        service: &'s Import,
    ) -> impl Iterator<Item = (&'s ClusterId, &'s ImportedCluster)> + 's {
        let network = |id: &ClusterId| self.clusters.get(id).map(|view| &view.network);
        let is_headless = service.spec.service_type == ServiceType::Headless;
        let near = service.clusters.iter().filter(move |(id, _)| {
            is_headless
                && **id != self.cluster
                && network(id).is_some_and(|other| Some(other) == network(&self.cluster))
        });
        near.map(|(id, cluster)| (id, cluster.as_ref()))
    }

    /// Whether `to` belongs to a Service, an import or one of their endpoints. An external IP counts only with the ports of its Service.
    #[must_use]
    pub fn has_address(&self, to: SocketAddr) -> bool {
        let mut is_external_ip = false;
        for service in self.services.values().chain(self.imports.values()) {
            let is_external = service.external_ips.contains(&to.ip());
            is_external_ip |= is_external;
            if (is_external && service.spec.ports.iter().any(|port| port.port == to.port()))
                || service.ips.contains(&to.ip())
                || self.direct_endpoints(service).any(|ip| ip == to.ip())
            {
                return true;
            }
        }
        !is_external_ip && self.addresses.contains_key(&to.ip())
    }
}

fn add_service(own: &ClusterId, service: &Import, found: &mut BTreeMap<IpAddr, KnownAddress>) {
    // Pods of other clusters can have the same addresses as hosts here.
    let pods = service.clusters.get(own).into_iter().flat_map(|own| &own.slices);
    let pods = pods.flat_map(|slice| &slice.endpoints);
    let with_sidecar: Vec<IpAddr> = pods
        .filter(|pod| pod.labels.contains_key(SIDECAR_LABEL))
        .map(|pod| pod.address)
        .collect();
    for ip in &service.ips {
        add(found, service, *ip, !with_sidecar.is_empty());
    }
    for pod in with_sidecar {
        add(found, service, pod, true);
    }
    for stand_in in service
        .clusters
        .values()
        .flat_map(|cluster| cluster.stand_ins.values())
    {
        add(found, service, *stand_in, false);
    }
}

/// The first service with `address` gives it its namespace.
fn add(found: &mut BTreeMap<IpAddr, KnownAddress>, service: &Import, address: IpAddr, has_sidecar: bool) {
    let known = found.entry(address).or_insert_with(|| KnownAddress {
        namespace: service.key.namespace.clone(),
        has_sidecar,
    });
    known.has_sidecar |= has_sidecar;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{World, endpoint};

    #[test]
    fn an_address_belongs_to_the_clusterset_if_a_pod_can_reach_an_endpoint_there() {
        let world = World::new().serves("home", vec![endpoint("10.1.0.1", "")]);
        let mut snapshot = world.whole();
        let mut service = world
            .import
            .clone()
            .with_external_ips(&["192.0.2.1".parse().unwrap()]);
        let port = service.spec.ports[0].port;
        for (id, network, address) in [("near", None, "10.2.0.1"), ("far", Some("other"), "10.3.0.1")] {
            let id: ClusterId = id.parse().unwrap();
            let mut view = snapshot.clusters[&snapshot.cluster].clone();
            view.network = network.map_or(view.network, |name| name.parse().unwrap());
            snapshot.clusters.insert(id.clone(), view);
            let mut remote = service.clusters[&snapshot.cluster].clone();
            remote.slices[0].endpoints = vec![endpoint(address, "")];
            service.clusters.insert(id, remote);
        }
        service.spec.service_type = ServiceType::Headless;
        snapshot.services.insert(service.key.clone(), Arc::new(service));
        snapshot.addresses = known_addresses(&snapshot, &SharedMap::new());
        for (ip, port, expected) in [
            ("10.1.0.1", 1, true),
            ("10.2.0.1", 1, true),
            ("10.3.0.1", 1, false),
            ("192.0.2.1", port, true),
            ("192.0.2.1", port + 1, false),
            ("192.0.2.2", port, false),
        ] {
            assert_eq!(
                snapshot.has_address(SocketAddr::new(ip.parse().unwrap(), port)),
                expected,
                "{ip}:{port}"
            );
        }
    }

    #[test]
    fn services_and_pods_with_a_sidecar_are_known() {
        let mut meshed = endpoint("10.1.0.1", "");
        Arc::make_mut(&mut meshed.labels).insert(SIDECAR_LABEL.to_owned(), "0.2.0".to_owned());
        let mut world = World::new().serves("home", vec![meshed, endpoint("10.1.0.2", "")]);
        world.import.ips = vec!["10.96.0.1".parse().unwrap()];
        let snapshot = world.whole();
        let known = known_addresses(&snapshot, &SharedMap::new());
        let addresses: Vec<String> = known.keys().map(ToString::to_string).collect();
        assert_eq!(addresses, ["10.1.0.1", "10.96.0.1"]);
        assert!(known.values().all(|known| known.has_sidecar));

        let again = known_addresses(&snapshot, &known);
        assert!(again.ptr_eq(&known), "nothing has changed");
        let mut balanced = snapshot.clone();
        let external: IpAddr = "192.0.2.1".parse().unwrap();
        let service = world.import.clone().with_external_ips(&[external]);
        balanced.services.insert(service.key.clone(), Arc::new(service));
        assert!(!known_addresses(&balanced, &known)[&external].has_sidecar);
        let empty = Snapshot::empty(snapshot.cluster);
        assert!(known_addresses(&empty, &known).is_empty());
    }
}
