//! Tables of verdicts, and laws.

mod addresses;
mod authorizers;
mod foreign;
mod laws;
mod own;
mod sources;
mod spellings;
mod world;

use serde_json::{Value, json};
use tombolo_traffic::Kind::{self, AuthorizationPolicy as Istio};

use self::world::{check, check_each, policy, policy_in};

fn allow(rules: &Value) -> Vec<(Kind, Value)> {
    vec![(Istio, json!({ "action": "ALLOW", "rules": rules }))]
}

fn deny(rules: &Value) -> Vec<(Kind, Value)> {
    vec![(Istio, json!({ "action": "DENY", "rules": rules }))]
}

fn from(source: &Value) -> Value {
    json!([{ "from": [{ "source": source }] }])
}

fn to(operation: &Value) -> Value {
    json!([{ "to": [{ "operation": operation }] }])
}

fn when(key: &str, values: &[&str]) -> Value {
    json!([{ "when": [{ "key": key, "values": values }] }])
}

fn when_not(key: &str, values: &[&str]) -> Value {
    json!([{ "when": [{ "key": key, "notValues": values }] }])
}

/// The order of actions, and empty rules.
#[test]
fn actions_as_in_istio() {
    let orders = from(&json!({ "namespaces": ["orders"] }));
    check(&[], "plain GET /", true);
    // One object that allows denies everything else.
    check(&allow(&orders), "orders/api GET /", true);
    check(&allow(&orders), "pay/api GET /", false);
    check(&[(Istio, json!({}))], "orders/api GET /", false);
    check(&allow(&json!([])), "orders/api GET /", false);
    check(&allow(&json!([{}])), "plain GET /", true);
    // An object that denies restricts nothing else, and comes first.
    check(&deny(&orders), "orders/api GET /", false);
    check(&deny(&orders), "pay/api GET /", true);
    check(&deny(&json!([{}])), "orders/api GET /", false);
    check(
        &[allow(&json!([{}])), deny(&orders)].concat(),
        "orders/api GET /",
        false,
    );
    check(
        &[allow(&json!([{}])), deny(&orders)].concat(),
        "pay/api GET /",
        true,
    );
    check(&[deny(&orders), allow(&orders)].concat(), "pay/api GET /", false);
    // Several objects and rules add up.
    let pay = from(&json!({ "namespaces": ["pay"] }));
    check(&[allow(&orders), allow(&pay)].concat(), "pay/api GET /", true);
    let both = json!([orders[0], pay[0]]);
    check(&allow(&both), "pay/api GET /", true);
    check(&deny(&both), "orders/api GET /", false);
    // Audits change nothing.
    let audit = vec![(Istio, json!({ "action": "AUDIT", "rules": [{}] }))];
    check(&audit, "plain GET /", true);
    check(&[audit, allow(&orders)].concat(), "pay/api GET /", false);
    // Nobody can ask an external authorizer yet, so what it should decide is denied.
    let ask = |path: &str| {
        let rules = to(&json!({ "paths": [path] }));
        vec![(
            Istio,
            json!({ "action": "CUSTOM", "provider": { "name": "opa" }, "rules": rules }),
        )]
    };
    check(&ask("/admin*"), "orders/api GET /admin/a", false);
    check(&ask("/admin*"), "orders/api GET /cart", true);
    check(
        &[ask("/admin*"), allow(&json!([{}]))].concat(),
        "orders/api GET /admin",
        false,
    );
}

