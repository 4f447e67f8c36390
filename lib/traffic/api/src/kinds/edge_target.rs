//! The Gateways and routes that Tombolo's own policies name in `targetRefs`.

use std::sync::Arc;

use serde_json::Value;
use tombolo_clusterset::{Namespace, ServiceKey, ServiceName};
use tombolo_traffic::mtls::EdgeTarget;
use tombolo_traffic::{Kind, ObjectName};

use crate::finding::Findings;
use crate::object::Object;

impl Object {
    /// Whether it is a policy of Tombolo that names only Gateways and routes, and so concerns no pod.
    #[must_use]
    pub fn is_for_edge(&self) -> bool {
        let targets = references(self);
        !targets.is_empty() && targets.iter().all(is_of_edge)
    }

    /// Whether it can decide about a call to the edge. Policies for pods can, because they may define an authorizer or cover a Gateway.
    #[must_use]
    pub fn may_concern_edge(&self) -> bool {
        self.name.kind.restricts_access() || references(self).iter().any(is_of_edge)
    }
}

/// The Gateways and routes that `object` names.
pub(crate) fn targets(object: &Object, findings: &mut Findings) -> Vec<EdgeTarget> {
    let references = references(object);
    if references.iter().any(is_of_edge) && !object.is_for_edge() {
        let text = "names a Service beside a Gateway or a route; give each its own policy";
        findings.problem("spec.targetRefs", text);
    }
    let own = references.iter().enumerate().filter(|(_, one)| is_of_edge(one));
    let targets = own.filter_map(|(at, reference)| {
        target(reference, &object.name.namespace)
            .map_err(|(field, text)| findings.problem(&format!("spec.targetRefs[{at}].{field}"), text))
            .ok()
    });
    targets.collect()
}

/// An error has the field, and the rest of a sentence about it.
fn target(reference: &Value, namespace: &Namespace) -> Result<EdgeTarget, (&'static str, String)> {
    if reference.get("sectionName").is_some() {
        let text = "is only for a Service; a rule selects listeners with `ports`";
        return Err(("sectionName", text.to_owned()));
    }
    let name = reference["name"].as_str();
    let name = name.ok_or_else(|| ("name", "is missing".to_owned()))?;
    let Some(kind) = route_kind(reference) else {
        // The edge knows a Gateway by the name of its Service, which has no dots.
        let name = ServiceName::parse(&name.replace('.', "-"));
        let name = name.map_err(|error| ("name", format!("is invalid: {error}")))?;
        return Ok(EdgeTarget::Gateway(ServiceKey::new(namespace.clone(), name)));
    };
    Ok(EdgeTarget::Route(ObjectName {
        kind,
        namespace: namespace.clone(),
        name: Arc::from(name),
    }))
}

fn references(object: &Object) -> &[Value] {
    let is_own = matches!(object.name.kind, Kind::AccessPolicy | Kind::TrafficPolicy);
    let list = object.spec["targetRefs"].as_array().filter(|_| is_own);
    list.map_or(&[], Vec::as_slice)
}

pub(super) fn is_of_edge(reference: &Value) -> bool {
    reference["kind"] == "Gateway" || route_kind(reference).is_some()
}

fn route_kind(reference: &Value) -> Option<Kind> {
    [Kind::HttpRoute, Kind::GrpcRoute, Kind::VirtualService]
        .into_iter()
        .find(|kind| reference["kind"] == kind.as_str())
}
