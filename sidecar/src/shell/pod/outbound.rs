//! Outgoing connections of the pod. Those to a Service or an import get the whole path of the proxy. All others pass unchanged, unless
//! a policy sets `egress`.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tombolo_clusterset::mesh::SIDECAR_LABEL;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::places::{Target, places_of};
use tombolo_clusterset::model::snapshot::Scope;
use tombolo_clusterset::{ClusterId, Import, Namespace, Snapshot};
use tombolo_daemon::seam::net::Stream;
use tombolo_proxy::outbound::Destination;
use tombolo_proxy::upstream::OwnConnections;
use tombolo_wire::local::{Need, SnapshotFeed};

use crate::shell::capture::{Ends, ends};

/// What the addresses of one snapshot mean.
#[derive(Debug, Default)]
struct Index {
    of: Option<Arc<Snapshot>>,
    services: HashMap<SocketAddr, (Scope, Target)>,
    /// The pods of this cluster that Services lead to.
    pods: HashMap<IpAddr, Pod>,
    /// The ports of pods in other clusters of this network that need mTLS.
    remote: HashMap<SocketAddr, Destination>,
    /// The ports at external IPs of Services, with the namespace if all endpoints have a sidecar. The platform chooses the endpoint,
    /// because it has rules of its own for these addresses.
    external: HashMap<SocketAddr, Option<Namespace>>,
}

/// An endpoint of a Service.
#[derive(Debug)]
struct Pod {
    service: Arc<Import>,
    slice: usize,
    endpoint: usize,
}

impl Pod {
    /// The namespace whose certificate the pod must prove at `port`. None: it is called in plain text.
    fn sidecar(&self, cluster: &ClusterId, port: u16) -> Option<Namespace> {
        let slice = self.service.clusters.get(cluster)?.slices.get(self.slice)?;
        let endpoint = slice.endpoints.get(self.endpoint)?;
        let namespace = &self.service.key.namespace;
        endpoint.needs_mtls(port).then(|| namespace.clone())
    }
}

impl Index {
    fn new(snapshot: &Arc<Snapshot>) -> Self {
        let mut index = Self {
            of: Some(Arc::clone(snapshot)),
            ..Self::default()
        };
        let imports = snapshot
            .imports
            .values()
            .map(|import| (Scope::Clusterset, import));
        let services = snapshot
            .services
            .values()
            .map(|service| (Scope::Cluster, service));
        for (scope, service) in services.chain(imports) {
            let places = places_of(service).into_iter();
            let places = places.filter(|(place, _)| place.protocol == Protocol::Tcp);
            index
                .services
                .extend(places.map(|(place, target)| (place.address, (scope, target))));
            // Every pod of this cluster that an import leads to also belongs to a Service.
            let own = service
                .clusters
                .get(&snapshot.cluster)
                .filter(|_| scope == Scope::Cluster);
            for (slice, endpoints) in own.into_iter().flat_map(|own| &own.slices).enumerate() {
                for (endpoint, pod) in endpoints.endpoints.iter().enumerate() {
                    // A slice that somebody wrote by hand knows nothing about the sidecar of the pod.
                    let has_sidecar = pod.labels.contains_key(SIDECAR_LABEL);
                    if has_sidecar || !index.pods.contains_key(&pod.address) {
                        let service = Arc::clone(service);
                        let found = Pod {
                            service,
                            slice,
                            endpoint,
                        };
                        index.pods.insert(pod.address, found);
                    }
                }
            }
        }
        for service in snapshot.services.values() {
            index.add_external(&snapshot.cluster, service);
        }
        for import in snapshot.imports.values() {
            index.add_remote(snapshot, import);
        }
        index
    }

    fn add_remote(&mut self, snapshot: &Snapshot, import: &Import) {
        for (address, target, has_mtls) in snapshot.protected_remote_pods(import) {
            let destination = match target.endpoint {
                Some((cluster, _)) if has_mtls => {
                    Destination::Remote(address, cluster, target.service.namespace)
                }
                // The service requires mTLS from pod to pod, so its usual path refuses the call.
                _ => Destination::Service(Scope::Clusterset, target),
            };
            self.remote.insert(address, destination);
        }
    }

    fn add_external(&mut self, cluster: &ClusterId, service: &Import) {
        for &ip in &service.external_ips {
            for port in service
                .spec
                .ports
                .iter()
                .filter(|port| port.protocol == Protocol::Tcp)
            {
                let own = service.clusters.get(cluster).into_iter();
                let mut endpoints = own.flat_map(|own| own.endpoints(port, None)).peekable();
                let has_sidecars =
                    endpoints.peek().is_some() && endpoints.all(|(pod, number)| pod.needs_mtls(number));
                let namespace = has_sidecars.then(|| service.key.namespace.clone());
                self.external.insert(SocketAddr::new(ip, port.port), namespace);
            }
        }
    }

