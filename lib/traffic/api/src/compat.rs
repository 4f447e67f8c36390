//! The form of a policy that every release reads.
//!
//! Earlier releases misread or refuse some fields, so this form disguises them. Snapshots, `policies.json` and
//! the feed of an edge pod contain it. `tests/meaning/compat.jsonl` has an example of each disguise.

pub(crate) mod annotations;
mod proofs;

use serde_json::{Value, json};
use tombolo_traffic::Kind;

use crate::object::Object;
use crate::{kinds, schema};

/// Ends the `apiVersion` of an encoded object that sidecars of a release before 0.3 would misread. They skip unknown versions.
const RELEASE_3: &str = "+0.3";

/// The same for a release before 0.4.
const RELEASE_4: &str = "+0.4";

/// Marks an encoded AccessPolicy whose `mtls: Strict` means `EndToEnd`. Sidecars before release 0.3 then still refuse plain connections.
const END_TO_END_MARK: &str = "mesh.tombolo.io/end-to-end";

/// Holds `egress` of an encoded AccessPolicy, as JSON. Earlier sidecars would deny all calls because of a field that they do not know.
const EGRESS_MARK: &str = "mesh.tombolo.io/egress";

/// The field of an encoded object that has a policy for the edge. The object around it is empty, and so has no effect on sidecars that do
/// not know such targets. After [`RELEASE_3`], they would deny all calls in the namespace of an access policy.
const FOR_EDGE: &str = "edge";

/// Turns the plain `document` of `object` into the compatible form.
pub(crate) fn disguise(object: &Object, mut document: Value) -> Value {
    let kind = object.name.kind;
    let version = document["apiVersion"].as_str().unwrap_or_default().to_owned();
    document["apiVersion"] = format!("{version}{}", version_suffix(object)).into();
    document["metadata"]["annotations"] = json!(annotations::with_fields(object));

    if object.spec["mtls"] == "EndToEnd" {
        document["spec"]["mtls"] = "Strict".into();
        document["metadata"]["annotations"][END_TO_END_MARK] = "true".into();
    }
    if kind == Kind::AccessPolicy {
        hide_egress(&mut document);
        proofs::hide(&mut document);
    }
    if !object.is_for_edge() {
        return document;
    }

    json!({
        "apiVersion": version,
        "kind": kind.as_str(),
        "metadata": { "name": &*object.name.name, "namespace": object.name.namespace.as_str() },
        FOR_EDGE: document,
    })
}

/// Restores `spec` and `apiVersion`. None if a disguise does not fit the policy.
pub(crate) fn restore(mut document: Value) -> Option<Value> {
    if let Some(inner) = document.get_mut(FOR_EDGE) {
        document = inner.take();
    }

    if take_annotation(&mut document, END_TO_END_MARK).is_some() && document["spec"]["mtls"] == "Strict" {
        document["spec"]["mtls"] = "EndToEnd".into();
    }
    if document["kind"] == Kind::AccessPolicy.as_str() {
        restore_egress(&mut document)?;
        proofs::restore(&mut document)?;
    }

    let version = document["apiVersion"].as_str()?;
    document["apiVersion"] = version
        .trim_end_matches(RELEASE_3)
        .trim_end_matches(RELEASE_4)
        .into();
    Some(document)
}

/// Whether the user has written an annotation that disguises a part of `spec`.
pub(crate) fn has_reserved_annotation(object: &Object) -> bool {
    [END_TO_END_MARK, EGRESS_MARK, proofs::MARK]
        .into_iter()
        .any(|name| object.annotations.contains_key(name))
}

fn version_suffix(object: &Object) -> &'static str {
    if object.is_substitute() {
        RELEASE_4
    } else if schema::needs_release_3(&object.spec, kinds::fields(object.name.kind)) {
        RELEASE_3
    } else {
        ""
    }
}

fn hide_egress(document: &mut Value) {
    take_annotation(document, EGRESS_MARK);

    if let Some(mode) = document["spec"]
        .as_object_mut()
        .and_then(|spec| spec.remove("egress"))
    {
        document["metadata"]["annotations"][EGRESS_MARK] = mode.to_string().into();
    }
}

fn restore_egress(document: &mut Value) -> Option<()> {
    if let Some(annotations) = document.pointer_mut("/metadata/annotations")
        && let Some(egress) = annotations.as_object_mut()?.remove(EGRESS_MARK)
    {
        let mode = serde_json::from_str(egress.as_str()?).ok()?;
        let spec = document.get_mut("spec")?.as_object_mut()?;
        spec.insert("egress".to_owned(), mode);
    }
    Some(())
}

fn take_annotation(document: &mut Value, name: &str) -> Option<Value> {
    document
        .pointer_mut("/metadata/annotations")?
        .as_object_mut()?
        .remove(name)
}
