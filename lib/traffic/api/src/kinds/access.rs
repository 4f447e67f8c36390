//! The access rules of objects, also of those with a problem.
//!
//! Most other kinds have no effect while they have a problem. Without an access rule, more would be allowed than its author wants, so:
//!
//! - A rule with a problem cannot be evaluated. It allows nothing; if it denies, it denies everything.
//! - If another part has a problem, the object denies every call to the workloads that it may mean.

use std::collections::BTreeSet;

use tombolo_traffic::access::{Action, Authorizer, Policy, Rule};
use tombolo_traffic::mtls::{Covers, EdgeTarget};
use tombolo_traffic::name::ROOT_NAMESPACE;
use tombolo_traffic::{Kind, ObjectName};

use super::access_fields::{everything, is_trial};
use super::{access_policy, authorization_policy, lenient};
use crate::finding::{Findings, Severity, is_of};
use crate::object::Object;
use crate::schema;

/// Fields whose problems leave no doubt about the workloads that an object means.
const NOT_OF_SCOPE: [&str; 4] = ["spec.action", "spec.provider", "spec.rules", "spec.mtls"];

/// Clients send their own credentials in these headers, so no authorizer reserves them.
const CREDENTIALS: [&str; 2] = ["authorization", "cookie"];

/// The access rules of `object`, which is one of `all`. None if it has none.
pub fn policy(object: &Object, all: &[&Object]) -> Option<Policy> {
    let mut policy = rules(object)?;
    if policy.action == Action::Ask {
        policy.authorizer = authorizer(object, all);
        policy.reserved_headers = defining(object, all).map(reserved_headers).unwrap_or_default();
    }
    Some(policy)
}

/// The authorizer that `object` asks.
pub fn authorizer(object: &Object, all: &[&Object]) -> Option<Authorizer> {
    let defining = defining(object, all)?;
    let mut findings = Findings::default();
    let found = access_policy::authorizer(defining, &mut findings);
    let problems = problems(defining, &findings);
    found.filter(|_| {
        !problems
            .iter()
            .any(|problem| problem.starts_with("spec.authorizer"))
    })
}

/// The object that defines the authorizer of `object`. An AuthorizationPolicy names an AccessPolicy of its own namespace, or of the whole mesh.
fn defining<'o>(object: &'o Object, all: &[&'o Object]) -> Option<&'o Object> {
    if object.name.kind != Kind::AuthorizationPolicy {
        return Some(object);
    }

    let name = object.spec.pointer("/provider/name")?.as_str()?;
    let named = |namespace: &str| {
        all.iter().copied().find(|other| {
            let own = &other.name;
            (own.kind, own.namespace.as_str(), &*own.name) == (Kind::AccessPolicy, namespace, name)
                && other.spec.get("authorizer").is_some()
        })
    };
    named(object.name.namespace.as_str()).or_else(|| named(ROOT_NAMESPACE))
}

/// The `backendHeaders` that clients must not send. They count even if the authorizer has a problem.
fn reserved_headers(defining: &Object) -> Vec<String> {
    let http = lenient::field(&defining.spec["authorizer"], "http");
    let names = lenient::texts(lenient::field(http, "backendHeaders")).map(str::to_ascii_lowercase);

    names
        .filter(|name| !CREDENTIALS.contains(&name.as_str()))
        .collect()
}

fn rules(object: &Object) -> Option<Policy> {
    let translate = match object.name.kind {
        Kind::AccessPolicy => access_policy::access,
        Kind::AuthorizationPolicy => authorization_policy::access,
        _ => return None,
    };
    let mut findings = Findings::default();
    let policy = translate(object, &mut findings);
    let mut problems = problems(object, &findings);
    // These parts deny calls by themselves if they have a problem.
    problems.retain(|problem| {
        !["spec.tokens", "spec.authorizer", "spec.egress"]
            .iter()
            .any(|field| is_of(problem, field))
    });
    let rules: Option<Vec<usize>> = problems.iter().map(|problem| rule_of(problem)).collect();
    match (policy, rules) {
        (policy, Some(rules)) if rules.is_empty() => policy,
        (Some(mut policy), Some(rules)) => {
            for rule in rules {
                match policy.rules.get_mut(rule) {
                    Some(known) => *known = Rule::unreadable(),
                    None => policy.rules.push(Rule::unreadable()),
                }
            }
            Some(policy)
        }
        (policy, _) => {
            let is_clear = |problem: &String| NOT_OF_SCOPE.iter().any(|field| is_of(problem, field));
            let covers = policy.map(|policy| policy.covers);
            let covers = covers.filter(|_| problems.iter().all(is_clear));
            Some(Policy {
                object: object.name.clone(),
                covers: covers.unwrap_or_else(|| possibly_meant(object, &problems)),
                action: Action::Deny,
                rules: vec![Rule::unreadable()],
                authorizer: None,
                reserved_headers: Vec::new(),
                is_trial: is_trial(object),
            })
        }
    }
}

/// The fields with problems: those in `findings`, those that do not fit the schema, and those that the agent has noted.
pub(super) fn problems(object: &Object, findings: &Findings) -> BTreeSet<String> {
    let mut wrong = Findings::default();
    schema::check(&object.spec, super::fields(object.name.kind), "spec", &mut wrong);
    let found = findings.all().iter().chain(wrong.all());
    let found = found.filter(|finding| finding.severity == Severity::Problem);
    let noted = object.problems.iter().flatten().cloned();
    found.map(|finding| finding.path.clone()).chain(noted).collect()
}

/// The workloads that an object with these problems may mean.
pub(super) fn possibly_meant(object: &Object, problems: &BTreeSet<String>) -> Vec<Covers> {
    let namespace = &object.name.namespace;
    match object.name.kind {
        Kind::AccessPolicy => {
            let is_clear = !problems.iter().any(|problem| is_of(problem, "spec.targetRefs"));
            let edge = Covers::Edge(EdgeTarget::Namespace(namespace.clone()));
            match is_clear && object.spec.get("targetRefs").is_some() {
                true => access_policy::covers(object, &mut Findings::default()),
                false if object.is_for_edge() => vec![edge],
                false => vec![access_policy::everything(namespace), edge],
            }
        }
        _ => named_entries(object).chain([everything(namespace)]).collect(),
    }
}

/// The ServiceEntries among the targets of one of Istio's kinds. Their egress gateway can be in another namespace.
fn named_entries(object: &Object) -> impl Iterator<Item = Covers> {
    let lists = ["targetRefs", "targetRef"].map(|name| lenient::items(lenient::field(&object.spec, name)));

    lists.into_iter().flatten().filter_map(|target| {
        lenient::text(target, "kind").filter(|kind| lenient::resembles(kind, Kind::ServiceEntry.as_str()))?;
        Some(Covers::Edge(EdgeTarget::Route(ObjectName {
            kind: Kind::ServiceEntry,
            namespace: object.name.namespace.clone(),
            name: lenient::text(target, "name")?.into(),
        })))
    })
}

/// The position of the rule that a problem concerns.
fn rule_of(problem: &str) -> Option<usize> {
    let rest = problem.strip_prefix("spec.rules[")?;
    rest.split_once(']')?.0.parse().ok()
}