    /// Where a connection to `to` goes. None: the snapshot lacks details of a known address.
    fn destination(&self, to: SocketAddr) -> Option<Destination> {
        let snapshot = self.of.as_ref()?;
        if let Some((scope, target)) = self.services.get(&to) {
            return Some(Destination::Service(*scope, target.clone()));
        }
        if let Some(sidecar) = self.external.get(&to).cloned() {
            return Some(Destination::Address(to, sidecar));
        }
        let sidecar = match self.pods.get(&to.ip()) {
            Some(pod) => pod.sidecar(&snapshot.cluster, to.port()),
            None if self.remote.contains_key(&to) => return self.remote.get(&to).cloned(),
            None if snapshot.addresses.contains_key(&to.ip()) => return None,
            None => None,
        };
        Some(Destination::Address(to, sidecar))
    }

    /// The destination when nobody has sent details. The platform finds the endpoint, and mTLS is used if a sidecar answers there.
    fn without_details(&self, to: SocketAddr) -> Destination {
        let known = self.of.as_ref().and_then(|of| of.addresses.get(&to.ip()));
        let known = known.filter(|known| known.has_sidecar);
        Destination::Address(to, known.map(|known| known.namespace.clone()))
    }
}

/// Finds the destinations of outgoing connections.
#[derive(Debug, Clone)]
pub(in crate::shell) struct Destinations {
    snapshots: SnapshotFeed,
    own: OwnConnections,
    index: Arc<Mutex<Index>>,
}

impl Destinations {
    pub(in crate::shell) fn new(snapshots: SnapshotFeed, own: OwnConnections) -> Self {
        let index = Arc::default();
        Self {
            snapshots,
            own,
            index,
        }
    }

    /// The address that the pod's application has called, and its destination. That is ready at once unless `mesh` must be asked.
    ///
    /// # Errors
    /// The reason to reset the connection.
    pub(in crate::shell) fn find(
        &self,
        stream: &Stream,
        client: SocketAddr,
    ) -> Result<(SocketAddr, BoxFuture<'static, Destination>), String> {
        let Ends { original, local, .. } =
            ends(stream, client).map_err(|error| format!("cannot read the original destination: {error}"))?;
        if self.own.contains(client, original) {
            return Err(
                "this sidecar opened the connection itself; the pod's rules do not except its user"
                    .to_owned(),
            );
        }
        if original == local {
            return Err("the connection was not redirected, but opened to the sidecar's own port".to_owned());
        }
        let index = self.index().ok_or("there is no snapshot yet")?;
        if let Some(destination) = index.destination(original) {
            return Ok((original, Box::pin(async { destination })));
        }
        drop(index);
        let outbound = self.clone();
        let destination = Box::pin(async move {
            outbound.snapshots.know(&Need::Address(original.ip())).await;
            let index = outbound.index();
            let index = index.unwrap_or_else(|| outbound.index.lock());
            index
                .destination(original)
                .unwrap_or_else(|| index.without_details(original))
        });
        Ok((original, destination))
    }

    /// What the addresses of the newest snapshot mean. None if there is no snapshot.
    fn index(&self) -> Option<MutexGuard<'_, Index>> {
        let snapshot = self.snapshots.current()?;
        let mut index = self.index.lock();
        if !index.of.as_ref().is_some_and(|of| Arc::ptr_eq(of, &snapshot)) {
            *index = Index::new(&snapshot);
        }
        Some(index)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tombolo_clusterset::model::export::ServiceType;
    use tombolo_clusterset::model::policy::END_TO_END_ANNOTATION;
    use tombolo_clusterset::model::snapshot::{KnownAddress, known_addresses};
    use tombolo_test_support::fixtures::{self, key};

    use super::*;

    #[test]
    fn services_imports_pods_and_strangers_are_told_apart() {
        let mut snapshot = fixtures::snapshot();
        let import = Arc::clone(&snapshot.imports[&key("shop/checkout")]);
        let clusterset_ip = SocketAddr::new(import.ips[0], 80);
        let mut service = import.as_ref().clone();
        service.ips = vec!["10.96.0.1".parse().unwrap()];
        service.clusters.retain(|cluster, _| *cluster == snapshot.cluster);
        let own = service.clusters.values_mut().next().unwrap();
        let pod = own.slices[0].endpoints.first_mut().unwrap();
        pod.labels = BTreeMap::from([(SIDECAR_LABEL.to_owned(), "0.8.0".to_owned())]).into();
        let pod = SocketAddr::new(pod.address, 9090);
        snapshot.services.insert(service.key.clone(), Arc::new(service));

        let index = Index::new(&Arc::new(snapshot));
        let scope = |to| match index.destination(to) {
            Some(Destination::Service(scope, target)) => Some((scope, target.service)),
            _ => None,
        };
        assert_eq!(
            scope(clusterset_ip),
            Some((Scope::Clusterset, key("shop/checkout")))
        );
        let cluster_ip = "10.96.0.1:80".parse().unwrap();
        assert_eq!(scope(cluster_ip), Some((Scope::Cluster, key("shop/checkout"))));
        let sidecar = |to| match index.destination(to) {
            Some(Destination::Address(_, sidecar)) => sidecar.map(|namespace| namespace.to_string()),
            _ => panic!("{to} is no service"),
        };
        assert_eq!(sidecar(pod).as_deref(), Some("shop"));
        assert_eq!(sidecar("192.0.2.7:443".parse().unwrap()), None);
    }

