//! What earlier releases get of each object, and what is read of their documents.
//!
//! Each line of `compat.jsonl` has an object as a user writes it, and the document that a build without typed
//! documents has sent for it. Never change a line: sidecars of earlier releases depend on these bytes.

use serde_json::{Value, json};
use tombolo_clusterset::model::snapshot::PolicyObject;
use tombolo_traffic_api::object::OBJECT_BYTES_MAX;
use tombolo_traffic_api::{Object, kinds};

struct Example {
    object: Object,
    document: String,
}

fn examples() -> impl Iterator<Item = Example> {
    include_str!("compat.jsonl").lines().map(|line| {
        let line: Value = serde_json::from_str(line).unwrap();
        Example {
            object: prepare(&line["written"]),
            document: line["sent"].as_str().unwrap().to_owned(),
        }
    })
}

fn example(name: &str) -> Object {
    examples()
        .map(|example| example.object)
        .find(|object| *object.name.name == *name)
        .unwrap()
}

/// The object as the agent sends it.
fn prepare(written: &Value) -> Object {
    let kind = kinds::recognize(
        written["apiVersion"].as_str().unwrap(),
        written["kind"].as_str().unwrap(),
    );
    let (mut object, findings) = Object::read(kind.unwrap().unwrap(), written.clone()).unwrap();
    if findings.has_problems() {
        object = object.with_problems(findings.all()).unwrap();
    }

    object.add_keys(&[("https://id.example/keys".to_owned(), r#"{"keys":[]}"#.to_owned())].into());
    object
}

#[test]
fn earlier_releases_get_the_same_bytes() {
    for Example { object, document } in examples() {
        assert_eq!(object.to_snapshot().document, document);
        assert_eq!(object.encode(), document);
    }
}

#[test]
fn an_earlier_document_means_the_same() {
    for Example { object, document } in examples() {
        let earlier = Object::from_snapshot(&PolicyObject {
            created_ms: 0,
            document,
            typed_document: None,
        })
        .unwrap();

        assert_eq!(Object::from_snapshot(&object.to_snapshot()).unwrap(), earlier);
        match &*object.name.name {
            "reserved-annotation" => assert_eq!(earlier.spec["mtls"], "EndToEnd"),
            _ => assert_eq!(earlier, object),
        }
    }
}

#[test]
fn each_feature_has_a_field() {
    for (name, field, expected) in [
        ("end-to-end", "/object/spec/mtls", json!("EndToEnd")),
        ("egress", "/object/spec/egress", json!("Registered")),
        ("proofs", "/object/spec/rules/0/from/0/proof", json!("Address")),
        ("edge", "/object/spec/targetRefs/0/kind", json!("Gateway")),
        (
            "source-labels",
            "/object/apiVersion",
            json!("networking.istio.io/v1"),
        ),
        ("egress-gateway", "/egressGateway", json!("out/exit")),
        ("waypoint", "/hasWaypoint", json!(true)),
        ("problems", "/problems", json!(["spec.mtsl", "spec.rulez"])),
        ("stand-in", "/problems", json!(["spec.resolutoin"])),
        (
            "keys",
            "/keys",
            json!({ "https://id.example/keys": r#"{"keys":[]}"# }),
        ),
    ] {
        let object = example(name);
        let mut entry = object.to_snapshot();
        let typed: Value = serde_json::from_str(entry.typed_document.as_ref().unwrap()).unwrap();
        assert_eq!(typed.pointer(field), Some(&expected), "{name}");
        assert_eq!(typed["object"]["metadata"]["annotations"], json!({}), "{name}");

        entry.document.clear();
        assert_eq!(Object::from_snapshot(&entry), Some(object));
    }
}

#[test]
fn a_typed_document_with_an_unknown_field_is_not_used() {
    let object = example("egress");
    let other: Value = serde_json::from_str(&example("plain").encode()).unwrap();
    let entry = PolicyObject {
        typed_document: Some(json!({ "object": other, "laterRestriction": true }).to_string()),
        ..object.to_snapshot()
    };

    assert_eq!(Object::from_snapshot(&entry), Some(object));
}

#[test]
fn plain_and_large_objects_are_sent_once() {
    let mut large = example("egress");
    large
        .annotations
        .insert("note".to_owned(), "a".repeat(OBJECT_BYTES_MAX / 2));

    for object in [example("plain"), large] {
        assert_eq!(object.to_snapshot().typed_document, None);
    }
}
