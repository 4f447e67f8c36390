//! Schemas of fields for which the derived ones would differ from upstream's.

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::Value;

/// An optional map of strings.
pub(super) fn string_map(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "object", "additionalProperties": {"type": "string"}})
}

/// An optional string.
pub(super) fn text(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "string"})
}

/// An optional value that must not be `null`.
pub(super) fn required<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    T::json_schema(generator)
}

/// A list that is replaced as a whole (`x-kubernetes-list-type: atomic`).
pub(super) fn atomic_list<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    let items = T::json_schema(generator);
    json_schema!({"type": "array", "items": items, "x-kubernetes-list-type": "atomic"})
}

/// `status.clusters`, with the cluster as the list map key.
pub(super) fn clusters<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    keyed_list(&Value::from(T::json_schema(generator)), "cluster")
}

/// `status.conditions`, with the type as the list map key (`k8s.io/apimachinery` `meta/v1` Condition).
pub(super) fn conditions(_: &mut SchemaGenerator) -> Schema {
    const REASON: &str = "^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$";
    const TYPE: &str = r"^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])$";
    let condition = serde_json::json!({
        "type": "object",
        "required": ["lastTransitionTime", "message", "reason", "status", "type"],
        "properties": {
            "lastTransitionTime": {"type": "string", "format": "date-time", "description": "When the status last changed."},
            "message": {"type": "string", "maxLength": 32768, "description": "For a person."},
            "observedGeneration": {"type": "integer", "format": "int64", "minimum": 0,
                "description": "The generation of the object that this speaks of."},
            "reason": {"type": "string", "minLength": 1, "maxLength": 1024, "pattern": REASON,
                "description": "One word, or several joined by commas."},
            "status": {"type": "string", "enum": ["True", "False", "Unknown"], "description": "Whether it holds."},
            "type": {"type": "string", "maxLength": 316, "pattern": TYPE, "description": "What it speaks of."},
        },
    });
    keyed_list(&condition, "type")
}

fn keyed_list(items: &Value, key: &str) -> Schema {
    json_schema!({
        "type": "array", "items": items, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": [key],
    })
}
