use tombolo_traffic_api::{Object, kinds};

use super::*;

fn service() -> Value {
    json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": "web", "namespace": "voto" },
        "spec": { "ports": [{ "port": 80 }, { "port": 53, "protocol": "UDP" }] } })
}

/// Every result must be a valid object.
#[track_caller]
fn converted(documents: &[Value]) -> Conversion {
    let converted = convert(documents);
    for object in &converted.objects {
        let text = |name: &str| object[name].as_str().unwrap();
        let kind = kinds::recognize(text("apiVersion"), text("kind"))
            .unwrap()
            .unwrap();
        let (_, findings) = Object::read(kind, object.clone()).unwrap();
        assert_eq!(findings.all(), [], "{object}");
    }
    converted
}

#[test]
fn a_service_profile_becomes_a_route_that_still_passes_other_requests() {
    let profile = json!({ "apiVersion": "linkerd.io/v1alpha2", "kind": "ServiceProfile",
        "metadata": { "name": "web.voto.svc.cluster.local", "namespace": "voto" },
        "spec": {
            "routes": [
                { "name": "vote", "condition": { "method": "POST", "pathRegex": "/api/vote" }, "isRetryable": true, "timeout": "0.3s" },
                { "name": "odd", "condition": { "not": { "method": "GET" } } },
            ],
            "retryBudget": { "retryRatio": 0.2, "minRetriesPerSecond": 10, "ttl": "10s" },
        } });
    let Conversion { objects, notes } = converted(&[service(), profile.clone()]);
    assert_eq!(objects.len(), 2);
    let rules = &objects[0]["spec"]["rules"];
    assert_eq!(rules[0]["timeouts"]["request"], "300ms");
    assert_eq!(rules[0]["matches"][0]["method"], "POST");
    assert_eq!(rules[0]["retry"]["attempts"], 3);
    assert_eq!(
        rules[1],
        json!({ "backendRefs": [{ "name": "web", "port": 80 }] })
    );
    assert_eq!(
        notes,
        [
            "ServiceProfile voto/web.voto.svc.cluster.local: the condition of route 'odd' has no equivalent; write it by hand"
        ]
    );
    assert!(converted(&[profile]).notes[0].contains("add the Service with another -f"));
}

#[test]
fn a_traffic_split_becomes_weights() {
    let split = json!({ "apiVersion": "split.smi-spec.io/v1alpha1", "kind": "TrafficSplit",
        "metadata": { "name": "rollout", "namespace": "voto" },
        "spec": { "service": "web.voto", "matches": [{ "kind": "HTTPRouteGroup", "name": "mobile" }],
            "backends": [{ "service": "web-v1", "weight": "900m" }, { "service": "web-v2", "weight": "100m" }] } });
    let group = json!({ "kind": "HTTPRouteGroup", "metadata": { "name": "mobile", "namespace": "voto" },
        "spec": { "matches": [{ "name": "m", "methods": ["GET", "HEAD"], "headers": [{ "user-agent": ".*Mobile.*" }] }] } });
    let Conversion { objects, notes } = converted(&[service(), split, group]);
    assert_eq!(notes, [""; 0]);
    let rules = &objects[0]["spec"]["rules"];
    assert_eq!(rules[0]["backendRefs"][0]["weight"], 900);
    assert_eq!(rules[0]["matches"].as_array().unwrap().len(), 2);
    assert_eq!(rules[1]["backendRefs"][0]["name"], "web");
}

#[test]
fn annotations_become_a_policy_or_fields_of_the_route() {
    let mut annotated = service();
    annotated["metadata"]["annotations"] = json!({
        "retry.linkerd.io/http": "gateway-error,429,9xx", "retry.linkerd.io/grpc": "unavailable", "retry.linkerd.io/limit": "2",
        "timeout.linkerd.io/request": "5s", "balancer.linkerd.io/failure-accrual": "consecutive", "other": "x",
    });
    let route = json!({ "apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute",
        "metadata": { "name": "r", "namespace": "voto", "annotations": { "timeout.linkerd.io/request": "1s" } },
        "spec": { "parentRefs": [{ "group": "", "kind": "Service", "name": "web" }],
            "rules": [{ "backendRefs": [{ "name": "web", "port": 80 }] }] } });
    let Conversion { objects, notes } = converted(&[annotated, route]);
    assert_eq!(
        objects[0]["spec"]["retries"],
        json!({ "attempts": 2, "codes": [502, 503, 504, 429], "on": ["Unavailable"] })
    );
    assert_eq!(objects[0]["spec"]["ejection"]["consecutiveFailures"], 7);
    assert_eq!(objects[1]["spec"]["rules"][0]["timeouts"]["request"], "1s");
    assert_eq!(
        notes,
        ["Service voto/web: retry.linkerd.io/http contains '9xx', which is left out"]
    );
}

