//! The status of traffic policies: that of routes as Gateway API defines it, and conditions of Tombolo's own kinds. Objects of Istio
//! that can refuse calls because of a problem have a condition while it lasts. Pure.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tombolo_clusterset::{ServiceKey, shortened_list};
use tombolo_traffic::Kind;
use tombolo_traffic_api::{Defect, Finding};
use tombolo_traffic_tools::review::parent_path;

use super::policy_state::{PolicyState, is_route};
use crate::conditions::{Stamp, Statement, status_of};

/// Names Tombolo in the status of routes.
pub const CONTROLLER: &str = "tombolo.io/mesh";

/// Most entries in `status.parents` (Gateway API).
const PARENTS_MAX: usize = 32;

/// Most pods that a message names.
const PODS_NAMED: usize = 5;

/// The condition that says whether a policy applies, and what has no effect.
pub const ACCEPTED: &str = "Accepted";
const ENFORCED: &str = "Enforced";
/// The condition that a restriction has while pods do not enforce it.
pub const UNPROTECTED: &str = "Unprotected";
/// The condition that says whether its backends and targets exist.
pub const RESOLVED_REFS: &str = "ResolvedRefs";

/// The reason of [`ACCEPTED`] for an invalid policy.
pub const INVALID: &str = "UnsupportedValue";

/// What is known about a policy.
#[derive(Debug, Clone, Copy)]
pub struct Review<'a> {
    /// Why the policy does not apply.
    pub problem: Option<&'a str>,
    /// What has no effect although the policy applies.
    pub warnings: &'a [String],
    /// What is wrong between the policy and others.
    pub findings: &'a [Finding],
    /// A Gateway in `targetRefs` that the edge does not serve.
    pub missing_gateway: Option<&'a str>,
    /// A route in `targetRefs` that does not exist.
    pub missing_route: Option<&'a (Kind, String)>,
    /// A sentence about a port that a backend does not have.
    pub missing_port: Option<&'a str>,
    /// None if the policy protects no pods.
    pub enforcement: Option<&'a Enforcement>,
}

/// The pods that an access policy selects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Enforcement {
    /// All of them.
    pub selected: usize,
    /// Those with a sidecar.
    pub with_sidecar: usize,
    /// Those whose sidecar runs and has not confirmed the policy, as `NAMESPACE/NAME`.
    pub unconfirmed: Vec<String>,
    /// Whether the policy restricts calls, and a pod that has not opted out does not enforce it.
    pub has_unprotected_pods: bool,
}

