//! Names the services whose calls take another way after an upgrade.

use std::collections::BTreeMap;

use kube::ResourceExt;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::export::SessionAffinity;
use tombolo_clusterset::model::policy::balances_requests;
use tombolo_clusterset::{ServicePort, ServiceSpec, ServiceType};
use tombolo_kubernetes::api::ServiceImport;
use tombolo_kubernetes::api::multicluster::ImportPort;

use crate::application::Application;
use crate::preflight::Finding;
use crate::versions::Release;

/// The first release whose gateways balance requests.
pub(crate) const SINCE: Release = Release::new(0, 6, 0);

/// `NAMESPACE/NAME` of `import`, if the gateways balance the requests to one of its ports.
pub(crate) fn name_if_balanced(import: &ServiceImport) -> Option<String> {
    let imported = import.spec.as_ref()?;
    let is_sticky = imported.session_affinity.as_deref() == Some("ClientIP");
    let is_headless = imported.import_type == "Headless";
    let spec = ServiceSpec {
        service_type: if is_headless {
            ServiceType::Headless
        } else {
            ServiceType::ClusterSetIp
        },
        session_affinity: if is_sticky {
            SessionAffinity::ClientIp
        } else {
            SessionAffinity::None
        },
        annotations: import.annotations().clone(),
        // The rule reads no other field.
        ports: Vec::new(),
        ip_families: Vec::new(),
        session_affinity_timeout_seconds: None,
        internal_traffic_policy: String::new(),
        traffic_distribution: String::new(),
        labels: BTreeMap::new(),
    };
    let exporters = import.status.as_ref()?.clusters.len();

    let mut ports = imported.ports.iter().filter_map(tcp_port);
    let is_balanced = ports.any(|port| balances_requests(&spec, &port, exporters));
    is_balanced.then(|| format!("{}/{}", import.namespace().unwrap_or_default(), import.name_any()))
}

/// One warning that names the Services whose own names begin to move calls. None if there is none.
pub(crate) fn moved_own_names(applications: &[Application], has_mesh: bool) -> Option<Finding> {
    let services = applications.iter().flat_map(|application| &application.services);
    let moved = services.filter(|service| {
        let is_by_label = service.manifest.is_in_labelled_namespace && service.manifest.fails_over();
        is_by_label || (has_mesh && service.follows_results())
    });
    let names = Vec::from_iter(moved.map(|service| service.key().to_string()));

    (!names.is_empty()).then(|| {
        Finding::warn(
            "moves-traffic",
            format!(
                "behind restarted sidecars and edges, HTTP and gRPC calls to an own name with tombolo.io/failover follow results and \
                 drains. That concerns {}",
                names.join(", ")
            ),
            "to move them only when no local pod is ready, add `tombolo.io/locality: local-first` to `exportedAnnotations` of the \
             ServiceExport in this cluster",
        )
    })
}

/// One warning that names all `services`. None if there is none.
pub(crate) fn balanced_requests(services: &[String]) -> Option<Finding> {
    if services.is_empty() {
        return None;
    }

    Some(Finding::warn(
        "moves-traffic",
        format!(
            "for clients without a sidecar, the gateways now choose a cluster for each HTTP or gRPC request, not for each connection. \
             That concerns {}",
            services.join(", ")
        ),
        "to keep all requests of a connection at one pod, add `tombolo.io/adaptive-failover: \"false\"` to `exportedAnnotations` of each ServiceExport",
    ))
}

fn tcp_port(port: &ImportPort) -> Option<ServicePort> {
    if port.protocol.as_deref().is_some_and(|protocol| protocol != "TCP") {
        return None;
    }

    Some(ServicePort {
        name: port.name.clone().unwrap_or_default(),
        protocol: Protocol::Tcp,
        port: port.port.try_into().ok()?,
        app_protocol: port.app_protocol.clone().unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn name_after(pointer: &str, value: Value) -> Option<String> {
        let mut import = json!({
            "apiVersion": "multicluster.x-k8s.io/v1beta1", "kind": "ServiceImport",
            "metadata": { "name": "web", "namespace": "shop", "annotations": {} },
            "spec": { "type": "ClusterSetIP", "sessionAffinity": "None", "ports": [{ "name": "grpc", "port": 80 }] },
            "status": { "clusters": [{ "cluster": "east" }, { "cluster": "west" }] },
        });
        *import.pointer_mut(pointer).unwrap() = value;
        name_if_balanced(&serde_json::from_value(import).unwrap())
    }

    #[test]
    fn only_http_services_with_several_exporters_are_named() {
        assert_eq!(
            name_after("/spec/ports/0/name", json!("http-web")).unwrap(),
            "shop/web"
        );

        for (pointer, value) in [
            ("/spec/ports/0/name", json!("postgres")),
            ("/spec/type", json!("Headless")),
            ("/spec/sessionAffinity", json!("ClientIP")),
            ("/status/clusters", json!([{ "cluster": "east" }])),
            (
                "/metadata/annotations",
                json!({ "tombolo.io/adaptive-failover": "false" }),
            ),
        ] {
            assert_eq!(name_after(pointer, value), None, "{pointer}");
        }
    }
}