/// What a rule says about the caller.
#[test]
fn sources_as_in_istio() {
    let table = [
        (
            json!({ "principals": ["cluster.local/ns/orders/sa/api"] }),
            "orders/api",
            true,
        ),
        (
            json!({ "principals": ["cluster.local/ns/orders/sa/api"] }),
            "orders/job",
            false,
        ),
        (
            json!({ "principals": ["cluster.local/ns/orders/sa/api"] }),
            "plain",
            false,
        ),
        (
            json!({ "principals": ["cluster.local/ns/orders/*"] }),
            "orders/job",
            true,
        ),
        (json!({ "principals": ["*/sa/api"] }), "pay/api", true),
        (json!({ "principals": ["*"] }), "pay/api", true),
        (json!({ "principals": ["*"] }), "plain", false),
        (
            json!({ "notPrincipals": ["cluster.local/ns/orders/sa/api"] }),
            "orders/api",
            false,
        ),
        (
            json!({ "notPrincipals": ["cluster.local/ns/orders/sa/api"] }),
            "pay/api",
            true,
        ),
        (json!({ "notPrincipals": ["*"] }), "plain", true),
        (json!({ "namespaces": ["orders", "pay"] }), "pay/api", true),
        (json!({ "namespaces": ["ord*"] }), "orders/api", true),
        (json!({ "namespaces": ["ord"] }), "orders/api", false),
        (json!({ "notNamespaces": ["orders"] }), "orders/api", false),
        (json!({ "notNamespaces": ["orders"] }), "pay/api", true),
        (json!({ "serviceAccounts": ["orders/api"] }), "orders/api", true),
        (json!({ "serviceAccounts": ["api"] }), "shop/api", true),
        (json!({ "serviceAccounts": ["api"] }), "orders/api", false),
        (
            json!({ "notServiceAccounts": ["orders/api"] }),
            "orders/api",
            false,
        ),
        (json!({ "ipBlocks": ["10.1.0.0/16"] }), "plain", true),
        (json!({ "ipBlocks": ["10.1.0.7"] }), "plain", true),
        (json!({ "ipBlocks": ["10.2.0.0/16"] }), "plain", false),
        (json!({ "notIpBlocks": ["10.1.0.0/16"] }), "plain", false),
        (json!({ "trustDomains": ["cluster.local"] }), "orders/api", true),
        (json!({ "trustDomains": ["demo-1a2b"] }), "orders/api", true),
        // All fields of a source must match.
        (
            json!({ "namespaces": ["orders"], "ipBlocks": ["10.2.0.0/16"] }),
            "orders/api",
            false,
        ),
        (
            json!({ "namespaces": ["orders"], "notPrincipals": ["*/sa/job"] }),
            "orders/job",
            false,
        ),
    ];
    check_each(&table, "GET /", |source| from(&source));
}

/// An account is the same in every cluster, unless the rule names the cluster.
#[test]
fn a_principal_covers_all_clusters_or_one() {
    let table = [
        ("cluster.local/ns/orders/sa/api", "west:orders/api", true),
        ("demo-1a2b/ns/orders/sa/api", "west:orders/api", true),
        (
            "cluster.local/cluster/west/ns/orders/sa/api",
            "west:orders/api",
            true,
        ),
        ("demo-1a2b/cluster/west/ns/orders/sa/api", "west:orders/api", true),
        ("cluster.local/cluster/west/ns/orders/sa/api", "orders/api", false),
        ("cluster.local/cluster/west/*", "west:pay/api", true),
        ("other/ns/orders/sa/api", "orders/api", false),
    ];
    let table = table.map(|(name, caller, allowed)| (json!({ "principals": [name] }), caller, allowed));
    check_each(&table, "GET /", |source| from(&source));
}

/// Another trust domain may be that of the mesh which Tombolo has replaced.
#[test]
fn a_principal_of_another_trust_domain_is_denied_but_never_allowed() {
    let rules =
        from(&json!({ "principals": ["old.example/ns/orders/sa/api", "cluster.local/ns/pay/sa/api"] }));
    for (caller, is_allowed, is_denied) in [
        ("orders/api", false, true),
        ("orders/job", false, false),
        ("pay/api", true, true),
    ] {
        check(&allow(&rules), &format!("{caller} GET /"), is_allowed);
        check(&deny(&rules), &format!("{caller} GET /"), !is_denied);
    }
}

/// What a rule says about the request.
#[test]
fn operations_as_in_istio() {
    let table = [
        (json!({ "methods": ["GET", "HEAD"] }), "GET /", true),
        (json!({ "methods": ["GET"] }), "POST /", false),
        (json!({ "notMethods": ["GET"] }), "POST /", true),
        (json!({ "notMethods": ["GET"] }), "GET /", false),
        (json!({ "paths": ["/info*"] }), "GET /information", true),
        (json!({ "paths": ["/info"] }), "GET /info?a=b", true),
        (json!({ "paths": ["/info"] }), "GET /info/a", false),
        (json!({ "paths": ["*/info"] }), "GET /a/info", true),
        (json!({ "paths": ["*"] }), "GET /", true),
        (json!({ "paths": ["/a/{*}/c"] }), "GET /a/b/c", true),
        (json!({ "paths": ["/a/{*}"] }), "GET /a/b/c", false),
        (json!({ "paths": ["/a/{**}"] }), "GET /a/b/c", true),
        (json!({ "notPaths": ["/health"] }), "GET /health", false),
        (json!({ "notPaths": ["/health"] }), "GET /cart", true),
        (
            json!({ "paths": ["/a*"], "notPaths": ["/a/b*"] }),
            "GET /a/b/c",
            false,
        ),
        (json!({ "hosts": ["Web.Shop"] }), "GET / host=web.shop", true),
        (json!({ "hosts": ["*.shop"] }), "GET / host=web.shop", true),
        (
            json!({ "hosts": ["web.shop"] }),
            "GET / host=web.shop:8080",
            false,
        ),
        (
            json!({ "hosts": ["web.shop:*"] }),
            "GET / host=web.shop:8080",
            true,
        ),
        (json!({ "notHosts": ["web.shop"] }), "GET / host=web.shop", false),
        (json!({ "ports": ["8080"] }), "GET /", true),
        (json!({ "ports": ["9000"] }), "GET /", false),
        (json!({ "notPorts": ["8080"] }), "GET /", false),
        // gRPC.
        (
            json!({ "paths": ["/shop.Cart/Add"], "methods": ["POST"] }),
            "POST /shop.Cart/Add",
            true,
        ),
    ];
    for (operation, call, allowed) in table {
        check(&allow(&to(&operation)), &format!("orders/api {call}"), allowed);
    }
}

