//! Finds the policies that mean something else after an upgrade from the previous release. Pure.

use std::collections::BTreeSet;

use serde_json::Value;
use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::model::app_protocol::{AppProtocol, app_protocol};
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_kubernetes::observe;
use tombolo_traffic::access::Rule;
use tombolo_traffic::{Kind, ObjectName};
use tombolo_traffic_api::kinds::access;
use tombolo_traffic_api::{Object, Policies};

use crate::preflight::{Finding, REFUSED_CALLERS};

/// The name of the check in a report.
pub(crate) const CHECK: &str = "changed-policies";

/// The words of `retries.on` that can match a reset or a timeout.
const WORDS: [&str; 4] = ["Reset", "Timeout", "Unavailable", "DeadlineExceeded"];

/// The statuses with which a sidecar answers a reset or a timeout.
const CODES: [u16; 3] = [502, 503, 504];

/// The warnings for `objects`, as the agent reads them. `unread` has the Services for which [`has_unread_port`] holds.
pub(crate) fn changes(objects: &[Object], unread: &BTreeSet<ServiceKey>) -> Vec<Finding> {
    let all = Vec::from_iter(objects);
    let policies = Policies::for_any_caller(objects);

    let of_object = |object: &Object| match object.name.kind {
        Kind::TrafficPolicy => [
            retries(&object.name, &object.spec),
            lost_rate_limits(object, &policies),
            counted_connections(object, unread),
        ],
        _ => [removed_headers(object, &all), None, None],
    };
    objects.iter().flat_map(of_object).flatten().collect()
}

/// Whether the Service with `spec` has a TCP port that is not declared as HTTP.
pub(crate) fn has_unread_port(spec: &Value) -> bool {
    let mut ports = observe::ports(spec).into_iter();
    ports.any(|port| port.protocol == Protocol::Tcp && app_protocol(&port) != AppProtocol::Http)
}

/// The Services whose calls a TrafficPolicy limits.
pub(crate) fn limited_services(object: &Object) -> impl Iterator<Item = ServiceKey> {
    let targets = object.spec["targetRefs"]
        .as_array()
        .filter(|_| object.spec["rateLimits"].get(0).is_some());
    let is_service =
        |target: &&Value| matches!(target["kind"].as_str(), None | Some("Service" | "ServiceImport"));

    targets
        .into_iter()
        .flatten()
        .filter(is_service)
        .filter_map(|target| {
            ServiceKey::parse(&format!("{}/{}", object.name.namespace, target["name"].as_str()?)).ok()
        })
}

/// A warning if clients could send the headers of an authorizer where it is not asked.
fn removed_headers(object: &Object, all: &[&Object]) -> Option<Finding> {
    let policy = access::policy(object, all)?;
    let matches_all = |rule: &Rule| rule.from.is_empty() && rule.to.is_empty() && rule.when.is_empty();
    if policy.is_trial || policy.reserved_headers.is_empty() || policy.rules.iter().any(matches_all) {
        return None;
    }

    Some(Finding::warn(
        REFUSED_CALLERS,
        format!(
            "{} also removes {} from requests that match none of its rules",
            object.name,
            policy.reserved_headers.join(", ")
        ),
        "if a caller must send such a header itself, take it out of the authorizer's `backendHeaders`",
    ))
}

/// A warning if the rate limits of a TrafficPolicy had no effect, because it is invalid or another one has precedence.
fn lost_rate_limits(object: &Object, policies: &Policies) -> Option<Finding> {
    let name = &object.name;
    let cause = if object.is_reduced_to_rate_limits() {
        "it has a mistake".to_owned()
    } else {
        limited_services(object).find_map(|service| {
            let settings = policies.settings(&service, 0);
            let winner = settings.policy.objects.first().filter(|winner| *winner != name)?;
            Some(format!("{winner} has precedence for {service}"))
        })?
    };

    Some(Finding::warn(
        REFUSED_CALLERS,
        format!("the rate limits of {name} begin to apply, although {cause}"),
        "raise or remove them if callers send more",
    ))
}

/// A warning if the rate limits of a TrafficPolicy begin to count connections.
fn counted_connections(object: &Object, unread: &BTreeSet<ServiceKey>) -> Option<Finding> {
    let services = limited_services(object).filter(|service| unread.contains(service));
    let services: Vec<String> = services.map(|service| service.to_string()).collect();

    (!services.is_empty()).then(|| {
        Finding::warn(
            REFUSED_CALLERS,
            format!(
                "in restarted sidecars, the rate limits of {} count each connection to {} that is not plain HTTP",
                object.name,
                services.join(", ")
            ),
            "raise the limits if callers open more connections, or give such ports a Service of their own",
        )
    })
}

