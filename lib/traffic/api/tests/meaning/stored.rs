//! The policies that releases up to 0.7 have written keep their meaning.
//!
//! Each line of `stored.jsonl` has an object as a user writes it, and the document that these releases have stored for it. Never
//! change a line.

use serde_json::{Value, json};
use tombolo_traffic_api::{Object, kinds};

struct Example {
    object: Object,
    document: String,
}

fn examples() -> impl Iterator<Item = Example> {
    include_str!("stored.jsonl").lines().map(|line| {
        let line: Value = serde_json::from_str(line).unwrap();
        Example {
            object: prepare(&line["written"]),
            document: line["sent"].as_str().unwrap().to_owned(),
        }
    })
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
fn a_stored_document_means_the_same_as_a_new_one() {
    for Example { object, document } in examples() {
        let stored = Object::decode(&document, 0).unwrap();

        assert_eq!(Object::decode(&object.encode(), 0).unwrap(), stored);
        match &*object.name.name {
            "reserved-annotation" => assert_eq!(stored.spec["mtls"], "EndToEnd"),
            _ => assert_eq!(stored, object),
        }
    }
}

#[test]
fn a_new_document_has_no_disguise() {
    for Example { object, .. } in examples() {
        let document: Value = serde_json::from_str(&object.encode()).unwrap();

        assert_eq!(document["spec"], object.spec);
        assert!(!document["apiVersion"].as_str().unwrap().contains('+'));
    }
}

#[test]
fn an_annotation_of_the_user_is_not_taken_for_a_disguise() {
    for (name, value) in [
        ("mesh.tombolo.io/proofs", r#"{"/spec/rules/0/from/0":"Address"}"#),
        ("mesh.tombolo.io/egress", r#""Audit""#),
    ] {
        let object = prepare(&json!({
            "apiVersion": "mesh.tombolo.io/v1alpha1",
            "kind": "AccessPolicy",
            "metadata": { "name": "a", "annotations": { name: value } },
            "spec": { "egress": "Registered", "rules": [{ "from": [{ "namespace": "jobs" }] }] },
        }));

        assert_eq!(Object::decode(&object.encode(), 0).unwrap().spec, object.spec);
    }
}