/// The keys of `when`.
#[test]
fn conditions_as_in_istio() {
    const TOKEN: &str = r#"token={"iss":"https://id.example/a","sub":"ann","aud":["shop","pay"],"azp":"app","groups":["admins"],"scope":"read-write","user":{"role":"boss"},"age":7}"#;
    let table = [
        (
            when("request.headers[X-Track]", &["v1", "v2"]),
            "GET / x-track=v2",
            true,
        ),
        (when("request.headers[X-Track]", &["v1"]), "GET /", false),
        (when("request.headers[X-Track]", &["*"]), "GET / x-track=a", true),
        (
            when("request.headers[user-agent]", &["curl/*"]),
            "GET / user-agent=curl/8",
            true,
        ),
        // Values of the same header are joined, so that none of them can hide.
        (
            when("request.headers[x-track]", &["v1"]),
            "GET / x-track=v1,v2",
            false,
        ),
        (when_not("request.headers[x-track]", &["v1"]), "GET /", true),
        (
            when_not("request.headers[x-track]", &["v1"]),
            "GET / x-track=v1",
            false,
        ),
        (when("source.ip", &["10.1.0.0/16"]), "GET /", true),
        (when("source.namespace", &["orders"]), "GET /", true),
        (when_not("source.namespace", &["orders"]), "GET /", false),
        (when("source.principal", &["*/ns/orders/sa/api"]), "GET /", true),
        (when("source.serviceAccount", &["orders/api"]), "GET /", true),
        (when("destination.ip", &["10.1.0.8"]), "GET /", true),
        (when("destination.port", &["8080", "443"]), "GET /", true),
        (when("destination.port", &["443"]), "GET /", false),
        (
            when("request.auth.principal", &["https://id.example/a/ann"]),
            "GET / TOKEN",
            true,
        ),
        (
            when("request.auth.principal", &["https://id.example/a/*"]),
            "GET / TOKEN",
            true,
        ),
        (when("request.auth.principal", &["*"]), "GET / TOKEN", true),
        (when("request.auth.principal", &["*"]), "GET /", false),
        (
            when("request.auth.principal", &["https://id.example/a/bob"]),
            "GET / TOKEN",
            false,
        ),
        (when("request.auth.audiences", &["pay"]), "GET / TOKEN", true),
        (when("request.auth.presenter", &["app"]), "GET / TOKEN", true),
        (
            when("request.auth.claims[groups]", &["admins"]),
            "GET / TOKEN",
            true,
        ),
        (
            when("request.auth.claims[groups]", &["guests"]),
            "GET / TOKEN",
            false,
        ),
        (
            when("request.auth.claims[user][role]", &["boss"]),
            "GET / TOKEN",
            true,
        ),
        (when("request.auth.claims[age]", &["7"]), "GET / TOKEN", false),
        (
            when_not("request.auth.claims[groups]", &["admins"]),
            "GET / TOKEN",
            false,
        ),
    ];
    for (rules, call, allowed) in table {
        let call = format!("orders/api {}", call.replace("TOKEN", TOKEN));
        check(&allow(&rules), &call, allowed);
    }
    // Paths without a token, and a token for all others.
    let rules = json!([{ "from": [{ "source": { "requestPrincipals": ["*"] } }], "to": [{ "operation": { "notPaths": ["/health"] } }] }]);
    check(&allow(&rules), &format!("plain GET /cart {TOKEN}"), true);
    check(&allow(&rules), "plain GET /cart", false);
    let rules = json!([{ "from": [{ "source": { "notRequestPrincipals": ["*"] } }], "to": [{ "operation": { "paths": ["/admin"] } }] }]);
    check(&deny(&rules), "plain GET /admin", false);
    check(&deny(&rules), &format!("plain GET /admin {TOKEN}"), true);
    check(&deny(&rules), "plain GET /cart", true);
}

