//! Reads the objects of Istio in a cluster, whether Tombolo applies their kinds or not.

use k8s_openapi::api::core::v1::{ConfigMap, Service};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::Api;
use kube::api::{ApiResource, DynamicObject, ListParams};
use serde_json::{Value, json};
use tombolo_clusterset::Namespace;
use tombolo_edge_rules::{Document, Ingresses};
use tombolo_kubernetes::api::well_known::EDGE_LABEL;

use super::cluster::Cluster;
use super::error::Error;
use super::list;
use crate::istio::ROOT_NAMESPACE;

/// The API groups whose objects configure sidecars.
const GROUPS: [&str; 4] = [
    "extensions.istio.io",
    "networking.istio.io",
    "security.istio.io",
    "telemetry.istio.io",
];

/// The objects of `namespace` and of Istio's own namespace, or those of all namespaces.
///
/// # Errors
/// If they or their definitions cannot be listed.
pub async fn list(cluster: &Cluster, namespace: Option<&Namespace>) -> Result<Vec<Value>, Error> {
    let definitions = Api::<CustomResourceDefinition>::all(cluster.client());
    let resources = list::all(&definitions, ListParams::default(), resource).await;
    let resources = resources.map_err(|error| Error::api("list the CustomResourceDefinitions", &error))?;
    let mut scopes = namespace.map_or(vec![None], |own| vec![Some(own.as_str()), Some(ROOT_NAMESPACE)]);
    scopes.dedup();
    let mut objects = Vec::new();
    for resource in &resources {
        let document = |object: DynamicObject| {
            let metadata = object.metadata;
            Some(json!({
                "apiVersion": resource.api_version, "kind": resource.kind, "spec": object.data["spec"],
                "metadata": {
                    "name": metadata.name, "namespace": metadata.namespace, "annotations": metadata.annotations,
                    "labels": metadata.labels, "creationTimestamp": metadata.creation_timestamp,
                },
            }))
        };
        for scope in &scopes {
            let api = match scope {
                None => Api::all_with(cluster.client(), resource),
                Some(namespace) => Api::namespaced_with(cluster.client(), namespace, resource),
            };
            let found = list::all(&api, ListParams::default(), document).await;
            objects.extend(found.map_err(|error| {
                Error::api(format!("list the objects of the kind {}", resource.kind), &error)
            })?);
        }
    }
    Ok(objects)
}

/// The Services that can lead to the pods of Istio's ingress gateways: all but those of Tombolo's.
///
/// # Errors
/// If they cannot be listed.
pub async fn services(cluster: &Cluster) -> Result<Vec<Value>, Error> {
    let api = Api::<Service>::all(cluster.client());
    let of_others = ListParams::default().labels(&format!("!{EDGE_LABEL}"));

    let found = list::all(&api, of_others, |service| serde_json::to_value(service).ok()).await;
    found.map_err(|error| Error::api("list the Services", &error))
}

/// The ingress gateways that take the place of Istio's.
///
/// # Errors
/// If their ConfigMap cannot be read.
pub async fn ingresses(cluster: &Cluster) -> Result<Ingresses, Error> {
    let api = Api::<ConfigMap>::namespaced(cluster.client(), ROOT_NAMESPACE);
    let name = Ingresses::CONFIG_MAP;
    let found = api.get_opt(name).await;
    let found =
        found.map_err(|error| Error::api(format!("read the ConfigMap {ROOT_NAMESPACE}/{name}"), &error))?;

    let document = Document::read("v1", "ConfigMap", || serde_json::to_value(found?).ok());
    Ok(Ingresses::read(&document))
}

/// None if the definition is not one of Istio's.
fn resource(definition: CustomResourceDefinition) -> Option<ApiResource> {
    let spec = definition.spec;
    let version = spec.versions.into_iter().find(|version| version.served)?.name;
    GROUPS.contains(&spec.group.as_str()).then(|| ApiResource {
        api_version: format!("{}/{version}", spec.group),
        group: spec.group,
        version,
        kind: spec.names.kind,
        plural: spec.names.plural,
    })
}
