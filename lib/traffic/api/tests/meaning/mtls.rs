//! Which mTLS mode a workload gets.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tombolo_clusterset::{Namespace, ServiceKey};
use tombolo_traffic::Kind;
use tombolo_traffic::mtls::{MtlsMode, Workload};
use tombolo_traffic_api::{Object, Policies};

fn object(kind: Kind, namespace: &str, spec: Value) -> Object {
    let document = json!({ "metadata": { "name": "a", "namespace": namespace }, "spec": spec });
    let (object, findings) = Object::read(kind, document).unwrap();
    assert!(!findings.has_problems(), "{findings:?}");
    object
}

fn workload(port: u16) -> Workload {
    Workload {
        namespace: Namespace::parse("shop").unwrap(),
        is_listed: true,
        labels: Some(BTreeMap::from([("app".to_owned(), "web".to_owned())])),
        port,
        services: vec![(ServiceKey::parse("shop/web").unwrap(), "http".to_owned())],
    }
}

#[track_caller]
fn check(objects: &[Object], port: u16, expected: MtlsMode) {
    for objects in [objects.to_vec(), objects.iter().rev().cloned().collect()] {
        let policies = Policies::new(&objects, Namespace::parse("pay").unwrap());
        assert_eq!(policies.mtls(&workload(port)).0, expected, "{objects:?}");
    }
}

#[test]
fn a_pod_without_a_service_is_selected_by_its_own_labels() {
    let of = |kind, spec| Policies::new(&[object(kind, "shop", spec)], Namespace::parse("shop").unwrap());
    let selector = |app: &str| json!({ "matchLabels": { "app": app } });
    let unlisted = Workload {
        is_listed: false,
        labels: None,
        services: Vec::new(),
        ..workload(80)
    };
    let own = of(Kind::AccessPolicy, json!({})).for_pod(workload(80).labels.unwrap());
    let pod = own.with_own_labels(unlisted.clone());
    let strict = of(
        Kind::PeerAuthentication,
        json!({ "selector": selector("web"), "mtls": { "mode": "STRICT" } }),
    );
    assert_eq!(strict.mtls(&pod).0, MtlsMode::Strict);
    let of_ingress = of(
        Kind::AuthorizationPolicy,
        json!({ "selector": selector("ingress") }),
    );
    assert!(of_ingress.access(&pod).is_empty());
    // Without labels, the pod may be the selected one. With them, it may still belong to any Service.
    assert!(
        !of_ingress
            .access(&of_ingress.with_own_labels(unlisted))
            .is_empty()
    );
    let of_service = of(
        Kind::AccessPolicy,
        json!({ "targetRefs": [{ "name": "web" }], "rules": [] }),
    );
    assert!(!of_service.access(&pod).is_empty());
}

#[test]
fn end_to_end_is_a_mode() {
    let policy = object(Kind::AccessPolicy, "shop", json!({ "mtls": "EndToEnd" }));
    let received = Object::decode(&policy.encode(), 0).unwrap();
    check(&[received], 80, MtlsMode::EndToEnd);
}

#[test]
fn the_most_exact_object_decides() {
    use Kind::{AccessPolicy, PeerAuthentication};
    let mesh = object(AccessPolicy, "tombolo-system", json!({ "mtls": "Strict" }));
    let namespace = object(AccessPolicy, "shop", json!({ "mtls": "Permissive" }));
    let port = json!({ "targetRefs": [{ "kind": "Service", "name": "web", "sectionName": "http" }], "mtls": "Disabled" });
    let port = object(AccessPolicy, "shop", port);
    let other = object(AccessPolicy, "pay", json!({ "mtls": "Disabled" }));
    check(&[], 80, MtlsMode::Permissive);
    check(&[mesh.clone(), other.clone()], 80, MtlsMode::Strict);
    check(&[mesh.clone(), namespace.clone()], 80, MtlsMode::Permissive);
    check(&[mesh.clone(), namespace, port, other], 80, MtlsMode::Disabled);

    let pods = json!({
        "selector": { "matchLabels": { "app": "web" } }, "mtls": { "mode": "STRICT" },
        "portLevelMtls": { "9090": { "mode": "PERMISSIVE" }, "80": { "mode": "UNSET" } },
    });
    let pods = object(PeerAuthentication, "shop", pods);
    let whole = object(
        PeerAuthentication,
        "istio-system",
        json!({ "mtls": { "mode": "DISABLE" } }),
    );
    check(&[pods.clone(), whole.clone()], 9090, MtlsMode::Permissive);
    check(&[pods, whole.clone()], 80, MtlsMode::Strict);
    check(&[whole], 80, MtlsMode::Disabled);
}
