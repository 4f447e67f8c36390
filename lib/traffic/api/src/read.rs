//! Reads a document as an object, and checks it.

mod gateway_labels;

use serde_json::{Map, Value, json};
use tombolo_clusterset::Namespace;
use tombolo_traffic::{Kind, ObjectName};

use crate::finding::{Finding, Findings, Severity};
use crate::object::{Object, remove_empty};
use crate::{annotations, kinds, schema};

/// Largest name of an object (RFC 1123 subdomain).
const NAME_MAX: usize = 253;

/// Why a document is not a usable policy object.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidObject(pub String);

impl Object {
    /// Reads an object of `kind`. Without `creationTimestamp`, it counts as the oldest.
    ///
    /// The findings tell which fields are wrong. An object with problems must not be used.
    ///
    /// # Errors
    /// [`InvalidObject`] if the object cannot be named.
    pub fn read(kind: Kind, mut document: Value) -> Result<(Self, Findings), InvalidObject> {
        let mut findings = Findings::default();
        if kind == Kind::ServiceEntry {
            gateway_labels::check(&document["metadata"]["labels"], &mut findings);
        }
        keep_empty_rules(kind, &mut document);
        remove_empty(&mut document);
        let Value::Object(mut document) = document else {
            return Err(InvalidObject("is not an object".to_owned()));
        };
        let metadata = document.remove("metadata").unwrap_or_default();
        let text = |name: &str| metadata.get(name).and_then(Value::as_str);
        let name = text("name").ok_or_else(|| InvalidObject("metadata.name is empty".to_owned()))?;
        if name.len() > NAME_MAX || name.contains(|c: char| c.is_control() || c == '/') {
            let reason =
                format!("metadata.name must have at most {NAME_MAX} characters of a-z, 0-9, '-' and '.'");
            return Err(InvalidObject(reason));
        }
        let namespace = Namespace::parse(text("namespace").unwrap_or("default"))
            .map_err(|error| InvalidObject(format!("metadata.namespace: {error}")))?;
        let annotations = metadata.get("annotations").and_then(Value::as_object);
        let annotations = annotations
            .into_iter()
            .flatten()
            .filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned())));

        let mut spec = take_spec(&mut document, kind, &mut findings);
        schema::rename_aliases(&mut spec, kinds::fields(kind));

        let name = ObjectName {
            kind,
            namespace,
            name: name.into(),
        };
        let mut object = Self {
            created_ms: text("creationTimestamp").map_or(0, |time| created_ms(time, &mut findings)),
            annotations: annotations.collect(),
            ..Self::new(name, spec)
        };
        annotations::move_to_fields(&mut object);
        if kind == Kind::ServiceEntry {
            gateway_labels::apply(&metadata["labels"], &mut object);
        }

        object.check(&mut findings);
        Ok((object, findings))
    }

    fn check(&mut self, findings: &mut Findings) {
        let kind = self.name.kind;
        if let Some((path, text)) = kinds::only_for_others(kind, &self.spec) {
            return findings.warning(path, text);
        }
        schema::check(&self.spec, kinds::fields(kind), "spec", findings);
        schema::remove_mistaken(&mut self.spec, kinds::fields(kind));
        if !findings.has_problems() {
            kinds::check(self, findings);
            return kinds::substitute::check_target(self, findings);
        }
        // The other fields can have mistakes too. What only follows from a known one is left out.
        let rest = Self {
            spec: schema::valid_part(&self.spec, kinds::fields(kind)),
            ..self.clone()
        };
        let mut further = Findings::default();
        kinds::check(&rest, &mut further);
        let known: Vec<Finding> = findings
            .all()
            .iter()
            .filter(|one| one.severity == Severity::Problem)
            .cloned()
            .collect();
        for finding in further.all() {
            if finding.severity != Severity::Warning && !known.iter().any(|cause| finding.follows_from(cause))
            {
                findings.push(finding.clone());
            }
        }
    }
}

