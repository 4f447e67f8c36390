//! The status of a Gateway, of its ListenerSets, and of their listeners.

use serde_json::{Value, json};
use tombolo_edge_rules::review::{Fault, ListenerReview};
use tombolo_edge_rules::{Document, GATEWAY_API};

use super::conditions::{
    self, ACCEPTED, CONFLICTED, Condition, INSECURE, PROGRAMMED, RESOLVED, Stamp, items,
};
use crate::kinds::{DEPLOYMENT, SERVICE};
use crate::objects::Objects;
use crate::served::ServedGateway;

/// Most addresses in a status (Gateway API).
const ADDRESSES_MAX: usize = 16;

const NOT_VALID: &str = "ListenersNotValid";

/// How far a Gateway runs.
#[derive(Debug)]
pub(crate) struct Progress {
    /// Each with its type.
    pub(crate) addresses: Vec<(&'static str, String)>,
    /// Why it is not accepted.
    refusal: Option<Fault>,
    /// Why it does not serve.
    pub(crate) delay: Option<Fault>,
}

impl Progress {
    /// `failure` tells why its objects could not be written.
    pub(crate) fn of(served: &ServedGateway, objects: &Objects, failure: Option<&String>) -> Self {
        let own = |kind| {
            objects
                .get(kind, served.namespace(), &served.name)
                .filter(|one| one.is_own && !one.is_deleted && !served.is_left_over(one, objects))
        };
        let addresses = own(SERVICE).map(|service| addresses(&service.spec, &service.status));
        let addresses = addresses.unwrap_or_default();
        let mut listeners = served.review.listeners.iter();
        let has_listener = served.gateway.is_of_istio() || listeners.any(|one| one.refusal.is_none());
        let refusal = served.settings.as_ref().err().cloned();
        let refusal =
            refusal.or_else(|| (!has_listener).then(|| Fault::new(NOT_VALID, "no listener is valid")));
        let mut wanted = served.settings.iter().flat_map(|(_, wanted)| wanted);
        let lacking = wanted.find(|ip| !addresses.iter().any(|(_, text)| text.parse() == Ok(**ip)));
        let is_ready = own(DEPLOYMENT).is_some_and(|one| one.status["availableReplicas"].as_u64() > Some(0));
        let name = format_args!("{}/{}", served.namespace(), served.name).to_string();
        let delay = if let Some(fault) = &refusal {
            Some(Fault::new("Invalid", fault.text.as_str()))
        } else if let Some(failure) = failure {
            Some(Fault::new("NoResources", failure.as_str()))
        } else if let Some(ip) = lacking {
            Some(Fault::new(
                "AddressNotUsable",
                format!("the Service {name} has not got the address {ip}"),
            ))
        } else if addresses.is_empty() {
            let text = format!(
                "the Service {name} has no address; without a load balancer, set service.type in the parameters"
            );
            Some(Fault::new("AddressNotAssigned", text))
        } else {
            let cause = own(DEPLOYMENT).and_then(|one| replica_failure(&one.status));
            let cause = cause.map(|cause| format!(": {cause}")).unwrap_or_default();
            (!is_ready).then(|| {
                Fault::new(
                    "Pending",
                    format!("the Deployment {name} has no ready pod{cause}"),
                )
            })
        };
        Self {
            addresses,
            refusal,
            delay,
        }
    }
}

/// Why the API server refuses the pods of a Deployment with this `status`.
fn replica_failure(status: &Value) -> Option<&str> {
    let mut conditions = status["conditions"].as_array()?.iter();
    conditions.find(|one| one["type"] == "ReplicaFailure")?["message"].as_str()
}

fn addresses(spec: &Value, status: &Value) -> Vec<(&'static str, String)> {
    let text = |kind, value: &Value| Some((kind, value.as_str()?.to_owned()));
    let of_balancer =
        |one: &Value| text("IPAddress", &one["ip"]).or_else(|| text("Hostname", &one["hostname"]));
    if spec["type"] == "LoadBalancer" {
        (items(&status["loadBalancer"]["ingress"])
            .iter()
            .filter_map(of_balancer))
        .take(ADDRESSES_MAX)
        .collect()
    } else {
        items(&spec["clusterIPs"])
            .iter()
            .filter_map(|ip| text("IPAddress", ip))
            .collect()
    }
}

pub(super) fn of_gateway(
    served: &ServedGateway,
    own: &Document,
    progress: &Progress,
    before: &Value,
    stamp: Stamp,
) -> Value {
    let review = &served.review;
    let mut accepted = Condition::unless(ACCEPTED, progress.refusal.as_ref());
    if let (true, Some(fault)) = (accepted.holds, broken(served, own)) {
        accepted.why = fault;
    }
    let insecure = review.accepts_any_client.then(|| Condition {
        name: INSECURE,
        holds: true,
        why: Fault::new("ConfigurationChanged", "clients need no valid certificate"),
    });
    let conditions = [
        accepted,
        Condition::unless(PROGRAMMED, progress.delay.as_ref()),
        Condition::unless(RESOLVED, review.unresolved.as_ref()),
    ];
    let addresses = progress.addresses.iter().map(|(kind, value)| {
        let mut address = json!({ "type": kind, "value": value });
        // Older definitions of Gateway API lack this field.
        if review.is_cluster_only {
            address["routability"] = "Cluster".into();
        }
        address
    });
    let sets = review
        .sets
        .iter()
        .filter(|(set, _)| of_owner(served, set).any(|one| one.works));
    json!({
        "addresses": addresses.collect::<Vec<_>>(),
        "attachedListenerSets": (!review.sets.is_empty()).then(|| sets.count()),
        "conditions": conditions::merged(stamp, before, conditions.into_iter().chain(insecure)),
        "listeners": listeners(served, own, progress, before, stamp),
    })
}

pub(super) fn of_set(
    served: &ServedGateway,
    set: &Document,
    refusal: &Option<Fault>,
    progress: &Progress,
    before: &Value,
    stamp: Stamp,
) -> Value {
    let of_parent =
        (progress.refusal.as_ref()).map(|fault| Fault::new("ParentNotAccepted", fault.text.as_str()));
    let broken = broken(served, set);
    let of_listeners = broken
        .clone()
        .filter(|_| !of_owner(served, set).any(|one| one.works));
    let refusal = refusal.clone().or(of_listeners).or(of_parent);
    let mut accepted = Condition::unless(ACCEPTED, refusal.as_ref());
    if let (true, Some(fault)) = (accepted.holds, broken) {
        accepted.why = fault;
    }
    let programmed = Condition::unless(PROGRAMMED, refusal.or_else(|| pending(progress)).as_ref());
    json!({
        "conditions": conditions::merged(stamp, before, [accepted, programmed]),
        "listeners": listeners(served, set, progress, before, stamp),
    })
}

fn of_owner<'s>(served: &'s ServedGateway, owner: &'s Document) -> impl Iterator<Item = &'s ListenerReview> {
    served
        .review
        .listeners
        .iter()
        .filter(move |one| one.owner == *owner)
}

/// Names the listeners of `owner` that do not work.
fn broken(served: &ServedGateway, owner: &Document) -> Option<Fault> {
    let names: Vec<&str> = of_owner(served, owner)
        .filter(|one| !one.works)
        .map(|one| one.name.as_str())
        .collect();
    (!names.is_empty()).then(|| {
        Fault::new(
            NOT_VALID,
            format!("these listeners do not work: {}", names.join(", ")),
        )
    })
}

fn pending(progress: &Progress) -> Option<Fault> {
    (progress.delay.as_ref()).map(|fault| Fault::new("Pending", fault.text.as_str()))
}

fn listeners(
    served: &ServedGateway,
    owner: &Document,
    progress: &Progress,
    before: &Value,
    stamp: Stamp,
) -> Value {
    let status = |listener: &ListenerReview| {
        let conflict = listener
            .refusal
            .as_ref()
            .filter(|fault| fault.reason.ends_with("Conflict"));
        let cause = listener
            .refusal
            .as_ref()
            .or(listener.unresolved.as_ref())
            .filter(|_| !listener.works);
        let invalid = cause.map(|fault| Fault::new("Invalid", fault.text.as_str()));
        let conditions = [
            Condition::unless(ACCEPTED, listener.refusal.as_ref()),
            Condition::unless(
                PROGRAMMED,
                conflict
                    .cloned()
                    .or(invalid)
                    .or_else(|| pending(progress))
                    .as_ref(),
            ),
            Condition::unless(RESOLVED, listener.unresolved.as_ref()),
            Condition {
                name: CONFLICTED,
                holds: conflict.is_some(),
                why: conflict.cloned().unwrap_or_else(|| Fault::new("NoConflicts", "")),
            },
        ];
        let before = items(&before["listeners"])
            .iter()
            .find(|one| one["name"] == listener.name);
        let kinds = listener
            .kinds
            .iter()
            .map(|kind| json!({ "group": GATEWAY_API, "kind": kind }));
        json!({
            "name": listener.name,
            "supportedKinds": kinds.collect::<Vec<_>>(),
            "attachedRoutes": listener.routes,
            "conditions": conditions::merged(stamp, before.unwrap_or(&Value::Null), conditions),
        })
    };
    of_owner(served, owner).map(status).collect()
}