/// Rules about requests for a connection that carries something else: what they deny is wider, and what they allow is nothing.
#[test]
fn other_connections_as_in_istio() {
    let ports = to(&json!({ "ports": ["8080"] }));
    let requests = to(&json!({ "methods": ["GET"], "ports": ["8080"] }));
    let elsewhere = to(&json!({ "methods": ["GET"], "ports": ["9000"] }));
    check(&allow(&ports), "orders/api TCP", true);
    check(&allow(&requests), "orders/api TCP", false);
    check(&deny(&ports), "orders/api TCP", false);
    check(&deny(&requests), "orders/api TCP", false);
    check(&deny(&elsewhere), "orders/api TCP", true);
    check(
        &deny(&to(&json!({ "methods": ["GET"] }))),
        "orders/api TCP",
        false,
    );
    check(
        &deny(&from(&json!({ "requestPrincipals": ["*"] }))),
        "orders/api TCP",
        false,
    );
    check(
        &allow(&from(&json!({ "namespaces": ["orders"] }))),
        "orders/api TCP",
        true,
    );
    check(
        &allow(&from(&json!({ "namespaces": ["orders"] }))),
        "pay/api TCP",
        false,
    );
    // One alternative about requests makes the whole rule one about requests.
    let either =
        json!([{ "to": [{ "operation": { "ports": ["8080"] } }, { "operation": { "methods": ["GET"] } }] }]);
    check(&allow(&either), "orders/api TCP", false);
}

/// Which workloads an object protects. The called one is in `shop`, has the labels `app: web` and `version: v1`, and belongs to the
/// Service `web`.
#[test]
fn selection_as_in_istio() {
    let selector = |labels: Value| json!({ "selector": { "matchLabels": labels } });
    let target = |group: &str, kind: &str, name: &str| json!({ "targetRefs": [{ "group": group, "kind": kind, "name": name }] });
    let gateway_api = "gateway.networking.k8s.io";
    let table = [
        ("shop", json!({}), true),
        ("pay", json!({}), false),
        ("istio-system", json!({}), true),
        ("tombolo-system", json!({}), true),
        ("shop", selector(json!({ "app": "web" })), true),
        ("shop", selector(json!({ "app": "web", "version": "v1" })), true),
        ("shop", selector(json!({ "app": "web", "version": "v2" })), false),
        ("pay", selector(json!({ "app": "web" })), false),
        ("istio-system", selector(json!({ "version": "v1" })), true),
        ("istio-system", selector(json!({ "version": "v2" })), false),
        ("shop", target("", "Service", "web"), true),
        ("shop", target("core", "Service", "other"), false),
        (
            "shop",
            json!({ "targetRef": { "kind": "Service", "name": "web" } }),
            true,
        ),
        ("shop", target(gateway_api, "Gateway", "ingress"), false),
        (
            "istio-system",
            target(gateway_api, "GatewayClass", "istio-waypoint"),
            true,
        ),
    ];
    for (namespace, spec, covers) in table {
        let object = policy_in(Istio, namespace, &spec, None);
        world::assert_allowed(&[object], "orders/api GET /", !covers);
    }
}

#[test]
fn a_dry_run_only_tells_what_it_would_deny() {
    let annotation = Some(("istio.io/dry-run", "true"));
    let denies = policy_in(
        Istio,
        "shop",
        &json!({ "action": "DENY", "rules": [{}] }),
        annotation,
    );
    let allows = policy_in(Istio, "shop", &json!({}), annotation);
    let open = policy(Istio, &json!({ "rules": [{}] }));
    for (objects, would_allow) in [
        (vec![denies.clone()], false),
        (vec![allows.clone()], false),
        (vec![allows, open.clone()], true),
        (vec![denies, open], false),
    ] {
        world::assert_allowed(&objects, "orders/api GET /", true);
        assert_eq!(
            world::trial(&objects, "orders/api GET /"),
            Some(would_allow),
            "{objects:?}"
        );
    }
    let enforced = policy_in(Istio, "shop", &json!({}), Some(("istio.io/dry-run", "maybe")));
    world::assert_allowed(&[enforced], "orders/api GET /", false);
}