fn linkerd(kind: &str, name: &str, spec: Value) -> Value {
    json!({ "apiVersion": "policy.linkerd.io/v1beta3", "kind": kind, "metadata": { "name": name, "namespace": "voto" }, "spec": spec })
}

fn profile(spec: Value) -> Value {
    json!({ "apiVersion": "linkerd.io/v1alpha2", "kind": "ServiceProfile",
        "metadata": { "name": "web.voto.svc.cluster.local", "namespace": "voto" }, "spec": spec })
}

fn server() -> Value {
    linkerd(
        "Server",
        "web",
        json!({ "podSelector": { "matchLabels": { "app": "web" } }, "port": "http" }),
    )
}

fn authorization(required: Value) -> Value {
    let target = json!({ "group": "policy.linkerd.io", "kind": "Server", "name": "web" });
    linkerd(
        "AuthorizationPolicy",
        "a",
        json!({ "targetRef": target, "requiredAuthenticationRefs": required }),
    )
}

#[test]
fn overrides_become_backends() {
    let overrides = json!([
        { "authority": "next.voto.svc.cluster.local:81", "weight": 1 }, { "authority": "old.attic.svc.cluster.local", "weight": "500m" },
    ]);
    let Conversion { objects, notes } =
        converted(&[service(), profile(json!({ "dstOverrides": overrides }))]);
    assert_eq!(notes, [""; 0]);
    let expected = json!([
        { "name": "next", "port": 81, "weight": 1000 }, { "name": "old", "namespace": "attic", "port": 80, "weight": 500 },
    ]);
    assert_eq!(objects[0]["spec"]["rules"][0]["backendRefs"], expected);
}

#[test]
fn a_rule_without_backends_sends_to_its_parent() {
    let spec = json!({ "parentRefs": [{ "group": "core", "kind": "Service", "name": "web" }],
        "rules": [{ "matches": [{ "path": { "value": "/a" } }], "timeouts": { "request": "1.5s" } }] });
    for version in ["policy.linkerd.io/v1beta3", "gateway.networking.k8s.io/v1"] {
        let mut route = linkerd("HTTPRoute", "r", spec.clone());
        route["apiVersion"] = version.into();
        let Conversion { objects, notes } = converted(&[service(), route]);
        assert_eq!((objects.len(), notes), (1, vec![]));
        let rule = &objects[0]["spec"]["rules"][0];
        assert_eq!(rule["backendRefs"], json!([{ "name": "web", "port": 80 }]));
        assert_eq!(rule["timeouts"]["request"], "1500ms");
    }
}

