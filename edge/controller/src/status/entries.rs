//! The status of routes and BackendTLSPolicies: one entry for each Gateway, beside those of other controllers.

use serde_json::{Value, json};
use tombolo_edge_rules::review::{Fault, PolicyReview, RouteReview};
use tombolo_edge_rules::{CONTROLLER, Document, GATEWAY_API};
use tombolo_traffic::backend_port::{BackendPort, KnownPorts};
use tombolo_traffic::model::BackendKind;

use super::conditions::{self, ACCEPTED, Condition, RESOLVED, Stamp, items};
use crate::kinds::{IMPORT, SERVICE};
use crate::objects::{Object, Objects, ParentStatus};

/// Most entries of a route and of a policy (Gateway API).
const PARENTS_MAX: usize = 32;
const ANCESTORS_MAX: usize = 16;

pub(super) fn of_parent(review: &RouteReview, objects: &Objects) -> ParentStatus {
    ParentStatus {
        parent: review.parent,
        refusal: review.refusal.clone(),
        unresolved: review.unresolved.clone().or_else(|| missing(review, objects)),
    }
}

pub(super) fn of_route(route: &Object, own: &[ParentStatus], stamp: Stamp) -> Value {
    let own = own.iter().map(|one| {
        let conditions = [
            Condition::unless(ACCEPTED, one.refusal.as_ref()),
            Condition::unless(RESOLVED, one.unresolved.as_ref()),
        ];
        (route.spec["parentRefs"][one.parent].clone(), conditions)
    });
    let mut parents = merged(&route.status["parents"], "parentRef", own.collect(), stamp);
    parents.truncate(PARENTS_MAX);
    json!({ "parents": parents })
}

/// Each review comes with its Gateway.
pub(super) fn of_policy(policy: &Object, reviews: &[(&Document, &PolicyReview)], stamp: Stamp) -> Value {
    let own = reviews.iter().map(|(gateway, review)| {
        let conditions = [
            Condition::unless(ACCEPTED, review.refusal.as_ref()),
            Condition::unless(RESOLVED, review.unresolved.as_ref()),
        ];
        let ancestor = json!({ "group": GATEWAY_API, "kind": "Gateway", "namespace": gateway.namespace, "name": gateway.name });
        (ancestor, conditions)
    });
    let mut ancestors = merged(&policy.status["ancestors"], "ancestorRef", own.collect(), stamp);
    ancestors.truncate(ANCESTORS_MAX);
    json!({ "ancestors": ancestors })
}

/// The first backend of a route that does not exist, or lacks its port.
pub(crate) fn missing(review: &RouteReview, objects: &Objects) -> Option<Fault> {
    let lacks_port = || review.ports.iter().find_map(|port| missing_port(port, objects));
    let text = missing_backend(review, objects).or_else(lacks_port)?;

    Some(Fault::new("BackendNotFound", text))
}

fn missing_backend(review: &RouteReview, objects: &Objects) -> Option<String> {
    review.backends.iter().find_map(|(kind, service)| {
        let kind = if *kind == BackendKind::Import {
            IMPORT
        } else {
            SERVICE
        };
        match objects.get(kind, service.namespace.as_str(), service.name.as_str()) {
            None => Some(format!("there is no {} {service}", kind.name)),
            Some(found) if found.spec["type"] == "ExternalName" => Some(format!(
                "{service} is an ExternalName, which the edge does not call"
            )),
            Some(_) => None,
        }
    })
}

fn missing_port(port: &BackendPort, objects: &Objects) -> Option<String> {
    let service = &port.service;
    let ports_of = |kind| {
        let found = objects.get(kind, service.namespace.as_str(), service.name.as_str());
        found.map_or(&[][..], |object| &object.ports)
    };

    port.missing(KnownPorts {
        service: ports_of(SERVICE),
        import: ports_of(IMPORT),
    })
}

/// The entries of all controllers. Each keeps its place, so that no two controllers reorder them in turn.
fn merged(before: &Value, field: &str, mut own: Vec<(Value, [Condition; 2])>, stamp: Stamp) -> Vec<Value> {
    let entry = |before: &Value, (reference, conditions)| json!({ field: reference, "controllerName": CONTROLLER, "conditions": conditions::merged(stamp, before, conditions) });
    let mut all = Vec::new();
    for old in items(before) {
        if old["controllerName"] != CONTROLLER {
            all.push(old.clone());
        } else if let Some(at) = own.iter().position(|(reference, _)| *reference == old[field]) {
            all.push(entry(old, own.remove(at)));
        }
    }
    all.extend(own.into_iter().map(|new| entry(&Value::Null, new)));
    all
}
