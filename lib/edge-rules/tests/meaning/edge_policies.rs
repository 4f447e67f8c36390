//! Whom the policies for Gateways and routes concern.

use serde_json::{Value, json};
use tombolo_clusterset::Namespace;
use tombolo_edge_rules::{Document, gateways};
use tombolo_traffic::access::{Call, Caller, Rules, decide};
use tombolo_traffic::mtls::Workload;
use tombolo_traffic::{Kind, ObjectName};
use tombolo_traffic_api::{Object, Policies};

fn shop() -> Namespace {
    Namespace::parse("shop").expect("a name")
}

/// The object as the agent passes it on.
fn encoded(kind: Kind, spec: &str) -> String {
    let spec: Value = serde_saphyr::from_str(spec).expect("YAML");
    let document = json!({ "metadata": { "name": "a", "namespace": "shop" }, "spec": spec });
    let (object, findings) = Object::read(kind, document).expect("a name");
    let noted = object
        .with_problems(findings.all())
        .filter(|_| findings.has_problems());
    noted.unwrap_or(object).encode()
}

/// Whether 192.0.2.1 may call the Gateway `site`, the route `admin`, and a pod of their namespace.
fn allowed(object: &Object) -> [bool; 3] {
    let gateway = json!({ "metadata": { "name": "site", "namespace": "shop" }, "spec": { "gatewayClassName": "tombolo" } });
    let gateway = Document::read("gateway.networking.k8s.io/v1", "Gateway", || Some(gateway));
    let route = ObjectName {
        kind: Kind::HttpRoute,
        namespace: shop(),
        name: "admin".into(),
    };
    let pod = Workload {
        namespace: shop(),
        is_listed: false,
        labels: None,
        port: 80,
        services: Vec::new(),
    };
    let call = Call {
        from: std::net::IpAddr::from([192, 0, 2, 1]).into(),
        to: ([10, 0, 0, 1], 80).into(),
        request: None,
    };
    let policies = Policies::for_any_caller([object]);
    let all: [Rules; 3] = [
        gateways(gateway.as_slice())[0].access_rules(&policies, 80).access,
        policies.of_route(&route).access,
        policies.access(&pod),
    ];
    all.map(|rules| decide(&rules, &Caller::default(), call).is_allowed())
}

#[test]
fn a_policy_denies_at_its_targets_and_with_a_mistake_wherever_it_may_mean() {
    for (spec, expected) in [
        (
            "{targetRefs: [{kind: Gateway, name: site}], rules: []}",
            [false, true, true],
        ),
        (
            "{targetRefs: [{kind: Gateway, name: other}], rules: []}",
            [true; 3],
        ),
        (
            "{targetRefs: [{kind: HTTPRoute, name: admin}], rules: []}",
            [true, false, true],
        ),
        (
            "{targetRefs: [{kind: GRPCRoute, name: admin}], rules: []}",
            [true; 3],
        ),
        ("{rules: []}", [false, true, false]),
        ("{rules: [{addresses: [192.0.2.0/24]}]}", [true; 3]),
        (
            "{targetRefs: [{kind: HTTPRoute, name: admin}], rules: [{addresses: [192.0.2.0/40]}]}",
            [true, false, true],
        ),
        (
            "{targetRefs: [{kind: HTTPRoute, name: admin}], rulez: [{}]}",
            [true, false, true],
        ),
        (
            "{targetRefs: [{kind: HTTPRoute, name: admin, sectionName: a}], rules: [{}]}",
            [false, false, true],
        ),
        (
            "{targetRefs: [{kind: HttpRoute, name: admin}], rules: [{}]}",
            [false; 3],
        ),
        (
            "{targetRef: {kind: HTTPRoute, name: admin}, rules: [{}]}",
            [false; 3],
        ),
        (
            "{targetRefs: [{kind: HTTPRoute, name: admin}, {name: web}], rules: [{}]}",
            [false; 3],
        ),
    ] {
        let object = Object::decode(&encoded(Kind::AccessPolicy, spec), 0).expect("readable");
        assert_eq!(allowed(&object), expected, "{spec}");
    }
}

#[test]
fn only_the_edge_knows_the_remote_address() {
    for rule in [
        "{from: [{source: {remoteIpBlocks: [192.0.2.0/24]}}]}",
        "{when: [{key: remote.ip, notValues: [10.0.0.0/8]}]}",
    ] {
        let object = Object::decode(
            &encoded(Kind::AuthorizationPolicy, &format!("{{rules: [{rule}]}}")),
            0,
        );
        assert_eq!(allowed(&object.expect("readable")), [true, true, false], "{rule}");
    }
}

#[test]
fn a_gateway_follows_its_own_namespace_before_that_of_the_edge() {
    let gateway = crate::edge::object("Gateway", "shop/door", "{gatewayClassName: tombolo}");
    let gateway = gateways(&[gateway]).remove(0);
    let policy = |namespace: &str, calls: &str| {
        let metadata = json!({ "name": "a", "namespace": namespace });
        let document = json!({ "metadata": metadata, "spec": { "accessLog": { "calls": calls } } });
        let (object, findings) = Object::read(Kind::TelemetryPolicy, document).unwrap();
        assert!(!findings.has_problems(), "{findings:?}");
        Object::from_snapshot(&object.to_snapshot()).unwrap()
    };
    let only_errors = |objects: &[Object]| {
        let policies = Policies::new(objects, "edges".parse().unwrap());
        let log = gateway.telemetry(&policies).access_log;
        log.map(|log| log.only_errors)
    };

    assert_eq!(only_errors(&[policy("pay", "All")]), None);
    assert_eq!(only_errors(&[policy("edges", "All")]), Some(false));
    assert_eq!(
        only_errors(&[policy("edges", "All"), policy("shop", "Errors")]),
        Some(true)
    );
}
