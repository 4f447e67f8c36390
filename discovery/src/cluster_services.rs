//! The Services of this cluster as sidecars in pods see them, exported or not.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tombolo_clusterset::model::policy::{LOCAL_FIRST, LOCALITY_ANNOTATION, MTLS_ANNOTATION};
use tombolo_clusterset::model::snapshot::{ImportedCluster, SharedMap};
use tombolo_clusterset::{
    ClusterId, EndpointSlice, Import, LossPolicy, Priority, ServiceKey, ServicePort, Steering,
};

use crate::export_view::spec;
use crate::manifest::{Manifests, ServiceKind, ServiceManifest};
use crate::port_changes::translate_port_names;

/// All Services with endpoints of their own. Those in a manifest directory need no ClusterIP, because the edge calls them by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterServices {
    all: SharedMap<ServiceKey, Import>,
    /// Those whose name fails over to other clusters.
    failing_over: BTreeSet<ServiceKey>,
}

impl ClusterServices {
    /// The Services, by name. Those that ask for failover also have the other clusters of their import.
    #[must_use]
    pub fn with_failover(&self, imports: &SharedMap<ServiceKey, Import>) -> SharedMap<ServiceKey, Import> {
        let mut all = self.all.clone();
        for key in &self.failing_over {
            if let (Some(service), Some(import)) = (self.all.get(key), imports.get(key)) {
                all.insert(key.clone(), Arc::new(with_other_clusters(service, import)));
            }
        }
        all
    }

    /// Whether the cluster has this Service.
    #[must_use]
    pub fn contains(&self, key: &ServiceKey) -> bool {
        self.all.contains_key(key)
    }

    /// Reads all Services anew. Returns whether any of them has changed.
    pub fn replace(&mut self, manifests: &Manifests, cluster: &ClusterId) -> bool {
        let known = self.all.keys().chain(manifests.services.keys());
        let keys = known.cloned().collect();
        self.refresh(manifests, cluster, &keys)
    }

    /// Updates the Services in `keys`. Returns whether any of them has changed.
    pub fn refresh(
        &mut self,
        manifests: &Manifests,
        cluster: &ClusterId,
        keys: &BTreeSet<ServiceKey>,
    ) -> bool {
        let mut has_changed = false;
        for key in keys {
            let service = manifests.services.get(key).filter(|service| is_callable(service));
            has_changed |= if service.is_some_and(ServiceManifest::fails_over) {
                self.failing_over.insert(key.clone())
            } else {
                self.failing_over.remove(key)
            };
            let service = service.map(|service| of(service, manifests, cluster));
            has_changed |= match service {
                Some(service) if self.all.get(key).is_some_and(|old| **old == service) => false,
                Some(service) => {
                    self.all.insert(key.clone(), Arc::new(service));
                    true
                }
                None => self.all.remove(key).is_some(),
            };
        }
        has_changed
    }
}

/// Ports match by protocol and number. The result is local first; see [`tombolo_clusterset::model::own_name`].
fn with_other_clusters(service: &Import, import: &Import) -> Import {
    let mut service = service.clone();
    let annotations = &mut service.spec.annotations;
    annotations.insert(LOCALITY_ANNOTATION.to_owned(), LOCAL_FIRST.to_owned());
    for (id, remote) in &import.clusters {
        let ports = service.spec.ports.iter().filter(|port| remote.exposes(port));
        let ports: Vec<ServicePort> = ports.cloned().collect();
        service.clusters.entry(id.clone()).or_insert_with(|| {
            Box::new(ImportedCluster {
                slices: translate_port_names(&remote.slices, &remote.ports, &ports).into_owned(),
                ports,
                loss_policy: remote.loss_policy,
                priority: remote.priority,
                stand_ins: BTreeMap::new(),
                // `own_name` restores these for the ports that follow a drain.
                steering: Steering {
                    step: None,
                    cost: None,
                    ..remote.steering
                },
            })
        });
    }
    service
}

fn is_callable(service: &ServiceManifest) -> bool {
    service.kind != ServiceKind::ExternalName
}

fn of(service: &ServiceManifest, manifests: &Manifests, cluster: &ClusterId) -> Import {
    let slices = manifests.slices.get(&service.key).into_iter().flatten();
    let slices: Vec<EndpointSlice> = slices.map(|(_, slice)| slice.slice.clone()).collect();
    let own = Box::new(ImportedCluster {
        ports: service.ports.clone(),
        loss_policy: LossPolicy::default(),
        priority: Priority::FIRST,
        stand_ins: BTreeMap::new(),
        steering: Steering::default(),
        slices: slices.clone(),
    });
    let mut spec = spec(service, &slices);
    // Outside Kubernetes, only the export tells that the endpoints have sidecars.
    let export = manifests
        .exports
        .get(&service.key)
        .filter(|_| service.kind == ServiceKind::ClusterIp && service.cluster_ips.is_empty());
    if let Some(mode) = export.and_then(|export| export.annotations.get(MTLS_ANNOTATION)) {
        spec.annotations.insert(MTLS_ANNOTATION.to_owned(), mode.clone());
    }
    Import {
        key: service.key.clone(),
        spec,
        ips: service.cluster_ips.clone(),
        clusters: BTreeMap::from([(cluster.clone(), own)]),
        gateway_ports: BTreeMap::new(),
        has_detour: false,
        history: Default::default(),
        external_ips: Vec::new(),
    }
    .with_external_ips(&service.external_ips)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::{ManifestFile, read};

    fn manifests(text: &str) -> Manifests {
        let manifests = read(&[ManifestFile {
            name: "x".into(),
            content: Ok(text.as_bytes().to_vec()),
        }]);
        assert_eq!(manifests.errors, []);
        manifests
    }

    #[test]
    fn only_callable_services_are_known_and_unchanged_ones_are_kept() {
        let here = ClusterId::parse("here").unwrap();
        let of = |ip: &str| {
            let text = format!(
                "apiVersion: v1\nkind: Service\nmetadata: {{name: web, namespace: shop}}\nspec: {{clusterIP: {ip}, ports: [{{name: http, port: 80}}]}}\n---\n\
                 apiVersion: v1\nkind: Service\nmetadata: {{name: alias, namespace: shop}}\nspec: {{type: ExternalName, externalName: a.b}}\n---\n\
                 apiVersion: v1\nkind: Service\nmetadata: {{name: pods, namespace: shop}}\nspec: {{clusterIP: None, ports: [{{port: 80}}]}}\n---\n\
                 apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata: {{name: web-1, namespace: shop, labels: {{kubernetes.io/service-name: web}}}}\naddressType: IPv4\nports: [{{name: http, port: 8080}}]\nendpoints: [{{addresses: [10.1.0.7]}}]\n"
            );
            manifests(&text)
        };
        let web = ServiceKey::parse("shop/web").unwrap();
        let pods = ServiceKey::parse("shop/pods").unwrap();
        let mut services = ClusterServices::default();
        assert!(services.replace(&of("10.96.0.1"), &here));
        assert_eq!(services.all.keys().collect::<Vec<_>>(), [&pods, &web]);
        let first = Arc::clone(&services.all[&web]);
        assert_eq!(first.ips, ["10.96.0.1".parse::<std::net::IpAddr>().unwrap()]);
        assert_eq!(first.clusters[&here].slices[0].endpoints.len(), 1);
        assert!(!services.replace(&of("10.96.0.1"), &here));
        assert!(Arc::ptr_eq(&first, &services.all[&web]));
        assert!(services.replace(&Manifests::default(), &here));
        assert!(services.all.is_empty());
    }
}
