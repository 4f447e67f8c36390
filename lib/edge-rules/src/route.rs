//! Translates routes for the edge. They mean what they mean to a sidecar.

use std::sync::Arc;

use serde_json::{Value, json};
use tombolo_traffic::external::Externals;
use tombolo_traffic::model::{Action, Rule};
use tombolo_traffic::request::RequestMatch;
use tombolo_traffic::routes::{Entry, RouteTable};
use tombolo_traffic::{Kind, ObjectName};
use tombolo_traffic_api::kinds::{self, Routes};
use tombolo_traffic_api::schema::valid_part;
use tombolo_traffic_api::{Findings, Object, Severity};

use crate::document::Document;
use crate::hostname::Hostname;
use crate::references::items;

/// What a route means at the edge.
#[derive(Debug)]
pub(crate) struct Translation {
    /// The rules whose conditions are certain. If the route has a problem, they answer with an error: otherwise a broader route would get
    /// their requests.
    pub(crate) routes: Option<Routes>,
    pub(crate) is_valid: bool,
    /// What is left of the other conditions. It matches requests of other routes too, so it enters no table.
    pub(crate) doubtful: Vec<RequestMatch>,
}

/// Requests that a route with a mistake may be meant for. They are refused if the route has policies.
#[derive(Debug, Clone)]
pub(crate) struct Doubt {
    pub(crate) route: ObjectName,
    pub(crate) host: Hostname,
    pub(crate) conditions: Arc<[RequestMatch]>,
}

impl Translation {
    /// All that the route may be meant for, if its hosts are not certain either.
    pub(crate) fn all_conditions(&self) -> Vec<RequestMatch> {
        let certain = self.routes.iter().flat_map(|routes| &routes.entries);
        let certain = certain.map(|entry| entry.when.clone());

        certain.chain(self.doubtful.iter().cloned()).collect()
    }
}

/// The name by which policies know the route `document`.
pub(crate) fn object_name(document: &Document, kind: Kind) -> ObjectName {
    ObjectName {
        kind,
        namespace: document.namespace.clone(),
        name: document.name.as_str().into(),
    }
}

/// The rules of `document`, which has this `spec` for the edge. Its problems are added to `problems`.
pub(crate) fn translate(
    document: &Document,
    kind: Kind,
    spec: &Value,
    problems: &mut Vec<String>,
) -> Translation {
    let metadata = json!({ "namespace": document.namespace.as_str(), "name": document.name });
    let Ok((mut object, findings)) = Object::read(kind, json!({ "metadata": metadata, "spec": spec })) else {
        return Translation {
            routes: None,
            is_valid: false,
            doubtful: Vec::new(),
        };
    };

    let found = findings
        .all()
        .iter()
        .filter(|one| one.severity != Severity::Warning);
    problems.extend(found.map(|finding| format!("{document}: {}", finding.sentence())));

    object.spec = valid_part(&object.spec, kinds::fields(kind));
    if !findings.has_problems() {
        return Translation {
            routes: routes(&object),
            is_valid: true,
            doubtful: Vec::new(),
        };
    }

    let mistakes = findings
        .all()
        .iter()
        .filter(|one| one.severity == Severity::Problem);
    let paths: Vec<&str> = mistakes.map(|mistake| mistake.path.as_str()).collect();
    with_mistakes(&object, &paths)
}

/// `object` has only its valid fields, and `paths` are the places of its mistakes.
fn with_mistakes(object: &Object, paths: &[&str]) -> Translation {
    let list = if object.name.kind == Kind::VirtualService {
        "http"
    } else {
        "rules"
    };
    // An unknown field beside the rules is often a misspelt `hostnames`.
    let is_of_route = paths.iter().any(|path| path.matches('.').count() == 1);
    let is_doubtful = |at: usize| {
        let condition = format!("spec.{list}[{at}].match");
        is_of_route || paths.iter().any(|path| path.starts_with(&condition))
    };
    let with_rules = |wanted: bool| {
        let rules = items(&object.spec[list]).enumerate();
        let rules: Vec<&Value> = rules
            .filter(|(at, _)| is_doubtful(*at) == wanted)
            .map(|(_, rule)| rule)
            .collect();

        let mut part = object.clone();
        part.spec.as_object_mut()?.insert(list.to_owned(), json!(rules));
        routes(&part)
    };

    let entries = with_rules(true).into_iter().flat_map(|routes| routes.entries);
    let mut doubtful: Vec<RequestMatch> = entries.map(|entry| entry.when).collect();
    let has_doubt = is_of_route || (0..items(&object.spec[list]).count()).any(is_doubtful);
    if doubtful.is_empty() && has_doubt {
        doubtful.push(RequestMatch::default());
    }

    let mut routes = with_rules(false).filter(|_| !is_of_route);
    if let Some(routes) = &mut routes {
        change_rules(&mut routes.entries, |rule| {
            rule.action = Action::Forward(Vec::new())
        });
        for entry in &mut routes.connections {
            entry.backends = Arc::new([]);
        }
    }

    Translation {
        routes,
        is_valid: false,
        doubtful,
    }
}

fn routes(object: &Object) -> Option<Routes> {
    kinds::routes(object, &Externals::default(), &mut Findings::default())
}

/// A table with these entries in their order.
pub(crate) fn table(mut entries: Vec<Entry>) -> Arc<RouteTable> {
    entries.shrink_to_fit();
    Arc::new(RouteTable {
        entries,
        is_routed: true,
        conflicts: Vec::new(),
    })
}

pub(crate) fn change_rules(entries: &mut [Entry], mut change: impl FnMut(&mut Rule)) {
    for entry in entries {
        change(Arc::make_mut(&mut entry.rule));
    }
}
