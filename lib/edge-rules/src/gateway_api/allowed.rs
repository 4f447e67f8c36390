//! `allowedRoutes` and `allowedListeners`.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::document::{Document, GATEWAY_API};
use crate::references::References;

/// The objects that may attach.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct AttachmentRule {
    namespaces: Namespaces,
    kinds: Vec<RouteKind>,
}

#[derive(Debug, Deserialize)]
struct RouteKind {
    group: Option<String>,
    kind: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Namespaces {
    from: Option<String>,
    selector: Option<Selector>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Selector {
    match_labels: BTreeMap<String, String>,
    match_expressions: Vec<Expression>,
}

#[derive(Debug, Deserialize)]
struct Expression {
    key: String,
    operator: Operator,
    #[serde(default)]
    values: Vec<String>,
}

#[derive(Debug, Deserialize)]
enum Operator {
    In,
    NotIn,
    Exists,
    DoesNotExist,
}

impl AttachmentRule {
    /// Whether the namespace of `child` may attach to `owner`. `default` is the value of `from` if it is not set.
    pub(super) fn admits(
        &self,
        child: &Document,
        owner: &Document,
        default: &str,
        references: &References<'_>,
    ) -> bool {
        match (
            self.namespaces.from.as_deref().unwrap_or(default),
            &self.namespaces.selector,
        ) {
            ("All", _) => true,
            ("Same", _) => child.namespace == owner.namespace,
            ("Selector", Some(selector)) => selector.selects(&references.labels(&child.namespace)),
            _ => false,
        }
    }

    /// Those of the `possible` kinds of routes that may attach, and a kind that the rule names in vain.
    pub(super) fn kinds(&self, possible: &[&'static str]) -> (Vec<&'static str>, Option<&str>) {
        let is = |named: &RouteKind, kind: &str| {
            named.kind == kind && named.group.as_ref().is_none_or(|group| group == GATEWAY_API)
        };
        let is_allowed =
            |kind: &&str| self.kinds.is_empty() || self.kinds.iter().any(|named| is(named, kind));
        let mut named = self.kinds.iter();
        let impossible = named.find(|named| !possible.iter().any(|kind| is(named, kind)));
        (
            possible.iter().copied().filter(is_allowed).collect(),
            impossible.map(|named| named.kind.as_str()),
        )
    }
}

impl Selector {
    fn selects(&self, labels: &BTreeMap<String, String>) -> bool {
        let holds = |expression: &Expression| {
            let value = labels.get(&expression.key);
            let is_listed = value.is_some_and(|value| expression.values.contains(value));
            match expression.operator {
                Operator::In => is_listed,
                Operator::NotIn => !is_listed,
                Operator::Exists => value.is_some(),
                Operator::DoesNotExist => value.is_none(),
            }
        };
        self.match_labels
            .iter()
            .all(|(key, value)| labels.get(key) == Some(value))
            && self.match_expressions.iter().all(holds)
    }
}
