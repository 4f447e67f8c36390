//! Reads what a traffic policy refers to, and the status that it has. Pure.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::Value;
use tombolo_clusterset::{Namespace, ServiceKey, ServiceName};
use tombolo_traffic::Kind;
use tombolo_traffic::backend_port::BackendPort;
use tombolo_traffic_tools::backend_ports;

/// The parts of a policy that its status depends on, and the status itself.
#[derive(Debug, Clone, PartialEq)]
pub struct PolicyState {
    /// Changes with every write.
    pub resource_version: String,
    pub(super) generation: i64,
    pub(super) parents: Vec<Reference>,
    pub(super) backends: Vec<Reference>,
    backend_ports: Vec<BackendPort>,
    /// The services in `targetRefs`.
    pub(super) targets: Vec<ServiceKey>,
    /// The names of the Gateways there.
    gateways: Vec<String>,
    /// The routes there.
    routes: Vec<(Kind, String)>,
    pub(super) status: Value,
}

/// A reference of a route to another object.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Reference {
    /// As the route has it.
    pub(super) written: Value,
    /// The service that it names, and the port. None if it names an object of another kind.
    pub(super) target: Option<(ServiceKey, Option<u16>)>,
}

impl PolicyState {
    /// Reads an object of `kind`. None for kinds whose status belongs to others.
    #[must_use]
    pub fn read(kind: Kind, metadata: &ObjectMeta, data: &Value) -> Option<Self> {
        if !is_route(kind) && !kind.has_substitute() && kind.group() != Kind::TrafficPolicy.group() {
            return None;
        }
        let namespace = metadata.namespace.as_deref().unwrap_or_default();
        let list = |value: &Value, field: &str| value[field].as_array().cloned().unwrap_or_default();
        let spec = &data["spec"];
        let mut backends = Vec::new();
        for rule in list(spec, "rules") {
            backends.extend(list(&rule, "backendRefs"));
            let filters = list(&rule, "filters").into_iter();
            let mirrors = filters.map(|filter| filter["requestMirror"]["backendRef"].clone());
            backends.extend(mirrors.filter(Value::is_object));
        }
        let references = |written: Vec<Value>| {
            let all = written.into_iter();
            all.map(|written| Reference::read(written, namespace)).collect()
        };
        let targets = list(spec, "targetRefs");
        let backend_ports =
            Namespace::parse(namespace).map(|namespace| backend_ports::at_sidecars(kind, &namespace, spec));
        Some(Self {
            resource_version: metadata.resource_version.clone().unwrap_or_default(),
            generation: metadata.generation.unwrap_or_default(),
            parents: references(list(spec, "parentRefs")),
            backends: references(backends),
            backend_ports: backend_ports.unwrap_or_default(),
            targets: targets
                .iter()
                .filter_map(|target| read_target(target, namespace))
                .collect(),
            gateways: targets
                .iter()
                .filter(|target| target["kind"] == "Gateway")
                .filter_map(|target| target["name"].as_str().map(str::to_owned))
                .collect(),
            routes: targets.iter().filter_map(read_route).collect(),
            status: data.get("status").cloned().unwrap_or_default(),
        })
    }

    /// Whether the policy refers to `service`.
    #[must_use]
    pub fn names(&self, service: &ServiceKey) -> bool {
        let mut all = self.parents.iter().chain(&self.backends);
        self.targets.contains(service)
            || all.any(|reference| reference.target.as_ref().is_some_and(|(key, _)| key == service))
    }

    /// The ports that it names in its backends and mirrors.
    #[must_use]
    pub fn backend_ports(&self) -> &[BackendPort] {
        &self.backend_ports
    }

    /// The Gateways that it targets. They are in its own namespace.
    #[must_use]
    pub fn gateways(&self) -> &[String] {
        &self.gateways
    }

    /// The routes that it targets, also in its own namespace.
    #[must_use]
    pub fn routes(&self) -> &[(Kind, String)] {
        &self.routes
    }
}

/// The service that an entry of `targetRefs` names. None for Gateways and routes.
fn read_target(target: &Value, namespace: &str) -> Option<ServiceKey> {
    if !matches!(target["kind"].as_str(), None | Some("Service" | "ServiceImport")) {
        return None;
    }

    let name = ServiceName::parse(target["name"].as_str()?).ok()?;
    Some(ServiceKey::new(Namespace::parse(namespace).ok()?, name))
}

fn read_route(target: &Value) -> Option<(Kind, String)> {
    let kind = [Kind::HttpRoute, Kind::GrpcRoute]
        .into_iter()
        .find(|kind| target["kind"] == kind.as_str())?;
    Some((kind, target["name"].as_str()?.to_owned()))
}

/// Whether objects of `kind` are routes of Gateway API.
#[must_use]
pub fn is_route(kind: Kind) -> bool {
    matches!(kind, Kind::HttpRoute | Kind::GrpcRoute)
}

impl Reference {
    /// Reads a reference in `namespace`. The API server has set the default of `group` and `kind`.
    fn read(written: Value, namespace: &str) -> Self {
        let text = |field: &str| written[field].as_str();
        let name = text("name").unwrap_or_default();
        let name = match (
            text("group").unwrap_or_default(),
            text("kind").unwrap_or("Service"),
        ) {
            ("" | "core", "Service") | ("multicluster.x-k8s.io", "ServiceImport") => Some(name),
            ("mesh.tombolo.io", "Subset") => name.split_once('/').map(|(service, _)| service),
            _ => None,
        };
        let key = name.and_then(|name| {
            let namespace = Namespace::parse(text("namespace").unwrap_or(namespace)).ok()?;
            Some(ServiceKey::new(namespace, ServiceName::parse(name).ok()?))
        });
        let port = written["port"].as_u64().and_then(|port| u16::try_from(port).ok());
        Self {
            target: key.map(|key| (key, port)),
            written,
        }
    }
}
