//! Callers of other networks, and machines.

use std::net::IpAddr;

use serde_json::{Value, json};
use tombolo_traffic::Kind::{self, AccessPolicy as Own, AuthorizationPolicy as Istio};
use tombolo_traffic::access::{Call, Source, decide};

use super::world::{policy, rules, with_call};

fn is_allowed(kind: Kind, spec: &Value, caller: &str, from: Source) -> bool {
    let rules = rules(&[policy(kind, spec)]);
    with_call(&format!("{caller} GET /"), |caller, call| {
        decide(&rules, caller, Call { from, ..call }).is_allowed()
    })
}

#[test]
fn an_address_of_another_network_can_be_denied_but_not_allowed() {
    let here = Source::from(IpAddr::from([10, 1, 0, 7]));
    let elsewhere = Source {
        is_of_other_network: true,
        ..here
    };

    for (action, range, expected) in [
        ("Allow", "10.1.0.0/16", [true, false, false]),
        ("Allow", "10.2.0.0/16", [false, false, false]),
        ("Allow", "0.0.0.0/0", [true, true, false]),
        ("Deny", "10.1.0.0/16", [false, false, false]),
        ("Deny", "10.2.0.0/16", [true, true, false]),
    ] {
        let spec = json!({"action": action, "rules": [{"addresses": [range]}]});
        let allowed =
            [here, elsewhere, Source::default()].map(|from| is_allowed(Own, &spec, "shop/web", from));
        assert_eq!(allowed, expected, "{action} {range}");
    }
}

#[test]
fn only_a_rule_that_names_a_machine_allows_its_accounts() {
    let own = |action: &str, from: Value| (Own, json!({"action": action, "rules": [{"from": [from]}]}));
    let istio = |source: Value| (Istio, json!({"rules": [{"from": [{"source": source}]}]}));
    let machine = Source {
        is_machine: true,
        ..Source::default()
    };

    for ((kind, spec), caller, expected) in [
        (
            own("Allow", json!({"namespace": "shop", "serviceAccount": "web"})),
            "vm:shop/web",
            false,
        ),
        (
            own("Allow", json!({"namespace": "shop", "cluster": "vm"})),
            "vm:shop/web",
            true,
        ),
        (
            own("Allow", json!({"namespace": "shop", "proof": "Address"})),
            "@vm:shop/web",
            false,
        ),
        (
            own(
                "Allow",
                json!({"namespace": "shop", "cluster": "vm", "proof": "Address"}),
            ),
            "@vm:shop/web",
            true,
        ),
        (own("Deny", json!({"namespace": "shop"})), "vm:shop/web", false),
        (own("Deny", json!({"namespace": "jobs"})), "vm:shop/web", true),
        (istio(json!({"namespaces": ["shop"]})), "vm:shop/web", false),
        (
            istio(json!({"principals": ["cluster.local/ns/shop/sa/web"]})),
            "vm:shop/web",
            false,
        ),
        (
            istio(json!({"principals": ["*/ns/shop/sa/web"]})),
            "vm:shop/web",
            false,
        ),
        (
            istio(json!({"principals": ["cluster.local/cluster/vm/ns/shop/sa/web"]})),
            "vm:shop/web",
            true,
        ),
    ] {
        assert_eq!(is_allowed(kind, &spec, caller, machine), expected, "{spec}");
    }
}
