//! Finds what is wrong between objects: conflicts, contradicting modes, and names of subsets, authorizers and accounts that cannot match.

mod egress;
mod outside;

use std::collections::{BTreeMap, BTreeSet};

use tombolo_clusterset::{Namespace, shortened_list};
use tombolo_traffic::model::Action;
use tombolo_traffic::{Kind, ObjectName};
use tombolo_traffic_api::kinds::access::authorizer;
use tombolo_traffic_api::{Defect, Finding, Object, Policies, Severity};
use tombolo_trust::ServiceAccount;

/// Most names that one finding lists.
const NAMED_MAX: usize = 5;

/// The findings about `objects` as a whole, each with its object.
#[must_use]
pub fn review<'a>(objects: impl IntoIterator<Item = &'a Object> + Clone) -> Vec<(ObjectName, Finding)> {
    let all = Policies::for_any_caller(objects.clone());
    let contested = all.contested_namespaces();
    // Other routes look the same to all callers, so they are reviewed once, with their own namespace.
    let is_for_all = |object: &Object| {
        !matches!(object.name.kind, Kind::HttpRoute | Kind::GrpcRoute)
            || contested
                .as_ref()
                .is_none_or(|contested| contested.contains(&object.name.namespace))
    };
    let mut for_all = Vec::new();
    let mut namespaces = BTreeMap::<&Namespace, Vec<&Object>>::new();
    for object in objects.clone() {
        let own = namespaces.entry(&object.name.namespace).or_default();
        if is_for_all(object) { &mut for_all } else { own }.push(object);
    }
    let mut conflicts = BTreeSet::new();
    let mut lost = Vec::new();
    let mut findings = Vec::new();
    for (namespace, own) in namespaces {
        let policies = Policies::new(for_all.iter().copied().chain(own), namespace.clone());
        conflicts.extend(policies.conflicts());
        lost.extend(policies.lost_parents());
        findings.extend(policies.overruled_modes().map(|(loser, winner)| {
            let text =
                format!("sets another mTLS mode for the same pods as {winner}, which takes precedence");
            (loser.clone(), warning(text))
        }));
        missing_subsets(&policies, &mut findings);
        let overruled = policies.overruled_telemetry().into_iter();
        findings.extend(overruled.map(|(object, text)| (object, warning(text))));
        findings.extend(policies.without_collector().map(|object| {
            let text = "traces no request, because no TelemetryPolicy names a collector";
            (object.clone(), warning(text.to_owned()))
        }));
        let undescribed = policies.undescribed();
        // An entry need not be exported to the namespace of the rules that accompany it.
        let is_of_own_entry = |host: &str| {
            let mut entries = for_all
                .iter()
                .filter(|one| one.name.kind == Kind::ServiceEntry && one.name.namespace == *namespace);
            entries.any(|entry| egress::has_host(entry, host))
        };
        let own =
            undescribed.filter(|(object, host)| object.namespace == *namespace && !is_of_own_entry(host));
        findings.extend(own.map(|(object, host)| {
            let text = format!("names the host {host}, but no ServiceEntry describes it");
            (object.clone(), warning(text))
        }));
    }
    let objects: Vec<&Object> = objects.into_iter().collect();
    missing_authorizers(&objects, &mut findings);
    invalid_accounts(&objects, &mut findings);
    findings.extend(egress::review(&objects));
    findings.extend(outside::unused_fields(&objects));
    for (position, conflict) in lost {
        conflicts.remove(&conflict);
        let finding = Finding {
            path: parent_path(position),
            ..warning(conflict.sentence())
        };
        findings.push((conflict.loser, finding));
    }
    let conflicts = conflicts.into_iter().map(|conflict| {
        let mut finding = warning(conflict.sentence());
        if !conflict.keeps_rate_limits {
            finding.defect = Defect::Overruled;
        }
        (conflict.loser, finding)
    });
    findings.extend(conflicts);
    findings.sort_by(|(a, one), (b, other)| (a, &one.text).cmp(&(b, &other.text)));
    findings.dedup();
    findings
}

/// The path of the finding that a route has lost its parent at `position` to another route.
#[must_use]
pub fn parent_path(position: usize) -> String {
    format!("spec.parentRefs[{position}]")
}

