//! The status of the objects of Gateway API.

mod conditions;
mod entries;
mod gateway;

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tombolo_edge_rules::Name;

use self::conditions::{ACCEPTED, Condition, Stamp};
pub(crate) use self::entries::missing;
pub(crate) use self::gateway::Progress;
use crate::kinds::{CLASS, GATEWAY, Kind, POLICY, ROUTES, SET};
use crate::objects::{Id, Object, Objects};
use crate::served::Built;

/// A status that differs from the stored one.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Status {
    pub(crate) id: Id,
    /// The write must fail if the object has changed meanwhile.
    pub(crate) resource_version: String,
    /// The fields to replace. Null removes one.
    pub(crate) fields: Value,
}

/// The writes that all objects need. `progress` belongs to `built.served`, which was built from `objects`.
pub(crate) fn changes(
    built: &Built,
    progress: &[Progress],
    objects: &Objects,
    now: jiff::Timestamp,
) -> Vec<Status> {
    let mut changes = Vec::new();
    // It returns whether the stored status is right.
    let mut write =
        |kind: &'static Kind, (namespace, name): (&str, &str), next: &dyn Fn(&Object, Stamp) -> Value| {
            let Some(object) = objects.get(kind, namespace, name) else {
                return false;
            };
            let generation = object.generation;
            let fields = next(object, Stamp { generation, now });
            let is_stored = |(field, value): (&String, &Value)| match &object.status[field] {
                Value::Null => value.is_null() || *value == json!([]),
                stored => stored == value,
            };
            let is_right = fields.as_object().into_iter().flatten().all(is_stored);
            if !is_right {
                changes.push(Status {
                    id: Id::new(kind, namespace, name),
                    resource_version: object.resource_version.clone(),
                    fields,
                });
            }
            is_right
        };
    for (class, parameters) in &built.classes {
        write(CLASS, ("", class), &|object, stamp| {
            let accepted = Condition::unless(ACCEPTED, parameters.as_ref().err());
            json!({ "conditions": conditions::merged(stamp, &object.status, [accepted]) })
        });
    }
    let mut routes = BTreeMap::<&Name, Vec<_>>::new();
    let mut policies = BTreeMap::<&Name, Vec<_>>::new();
    for (served, progress) in built.served.iter().zip(progress) {
        let (review, Some(own)) = (&served.review, &served.review.document) else {
            continue;
        };
        write(GATEWAY, place(own), &|object, stamp| {
            gateway::of_gateway(served, own, progress, &object.status, stamp)
        });
        for (set, refusal) in &review.sets {
            write(SET, place(set), &|object, stamp| {
                gateway::of_set(served, set, refusal, progress, &object.status, stamp)
            });
        }
        for one in &review.routes {
            routes
                .entry(&one.route)
                .or_default()
                .push(entries::of_parent(one, objects));
        }
        for one in &review.policies {
            policies.entry(&one.policy).or_default().push((own, one));
        }
    }
    // An object that no Gateway concerns any more loses its entries.
    let documents = |kind| {
        objects
            .of(kind)
            .filter_map(|(_, object)| Some((object.document.as_deref()?, object)))
    };
    for kind in ROUTES {
        for (route, object) in documents(kind) {
            let own = routes.remove(route).unwrap_or_default();
            let next = |object: &Object, stamp| entries::of_route(object, &own, stamp);
            if object.stated.get() != Some(&own) && write(kind, place(route), &next) {
                object.stated.get_or_init(|| own);
            }
        }
    }
    for (policy, _) in documents(POLICY) {
        let reviews = policies.remove(policy).unwrap_or_default();
        write(POLICY, place(policy), &|object, stamp| {
            entries::of_policy(object, &reviews, stamp)
        });
    }
    changes
}

fn place(name: &Name) -> (&str, &str) {
    (name.namespace.as_str(), &name.name)
}
