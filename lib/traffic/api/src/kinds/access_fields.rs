//! What all kinds with access rules have in common: their default scope, dry runs and lists.

use serde_json::Value;
use tombolo_clusterset::Namespace;
use tombolo_traffic::mtls::Covers;
use tombolo_traffic::name::{ISTIO_ROOT_NAMESPACE, ROOT_NAMESPACE};

use crate::finding::Findings;
use crate::object::Object;

/// Asks for rules that are not enforced: sidecars only log what they would deny.
const DRY_RUN: &str = "istio.io/dry-run";

/// Whether the namespace holds objects for the whole mesh.
pub(crate) fn is_root(namespace: &Namespace) -> bool {
    [ROOT_NAMESPACE, ISTIO_ROOT_NAMESPACE].contains(&namespace.as_str())
}

/// The workloads of an object that names none.
pub(super) fn everything(namespace: &Namespace) -> Covers {
    match is_root(namespace) {
        true => Covers::Mesh,
        false => Covers::Namespace(namespace.clone()),
    }
}

/// Whether the rules of an object are only tried out. Istio accepts these words.
pub(super) fn is_trial(object: &Object) -> bool {
    let value = object.annotations.get(DRY_RUN).map(String::as_str);
    matches!(value, Some("1" | "t" | "T" | "true" | "TRUE" | "True"))
}

/// The objects in the list `field` of a rule. A list without elements could mean everything or nothing.
pub(super) fn listed<'v>(rule: &'v Value, field: &str, path: &str, findings: &mut Findings) -> &'v [Value] {
    let list = rule.get(field).and_then(Value::as_array);
    if list.is_some_and(Vec::is_empty) {
        findings.problem(
            &format!("{path}.{field}"),
            "is empty; leave it out if it does not matter",
        );
    }
    list.map_or(&[], Vec::as_slice)
}

/// The texts in the list `field`. None if there is no such field.
pub(super) fn texts<'v>(
    object: &'v Value,
    field: &str,
    path: &str,
    findings: &mut Findings,
) -> Option<Vec<&'v str>> {
    object.get(field)?;
    let texts = listed(object, field, path, findings)
        .iter()
        .filter_map(Value::as_str);
    let texts: Vec<&str> = texts.collect();
    if texts.contains(&"") {
        findings.problem(&format!("{path}.{field}"), "contains an empty text");
    }
    Some(texts)
}