fn warning(text: String) -> Finding {
    Finding::new(Severity::Warning, "", text)
}

fn missing_authorizers(objects: &[&Object], findings: &mut Vec<(ObjectName, Finding)>) {
    for object in objects {
        let Some(name) = object
            .spec
            .pointer("/provider/name")
            .and_then(|name| name.as_str())
        else {
            continue;
        };
        if authorizer(object, objects).is_none() {
            let text = format!(
                "names the provider '{name}', which is not defined, so calls that match a rule are denied; create an AccessPolicy \
                 of this name with an `authorizer`, here or in tombolo-system"
            );
            findings.push((object.name.clone(), warning(text)));
        }
    }
}

/// The callers of AccessPolicies whose `serviceAccount` no pod can have, such as `batch-*`.
fn invalid_accounts(objects: &[&Object], findings: &mut Vec<(ObjectName, Finding)>) {
    for policy in objects.iter().filter(|one| one.name.kind == Kind::AccessPolicy) {
        let rules = policy.spec["rules"].as_array().into_iter().flatten();
        let callers = rules.flat_map(|rule| rule["from"].as_array().into_iter().flatten());
        let accounts = callers.filter_map(|caller| caller["serviceAccount"].as_str());

        for error in accounts.filter_map(|name| ServiceAccount::parse(name).err()) {
            let text = format!(
                "has a caller that matches nobody: {error}; name each account, or only the namespace"
            );
            findings.push((policy.name.clone(), warning(text)));
        }
    }
}

fn missing_subsets(policies: &Policies, findings: &mut Vec<(ObjectName, Finding)>) {
    for rule in policies.visible_rules() {
        let Action::Forward(backends) = &rule.action else {
            continue;
        };
        for backend in backends {
            let Some(subset) = &backend.subset else {
                continue;
            };
            let known = policies
                .settings(&backend.service, backend.port.unwrap_or(0))
                .subsets;
            if known.contains_key(subset) || policies.has_subset_for_some_pods(&backend.service, subset) {
                continue;
            }
            let names: Vec<_> = known.keys().collect();
            let instead = match names.as_slice() {
                [] => "define it in a TrafficPolicy or DestinationRule".to_owned(),
                names => format!("known subsets: {}", shortened_list(names, NAMED_MAX)),
            };
            let text = format!(
                "sends requests to the subset '{subset}' of {}, which is not defined; {instead}",
                backend.service
            );
            let finding = Finding {
                defect: Defect::MissingSubset,
                ..warning(text)
            };
            findings.push((rule.object.clone(), finding));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use tombolo_traffic::Kind;

    use super::*;

    fn object(kind: Kind, name: &str, spec: Value) -> Object {
        let document = json!({ "metadata": { "name": name, "namespace": "shop" }, "spec": spec });
        Object::read(kind, document).unwrap().0
    }

    #[test]
    fn conflicts_and_missing_subsets_are_found() {
        let rule = |host: &str| json!({ "host": host, "subsets": [{ "name": "v1" }], "trafficPolicy": { "loadBalancer": { "simple": "RANDOM" } } });
        let service = |subset: &str| json!({ "hosts": ["a"], "http": [{ "route": [{ "destination": { "host": "a", "subset": subset } }] }] });
        let objects = [
            object(Kind::DestinationRule, "one", rule("a")),
            object(Kind::DestinationRule, "two", rule("a.shop.svc.cluster.local")),
            object(Kind::VirtualService, "first", service("v1")),
            object(Kind::VirtualService, "second", service("v2")),
        ];
        let found: Vec<String> = review(&objects)
            .iter()
            .map(|(object, finding)| format!("{object} {}", finding.sentence()))
            .collect();
        assert_eq!(
            found,
            [
                "VirtualService/shop/second has no effect on calls to shop/a, because VirtualService/shop/first counts instead",
                "VirtualService/shop/second sends requests to the subset 'v2' of shop/a, which is not defined; known subsets: v1",
                "DestinationRule/shop/two has no effect on calls to shop/a, because DestinationRule/shop/one counts instead",
            ]
        );
    }
}
