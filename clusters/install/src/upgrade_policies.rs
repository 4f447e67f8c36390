//! The policies of a cluster that mean something else after an upgrade. Pure.

use serde_json::Value;
use tombolo_traffic::Kind;
use tombolo_traffic_api::Object;
use tombolo_traffic_tools::review::{ChangedWay, WayChange, changed_ways};

use crate::preflight::Finding;
use crate::versions::Release;

/// The first release in which an object with a problem gets a substitute, and in which claims need not be texts.
const SINCE: Release = Release::new(0, 4, 0);

/// The kinds whose objects can change their meaning in an upgrade from the release `from`.
pub(crate) fn kinds(from: Release, istio_kinds: bool) -> impl Iterator<Item = Kind> {
    let changes = move |kind: &Kind| *kind == Kind::AccessPolicy || istio_kinds && kind.has_substitute();
    Kind::ALL
        .into_iter()
        .filter(move |kind| from < SINCE && changes(kind))
}

/// A warning if `object` changes its meaning. `problem` is what the agent says against it.
pub(crate) fn change(object: &Object, problem: Option<&str>) -> Option<Finding> {
    if object.name.kind == Kind::AccessPolicy {
        return wider_rules(object);
    }

    let problem = problem.filter(|_| object.is_substitute())?;
    Some(Finding::warn(
        "refuses-calls",
        format!(
            "{} has a problem, and restarted sidecars no longer ignore it: {problem}",
            object.name
        ),
        "correct the object; to keep the old behaviour, delete it",
    ))
}

/// A warning for each port of a ServiceEntry among `objects` whose calls go another way.
pub(crate) fn moved_calls(objects: &[Object]) -> Vec<Finding> {
    let warning = |ChangedWay { entry, port, change }| match change {
        WayChange::Tls(rule) => Finding::warn(
            "begins-tls",
            format!(
                "restarted sidecars begin TLS at port {port} of {entry}, as {rule} asks; STARTTLS, PostgreSQL's own TLS and SSH fail there"
            ),
            format!(
                "to keep the old behaviour, give port {port} `tls: {{mode: DISABLE}}` in `portLevelSettings` of the rule"
            ),
        ),
        WayChange::Servers => Finding::warn(
            "moves-calls",
            format!(
                "restarted sidecars send all connections to port {port} of {entry} to its `endpoints` or its `targetPort`"
            ),
            "to keep the address that the application calls, remove these fields",
        ),
        WayChange::Precedence(other) => Finding::warn(
            "moves-calls",
            format!(
                "calls to port {port} that {other} lists get its TLS and its gateway, also within the `addresses` of {entry}"
            ),
            "to keep such a call direct and plain, remove its host from the first of these entries",
        ),
    };

    let objects: Vec<&Object> = objects.iter().collect();
    changed_ways(&objects).into_iter().map(warning).collect()
}

/// The rules of an AccessPolicy that can match further tokens.
fn wider_rules(policy: &Object) -> Option<Finding> {
    let rules = items(&policy.spec["rules"]).enumerate();
    let wider = rules.filter(|(_, rule)| items(&rule["claims"]).any(can_match_more));
    let places: Vec<String> = wider.map(|(at, _)| format!("spec.rules[{at}]")).collect();
    if places.is_empty() {
        return None;
    }

    let effect = match policy.spec["action"].as_str() {
        Some("Deny") => "deny",
        Some("Ask") => "ask about",
        _ => "allow",
    };
    Some(Finding::warn(
        "matches-more",
        format!(
            "{} may {effect} further calls in {}: claims that are booleans, numbers or nested now match",
            policy.name,
            places.join(", ")
        ),
        "to keep comparing only texts, write the rule in an AuthorizationPolicy",
    ))
}