/// Whether a condition holds, its reason and its message.
type Verdict = (bool, &'static str, String);

impl PolicyState {
    /// Whether it has the condition [`UNPROTECTED`].
    #[must_use]
    pub fn has_unprotected_pods(&self) -> bool {
        let mut conditions = self.status["conditions"].as_array().into_iter().flatten();
        conditions.any(|condition| condition["type"] == UNPROTECTED)
    }

    /// The status that the policy should have. None if it has it. `exists` tells whether there is a service with a port of this
    /// number and name.
    #[must_use]
    pub fn next_status(
        &self,
        kind: Kind,
        review: Review<'_>,
        exists: impl Fn(&ServiceKey, Option<u16>, Option<&str>) -> bool,
        now: jiff::Timestamp,
    ) -> Option<Value> {
        let (field, next) = if is_route(kind) {
            ("parents", self.parents(review, exists, now))
        } else if kind.has_substitute() {
            let verdicts = review.problem.map(|_| (ACCEPTED, accepted(review)));
            (
                "conditions",
                self.conditions(&self.status["conditions"], verdicts.into_iter().collect(), now),
            )
        } else {
            let unprotected = review
                .enforcement
                .filter(|pods| pods.has_unprotected_pods)
                .map(|pods| {
                    let (_, reason, message) = enforced(pods);
                    (UNPROTECTED, (true, reason, message))
                });
            let enforced = review.enforcement.map(|pods| (ENFORCED, enforced(pods)));
            let missing = self
                .missing_target(review, &exists)
                .map(|verdict| (RESOLVED_REFS, verdict));
            let verdicts = [(ACCEPTED, self.accepted_unless_overruled(review))]
                .into_iter()
                .chain(enforced)
                .chain(unprotected)
                .chain(missing);
            let conditions = self.conditions(&self.status["conditions"], verdicts.collect(), now);
            ("conditions", conditions)
        };
        let before = self.status[field].as_array().map_or(&[][..], Vec::as_slice);
        (before != next).then(|| json!({field: next}))
    }

    /// The entries of all controllers. Those of others stay as they are.
    fn parents(
        &self,
        review: Review<'_>,
        exists: impl Fn(&ServiceKey, Option<u16>, Option<&str>) -> bool,
        now: jiff::Timestamp,
    ) -> Vec<Value> {
        let before = self.status["parents"].as_array().cloned().unwrap_or_default();
        let is_own = |entry: &Value| entry["controllerName"] == CONTROLLER;
        let resolved = self.resolved_refs(review, &exists);
        let mut wanted = Vec::new();
        for (position, parent) in self.parents.iter().enumerate() {
            let Some((service, port)) = &parent.target else {
                continue;
            };
            let name = parent.written["sectionName"].as_str();
            let lost = review
                .findings
                .iter()
                .find(|finding| finding.path == parent_path(position));
            let accepted = match (exists(service, *port, name), lost) {
                (true, None) => accepted(review),
                (true, Some(lost)) => (false, "Conflicted", format!("the route {}", lost.text)),
                (false, _) => {
                    let port = port.map(|port| format!(" with port {port}")).unwrap_or_default();
                    let name = name
                        .map(|name| format!(" with the port name {name}"))
                        .unwrap_or_default();
                    (
                        false,
                        "NoMatchingParent",
                        format!("there is no service {service}{port}{name}"),
                    )
                }
            };
            let known = before
                .iter()
                .find(|entry| is_own(entry) && entry["parentRef"] == parent.written);
            let conditions = known.map_or(&Value::Null, |entry| &entry["conditions"]);
            let verdicts = vec![(ACCEPTED, accepted), (RESOLVED_REFS, resolved.clone())];
            wanted.push(json!({
                "parentRef": parent.written,
                "controllerName": CONTROLLER,
                "conditions": self.conditions(conditions, verdicts, now),
            }));
        }
        let mut parents = Vec::new();
        for entry in before {
            if !is_own(&entry) {
                parents.push(entry);
            } else if let Some(at) = wanted
                .iter()
                .position(|own| own["parentRef"] == entry["parentRef"])
            {
                parents.push(wanted.remove(at));
            }
        }
        parents.extend(wanted);
        parents.truncate(PARENTS_MAX);
        parents
    }

    fn resolved_refs(
        &self,
        review: Review<'_>,
        exists: &impl Fn(&ServiceKey, Option<u16>, Option<&str>) -> bool,
    ) -> Verdict {
        for backend in &self.backends {
            match &backend.target {
                None => {
                    let kind = backend.written["kind"].as_str().unwrap_or_default();
                    let message = format!("a backend is a {kind}; use a Service or a ServiceImport");
                    return (false, "InvalidKind", message);
                }
                Some((service, _)) if !exists(service, None, None) => {
                    return (false, "BackendNotFound", format!("there is no service {service}"));
                }
                Some(_) => {}
            }
        }

        if let Some(missing) = review.missing_port {
            return (false, "BackendNotFound", missing.to_owned());
        }

        match review.findings.iter().find(|finding| is_about_backend(finding)) {
            Some(finding) => (false, "BackendNotFound", format!("the route {}", finding.text)),
            None => (true, RESOLVED_REFS, String::new()),
        }
    }

    /// A policy that has lost only some of its services stays accepted, and its message names them.
    fn accepted_unless_overruled(&self, review: Review<'_>) -> Verdict {
        let lost = review
            .findings
            .iter()
            .filter(|finding| finding.defect == Defect::Overruled);
        let services = BTreeSet::from_iter(&self.targets).len();

        match accepted(review) {
            (true, _, message) if lost.count() >= services.max(1) => (
                false,
                "Conflicted",
                format!("{message}; move its settings into that object"),
            ),
            verdict => verdict,
        }
    }

    /// The policy stays accepted, because it must be able to come before its target.
    fn missing_target(
        &self,
        review: Review<'_>,
        exists: &impl Fn(&ServiceKey, Option<u16>, Option<&str>) -> bool,
    ) -> Option<Verdict> {
        if let Some(name) = review.missing_gateway {
            let message = format!("there is no Gateway {name} that Tombolo serves in this namespace");
            return Some((false, "TargetNotFound", message));
        }
        if let Some((kind, name)) = review.missing_route {
            let message = format!("there is no {} {name} in this namespace", kind.as_str());
            return Some((false, "TargetNotFound", message));
        }

        let missing = self.targets.iter().find(|service| !exists(service, None, None))?;
        Some((false, "TargetNotFound", format!("there is no service {missing}")))
    }

    /// `verdicts` as conditions, after those of others. A condition with an unchanged status keeps its time.
    fn conditions(&self, before: &Value, verdicts: Vec<(&str, Verdict)>, now: jiff::Timestamp) -> Vec<Value> {
        let stamp = Stamp {
            generation: self.generation,
            now,
        };
        let own = verdicts.iter().map(|(name, (holds, reason, message))| Statement {
            name,
            status: status_of(*holds),
            reason,
            message,
        });
        stamp.merge(before, &[ACCEPTED, ENFORCED, UNPROTECTED, RESOLVED_REFS], own)
    }
}

fn accepted(review: Review<'_>) -> Verdict {
    match review.problem {
        Some(problem) => (false, INVALID, problem.to_owned()),
        None => {
            let between = review
                .findings
                .iter()
                .filter(|finding| !is_about_backend(finding));
            let between = between.map(Finding::sentence);
            let all: Vec<String> = review.warnings.iter().cloned().chain(between).collect();
            (true, ACCEPTED, all.join("; "))
        }
    }
}

/// Such a finding belongs to the condition `ResolvedRefs`.
fn is_about_backend(finding: &Finding) -> bool {
    finding.defect == Defect::MissingSubset
}

fn enforced(pods: &Enforcement) -> Verdict {
    let selected = pods.selected;
    let enforcing = pods.with_sidecar - pods.unconfirmed.len();
    let count = format!("{enforcing} of {selected} selected pods enforce the policy");
    match selected {
        0 => (false, "NoPods", "the policy selects no pod".to_owned()),
        _ if enforcing == selected => (true, ENFORCED, count),
        _ if !pods.unconfirmed.is_empty() => {
            let names = shortened_list(&pods.unconfirmed, PODS_NAMED);
            let message = format!(
                "{count}; it is not confirmed by {names}; `tombolo get meshed` shows sidecars that lag or are outdated"
            );
            (false, "NotConfirmed", message)
        }
        _ => {
            let others = "the others have no sidecar, so only calls to them through a gateway are checked";
            (false, "PodsWithoutSidecar", format!("{count}; {others}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

    use super::*;

    const OK: Review<'_> = Review {
        problem: None,
        warnings: &[],
        findings: &[],
        missing_gateway: None,
        missing_route: None,
        missing_port: None,
        enforcement: None,
    };

    fn route(parents: &Value, backends: &Value, status: &Value) -> PolicyState {
        let metadata = ObjectMeta {
            namespace: Some("shop".into()),
            generation: Some(3),
            ..ObjectMeta::default()
        };
        let data =
            json!({"spec": {"parentRefs": parents, "rules": [{"backendRefs": backends}]}, "status": status});
        PolicyState::read(Kind::HttpRoute, &metadata, &data).unwrap()
    }

    #[test]
    fn an_object_of_istio_has_a_condition_only_while_it_has_a_problem() {
        let next = |status: &Value, problem| {
            let data = json!({ "spec": {}, "status": status });
            let state = PolicyState::read(Kind::DestinationRule, &ObjectMeta::default(), &data).unwrap();
            let review = Review { problem, ..OK };
            state.next_status(
                Kind::DestinationRule,
                review,
                |_, _, _| true,
                jiff::Timestamp::UNIX_EPOCH,
            )
        };
        let of_istio = json!({ "conditions": [{ "type": "Reconciled", "status": "True" }] });
        assert_eq!(next(&Value::Null, None), None);
        assert_eq!(next(&of_istio, None), None);

        let refused = next(&of_istio, Some("a mistake")).unwrap();
        let condition = &refused["conditions"][1];
        assert_eq!(
            [&condition["type"], &condition["status"], &condition["message"]],
            ["Accepted", "False", "a mistake"]
        );
        assert_eq!(next(&refused, Some("a mistake")), None);
        assert_eq!(next(&refused, None), Some(of_istio));
    }

    fn service(name: &str) -> Value {
        json!({"group": "", "kind": "Service", "name": name, "port": 80})
    }

    fn next(route: &PolicyState, review: Review<'_>, second: i64) -> Option<Value> {
        let exists = |service: &ServiceKey, port: Option<u16>, name: Option<&str>| {
            service.to_string() == "shop/web"
                && port.is_none_or(|port| port == 80)
                && name.is_none_or(|name| name == "http")
        };
        let now = jiff::Timestamp::from_second(second).unwrap();
        route.next_status(Kind::HttpRoute, review, exists, now)
    }

    /// "STATUS REASON" of each condition of Tombolo.
    fn reasons(status: &Value) -> Vec<String> {
        let own = status["parents"].as_array().unwrap().iter();
        let own = own.filter(|entry| entry["controllerName"] == CONTROLLER);
        let conditions = own.flat_map(|entry| entry["conditions"].as_array().unwrap());
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        conditions
            .map(|condition| format!("{} {}", text(&condition["status"]), text(&condition["reason"])))
            .collect()
    }

    #[test]
    fn reasons_are_those_of_gateway_api() {
        let web = json!([service("web")]);
        let gone = json!([service("gone")]);
        let other_port = json!([{"group": "", "kind": "Service", "name": "web", "port": 81}]);
        let bucket = json!([{"group": "example.com", "kind": "Bucket", "name": "a"}]);
        let refused = Review {
            problem: Some("spec.rules is wrong"),
            warnings: &[],
            findings: &[],
            missing_gateway: None,
            missing_route: None,
            missing_port: None,
            enforcement: None,
        };
        let named =
            |name: &str| json!([{"group": "", "kind": "Service", "name": "web", "sectionName": name}]);
        let http = named("http");
        let other_name = named("grpc");
        let lost = [Finding::new(
            tombolo_traffic_api::Severity::Warning,
            parent_path(0),
            "has no effect".to_owned(),
        )];
        let conflicted = Review {
            findings: &lost,
            ..OK
        };
        let subset = [Finding {
            defect: Defect::MissingSubset,
            ..Finding::new(tombolo_traffic_api::Severity::Warning, "", "names no subset")
        }];
        let without_subset = Review {
            findings: &subset,
            ..OK
        };
        let table = [
            (
                &web,
                &web,
                without_subset,
                ["True Accepted", "False BackendNotFound"],
            ),
            (&http, &web, OK, ["True Accepted", "True ResolvedRefs"]),
            (
                &other_name,
                &web,
                OK,
                ["False NoMatchingParent", "True ResolvedRefs"],
            ),
            (&web, &web, conflicted, ["False Conflicted", "True ResolvedRefs"]),
            (&web, &web, OK, ["True Accepted", "True ResolvedRefs"]),
            (&web, &gone, OK, ["True Accepted", "False BackendNotFound"]),
            (
                &web,
                &bucket,
                refused,
                ["False UnsupportedValue", "False InvalidKind"],
            ),
            (&gone, &web, OK, ["False NoMatchingParent", "True ResolvedRefs"]),
            (
                &other_port,
                &web,
                OK,
                ["False NoMatchingParent", "True ResolvedRefs"],
            ),
        ];
        for (parents, backends, review, expected) in table {
            let status = next(&route(parents, backends, &Value::Null), review, 1).unwrap();
            assert_eq!(reasons(&status), expected, "{parents} {backends}");
            assert_eq!(status["parents"][0]["conditions"][0]["observedGeneration"], 3);
        }
        let gateway = json!([{"group": "gateway.networking.k8s.io", "kind": "Gateway", "name": "a"}]);
        assert_eq!(
            next(&route(&gateway, &web, &Value::Null), OK, 1),
            None,
            "a Gateway has its own controller"
        );
    }

    #[test]
    fn entries_and_conditions_of_others_stay() {
        let web = json!([service("web")]);
        let first = next(&route(&web, &web, &Value::Null), OK, 1).unwrap();
        assert_eq!(next(&route(&web, &web, &first), OK, 2), None, "it is up to date");

        let foreign = json!({"parentRef": {"name": "a"}, "controllerName": "example.com/gateway", "conditions": [{"type": ACCEPTED}]});
        let extra = json!({"type": "example.com/Checked", "status": "True"});
        let mut status = first.clone();
        status["parents"].as_array_mut().unwrap().push(foreign.clone());
        status["parents"][0]["conditions"]
            .as_array_mut()
            .unwrap()
            .insert(0, extra.clone());
        let warnings = ["a part has no effect".to_owned()];
        let review = Review {
            problem: None,
            warnings: &warnings,
            findings: &[],
            missing_gateway: None,
            missing_route: None,
            missing_port: None,
            enforcement: None,
        };
        let second = next(&route(&web, &web, &status), review, 2).unwrap();
        assert_eq!(
            (&second["parents"][1], &second["parents"][0]["conditions"][0]),
            (&foreign, &extra)
        );
        let accepted = &second["parents"][0]["conditions"][1];
        assert_eq!(accepted["message"], "a part has no effect");
        let time = "lastTransitionTime";
        assert_eq!(accepted[time], first["parents"][0]["conditions"][0][time]);

        // The route leaves the service.
        let without = next(&route(&json!([]), &web, &second), OK, 3).unwrap();
        assert_eq!(without, json!({"parents": [foreign]}));
    }

    #[test]
    fn a_policy_has_a_condition_while_its_service_is_missing() {
        let metadata = ObjectMeta {
            namespace: Some("shop".into()),
            ..ObjectMeta::default()
        };
        let next = |target: &Value, status: &Value, exists: bool| {
            let data = json!({"spec": {"targetRefs": [target]}, "status": status});
            let state = PolicyState::read(Kind::TrafficPolicy, &metadata, &data).unwrap();
            let now = jiff::Timestamp::UNIX_EPOCH;
            state
                .next_status(Kind::TrafficPolicy, OK, |_, _, _| exists, now)
                .unwrap()
        };
        let service = json!({"kind": "ServiceImport", "name": "web"});

        let missing = next(&service, &Value::Null, false);
        assert_eq!(missing["conditions"][0]["status"], "True");
        assert_eq!(
            missing["conditions"][1]["message"],
            "there is no service shop/web"
        );

        let only_accepted = json!({"conditions": [missing["conditions"][0]]});
        assert_eq!(next(&service, &missing, true), only_accepted);
        let gateway = json!({"kind": "Gateway", "name": "web"});
        assert_eq!(next(&gateway, &Value::Null, false), only_accepted);
    }

    #[test]
    fn own_kinds_have_conditions() {
        let metadata = ObjectMeta::default();
        let read = |status: &Value| {
            PolicyState::read(Kind::TrafficPolicy, &metadata, &json!({"status": status})).unwrap()
        };
        let now = jiff::Timestamp::UNIX_EPOCH;
        let refused = Review {
            problem: Some("spec.retry is not a field here"),
            warnings: &[],
            findings: &[],
            missing_gateway: None,
            missing_route: None,
            missing_port: None,
            enforcement: None,
        };
        let next = |state: &PolicyState| state.next_status(Kind::TrafficPolicy, refused, |_, _, _| true, now);
        let status = next(&read(&Value::Null)).unwrap();
        assert_eq!(status["conditions"][0]["reason"], "UnsupportedValue");
        assert_eq!(next(&read(&status)), None);
        assert_eq!(PolicyState::read(Kind::Sidecar, &metadata, &json!({})), None);
    }
}
