//! Generates the policies of a case.

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};

use super::stage::{FIRST_PORT, POD_RANGE, Stage};

/// What both clusters have at one time.
#[derive(Debug)]
pub(super) struct Case {
    /// The port of its calls.
    pub(super) port: u16,
    pub(super) network_policies: Vec<Value>,
    /// The spec of the AccessPolicy for the server with a sidecar.
    pub(super) access: Value,
    /// Whether c1 may call `meshed-away`.
    pub(super) is_granted: bool,
}

impl Case {
    pub(super) fn generate(number: u16, stage: &Stage, rng: &mut StdRng) -> Self {
        let port = FIRST_PORT + number;
        let mut network_policies = Vec::new();

        if rng.random_bool(0.8) {
            network_policies.extend(restriction("shop", "Ingress", port, rng));
        }
        for namespace in ["shop", "jobs"] {
            if rng.random_bool(0.5) {
                network_policies.extend(restriction(namespace, "Egress", port, rng));
            }
        }

        Self {
            port,
            network_policies,
            access: access(stage, rng),
            is_granted: rng.random_bool(0.8),
        }
    }

    /// Both directions deny by default. Only `frontend` may call the servers.
    pub(super) fn only_frontend(number: u16) -> Self {
        let servers = json!({"matchLabels": {"role": "server"}});
        let frontend = json!({"matchLabels": {"app": "frontend"}});
        let network_policies = vec![
            for_tombolo("shop", "Ingress", &json!({})),
            for_tombolo("shop", "Egress", &json!({})),
            policy(
                "shop",
                "servers",
                "Ingress",
                &servers,
                &json!([{"from": [{"podSelector": frontend}]}]),
            ),
            policy(
                "shop",
                "frontend",
                "Egress",
                &frontend,
                &json!([{"to": [{"podSelector": servers}]}]),
            ),
        ];

        Self {
            port: FIRST_PORT + number,
            network_policies,
            access: json!({"mtls": "Permissive"}),
            is_granted: true,
        }
    }

    /// Whether the server with a sidecar refuses every caller without mTLS.
    pub(super) fn needs_identity(&self) -> bool {
        self.access["mtls"] == "Strict" || !self.access["rules"][0]["from"].is_null()
    }

    pub(super) fn lacks_grant(&self, way: &str) -> bool {
        !self.is_granted && way.contains("meshed-away")
    }
}

pub(super) fn policy(namespace: &str, name: &str, direction: &str, pods: &Value, rules: &Value) -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"namespace": namespace, "name": name, "labels": {"generated": "true"}},
        "spec": {"podSelector": pods, "policyTypes": [direction], direction.to_lowercase(): rules},
    })
}

/// The rule of the manual. For egress, it has DNS too.
pub(super) fn rules_for_tombolo(direction: &str) -> Vec<Value> {
    let page = include_str!("../../../../../docs/tasks/network-policies.md");
    let yaml = page
        .split("```yaml\n")
        .nth(1)
        .and_then(|rest| rest.split("```").next());
    let manual: Value = serde_saphyr::from_str(yaml.expect("the page has a policy")).expect("it is YAML");

    let mut rules = vec![manual["spec"][direction.to_lowercase()][0].clone()];
    if direction == "Egress" {
        rules.push(json!({"ports": [{"protocol": "UDP", "port": 53}, {"protocol": "TCP", "port": 53}]}));
    }
    rules
}

fn for_tombolo(namespace: &str, direction: &str, pods: &Value) -> Value {
    let name = format!("tombolo-{}", direction.to_lowercase());
    policy(
        namespace,
        &name,
        direction,
        pods,
        &rules_for_tombolo(direction).into(),
    )
}

