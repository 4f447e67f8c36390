//! Which egress mode counts, and what the ServiceEntries allow.

use serde_json::{Value, json};
use tombolo_clusterset::mesh::egress::EgressProtocol::Http;
use tombolo_traffic::Kind::{self, AccessPolicy, ServiceEntry, Sidecar};
use tombolo_traffic::egress::host_name;
use tombolo_traffic_api::{Object, Policies, Severity};

use crate::world::{self, read};

const SYSTEM: &str = "tombolo-system";

/// The policies of a pod in `shop`, after the way of the objects from the agent to its sidecar.
fn policies(objects: &[(Kind, &str, Value)]) -> Policies {
    let objects = objects.iter().map(|(kind, namespace, spec)| {
        let (mut object, findings) = read(*kind, &format!("{namespace}/a"), spec);
        if findings.has_problems() {
            object = object.with_problems(findings.all()).unwrap();
        }
        Object::decode(&object.encode(), 0).unwrap()
    });
    world::policies(&objects.collect::<Vec<_>>(), "shop/web")
}

fn own(namespace: &'static str, mode: &str) -> (Kind, &'static str, Value) {
    (AccessPolicy, namespace, json!({ "egress": mode }))
}

fn istio(namespace: &'static str, mode: &str, labels: &Value) -> (Kind, &'static str, Value) {
    (
        Sidecar,
        namespace,
        json!({ "outboundTrafficPolicy": { "mode": mode }, "workloadSelector": { "labels": labels } }),
    )
}

#[test]
fn the_most_exact_mode_counts_and_a_mistake_relaxes_nothing() {
    let all = json!({});
    let web = json!({ "app": "web" });
    let other = json!({ "app": "other" });
    let closed = || own(SYSTEM, "Registered");
    let targeted = |mode: &str| {
        (
            AccessPolicy,
            "shop",
            json!({ "egress": mode, "targetRefs": [{ "kind": "Service", "name": "web" }] }),
        )
    };
    let table = [
        (vec![], "Any"),
        (vec![own("pay", "Registered")], "Any"),
        (vec![closed()], "Registered"),
        (vec![closed(), own("shop", "Audit")], "Audit"),
        (vec![closed(), own("shop", "Any")], "Any"),
        (
            vec![own("shop", "Any"), istio("shop", "REGISTRY_ONLY", &all)],
            "Registered",
        ),
        (vec![istio("istio-system", "REGISTRY_ONLY", &all)], "Registered"),
        (vec![istio("istio-system", "REGISTRY_ONLY", &web)], "Any"),
        (vec![istio("shop", "REGISTRY_ONLY", &other)], "Any"),
        (
            vec![own("shop", "Registered"), istio("shop", "ALLOW_ANY", &web)],
            "Any",
        ),
        (
            vec![(Sidecar, "shop", json!({ "outboundTrafficPolicy": {} }))],
            "Registered",
        ),
        (
            vec![(Sidecar, "shop", json!({ "egress": [{ "hosts": ["./*"] }] }))],
            "Any",
        ),
        (vec![own("shop", "Registred")], "Registered"),
        (vec![istio("shop", "REGISTRY", &json!(7))], "Registered"),
        (
            vec![closed(), istio("shop", "ALLOW_ANY", &json!(7))],
            "Registered",
        ),
        (vec![closed(), targeted("Any")], "Registered"),
        (vec![targeted("Registered")], "Registered"),
    ];
    for (objects, expected) in table {
        let policies = policies(&objects);
        let found = policies.egress().map_or(
            "Any",
            |egress| if egress.is_enforced { "Registered" } else { "Audit" },
        );
        assert_eq!(found, expected, "{objects:?}");
        assert!(
            !policies.has_access_rules(),
            "incoming calls are not concerned: {objects:?}"
        );
    }
}

#[test]
fn only_entries_of_the_namespace_of_the_policy_or_the_system_count() {
    let namespaces = ["shop", "pay", SYSTEM, "istio-system"];
    let entries = namespaces.map(|namespace| {
        (ServiceEntry, namespace, json!({ "hosts": [format!("api.{namespace}.example")], "ports": [{ "number": 80, "protocol": "HTTP" }] }))
    });
    for (policy, expected) in [
        (own("shop", "Registered"), [true, false, true, false]),
        (own(SYSTEM, "Registered"), [false, false, true, false]),
        (
            istio("istio-system", "REGISTRY_ONLY", &json!({})),
            [true, false, true, true],
        ),
    ] {
        let policies = policies(&[entries.as_slice(), &[policy]].concat());
        let hosts = namespaces.map(|namespace| host_name(&format!("api.{namespace}.example")).unwrap());
        let egress = policies.egress().unwrap();
        assert_eq!(
            hosts
                .each_ref()
                .map(|host| egress.listed.of_host(host, 80, Some(Http)).is_some()),
            expected
        );
        let routable = hosts.map(|host| policies.externals().find(host.as_str(), 80).is_some());
        assert_eq!(routable, expected);
    }
}

#[test]
fn a_restriction_of_a_sidecar_that_is_lost_is_reported() {
    let closed = json!({ "mode": "REGISTRY_ONLY" });
    for (spec, unmet) in [
        (
            json!({ "outboundTrafficPolicy": closed, "egress": [{ "hosts": ["*/*"] }] }),
            None,
        ),
        (json!({ "egress": [{ "hosts": ["./*"] }] }), None),
        (
            json!({ "outboundTrafficPolicy": closed, "egress": [{ "hosts": ["./*"] }] }),
            Some("spec.egress"),
        ),
        (
            json!({ "ingress": [{ "tls": { "mode": "MUTUAL" } }] }),
            Some("spec.ingress"),
        ),
    ] {
        let (_, findings) = read(Sidecar, "a", &spec);
        let of = |severity| {
            findings
                .all()
                .iter()
                .find(move |finding| finding.severity == severity)
        };
        assert_eq!(
            of(Severity::Unmet).map(|finding| finding.path.as_str()),
            unmet,
            "{spec}"
        );
        assert!(
            of(Severity::Warning).is_some() && !findings.has_problems(),
            "{spec}"
        );
    }
}
