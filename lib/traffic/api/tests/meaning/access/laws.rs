//! Laws that hold for all rules and calls.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::{Value, json};
use tombolo_traffic::Kind::{self, AccessPolicy, AuthorizationPolicy};
use tombolo_traffic::access::{Preview, decide, preview};
use tombolo_traffic_api::object::Object;

use super::world::{rules, with_call};

/// Texts that often match one of [`CALLS`].
fn source() -> impl Strategy<Value = Value> {
    select(vec![
        json!({ "namespaces": ["orders"] }),
        json!({ "notNamespaces": ["orders"] }),
        json!({ "principals": ["*/sa/api"] }),
        json!({ "notPrincipals": ["*"] }),
        json!({ "notRequestPrincipals": ["*"] }),
        json!({ "ipBlocks": ["10.0.0.0/8"] }),
    ])
}

fn operation() -> impl Strategy<Value = Value> {
    select(vec![
        json!({ "methods": ["GET"] }),
        json!({ "notMethods": ["GET"] }),
        json!({ "paths": ["/a*"] }),
        json!({ "notPaths": ["/a"] }),
        json!({ "ports": ["8080"] }),
        json!({ "notPorts": ["8080"] }),
        json!({ "notHosts": ["web"], "paths": ["/{*}"] }),
    ])
}

fn istio_rule() -> impl Strategy<Value = Value> {
    let sources = vec(source().prop_map(|source| json!({ "source": source })), 0..3);
    let operations = vec(
        operation().prop_map(|operation| json!({ "operation": operation })),
        0..3,
    );
    (sources, operations).prop_map(|(from, to)| {
        let mut rule = json!({});
        for (field, list) in [("from", from), ("to", to)] {
            if !list.is_empty() {
                rule[field] = list.into();
            }
        }
        rule
    })
}

fn own_rule() -> impl Strategy<Value = Value> {
    select(vec![
        json!({}),
        json!({ "from": [{ "namespace": "orders" }] }),
        json!({ "from": [{ "cluster": "west" }], "methods": ["GET"] }),
        json!({ "paths": ["/a"] }),
        json!({ "ports": [8080] }),
    ])
}

/// An object with at least one rule.
fn object(actions: &'static [&'static str]) -> impl Strategy<Value = (Kind, Value)> {
    let with = |rules: Vec<Value>, kind: Kind, action: &str| {
        let action = match (kind, action) {
            (AccessPolicy, "ALLOW") => "Allow",
            (AccessPolicy, _) => "Deny",
            (_, action) => action,
        };
        (kind, json!({ "action": action, "rules": rules }))
    };
    let istio = (vec(istio_rule(), 1..3), select(actions));
    let own = (vec(own_rule(), 1..3), select(actions));
    prop_oneof![
        istio.prop_map(move |(rules, action)| with(rules, AuthorizationPolicy, action)),
        own.prop_map(move |(rules, action)| with(rules, AccessPolicy, action)),
    ]
}

const CALLS: &[&str] = &[
    "orders/api GET /a",
    "orders/api GET /a/",
    "west:pay/api POST /a/../b",
    "west:pay/api GET /b",
    "plain GET /a%2Fb host=web:80",
    "plain POST /b",
    "hidden GET /a",
    "orders/job TCP",
    "plain TCP",
    "hidden TCP",
    r#"plain GET /a token={"iss":"a","sub":"b"}"#,
];

/// Reads an object as sidecars do: with its problems.
fn read(kind: Kind, spec: &Value, name: &str) -> Object {
    let document = json!({ "metadata": { "name": name, "namespace": "shop" }, "spec": spec });
    Object::read(kind, document).unwrap().0
}

fn is_allowed(objects: &[Object], call: &str) -> bool {
    let rules = rules(objects);
    with_call(call, |caller, call| decide(&rules, caller, call).is_allowed())
}

/// Makes one rule unreadable in one of several ways.
fn damage(rule: &mut Value, way: usize) {
    match way {
        0 => rule["unknown"] = json!(1),
        1 => *rule = json!("text"),
        2 => rule["from"] = json!([]),
        3 => rule["from"] = json!([{ "source": { "unknown": ["a"] }, "namespace": 7 }]),
        4 => rule["to"] = json!({ "operation": {} }),
        _ => rule["when"] = json!([{ "key": "later.attribute", "values": ["a"] }]),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn a_rule_that_cannot_be_evaluated_never_allows_a_call(
        others in vec(object(&["ALLOW", "DENY"]), 0..3),
        (kind, mut spec) in object(&["ALLOW", "DENY"]),
        way in 0_usize..6,
        call in select(CALLS),
    ) {
        let others: Vec<Object> = others.iter().enumerate().map(|(at, (kind, spec))| read(*kind, spec, &at.to_string())).collect();
        for rule in spec["rules"].as_array_mut().unwrap() {
            damage(rule, way);
        }
        let damaged = read(kind, &spec, "damaged");
        let with: Vec<Object> = others.iter().cloned().chain([damaged]).collect();
        prop_assert!(!is_allowed(&with, call) || is_allowed(&others, call), "{}", spec);
        if spec["action"] != "ALLOW" && spec["action"] != "Allow" {
            prop_assert!(!is_allowed(&with, call), "{}", spec);
        }
    }

    #[test]
    fn a_preview_that_is_certain_equals_the_decision(
        objects in vec(object(&["ALLOW", "DENY"]), 0..4),
        call in select(CALLS),
    ) {
        let objects: Vec<Object> = objects.iter().enumerate().map(|(at, (kind, spec))| read(*kind, spec, &at.to_string())).collect();
        let rules = rules(&objects);
        let previewed = with_call(call, |caller, call| {
            preview(&rules, caller, call.from, call.to.port(), call.request.map(|request| request.method()))
        });
        match previewed {
            Preview::Allowed => prop_assert!(is_allowed(&objects, call)),
            Preview::Denied(..) => prop_assert!(!is_allowed(&objects, call)),
            Preview::Depends(_, missing) => prop_assert!(!missing.is_empty()),
        }
    }

    #[test]
    fn one_more_object_that_denies_never_allows_more(
        others in vec(object(&["ALLOW", "DENY"]), 0..4),
        denies in object(&["DENY"]),
        call in select(CALLS),
    ) {
        let others: Vec<Object> = others.iter().enumerate().map(|(at, (kind, spec))| read(*kind, spec, &at.to_string())).collect();
        let with: Vec<Object> = others.iter().cloned().chain([read(denies.0, &denies.1, "denies")]).collect();
        prop_assert!(!is_allowed(&with, call) || is_allowed(&others, call), "{}", denies.1);
    }
}