/// The misspelt fields in a document that a user has applied. An API server stores the object without them.
#[must_use]
pub fn unknown_fields(kind: Kind, mut applied: Value) -> Vec<Finding> {
    let mut dropped = Findings::default();
    for path in keep_empty_rules(kind, &mut applied) {
        dropped.problem(&path, "has no value; remove it, or give it one.");
    }
    remove_empty(&mut applied);
    let spec = applied
        .get_mut("spec")
        .filter(|spec| kinds::only_for_others(kind, spec).is_none());
    let unknown = spec.map(|spec| {
        schema::rename_aliases(spec, kinds::fields(kind));
        schema::unknown_fields(spec, kinds::fields(kind), "spec")
    });
    [dropped.all(), &unknown.unwrap_or_default()].concat()
}

/// Turns fields without a value in the rules of an AccessPolicy into empty lists, and returns their paths. Such a field remains
/// when its last item is removed. If it counted as not set, the rule would allow everything.
fn keep_empty_rules(kind: Kind, document: &mut Value) -> Vec<String> {
    fn visit(value: &mut Value, path: &str, found: &mut Vec<String>) {
        match value {
            Value::Null => {
                *value = json!([]);
                found.push(path.to_owned());
            }
            Value::Array(items) => {
                for (at, item) in items.iter_mut().enumerate() {
                    visit(item, &format!("{path}[{at}]"), found);
                }
            }
            Value::Object(fields) => {
                for (name, field) in fields {
                    visit(field, &format!("{path}.{name}"), found);
                }
            }
            _ => {}
        }
    }
    let mut found = Vec::new();
    if let (Kind::AccessPolicy, Some(rules)) = (kind, document.pointer_mut("/spec/rules")) {
        visit(rules, "spec.rules", &mut found);
    }
    found
}

/// The `spec` of a document without `metadata`. Any other field is a problem. It may be a misplaced part of `spec`, whose restrictions count.
fn take_spec(document: &mut Map<String, Value>, kind: Kind, findings: &mut Findings) -> Value {
    let mut spec = document.remove("spec").unwrap_or_else(|| json!({}));
    for (name, value) in std::mem::take(document) {
        if matches!(name.as_str(), "apiVersion" | "kind" | "status") {
            continue;
        }
        findings.problem(&name, "is not a field here; did you mean a field of `spec`?");

        let parts = match value {
            Value::Object(fields) if kinds::lenient::resembles(&name, "spec") => fields,
            value => Map::from_iter([(name, value)]),
        };
        let known = parts
            .into_iter()
            .filter(|(name, _)| kinds::fields(kind).iter().any(|field| field.name == name));
        if let Some(fields) = spec.as_object_mut() {
            for (name, value) in known {
                fields.entry(name).or_insert(value);
            }
        }
    }
    spec
}

/// Reads a `creationTimestamp`.
fn created_ms(text: &str, findings: &mut Findings) -> u64 {
    let time = text.parse::<jiff::Timestamp>().ok();
    let ms = time.and_then(|time| u64::try_from(time.as_millisecond()).ok());
    ms.unwrap_or_else(|| {
        findings.warning(
            "metadata.creationTimestamp",
            "has no effect; write a time such as 2026-01-31T12:00:00Z",
        );
        0
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelt_fields_and_labels_of_subsets_are_found() {
        let document = json!({
            "metadata": { "name": "a", "namespace": "shop" },
            "spec": { "retrys": {}, "timeouts": { "request": 5 }, "subsets": [
                { "name": "v1", "labels": { "version": "1", "track": "a" } }, { "name": "near", "clusters": ["east"] },
            ] },
        });
        let found = unknown_fields(Kind::TrafficPolicy, document.clone());
        let found: Vec<String> = found.iter().map(Finding::sentence).collect();
        assert_eq!(
            found,
            ["spec.retrys is not a field here; did you mean `retries`?"]
        );
        let (object, _) = Object::read(Kind::TrafficPolicy, document).unwrap();
        assert_eq!(object.subset_labels().collect::<Vec<_>>(), ["track", "version"]);
    }

    #[test]
    fn a_file_can_give_the_age_of_an_object() {
        for (time, created_ms, warnings) in [("1970-01-01T00:00:02Z", 2000, 0), ("yesterday", 0, 1)] {
            let document =
                json!({ "metadata": { "name": "a", "creationTimestamp": time }, "spec": { "host": "a" } });
            let (object, findings) = Object::read(Kind::DestinationRule, document).unwrap();
            assert_eq!((object.created_ms, findings.all().len()), (created_ms, warnings));
        }
    }
}
