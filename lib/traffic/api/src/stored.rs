//! Reads the policies that releases up to 0.7 have written.
//!
//! These releases disguised some fields, so that still older proxies would not misread them. Their snapshots, their
//! `policies.json` and the feeds of their edge pods have that form. `tests/meaning/stored.jsonl` has an example of each disguise.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use tombolo_traffic::Kind;

/// One of these ends the `apiVersion` of an object that some proxies had to skip.
const VERSION_SUFFIXES: [&str; 2] = ["+0.3", "+0.4"];

/// Marks an AccessPolicy whose `mtls: Strict` means `EndToEnd`.
const END_TO_END: &str = "mesh.tombolo.io/end-to-end";

/// Holds `egress` of an AccessPolicy, as JSON.
const EGRESS: &str = "mesh.tombolo.io/egress";

/// Holds each `proof` of an AccessPolicy, as a JSON object. Its keys are pointers (RFC 6901) to the entries of `from`.
const PROOFS: &str = "mesh.tombolo.io/proofs";

/// The field that holds a policy for the edge. The object around it is empty.
const FOR_EDGE: &str = "edge";

/// Removes the disguises of `document`. A plain document stays as it is. None if a disguise does not fit the policy.
pub(crate) fn restore(mut document: Value) -> Option<Value> {
    if let Some(inner) = document.get_mut(FOR_EDGE) {
        document = inner.take();
    }

    if take_annotation(&mut document, END_TO_END).is_some() && document["spec"]["mtls"] == "Strict" {
        document["spec"]["mtls"] = "EndToEnd".into();
    }
    if document["kind"] == Kind::AccessPolicy.as_str() {
        restore_egress(&mut document)?;
        restore_proofs(&mut document)?;
    }

    let version = document["apiVersion"].as_str()?;
    let plain = VERSION_SUFFIXES
        .iter()
        .find_map(|suffix| version.strip_suffix(suffix));
    document["apiVersion"] = plain.unwrap_or(version).into();
    Some(document)
}

/// Removes the annotations of a user that [`restore`] would take for disguised fields. They could lift a restriction.
pub(crate) fn remove_lookalikes(annotations: &mut BTreeMap<String, String>) {
    annotations.remove(EGRESS);
    annotations.remove(PROOFS);
}

fn restore_egress(document: &mut Value) -> Option<()> {
    let Some(egress) = take_annotation(document, EGRESS) else {
        return Some(());
    };

    let mode = serde_json::from_str(egress.as_str()?).ok()?;
    let spec = document.get_mut("spec")?.as_object_mut()?;
    spec.insert("egress".to_owned(), mode);
    Some(())
}

fn restore_proofs(document: &mut Value) -> Option<()> {
    let Some(proofs) = take_annotation(document, PROOFS) else {
        return Some(());
    };

    let proofs: Map<String, Value> = serde_json::from_str(proofs.as_str()?).ok()?;
    for (pointer, proof) in proofs {
        let entry = document.pointer_mut(&pointer)?.as_object_mut()?;
        entry.insert("proof".to_owned(), proof);
    }
    Some(())
}

fn take_annotation(document: &mut Value, name: &str) -> Option<Value> {
    document
        .pointer_mut("/metadata/annotations")?
        .as_object_mut()?
        .remove(name)
}
