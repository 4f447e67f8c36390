//! Converts Services, EndpointSlices, ServiceExports and policies into the agent's manifests. Pure.
//!
//! The rules are those of files: see [`api`]. This module adds what only Kubernetes knows. An invalid object becomes an
//! [`InvalidObject`] with the reason and does not affect others.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{Endpoint as ApiEndpoint, EndpointSlice as ApiSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::core::DynamicObject;
use serde_json::{Value, json};
use tombolo_clusterset::{Namespace, ServiceKey, ServiceName, ServicePort};
use tombolo_discovery::manifest::api::{self, NO_LINE};
pub(crate) use tombolo_discovery::manifest::api::{family, port_number, protocol};
pub use tombolo_discovery::manifest::{ExportManifest, ServiceKind, ServiceManifest};
use tombolo_discovery::manifest::{PolicyManifest, SliceManifest};
use tombolo_traffic::Kind;
use tombolo_traffic_api::read::unknown_fields;
use tombolo_traffic_api::{Finding, Object};

use crate::api::ServiceExport;
use crate::api::well_known::{
    EDGE_LABEL, HEALTH_PATH_OF, KUBERNETES_SLICE_MANAGER, MANAGED_BY, SERVICE_NAME, SLICE_MANAGED_BY,
    SLICE_MANAGER, TOMBOLO,
};

/// Annotation with the object as `kubectl apply` sent it. The API server drops unknown fields from the object itself, and a rule
/// without one of its conditions would match more requests.
pub(crate) const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// An object that cannot be used as it is, and why.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{kind} {namespace}/{name} is not valid: {reason}")]
pub struct InvalidObject {
    pub kind: &'static str,
    pub namespace: String,
    pub name: String,
    /// Why it is invalid.
    pub reason: String,
}

fn unusable(kind: &'static str, meta: &ObjectMeta, reason: impl ToString) -> InvalidObject {
    InvalidObject {
        kind,
        namespace: meta.namespace.clone().unwrap_or_default(),
        name: meta.name.clone().unwrap_or_default(),
        reason: reason.to_string(),
    }
}

/// The value of a label.
#[must_use]
pub fn label<'a>(meta: &'a ObjectMeta, name: &str) -> Option<&'a str> {
    meta.labels.as_ref()?.get(name).map(String::as_str)
}

/// The value of an annotation.
#[must_use]
pub fn annotation<'a>(meta: &'a ObjectMeta, name: &str) -> Option<&'a str> {
    meta.annotations.as_ref()?.get(name).map(String::as_str)
}

/// Whether Tombolo created this Service.
#[must_use]
pub fn is_own_service(meta: &ObjectMeta) -> bool {
    label(meta, MANAGED_BY) == Some(TOMBOLO)
}

/// Whether Tombolo wrote this slice.
#[must_use]
pub fn is_own_slice(meta: &ObjectMeta) -> bool {
    label(meta, SLICE_MANAGED_BY) == Some(SLICE_MANAGER)
}

/// The namespace and name of an object.
///
/// # Errors
/// [`InvalidObject`] if one of them is not an RFC 1123 label.
pub fn key(kind: &'static str, meta: &ObjectMeta) -> Result<ServiceKey, InvalidObject> {
    let name = meta.name.as_deref().unwrap_or_default();
    key_named(kind, meta, name)
}

/// The service `name` in the namespace of an object.
///
/// # Errors
/// [`InvalidObject`] if one of them is not an RFC 1123 label.
pub fn key_named(kind: &'static str, meta: &ObjectMeta, name: &str) -> Result<ServiceKey, InvalidObject> {
    let namespace = Namespace::parse(meta.namespace.as_deref().unwrap_or_default());
    let namespace = namespace.map_err(|error| unusable(kind, meta, error))?;
    let name = ServiceName::parse(name).map_err(|error| unusable(kind, meta, error))?;
    Ok(ServiceKey::new(namespace, name))
}

/// Converts a Service.
///
/// # Errors
/// [`InvalidObject`] if its name or a port is invalid.
pub fn service(service: &Service) -> Result<ServiceManifest, InvalidObject> {
    let manifest = api::service(service).map_err(|reason| unusable("Service", &service.metadata, reason))?;
    // The API server assigns one address for each family. A headless Service has the value `None` instead.
    let assigned = service
        .spec
        .iter()
        .flat_map(|spec| spec.cluster_ips.iter().flatten());
    let ingress =
        annotation(&service.metadata, HEALTH_PATH_OF).and_then(|name| ServiceName::parse(name).ok());

    Ok(ServiceManifest {
        ingress: ingress.map(|name| ServiceKey::new(manifest.key.namespace.clone(), name)),
        cluster_ips: assigned.filter_map(|address| address.parse().ok()).collect(),
        external_ips: external_ips(service),
        is_of_gateway: label(&service.metadata, EDGE_LABEL).is_some(),
        ..manifest
    })
}

