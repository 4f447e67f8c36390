//! The definitions of Tombolo's own policy kinds, generated from the fields that `traffic` knows.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use schemars::{SchemaGenerator, json_schema};
use serde_json::{Map, Value, json};
use tombolo_traffic::Kind;
use tombolo_traffic_api::kinds;
use tombolo_traffic_api::schema::{Effect, Field, Shape};

use super::schema::conditions;

/// The definition of a kind, with its file name in `clusters/crds/`.
pub(super) fn definition(kind: Kind) -> (&'static str, CustomResourceDefinition) {
    let file = match kind {
        Kind::AccessPolicy => "accesspolicies.mesh.tombolo.io.yaml",
        Kind::TelemetryPolicy => "telemetrypolicies.mesh.tombolo.io.yaml",
        _ => "trafficpolicies.mesh.tombolo.io.yaml",
    };
    let plural = plural(kind);
    let group = kind.group();
    let name = kind.as_str();
    let status = json_schema!({
        "type": "object",
        "properties": { "conditions": conditions(&mut SchemaGenerator::default()) },
    });
    let versions = kind.versions().iter().enumerate().map(|(at, version)| {
        json!({
            "name": version, "served": true, "storage": at == 0, "subresources": { "status": {} },
            "additionalPrinterColumns": columns(kind),
            "schema": { "openAPIV3Schema": {
                "type": "object",
                "properties": { "spec": object(kinds::fields(kind)), "status": status },
            }},
        })
    });
    let definition = json!({
        "metadata": { "name": format!("{plural}.{group}") },
        "spec": {
            "group": group,
            "names": { "kind": name, "listKind": format!("{name}List"), "plural": plural, "singular": name.to_lowercase() },
            "scope": "Namespaced",
            "versions": versions.collect::<Vec<_>>(),
        },
    });
    match serde_json::from_value(definition) {
        Ok(definition) => (file, definition),
        Err(error) => unreachable!("the definition of {name} is valid: {error}"),
    }
}

/// The columns of `kubectl get`. Those with a priority appear with `-o wide`.
fn columns(kind: Kind) -> Vec<Value> {
    let column = |name: &str, path: &str| json!({ "name": name, "type": "string", "jsonPath": path });
    let condition = |name: &str, field: &str| format!(".status.conditions[?(@.type==\"{name}\")].{field}");
    let mut columns = vec![
        column("Target", ".spec.targetRefs[0].name"),
        column("Accepted", &condition("Accepted", "status")),
    ];
    let mut last = "Accepted";
    if kind == Kind::AccessPolicy {
        last = "Enforced";
        columns.extend([
            column("Enforced", &condition(last, "status")),
            column("mTLS", ".spec.mtls"),
        ]);
    }
    columns.push(json!({ "name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp" }));
    columns.push(
        json!({ "name": "Message", "type": "string", "jsonPath": condition(last, "message"), "priority": 1 }),
    );
    columns
}

fn object(fields: &[Field]) -> Value {
    let applied = fields.iter().filter(|field| field.effect == Effect::Applied);
    let properties: Map<String, Value> = applied
        .map(|field| (field.name.to_owned(), content(field.shape)))
        .collect();
    json!({ "type": "object", "properties": properties })
}

/// The schema of a field. The API server refuses other content, so that users see mistakes at once.
fn content(shape: Shape) -> Value {
    match shape {
        Shape::Text | Shape::Duration | Shape::Seconds => json!({ "type": "string" }),
        Shape::Name => json!({ "type": "string", "minLength": 1 }),
        Shape::Count => json!({ "type": "integer", "minimum": 0 }),
        Shape::Number | Shape::WrappedNumber => json!({ "type": "number" }),
        Shape::Flag => json!({ "type": "boolean" }),
        Shape::Word(words) => json!({ "type": "string", "enum": words }),
        Shape::Texts => json!({ "type": "array", "items": { "type": "string" } }),
        Shape::Counts => json!({ "type": "array", "items": { "type": "integer", "minimum": 0 } }),
        Shape::Map => json!({ "type": "object", "additionalProperties": { "type": "string" } }),
        Shape::Numbers => {
            json!({ "type": "object", "additionalProperties": { "type": "integer", "minimum": 0 } })
        }
        Shape::Any => json!({ "x-kubernetes-preserve-unknown-fields": true }),
        Shape::One(fields) => object(fields),
        Shape::Many(fields) => json!({ "type": "array", "items": object(fields) }),
        Shape::Each(fields) => json!({ "type": "object", "additionalProperties": object(fields) }),
    }
}

/// The name of a kind in requests.
#[must_use]
pub fn plural(kind: Kind) -> &'static str {
    match kind {
        Kind::HttpRoute => "httproutes",
        Kind::GrpcRoute => "grpcroutes",
        Kind::TrafficPolicy => "trafficpolicies",
        Kind::AccessPolicy => "accesspolicies",
        Kind::TelemetryPolicy => "telemetrypolicies",
        Kind::VirtualService => "virtualservices",
        Kind::DestinationRule => "destinationrules",
        Kind::ServiceEntry => "serviceentries",
        Kind::Sidecar => "sidecars",
        Kind::PeerAuthentication => "peerauthentications",
        Kind::AuthorizationPolicy => "authorizationpolicies",
        Kind::RequestAuthentication => "requestauthentications",
        Kind::Telemetry => "telemetries",
    }
}