#[test]
fn a_server_and_its_authorizations_become_an_access_policy() {
    let mut service = service();
    service["spec"] = json!({ "selector": { "app": "web" }, "ports": [{ "name": "api", "port": 80, "targetPort": "http" }] });
    let identities = json!({ "identities": ["*.pay.serviceaccount.identity.linkerd.cluster.local"], "identityRefs": [{ "kind": "ServiceAccount", "name": "bot" }] });
    let network = |cidr: &str| {
        linkerd(
            "NetworkAuthentication",
            "n",
            json!({ "networks": [{ "cidr": cidr }] }),
        )
    };
    let of_network = authorization(json!([{ "kind": "NetworkAuthentication", "name": "n" }]));
    let account = json!({ "namespace": "voto", "serviceAccount": "bot" });
    let client = json!({ "server": { "name": "web" }, "client": { "meshTLS": { "serviceAccounts": [{ "name": "bot" }] } } });
    let table = [
        (vec![], json!([]), 0),
        (vec![authorization(json!([]))], json!([{}]), 0),
        (
            vec![authorization(
                json!([{ "kind": "ServiceAccount", "name": "bot" }]),
            )],
            json!([{ "from": [account] }]),
            0,
        ),
        (
            vec![linkerd("ServerAuthorization", "a", client)],
            json!([{ "from": [account] }]),
            0,
        ),
        (
            vec![
                authorization(json!([{ "kind": "MeshTLSAuthentication", "name": "m" }])),
                linkerd("MeshTLSAuthentication", "m", identities),
            ],
            json!([{ "from": [account, { "namespace": "pay" }] }]),
            0,
        ),
        (vec![of_network.clone(), network("0.0.0.0/0")], json!([{}]), 0),
        // What cannot be translated allows nobody.
        (vec![of_network.clone(), network("10.0.0.0/8")], json!([]), 1),
        (vec![of_network], json!([]), 1),
    ];
    for (documents, rules, noted) in table {
        let Conversion { objects, notes } = convert(&[vec![service.clone(), server()], documents].concat());
        let targets = json!([{ "kind": "Service", "name": "web", "sectionName": "api" }]);
        assert_eq!(
            objects[0]["spec"],
            json!({ "targetRefs": targets, "action": "Allow", "rules": rules })
        );
        assert_eq!(notes.len(), noted, "{notes:?}");
    }
}

#[test]
fn nothing_is_dropped_without_a_note() {
    let annotated = |kind: &str, name: &str, value: &str| json!({ "kind": kind, "metadata": { "name": "other", "namespace": "voto", "annotations": { name: value } } });
    let split = json!({ "apiVersion": "split.smi-spec.io/v1alpha2", "kind": "TrafficSplit", "metadata": { "name": "a", "namespace": "voto" },
        "spec": { "service": "web", "backends": [{ "service": "a", "weight": 1 }, { "service": "b", "weight": "many" }] } });
    let inbound = linkerd(
        "HTTPRoute",
        "r",
        json!({ "parentRefs": [{ "kind": "Server", "name": "web" }] }),
    );
    let skips_a_port =
        json!({ "metadata": { "annotations": { "config.linkerd.io/skip-outbound-ports": "25" } } });
    let table = [
        (server(), "its pods are open to all callers"),
        (authorization(json!([])), "names no Server"),
        (inbound, "its rules for a Server are left out"),
        (
            linkerd("HTTPLocalRateLimitPolicy", "a", json!({})),
            "this kind is not translated",
        ),
        (
            profile(json!({ "opaquePorts": [25] })),
            "`opaquePorts` is left out",
        ),
        (
            profile(json!({ "retryBudget": { "ttl": "1m" } })),
            "`retryBudget.ttl` is left out",
        ),
        (
            profile(
                json!({ "routes": [{ "name": "a", "condition": { "method": "GET" }, "timeout": "soon" }] }),
            ),
            "it is no duration",
        ),
        (
            profile(json!({ "routes": [{ "name": "a", "condition": { "pathRegex": "(" } }] })),
            "is not a valid pattern",
        ),
        (split, "the backend 'b' is left out"),
        (
            annotated("Service", "timeout.linkerd.io/response", "1s"),
            "timeout.linkerd.io/response: '1s' is left out",
        ),
        (
            annotated("Service", "timeout.linkerd.io/request", "soon"),
            "'soon' is left out",
        ),
        (
            annotated("GRPCRoute", "retry.linkerd.io/grpc", "internal"),
            "'internal' is left out",
        ),
        (
            annotated("Namespace", "config.linkerd.io/default-inbound-policy", "deny"),
            "write an AccessPolicy",
        ),
        (
            annotated("Service", "config.linkerd.io/opaque-ports", "4222"),
            "config.linkerd.io/opaque-ports: '4222' is left out",
        ),
        (
            annotated(
                "Namespace",
                "config.alpha.linkerd.io/proxy-wait-before-exit-seconds",
                "5",
            ),
            "proxy-wait-before-exit-seconds: '5' is left out",
        ),
        (
            json!({ "kind": "Deployment", "metadata": { "name": "web" }, "spec": { "template": skips_a_port } }),
            "skip-outbound-ports: '25' is left out",
        ),
        (
            json!({ "kind": "CronJob", "metadata": { "name": "mail" },
                "spec": { "jobTemplate": { "spec": { "template": skips_a_port } } } }),
            "skip-outbound-ports: '25' is left out",
        ),
    ];
    for (document, expected) in table {
        let notes = convert(&[service(), document]).notes;
        assert!(
            notes.len() == 1 && notes[0].contains(expected),
            "{expected}: {notes:?}"
        );
    }
    let mut opaque = server();
    opaque["spec"]["proxyProtocol"] = "opaque".into();
    assert!(convert(&[opaque]).notes[0].contains("`proxyProtocol: opaque` is left out"));
}