/// A warning if the TrafficPolicy with `spec` has repeated writes after a reset or a timeout, and stops that.
fn retries(name: &ObjectName, spec: &Value) -> Option<Finding> {
    let items = |field: &str| spec["retries"][field].as_array().into_iter().flatten();
    let has_word = items("on").any(|word| WORDS.iter().any(|known| word == known));
    let has_code = items("codes").any(|code| CODES.iter().any(|known| code == known));
    let is_off = spec["retries"]["attempts"] == 0;
    if is_off || !(has_word || has_code) || items("methods").next().is_some() {
        return None;
    }

    Some(Finding::warn(
        CHECK,
        format!("in restarted sidecars, {name} repeats only reads after a reset or a timeout"),
        "if the server detects duplicates, list further methods in `retries.methods` before you restart its callers. Each gRPC call is a POST",
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn object(kind: Kind, name: &str, spec: &Value) -> Object {
        let document = json!({"metadata": {"name": name, "namespace": "shop"}, "spec": spec});
        let (object, findings) = Object::read(kind, document).unwrap();

        match findings.has_problems() {
            true => object.with_problems(findings.all()).unwrap(),
            false => object,
        }
    }

    fn refusals(objects: &[Object]) -> Vec<String> {
        let found = changes(objects, &[ServiceKey::parse("shop/vault").unwrap()].into());
        assert!(found.iter().all(|finding| finding.check == REFUSED_CALLERS));

        found.into_iter().map(|finding| finding.detail).collect()
    }

    #[test]
    fn rate_limits_change_if_they_had_no_effect_or_meet_unread_connections() {
        let limits = json!([{"requests": 5}]);
        let policy = |name: &str, service: &str, mut spec: Value| {
            spec["targetRefs"] = json!([{"kind": "Service", "name": service}]);
            object(Kind::TrafficPolicy, name, &spec)
        };

        let objects = [
            policy("a", "web", json!({"timeouts": {"request": "3s"}})),
            policy("b", "web", json!({"rateLimits": limits})),
            policy("c", "cart", json!({"rateLimits": limits, "retrys": {}})),
            policy("d", "cart", json!({"rateLimits": limits})),
            policy("e", "vault", json!({"rateLimits": limits})),
        ];
        assert_eq!(
            refusals(&objects),
            [
                "the rate limits of TrafficPolicy/shop/b begin to apply, although TrafficPolicy/shop/a has precedence for shop/web",
                "the rate limits of TrafficPolicy/shop/c begin to apply, although it has a mistake",
                "in restarted sidecars, the rate limits of TrafficPolicy/shop/e count each connection to shop/vault that is not plain HTTP",
            ]
        );

        let ports = ["http", "https", ""]
            .map(|name| has_unread_port(&json!({"ports": [{"name": name, "port": 80}]})));
        assert_eq!(ports, [false, true, true]);
    }

    #[test]
    fn an_authorizer_changes_if_some_requests_pass_beside_it() {
        let authorizer = |header: &str| json!({"address": "login:80", "http": {"backendHeaders": [header]}});
        let asking = |name: &str, header: &str, rule: Value| {
            object(
                Kind::AccessPolicy,
                name,
                &json!({"action": "Ask", "authorizer": authorizer(header), "rules": [rule]}),
            )
        };
        let custom = json!({"action": "CUSTOM", "provider": {"name": "login"}, "rules": [{"to": [{"operation": {"paths": ["/a"]}}]}]});

        let objects = [
            asking("some", "X-User", json!({"paths": ["/a"]})),
            asking("all", "X-User", json!({})),
            asking("token", "Authorization", json!({"paths": ["/a"]})),
            object(
                Kind::AccessPolicy,
                "login",
                &json!({"authorizer": authorizer("X-Name")}),
            ),
            object(Kind::AuthorizationPolicy, "custom", &custom),
        ];
        assert_eq!(
            refusals(&objects),
            [
                "AccessPolicy/shop/some also removes x-user from requests that match none of its rules",
                "AuthorizationPolicy/shop/custom also removes x-name from requests that match none of its rules",
            ]
        );
    }

    #[test]
    fn a_policy_changes_if_it_retries_resets_or_timeouts_and_lists_no_method() {
        for (retries, changes) in [
            (json!({"on": ["Reset"]}), true),
            (json!({"on": ["Unavailable"]}), true),
            (json!({"codes": [500, 504]}), true),
            (json!({"on": ["Reset"], "methods": ["POST"]}), false),
            (json!({"codes": [500], "on": ["ResourceExhausted"]}), false),
            (json!({"attempts": 2}), false),
            (json!({"attempts": 0, "on": ["Reset"]}), false),
            (Value::Null, false),
        ] {
            let document = json!({
                "metadata": {"name": "orders", "namespace": "shop"},
                "spec": {"targetRefs": [{"kind": "Service", "name": "orders"}], "retries": retries},
            });
            let (object, _) = Object::read(Kind::TrafficPolicy, document).unwrap();
            assert_eq!(
                super::retries(&object.name, &object.spec).is_some(),
                changes,
                "{retries}"
            );
        }
    }
}
