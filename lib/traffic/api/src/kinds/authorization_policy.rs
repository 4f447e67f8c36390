//! `security.istio.io` AuthorizationPolicy: who may call a workload.

mod attributes;

use serde_json::Value;
use tombolo_clusterset::Namespace;
use tombolo_traffic::access::{Action, Condition, Policy, Rule};

use self::attributes::{Attribute, Compared, OPERATION, SOURCE};
use super::access_fields::{is_trial, listed, texts};
use super::selection::{SELECTOR, Selection, TARGET};
use super::spec;
use crate::finding::Findings;
use crate::object::Object;
use crate::schema::{Field, Shape, applied, declare_fields};

const RULE: &[Field] = &[
    applied(
        "from",
        Shape::Many(&[applied(
            "source",
            Shape::One(&[
                applied("principals", Shape::Texts),
                applied("notPrincipals", Shape::Texts),
                applied("requestPrincipals", Shape::Texts),
                applied("notRequestPrincipals", Shape::Texts),
                applied("namespaces", Shape::Texts),
                applied("notNamespaces", Shape::Texts),
                applied("serviceAccounts", Shape::Texts),
                applied("notServiceAccounts", Shape::Texts),
                applied("ipBlocks", Shape::Texts),
                applied("notIpBlocks", Shape::Texts),
                applied("remoteIpBlocks", Shape::Texts),
                applied("notRemoteIpBlocks", Shape::Texts),
                applied("trustDomains", Shape::Texts),
                applied("notTrustDomains", Shape::Texts),
            ]),
        )]),
    ),
    applied(
        "to",
        Shape::Many(&[applied(
            "operation",
            Shape::One(&[
                applied("hosts", Shape::Texts),
                applied("notHosts", Shape::Texts),
                applied("ports", Shape::Texts),
                applied("notPorts", Shape::Texts),
                applied("methods", Shape::Texts),
                applied("notMethods", Shape::Texts),
                applied("paths", Shape::Texts),
                applied("notPaths", Shape::Texts),
            ]),
        )]),
    ),
    applied(
        "when",
        Shape::Many(&[
            applied("key", Shape::Name),
            applied("values", Shape::Texts),
            applied("notValues", Shape::Texts),
        ]),
    ),
];

/// The fields of `spec`.
pub(crate) const FIELDS: &[Field] = Spec::FIELDS;

declare_fields! {
    #[derive(Default)]
    #[serde(default)]
    struct Spec {
        - #[serde(flatten)] selection: Selection,
        + applied("selector", SELECTOR),
        + applied("targetRefs", Shape::Many(TARGET)),
        + applied("targetRef", Shape::One(TARGET)),
        action: Option<String> = Shape::Word(&["ALLOW", "DENY", "AUDIT", "CUSTOM"]),
        provider: Option<Value> = Shape::One(&[applied("name", Shape::Name)]),
        rules: Vec<Value> = Shape::Many(RULE),
    }
}

/// The access rules of the object.
pub(crate) fn access(object: &Object, findings: &mut Findings) -> Option<Policy> {
    let spec = spec::<Spec>(object, findings)?;
    let action = match spec.action.as_deref() {
        Some("DENY") => Action::Deny,
        Some("AUDIT") => Action::Audit,
        Some("CUSTOM") => Action::Ask,
        _ => Action::Allow,
    };
    match (action, spec.rules.is_empty()) {
        (Action::Allow, _) | (_, false) => {}
        _ => findings.warning(
            "spec",
            "has no effect without `rules`; the rule `{}` matches every call",
        ),
    }
    match (action == Action::Ask, spec.provider.is_some()) {
        (true, false) => findings.problem("spec.provider", "is missing; the action CUSTOM needs it"),
        (false, true) => findings.problem("spec.provider", "needs the action CUSTOM"),
        _ => {}
    }
    let namespace = &object.name.namespace;
    let rules = spec.rules.iter().enumerate();
    let rules = rules.map(|(at, value)| rule(value, &format!("spec.rules[{at}]"), namespace, findings));
    let rules: Vec<Rule> = rules.collect();
    for (at, _) in rules
        .iter()
        .enumerate()
        .filter(|(_, rule)| rule.needs_edge && !spec.selection.is_of_edge())
    {
        let text = "compares the address of a client of the edge, so sidecars cannot evaluate it; for them, use `ipBlocks`";
        findings.warning(&format!("spec.rules[{at}]"), text);
    }
    Some(Policy {
        object: object.name.clone(),
        rules,
        covers: spec.selection.covers(namespace, findings),
        action,
        authorizer: None,
        reserved_headers: Vec::new(),
        is_trial: is_trial(object),
    })
}