#[test]
fn telemetry_becomes_a_policy_for_access_logs() {
    let log = |more: Value| json!({ "accessLogging": [more] });
    let table = [
        (log(json!({ "providers": [{ "name": "envoy" }] })), Some("All"), 0),
        (log(json!({ "disabled": true })), Some("None"), 0),
        (
            log(json!({ "providers": [{ "name": "otel" }], "filter": {} })),
            Some("All"),
            2,
        ),
        (json!({ "tracing": [{}], "metrics": [{}] }), None, 2),
        (json!({ "selector": {}, "accessLogging": [{}] }), None, 1),
    ];
    for (spec, calls, noted) in table {
        let metadata = json!({ "name": "a", "namespace": "istio-system" });
        let document = json!({ "apiVersion": "telemetry.istio.io/v1", "kind": "Telemetry", "metadata": metadata, "spec": spec });
        let Conversion { objects, notes } = converted(&[document]);
        let found = objects
            .first()
            .and_then(|object| object["spec"]["accessLog"]["calls"].as_str());
        assert_eq!((found, notes.len()), (calls, noted), "{spec}: {notes:?}");
        assert!(
            objects
                .iter()
                .all(|object| object["metadata"]["namespace"] == "tombolo-system")
        );
    }
}

fn profile_with(routes: &[Value]) -> Value {
    let routes = routes
        .iter()
        .map(|condition| json!({ "name": "one", "condition": condition }));
    json!({ "apiVersion": "linkerd.io/v1alpha2", "kind": "ServiceProfile",
        "metadata": { "name": "web.voto.svc.cluster.local", "namespace": "voto" },
        "spec": { "routes": routes.collect::<Vec<_>>() } })
}

#[test]
fn an_earlier_route_of_a_profile_outranks_later_ones_that_may_overlap() {
    let path = |pattern: &str| json!({ "pathRegex": pattern });
    let conditions = [
        json!({ "method": "PUT" }),
        path("/a"),
        path("/books/all"),
        path("/books/[^/]*"),
    ];
    let objects = converted(&[service(), profile_with(&conditions)]).objects;
    let patterns =
        [0, 1, 2, 3].map(|at| objects[0]["spec"]["rules"][at]["matches"][0]["path"]["value"].clone());
    assert_eq!(
        patterns,
        [".*(?:)(?:)(?:)", "/a", "/books/all(?:)", "/books/[^/]*"]
    );
}

#[test]
fn annotations_of_a_service_yield_to_its_profile_and_to_those_of_a_route() {
    let mut service = service();
    service["metadata"]["annotations"] =
        json!({ "retry.linkerd.io/http": "500", "retry.linkerd.io/timeout": "200ms" });
    let Conversion { objects, notes } =
        converted(&[service.clone(), profile_with(&[json!({ "method": "GET" })])]);
    assert!(
        objects.iter().all(|object| object["kind"] == "HTTPRoute"),
        "{objects:?}"
    );
    assert!(notes[0].contains("Linkerd ignores them"), "{notes:?}");

    let route = json!({ "apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute",
        "metadata": { "name": "all", "namespace": "voto", "annotations": { "retry.linkerd.io/http": "503" } },
        "spec": { "parentRefs": [{ "group": "core", "kind": "Service", "name": "web", "port": 80 }] } });
    let rule = &converted(&[service, route]).objects[1]["spec"]["rules"][0];
    assert_eq!(rule["retry"], json!({ "attempts": 1, "codes": [503] }));
    assert_eq!(rule["timeouts"], json!({ "backendRequest": "0s" }));
}