/// Some pods of `namespace` deny by default, admit Tombolo, and have one or two further policies.
fn restriction(namespace: &str, direction: &str, port: u16, rng: &mut StdRng) -> Vec<Value> {
    let is_ingress = direction == "Ingress";
    let (own, others) = if is_ingress {
        (&SERVER_APPS, &CALLER_APPS)
    } else {
        (&CALLER_APPS, &SERVER_APPS)
    };
    let pods = if rng.random_bool(0.6) {
        json!({})
    } else {
        selector(own, rng)
    };

    let mut policies = vec![for_tombolo(namespace, direction, &pods)];
    for number in 0..rng.random_range(1..=2) {
        let mut rule = json!({"ports": ports(port, rng)});
        let peers = (0..rng.random_range(1..=2)).map(|_| peer(others, rng));
        rule[if is_ingress { "from" } else { "to" }] = peers.collect();

        // kube-router is no reference here: it ignores named ports for the blocks of an egress rule (`processEgressRules`).
        if rule["to"].to_string().contains("ipBlock") && rule["ports"][0]["port"].is_string() {
            rule["ports"][0]["port"] = port.into();
        }

        let name = format!("{}-{number}", direction.to_lowercase());
        policies.push(policy(namespace, &name, direction, &pods, &json!([rule])));
    }
    policies
}

const CALLER_APPS: [&str; 3] = ["frontend", "stranger", "report"];
const SERVER_APPS: [&str; 3] = ["plain", "meshed", "absent"];

fn selector(apps: &[&str; 3], rng: &mut StdRng) -> Value {
    let app = apps.choose(rng).expect("a name");
    let expression = |key, operator, values: &[&str]| json!({"matchExpressions": [{"key": key, "operator": operator, "values": values}]});

    match rng.random_range(0..6) {
        0 | 1 => json!({"matchLabels": {"app": app}}),
        2 => expression("app", "In", &apps[..2]),
        3 => expression("app", "NotIn", &[app]),
        4 => expression("trusted", "Exists", &[]),
        _ => expression("trusted", "DoesNotExist", &[]),
    }
}

fn peer(apps: &[&str; 3], rng: &mut StdRng) -> Value {
    let team = json!({"matchLabels": {"team": (["sales", "finance"].choose(rng))}});

    match rng.random_range(0..10) {
        0..=2 => json!({"podSelector": selector(apps, rng)}),
        3 => json!({"podSelector": {}}),
        4 => json!({"namespaceSelector": team}),
        5 => json!({"namespaceSelector": team, "podSelector": selector(apps, rng)}),
        6 | 7 => json!({"namespaceSelector": {}, "podSelector": selector(apps, rng)}),
        8 => json!({"ipBlock": {"cidr": POD_RANGE}}),
        _ => json!({"ipBlock": {"cidr": "0.0.0.0/0", "except": [POD_RANGE]}}),
    }
}

fn ports(port: u16, rng: &mut StdRng) -> Value {
    match rng.random_range(0..8) {
        0..=2 => json!([]),
        3 => json!([{"port": port}]),
        4 => json!([{"port": port - 1, "endPort": port + 1}]),
        5 => json!([{"port": format!("http-{port}")}]),
        6 => json!([{"protocol": "TCP"}]),
        _ => json!([{"port": port + 1}, {"port": port, "protocol": "UDP"}]),
    }
}

fn access(stage: &Stage, rng: &mut StdRng) -> Value {
    let mtls = if rng.random_bool(0.4) {
        "Strict"
    } else {
        "Permissive"
    };
    let from = json!([{"from": [{"namespace": (["shop", "jobs"].choose(rng))}]}]);
    let caller = super::CALLERS.choose(rng).expect("a caller");
    let address = format!("{}/32", stage.address_of(*caller));

    match rng.random_range(0..6) {
        0 | 1 => json!({"mtls": mtls}),
        2 => json!({"mtls": mtls, "rules": from}),
        3 => json!({"mtls": mtls, "action": "Deny", "rules": from}),
        4 => json!({"mtls": mtls, "rules": [{"addresses": ["0.0.0.0/0"]}]}),
        _ => json!({"mtls": mtls, "action": "Deny", "rules": [{"addresses": [address]}]}),
    }
}
