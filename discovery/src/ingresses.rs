//! The ingress gateways of this cluster that can take over the public traffic of other clusters.

use std::collections::{BTreeMap, BTreeSet};

use tombolo_clusterset::model::snapshot::INGRESSES_MAX;
use tombolo_clusterset::{Readiness, ServiceKey};
use tombolo_traffic::gateway::short_name;

use crate::manifest::Manifests;

/// The running ingress gateways that have a health path.
#[derive(Debug, Default)]
pub(crate) struct Ingresses {
    /// Outside Kubernetes, one setting gives all Gateways a health path.
    all_have_path: bool,
    in_files: Vec<ServiceKey>,
    /// In Kubernetes, each has a Service, which shows whether a pod is ready.
    by_service: BTreeMap<ServiceKey, ServiceKey>,
}

impl Ingresses {
    pub(crate) fn new(all_have_path: bool) -> Self {
        Self {
            all_have_path,
            ..Self::default()
        }
    }

    pub(crate) fn replace(&mut self, manifests: &Manifests) {
        let gateways = manifests
            .edge
            .values()
            .filter(|one| self.all_have_path && one.is_own_gateway());
        self.in_files = gateways
            .filter_map(|one| Some(ServiceKey::new(one.namespace.clone(), short_name(&one.name)?)))
            .collect();

        self.by_service.clear();
        self.refresh(manifests, manifests.services.keys());
    }

    pub(crate) fn refresh<'a>(
        &mut self,
        manifests: &Manifests,
        services: impl IntoIterator<Item = &'a ServiceKey>,
    ) {
        for service in services {
            match running_behind(manifests, service) {
                Some(ingress) => self.by_service.insert(service.clone(), ingress.clone()),
                None => self.by_service.remove(service),
            };
        }
    }

    pub(crate) fn names(&self) -> Vec<ServiceKey> {
        let all: BTreeSet<&ServiceKey> = self.by_service.values().chain(&self.in_files).collect();
        all.into_iter().take(INGRESSES_MAX).cloned().collect()
    }
}

fn running_behind<'a>(manifests: &'a Manifests, service: &ServiceKey) -> Option<&'a ServiceKey> {
    let ingress = manifests.services.get(service)?.ingress.as_ref()?;
    let mut endpoints = manifests
        .slices
        .get(service)?
        .values()
        .flat_map(|one| &one.slice.endpoints);

    endpoints
        .any(|endpoint| endpoint.readiness == Readiness::Ready)
        .then_some(ingress)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::{ManifestFile, read};

    const OBJECTS: &str = "
apiVersion: v1
kind: Service
metadata: {name: edge, namespace: shop}
spec: {ports: [{port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: edge, namespace: shop, labels: {kubernetes.io/service-name: edge}}
addressType: IPv4
ports: [{port: 80}]
endpoints: [{addresses: [127.11.1.1], conditions: {ready: READY}}]
";

    #[test]
    fn a_gateway_counts_while_a_pod_is_ready() {
        let [service, gateway] = ["shop/edge", "shop/public"].map(|name| ServiceKey::parse(name).unwrap());
        let mut ingresses = Ingresses::default();

        for is_ready in [false, true, false] {
            let mut manifests = read(&[ManifestFile {
                name: "edge.yaml".to_owned(),
                content: Ok(OBJECTS.replace("READY", &is_ready.to_string()).into_bytes()),
            }]);
            manifests.services.get_mut(&service).unwrap().ingress = Some(gateway.clone());

            ingresses.refresh(&manifests, [&service]);
            assert_eq!(ingresses.names().contains(&gateway), is_ready);
        }
    }
}
