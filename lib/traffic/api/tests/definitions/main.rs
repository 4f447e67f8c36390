//! Compares the tables of fields with the definitions that Istio and Gateway API publish in their Go modules.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::path::Path;

use serde_json::Value;
use tombolo_traffic::Kind;
use tombolo_traffic_api::kinds;
use tombolo_traffic_api::schema::{Effect, Field, Shape};

/// The definitions in a file of a module.
fn definitions(module: &str, file: &str) -> Vec<Value> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/definitions");
    let module = tombolo_test_support::go::module(&folder, module).unwrap();
    let text = std::fs::read_to_string(module.join(file)).unwrap();
    let documents = text
        .split("\n---\n")
        .filter(|document| document.contains("kind: CustomResourceDefinition"));
    documents
        .map(|document| serde_saphyr::from_str(document).unwrap())
        .collect()
}

/// Adds the fields of the object `schema` that `fields` lack, or have with another type.
fn compare(schema: &Value, fields: &[Field], path: &str, differences: &mut Vec<String>) {
    for (name, schema) in schema["properties"].as_object().into_iter().flatten() {
        let path = format!("{path}.{name}");
        let Some(field) = fields
            .iter()
            .find(|field| field.name == name || field.alias == Some(name))
        else {
            differences.push(format!("{path} is missing"));
            continue;
        };
        match (field.shape, schema["type"].as_str().unwrap_or_default()) {
            _ if field.effect != Effect::Applied => {}
            (Shape::One(fields), "object") => compare(schema, fields, &path, differences),
            (Shape::Many(fields), "array") => compare(&schema["items"], fields, &path, differences),
            (Shape::Each(fields), "object") => {
                compare(&schema["additionalProperties"], fields, &path, differences)
            }
            // The other types of filters are refused by their content, with a reason.
            (Shape::Word(_), "string") if path.ends_with("filters.type") => {}
            (Shape::Word(words), "string") => {
                let values = schema["enum"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .filter_map(Value::as_str);
                differences.extend(
                    values
                        .filter(|value| !words.contains(value))
                        .map(|value| format!("{path} lacks {value}")),
                );
            }
            (Shape::Text | Shape::Name | Shape::Duration | Shape::Seconds, "string")
            | (Shape::Count, "integer")
            | (Shape::Number | Shape::WrappedNumber, "number")
            | (Shape::Flag, "boolean")
            | (Shape::Texts | Shape::Counts, "array")
            | (Shape::Map | Shape::Numbers, "object") => {}
            (shape, defined) => differences.push(format!(
                "{path} is {}, but defined as {defined}",
                shape.described()
            )),
        }
    }
}

#[test]
#[ignore = "needs Go; `make system` runs it"]
fn every_defined_field_is_applied_or_has_a_reason() {
    let mut all = definitions("istio.io/api", "kubernetes/customresourcedefinitions.gen.yaml");
    for plural in ["httproutes", "grpcroutes"] {
        let file = format!("config/crd/experimental/gateway.networking.k8s.io_{plural}.yaml");
        all.extend(definitions("sigs.k8s.io/gateway-api", &file));
    }
    let mut differences = Vec::new();
    for kind in Kind::ALL
        .into_iter()
        .filter(|kind| kind.group() != Kind::AccessPolicy.group())
    {
        let definition = all
            .iter()
            .find(|one| one["spec"]["names"]["kind"] == kind.as_str())
            .unwrap();
        let versions = definition["spec"]["versions"].as_array().unwrap();
        let version = versions
            .iter()
            .find(|version| version["name"] == kind.versions()[0])
            .unwrap();
        let spec = &version["schema"]["openAPIV3Schema"]["properties"]["spec"];
        assert!(spec["properties"].is_object(), "{kind:?}");
        compare(spec, kinds::fields(kind), kind.as_str(), &mut differences);
    }
    assert_eq!(differences, [""; 0]);
    // The kinds that Tombolo does not read are no mistakes.
    for definition in &all {
        let text = |pointer: &str| definition.pointer(pointer).unwrap().as_str().unwrap();
        let version = format!("{}/{}", text("/spec/group"), text("/spec/versions/0/name"));
        assert_eq!(kinds::recognize(&version, text("/spec/names/kind")).err(), None);
    }
}
