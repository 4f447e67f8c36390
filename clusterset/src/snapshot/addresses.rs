//! What a sidecar knows about every address of the mesh before it asks for details.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use super::{Import, SharedMap, Snapshot};
use crate::mesh::SIDECAR_LABEL;
use crate::name::{ClusterId, Namespace};

/// An address of a Service or of a pod with a sidecar.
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
    for service in snapshot.services.values() {
        // Several Services and a node can share such an address. Only the details say which ports have a sidecar.
        for address in service.external_ips() {
            found.entry(address).or_insert_with(|| KnownAddress {
                namespace: service.key.namespace.clone(),
                has_sidecar: false,
            });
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

fn add_service(own: &ClusterId, service: &Import, found: &mut BTreeMap<IpAddr, KnownAddress>) {
    let mut add = |address: IpAddr, has_sidecar: bool| {
        let known = found.entry(address).or_insert_with(|| KnownAddress {
            namespace: service.key.namespace.clone(),
            has_sidecar,
        });
        known.has_sidecar |= has_sidecar;
    };
    // Pods of other clusters can have the same addresses as hosts here.
    let pods = service.clusters.get(own).into_iter().flat_map(|own| &own.slices);
    let pods = pods.flat_map(|slice| &slice.endpoints);
    let with_sidecar: Vec<IpAddr> = pods
        .filter(|pod| pod.labels.contains_key(SIDECAR_LABEL))
        .map(|pod| pod.address)
        .collect();
    for ip in &service.ips {
        add(*ip, !with_sidecar.is_empty());
    }
    with_sidecar.into_iter().for_each(|pod| add(pod, true));
    for stand_in in service
        .clusters
        .values()
        .flat_map(|cluster| cluster.stand_ins.values())
    {
        add(*stand_in, false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{World, endpoint};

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