fn rule(value: &Value, path: &str, namespace: &Namespace, findings: &mut Findings) -> Rule {
    let mut alternatives = |list: &str, item: &str, fields: &[Compared<'_>]| {
        let found = listed(value, list, path, findings).iter().enumerate();
        let found = found.map(|(at, value)| {
            let path = format!("{path}.{list}[{at}].{item}");
            let value = value.get(item).unwrap_or(&Value::Null);
            let conditions = conditions(value, fields, &path, namespace, findings);
            let is_set = |field: &str| has_values(value, field);
            if ["serviceAccounts", "notServiceAccounts"].into_iter().any(is_set)
                && ["principals", "notPrincipals", "namespaces", "notNamespaces"]
                    .into_iter()
                    .any(is_set)
            {
                findings.warning(
                    &path,
                    "has service accounts beside principals or namespaces, and all of them must match",
                );
            }
            if has_none(value, fields) {
                findings.problem(
                    &path,
                    format!("is empty; leave `{list}` out if it does not matter"),
                );
            }
            conditions
        });
        found.collect()
    };
    let from = alternatives("from", "source", SOURCE);
    let to = alternatives("to", "operation", OPERATION);
    let when = listed(value, "when", path, findings).iter().enumerate();
    let when = when.flat_map(|(at, value)| {
        let path = format!("{path}.when[{at}]");
        let key = value.get("key").and_then(Value::as_str).unwrap_or_default();
        let attribute = match Attribute::of_key(key) {
            Ok(attribute) => attribute,
            Err(error) => {
                findings.problem(&format!("{path}.key"), error);
                return Vec::new();
            }
        };
        let fields = [("values", "notValues", attribute)];
        let conditions = conditions(value, &fields, &path, namespace, findings);
        if has_none(value, &fields) {
            findings.problem(&path, "needs `values` or `notValues`");
        }
        conditions
    });
    Rule {
        when: when.collect(),
        from,
        to,
        is_unreadable: false,
        needs_edge: needs_edge(value),
    }
}

/// Whether a rule compares the address in `X-Forwarded-For`. Only the edge knows which part of it is true.
fn needs_edge(rule: &Value) -> bool {
    let items = |field: &str| rule[field].as_array().into_iter().flatten();
    let is_remote = |from: &Value| {
        ["remoteIpBlocks", "notRemoteIpBlocks"]
            .into_iter()
            .any(|field| has_values(&from["source"], field))
    };
    items("from").any(is_remote) || items("when").any(|condition| condition["key"] == "remote.ip")
}

/// The conditions in the fields of `value`. Empty lists count as missing, as in Istio.
fn conditions(
    value: &Value,
    fields: &[Compared<'_>],
    path: &str,
    namespace: &Namespace,
    findings: &mut Findings,
) -> Vec<Condition> {
    let mut conditions = Vec::new();
    for (field, opposite, attribute) in fields {
        for (field, is_inverted) in [(field, false), (opposite, true)] {
            if !has_values(value, field) {
                continue;
            }
            let values = texts(value, field, path, findings).unwrap_or_default();
            for text in values.iter().filter_map(|value| attribute.warning(value)) {
                findings.warning(&format!("{path}.{field}"), text);
            }
            match attribute.on(&values, namespace) {
                Ok(on) => conditions.push(Condition { on, is_inverted }),
                Err(error) => findings.problem(&format!("{path}.{field}"), error),
            }
        }
    }
    conditions
}

fn has_values(value: &Value, field: &str) -> bool {
    value[field].as_array().is_some_and(|values| !values.is_empty())
}

/// Whether none of `fields` has values.
fn has_none(value: &Value, fields: &[Compared<'_>]) -> bool {
    !fields
        .iter()
        .any(|(field, opposite, _)| has_values(value, field) || has_values(value, opposite))
}