/// Whether a condition can name a nested claim, or match the text of a boolean or a number.
fn can_match_more(condition: &Value) -> bool {
    let name = condition["name"].as_str().unwrap_or_default();
    let is_scalar = |value: &str| {
        let fixed = value.trim_matches('*');
        let is_word = |word: &str| word == value || fixed != value && word.contains(fixed);
        is_word("true")
            || is_word("false")
            || fixed
                .bytes()
                .all(|byte| byte.is_ascii_digit() || b"-.".contains(&byte))
    };

    // RFC 7519 §4.1 defines these as texts.
    !["iss", "sub", "aud", "jti"].contains(&name)
        && (name.contains('.') && !name.contains("://")
            || items(&condition["values"])
                .filter_map(Value::as_str)
                .any(is_scalar))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tombolo_kubernetes::observe;

    use super::*;

    fn warning(kind: Kind, spec: &Value) -> Option<String> {
        let document = json!({ "metadata": { "name": "a", "namespace": "shop" }, "spec": spec });
        let policy = observe::policy(kind, &serde_json::from_value(document).unwrap()).ok()?;

        change(&policy.object, policy.problem.as_deref()).map(|finding| finding.detail)
    }

    #[test]
    fn an_object_that_will_refuse_calls_is_named() {
        let rule = |policy: Value| {
            warning(
                Kind::DestinationRule,
                &json!({ "host": "api.vendor.example", "trafficPolicy": policy }),
            )
        };
        let tls = json!({ "mode": "SIMPLE" });
        let pool = json!({ "tcp": { "maxConnection": 10 } });

        let text = rule(json!({ "tls": tls, "connectionPool": pool })).unwrap();
        for part in [
            "DestinationRule/shop/a",
            "`maxConnections`",
            "the requests to its host are refused",
        ] {
            assert!(text.contains(part), "{text}");
        }
        assert_eq!(rule(json!({ "tls": tls })), None);
        assert_eq!(rule(json!({ "connectionPool": pool })), None);
    }

    #[test]
    fn a_route_that_will_refuse_requests_is_named() {
        let route = |host: &str| {
            let to = json!([{ "destination": { "host": host, "port": { "number": 443 } } }]);
            let spec = json!({ "hosts": [host], "http": [{ "route": to, "timeuot": "1s" }] });
            warning(Kind::VirtualService, &spec)
        };

        assert!(
            route("api.vendor.example")
                .unwrap()
                .contains("requests are refused")
        );
        assert_eq!(route("web"), None);
    }

    #[test]
    fn the_ports_whose_calls_change_their_way_are_named() {
        let object = |kind, name: &str, spec: Value| {
            let labels = json!({ "tombolo.io/egress-gateway": if name == "bank" { "exit" } else { "none" } });
            let document =
                json!({ "metadata": { "name": name, "namespace": "shop", "labels": labels }, "spec": spec });
            Object::read(kind, document).unwrap().0
        };
        let port = |number: u16, protocol: &str| json!({ "number": number, "protocol": protocol });
        let moved = json!({ "number": 5432, "protocol": "TCP", "targetPort": 6432 });
        let objects = [
            (
                "mail",
                json!({ "hosts": ["mail.a.example"], "ports": [port(25, "TCP"), port(80, "HTTP"), port(443, "TLS")] }),
            ),
            ("db", json!({ "hosts": ["db.a.example"], "ports": [moved] })),
            (
                "bank",
                json!({ "hosts": ["bank.a.example"], "ports": [port(443, "TLS")] }),
            ),
            (
                "wide",
                json!({ "hosts": ["a.invalid"], "addresses": ["192.0.2.0/24"], "ports": [port(443, "TCP"), port(22, "TCP")] }),
            ),
        ];
        let mut objects = Vec::from(objects.map(|(name, spec)| object(Kind::ServiceEntry, name, spec)));
        let rule = json!({ "host": "mail.a.example", "trafficPolicy": { "tls": { "mode": "SIMPLE" } } });
        objects.push(object(Kind::DestinationRule, "mail", rule));

        let found = moved_calls(&objects);
        let expected = [
            "TLS at port 25 of ServiceEntry/shop/mail",
            "port 5432 of ServiceEntry/shop/db",
            "`addresses` of ServiceEntry/shop/wide",
        ];
        assert_eq!(found.len(), expected.len(), "{found:?}");
        for (finding, part) in found.iter().zip(expected) {
            assert!(finding.detail.contains(part), "{finding:?}");
        }
    }

    #[test]
    fn a_rule_that_could_begin_to_allow_is_named() {
        let table = [
            ("verified", "true", true),
            ("level", "3", true),
            ("admin", "*", true),
            ("realm.roles", "admin", true),
            ("groups", "staff", false),
            ("sub", "*", false),
        ];

        for (name, value, is_named) in table {
            let rules = json!([{ "paths": ["/"] }, { "claims": [{ "name": name, "values": [value] }] }]);
            let text = warning(Kind::AccessPolicy, &json!({ "rules": rules })).unwrap_or_default();
            assert_eq!(
                text.contains("may allow further calls in spec.rules[1]:"),
                is_named,
                "{name}: {text}"
            );
        }
    }

    #[test]
    fn only_an_upgrade_across_the_change_reads_policies() {
        assert!(kinds(Release::new(0, 3, 0), true).any(|kind| kind == Kind::ServiceEntry));
        assert!(!kinds(Release::new(0, 3, 0), false).any(|kind| kind == Kind::ServiceEntry));
        assert_eq!(kinds(SINCE, true).count(), 0);
    }
}
