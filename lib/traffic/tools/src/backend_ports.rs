//! Lists the ports that a route names in its backends and mirrors.
//!
//! It reads the `spec` as written, so it also works for the routes of Gateways. Invalid references are left out, because other checks
//! name them.

use serde_json::Value;
use tombolo_clusterset::{Namespace, ServiceKey, ServiceName};
use tombolo_traffic::Kind;
use tombolo_traffic::backend_port::BackendPort;
use tombolo_traffic::hosts::Host;
use tombolo_traffic::model::{Backend, BackendKind};

/// What to do about a missing port.
pub const ADVICE: &str = "correct the port of the backend, or add it to the Service";

/// The ports that sidecars call for an object of `kind` in `namespace`.
#[must_use]
pub fn at_sidecars(kind: Kind, namespace: &Namespace, spec: &Value) -> Vec<BackendPort> {
    let backends = match kind {
        Kind::HttpRoute | Kind::GrpcRoute => of_gateway_api(namespace, spec),
        Kind::VirtualService => of_istio(namespace, spec),
        _ => Vec::new(),
    };

    distinct(backends.iter().filter_map(BackendPort::at_sidecar))
}

/// The ports that an ingress gateway calls for an object of `kind` in `namespace`.
#[must_use]
pub fn at_gateways(kind: &str, namespace: &Namespace, spec: &Value) -> Vec<BackendPort> {
    if kind == Kind::VirtualService.as_str() {
        return at_sidecars(Kind::VirtualService, namespace, spec);
    }

    let backends = of_gateway_api(namespace, spec);
    distinct(
        backends
            .iter()
            .filter_map(|backend| BackendPort::at_gateway(kind, backend)),
    )
}

fn of_gateway_api(namespace: &Namespace, spec: &Value) -> Vec<Backend> {
    let references = items(&spec["rules"]).flat_map(|rule| {
        let mirrors = items(&rule["filters"]).map(|filter| &filter["requestMirror"]["backendRef"]);
        items(&rule["backendRefs"]).chain(mirrors)
    });

    references
        .filter_map(|reference| of_reference(namespace, reference))
        .collect()
}

fn of_reference(namespace: &Namespace, reference: &Value) -> Option<Backend> {
    let group = reference["group"].as_str().unwrap_or_default();
    let written = reference["name"].as_str()?;
    let (name, subset) = written
        .split_once('/')
        .map_or((written, None), |(name, subset)| (name, Some(subset)));

    let kind = match (group, reference["kind"].as_str().unwrap_or("Service")) {
        ("" | "core", "Service") | ("mesh.tombolo.io", "Subset") => BackendKind::Service,
        ("multicluster.x-k8s.io", "ServiceImport") => BackendKind::Import,
        _ => return None,
    };

    let namespace = reference["namespace"].as_str().unwrap_or(namespace.as_str());
    let service = ServiceKey::new(Namespace::parse(namespace).ok()?, ServiceName::parse(name).ok()?);

    Some(Backend {
        kind,
        port: number(&reference["port"]),
        subset: subset.map(Into::into),
        ..Backend::of_service(service)
    })
}

fn of_istio(namespace: &Namespace, spec: &Value) -> Vec<Backend> {
    let rules = ["http", "tcp", "tls"]
        .into_iter()
        .flat_map(|list| items(&spec[list]));
    let destinations = rules.flat_map(|rule| {
        let listed = items(&rule["route"]).chain(items(&rule["mirrors"]));
        listed.map(|one| &one["destination"]).chain([&rule["mirror"]])
    });

    let backend = |destination: &Value| {
        let host = Host::parse(destination["host"].as_str()?, namespace);
        Some(Backend {
            port: number(&destination["port"]["number"]),
            ..Backend::of_service(host.service()?.clone())
        })
    };
    destinations.filter_map(backend).collect()
}

/// Several rules often name the same port.
fn distinct(ports: impl Iterator<Item = BackendPort>) -> Vec<BackendPort> {
    let mut distinct = Vec::new();
    for port in ports {
        if !distinct.contains(&port) {
            distinct.push(port);
        }
    }

    distinct
}

fn number(port: &Value) -> Option<u16> {
    port.as_u64()?.try_into().ok()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
