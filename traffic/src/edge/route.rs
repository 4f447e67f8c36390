//! Translates routes for the edge. They mean what they mean to a sidecar.

use std::sync::Arc;

use serde_json::{Value, json};

use super::document::Document;
use crate::external::Externals;
use crate::finding::{Finding, Findings, Severity};
use crate::kinds::{self, Entry, Routes};
use crate::model::{Action, Rule};
use crate::object::{Kind, Object};
use crate::policies::RouteTable;
use crate::schema::valid_part;

/// The rules of `document`, which has this `spec` for the edge. Its problems are added to `problems`.
///
/// The rules of a route with a problem still match, and answer with an error. Otherwise a broader route would get their requests. None if
/// the problem is in a condition. The second value tells whether there is no problem.
pub(super) fn translate(
    document: &Document,
    kind: Kind,
    spec: &Value,
    problems: &mut Vec<String>,
) -> Option<(Routes, bool)> {
    let metadata = json!({ "namespace": document.namespace.as_str(), "name": document.name });
    let (mut object, findings) = Object::read(kind, json!({ "metadata": metadata, "spec": spec })).ok()?;
    let found = findings
        .all()
        .iter()
        .filter(|one| one.severity != Severity::Warning);
    problems.extend(found.map(|finding| format!("{document}: {}", finding.sentence())));
    // An unknown field beside `rules` is often a misspelt `hostnames`.
    let is_of_route = |finding: &Finding| finding.path.matches('.').count() == 1;
    // What is left of a condition with a mistake would match the requests of other routes.
    let is_condition = |finding: &Finding| {
        finding.severity == Severity::Problem && (finding.path.contains(".match") || is_of_route(finding))
    };
    if findings.all().iter().any(is_condition) {
        return None;
    }
    object.spec = valid_part(&object.spec, kind.fields());
    let mut routes = kinds::routes(&object, &Externals::default(), &mut Findings::default())?;
    if findings.has_problems() {
        change_rules(&mut routes.entries, |rule| {
            rule.action = Action::Forward(Vec::new())
        });
        for entry in &mut routes.connections {
            entry.backends = Arc::new([]);
        }
    }
    Some((routes, !findings.has_problems()))
}

/// A table with these entries in their order.
pub(super) fn table(mut entries: Vec<Entry>) -> Arc<RouteTable> {
    entries.shrink_to_fit();
    Arc::new(RouteTable {
        entries,
        is_routed: true,
        conflicts: Vec::new(),
    })
}

pub(super) fn change_rules(entries: &mut [Entry], mut change: impl FnMut(&mut Rule)) {
    for entry in entries {
        change(Arc::make_mut(&mut entry.rule));
    }
}