    #[test]
    fn a_load_balancer_is_called_with_mtls_if_all_its_pods_have_a_sidecar() {
        let to: SocketAddr = "192.0.2.1:80".parse().unwrap();
        for (labels, expected) in [
            (&[SIDECAR_LABEL, SIDECAR_LABEL][..], Some("shop")),
            (&[SIDECAR_LABEL, "other"], None),
            (&[], None),
        ] {
            let mut snapshot = fixtures::snapshot();
            let service = snapshot.imports[&key("shop/checkout")].as_ref().clone();
            let mut service = service.with_external_ips(&[to.ip()]);
            let slices = &mut service.clusters.get_mut(&snapshot.cluster).unwrap().slices;
            let pod = slices[0].endpoints[0].clone();
            let labelled = |label: &&str| tombolo_clusterset::Endpoint {
                labels: BTreeMap::from([((*label).to_owned(), "0.8.0".to_owned())]).into(),
                ..pod.clone()
            };
            slices.truncate(1);
            slices[0].endpoints = labels.iter().map(labelled).collect();
            snapshot.services.insert(service.key.clone(), Arc::new(service));
            let Some(Destination::Address(_, sidecar)) = Index::new(&Arc::new(snapshot)).destination(to)
            else {
                panic!("the platform chooses the endpoint");
            };
            assert_eq!(sidecar.as_ref().map(AsRef::as_ref), expected, "{labels:?}");
        }
    }

    #[test]
    fn headless_pods_of_other_clusters_on_this_network_are_called_with_mtls() {
        let checkout = key("shop/checkout");
        let to = SocketAddr::from(([192, 0, 2, 9], 8080));
        let plain = Destination::Address(to, None);
        let mtls = Destination::Remote(to, fixtures::cluster("near"), checkout.namespace.clone());
        let target = Target {
            service: checkout.clone(),
            port: 80,
            endpoint: Some((fixtures::cluster("near"), to.ip())),
            pod: None,
        };
        let refused = Destination::Service(Scope::Clusterset, target);
        for (has_sidecar, is_required, is_near, expected) in [
            (true, false, true, &mtls),
            (true, true, true, &mtls),
            (true, true, false, &plain),
            (false, false, true, &plain),
            (false, true, true, &refused),
        ] {
            let mut snapshot = fixtures::snapshot();
            let mut import = snapshot.imports[&checkout].as_ref().clone();
            import.spec.service_type = ServiceType::Headless;
            let required = (END_TO_END_ANNOTATION.to_owned(), "required".to_owned());
            import.spec.annotations.extend(is_required.then_some(required));
            let mut remote = import.clusters[&snapshot.cluster].clone();
            remote.slices.truncate(1);
            remote.slices[0].ports[0].port = to.port();
            let pod = &mut remote.slices[0].endpoints[0];
            pod.address = to.ip();
            let label = has_sidecar.then(|| (SIDECAR_LABEL.to_owned(), "0.8.0".to_owned()));
            pod.labels = BTreeMap::from_iter(label).into();
            import.clusters.insert(fixtures::cluster("near"), remote);
            let mut view = snapshot.clusters[&snapshot.cluster].clone();
            if !is_near {
                view.network = "other".parse().unwrap();
            }
            snapshot.clusters.insert(fixtures::cluster("near"), view);
            snapshot.imports.insert(checkout.clone(), Arc::new(import));
            let is_known = known_addresses(&snapshot, &snapshot.addresses).contains_key(&to.ip());
            assert_eq!(is_known, *expected != plain, "the sidecar asks for details");
            let index = Index::new(&Arc::new(snapshot));
            assert_eq!(
                index.destination(to).as_ref(),
                Some(expected),
                "{has_sidecar} {is_required} {is_near}"
            );
            let unlisted = SocketAddr::new(to.ip(), 7000);
            assert_eq!(
                index.destination(unlisted),
                Some(Destination::Address(unlisted, None))
            );
        }
    }

    #[test]
    fn known_addresses_without_details_are_called_with_mtls() {
        let mut snapshot = fixtures::snapshot();
        let [meshed, plain] = ["10.96.0.1:80", "10.96.0.2:80"].map(|to| to.parse::<SocketAddr>().unwrap());
        for (to, has_sidecar) in [(meshed, true), (plain, false)] {
            let namespace = "shop".parse().unwrap();
            let known = KnownAddress {
                namespace,
                has_sidecar,
            };
            snapshot.addresses.insert(to.ip(), Arc::new(known));
        }
        let index = Index::new(&Arc::new(snapshot));
        for (to, expected) in [(meshed, Some("shop")), (plain, None)] {
            assert!(
                index.destination(to).is_none(),
                "the sidecar asks for details first"
            );
            let Destination::Address(address, sidecar) = index.without_details(to) else {
                panic!("{to} is no service");
            };
            assert_eq!((address, sidecar.as_ref().map(AsRef::as_ref)), (to, expected));
        }
    }
}