/// The valid ports in the `spec` of a Service or a ServiceImport.
#[must_use]
pub fn ports(spec: &Value) -> Vec<ServicePort> {
    let read = |port: &Value| {
        let text = |field: &str| port[field].as_str().unwrap_or_default().to_owned();
        Some(ServicePort {
            name: text("name"),
            protocol: protocol(port["protocol"].as_str())?,
            port: port["port"].as_u64()?.try_into().ok()?,
            app_protocol: text("appProtocol"),
        })
    };

    spec["ports"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(read)
        .collect()
}

/// The `externalIPs`, and the addresses of the load balancer. With `ipMode: Proxy`, connections really pass the load balancer, which
/// may read or change them (KEP-1860).
fn external_ips(service: &Service) -> Vec<IpAddr> {
    let own = service
        .spec
        .iter()
        .flat_map(|spec| spec.external_ips.iter().flatten());
    let balancer = service
        .status
        .as_ref()
        .and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    let balancer = balancer
        .into_iter()
        .flatten()
        .filter(|ingress| ingress.ip_mode.as_deref() != Some("Proxy"));
    let all = own.chain(balancer.filter_map(|ingress| ingress.ip.as_ref()));
    all.filter_map(|address| address.parse().ok()).collect()
}

/// Converts an EndpointSlice. None if it belongs to no Service, or has hostnames instead of addresses.
///
/// # Errors
/// [`InvalidObject`] if a port or an address is invalid.
pub fn slice(slice: &ApiSlice) -> Result<Option<SliceManifest>, InvalidObject> {
    let meta = &slice.metadata;
    if label(meta, SERVICE_NAME).is_none() || family(&slice.address_type).is_none() {
        return Ok(None);
    }
    let manifest = api::slice(slice).map_err(|reason| unusable("EndpointSlice", meta, reason))?;
    Ok(Some(SliceManifest {
        follows_service: label(meta, SLICE_MANAGED_BY) == Some(KUBERNETES_SLICE_MANAGER),
        ..manifest
    }))
}

/// The name of the pod behind each endpoint of a slice. Empty for an endpoint that is not a pod of the slice's namespace.
#[must_use]
pub fn pods(slice: &ApiSlice) -> Vec<String> {
    let pod = |endpoint: &ApiEndpoint| {
        let target = endpoint.target_ref.as_ref()?;
        let is_near = target.namespace.is_none() || target.namespace == slice.metadata.namespace;
        let is_pod = target.kind.as_deref() == Some("Pod");
        target.name.clone().filter(|_| is_pod && is_near)
    };
    slice
        .endpoints
        .iter()
        .map(|endpoint| pod(endpoint).unwrap_or_default())
        .collect()
}

/// Converts a ServiceExport. If its loss policy is invalid, the default is used and the second value explains the error.
///
/// # Errors
/// [`InvalidObject`] if its name is invalid.
pub fn export(export: &ServiceExport) -> Result<(ExportManifest, Option<String>), InvalidObject> {
    api::export(export).map_err(|reason| unusable("ServiceExport", &export.metadata, reason))
}

/// Converts a traffic policy of `kind`.
///
/// # Errors
/// [`InvalidObject`] with all problems of the policy, also those that the API server has hidden.
pub fn policy(kind: Kind, policy: &DynamicObject) -> Result<PolicyManifest, InvalidObject> {
    let meta = &policy.metadata;
    let invalid = |reason: String| unusable(kind.as_str(), meta, reason);
    let mut annotations = meta.annotations.clone().unwrap_or_default();
    let applied = annotations.remove(LAST_APPLIED);
    let document = json!({
        "metadata": {"name": meta.name, "namespace": meta.namespace, "annotations": annotations, "labels": meta.labels},
        "spec": policy.data.get("spec"),
    });
    let (object, findings) = Object::read(kind, document).map_err(|error| invalid(error.to_string()))?;
    let applied = applied.and_then(|text| serde_json::from_str(&text).ok());
    let dropped = applied.map(|applied| unknown_fields(kind, applied));
    let dropped = dropped.into_iter().flatten().map(|finding| Finding {
        text: format!("{} Correct it and apply the object again", finding.text),
        ..finding
    });
    let findings: Vec<Finding> = findings.all().iter().cloned().chain(dropped).collect();
    let created_ms = created_ms(meta).unwrap_or(0);
    PolicyManifest::new(Object { created_ms, ..object }, &findings, "", NO_LINE).map_err(invalid)
}

/// The problem of a policy that sidecars get nevertheless.
#[must_use]
pub fn problem_of(policy: &PolicyManifest) -> Option<InvalidObject> {
    let name = &policy.object.name;
    Some(InvalidObject {
        kind: name.kind.as_str(),
        namespace: name.namespace.to_string(),
        name: name.name.to_string(),
        reason: policy.problem.clone()?,
    })
}

fn created_ms(meta: &ObjectMeta) -> Option<u64> {
    let created = meta.creation_timestamp.as_ref()?;
    u64::try_from(created.0.as_millisecond()).ok()
}

#[cfg(test)]
mod tests;
