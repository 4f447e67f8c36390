//! Access rules between clusters: gateways, the preview, keys of issuers, and OPA.

use std::fs;
use std::time::Duration;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use data_encoding::BASE64URL_NOPAD;
use serde_json::json;
use tombolo_test_support::{Running, eventually, within};

use crate::client::{LIMIT, assert_answer, curl, imported, listener, wait_for};
use crate::requests::manifests::exported;
use crate::shop::{BARE, Shop, policy, servers};
use crate::{AKS, EKS, GKE};

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn rules_apply_to_callers_of_other_clusters() {
    let mut shop = Shop::start();
    the_preview_names_who_is_rejected(&shop, "back");
    // The gateway checks the rules of endpoints without a sidecar.
    the_preview_names_who_is_rejected(&shop, "bare");
    a_gateway_allows_nothing_by_a_rule_about_requests(&shop);
    keys_are_fetched_and_kept(&shop);
    mistakes_open_nothing(&shop);
    a_policy_can_require_mtls(&shop);
    assert_eq!(shop.clusterset.stop(), 0);
}

fn the_preview_names_who_is_rejected(shop: &Shop, service: &str) {
    let clusterset = &shop.clusterset;
    let [from_aks, from_eks] = [AKS, EKS].map(|cluster| listener(clusterset, cluster, service));
    for caller in [from_aks, from_eks] {
        wait_for(200, caller, "/", &[]);
    }
    let spec = format!(
        "{{targetRefs: [{{kind: Service, name: {service}}}], rules: [{{from: [{{namespace: shop, cluster: {AKS}}}]}}]}}"
    );
    let file = clusterset.path("preview.yaml");
    fs::write(&file, policy("AccessPolicy", &spec)).expect("written");
    let (items, _) = within(LIMIT, "the preview lists a caller", || {
        let preview = clusterset.tombolo(&["access", "preview", "-f", &file.to_string_lossy(), "-o", "json"]);
        if preview.code == 1 {
            Ok(preview.json()["items"].clone())
        } else {
            Err(preview)
        }
    });
    let listed = items.as_array().expect("a list").iter();
    let listed: Vec<_> = listed
        .map(|item| json!([item["verdict"], item["caller"], item["service"]]))
        .collect();
    let caller = format!("cluster/{EKS}/ns/shop/sa/client");
    assert_eq!(listed, [json!(["rejected", caller, format!("shop/{service}")])]);

    shop.policy(GKE, "AccessPolicy", &spec);
    wait_for(403, from_eks, "/", &[]);
    assert_eq!(curl(from_aks, "/", &[]).status, 200);
}

fn a_gateway_allows_nothing_by_a_rule_about_requests(shop: &Shop) {
    let without_sidecar = imported(&shop.clusterset, AKS, "bare");
    let rule = |fields: &str| {
        let spec = format!("{{targetRefs: [{{kind: Service, name: bare}}], rules: [{{{fields}}}]}}");
        shop.policy(GKE, "AccessPolicy", &spec);
    };
    rule("ports: [8095]");
    wait_for(200, without_sidecar, "/", &[]);
    rule("ports: [8095], methods: [GET]");
    wait_for(0, without_sidecar, "/", &[]);
}

fn keys_are_fetched_and_kept(shop: &Shop) {
    let clusterset = &shop.clusterset;
    let [issuer, stranger] = [(); 2].map(|()| Ed25519KeyPair::generate().expect("a key"));
    let key =
        json!({ "kty": "OKP", "crv": "Ed25519", "x": BASE64URL_NOPAD.encode(issuer.public_key().as_ref()) });
    fs::write(clusterset.path("keys.json"), json!({ "keys": [key] }).to_string()).expect("written");
    let tokens = format!("[{{issuer: id, jwksUri: 'http://{BARE}/keys.json'}}]");
    let spec = format!("{{tokens: {tokens}, rules: [{{claims: [{{name: sub, values: [ann]}}]}}]}}");
    shop.policy(EKS, "AccessPolicy", &spec);

    let front = listener(clusterset, AKS, "front");
    let check = || {
        wait_for(403, front, "/", &[]);
        for (key, subject, status) in [
            (&issuer, "ann", 200),
            (&issuer, "bob", 403),
            (&stranger, "ann", 401),
        ] {
            wait_for(status, front, "/", &["-H", &bearer(key, subject)]);
        }
    };
    check();
    // The issuer fails, and the cluster restarts.
    fs::remove_file(clusterset.path("keys.json")).expect("removed");
    clusterset.kill(EKS, None, Duration::ZERO);
    check();
    eventually(LIMIT, "the status names the issuer's address", || {
        clusterset.tombolo(&["status"]).stdout.contains("keys.json")
    });
    let logs = shop.sidecar_logs(EKS);
    assert!(
        logs.contains("call denied") && !logs.contains("eyJ"),
        "no token is logged: {logs}"
    );
}

fn mistakes_open_nothing(shop: &Shop) {
    let clusterset = &shop.clusterset;
    let back = listener(clusterset, AKS, "back");
    let bare = imported(clusterset, AKS, "bare");
    let folder = clusterset.clusters().join(GKE).join("manifests");
    for mistake in [
        "rules: [{from: null}]",
        "rules: null",
        "rulez: [{}]",
        "authorizers: {address: 'opa:1'}, rules: [{}]",
    ] {
        // An agent would keep the valid version of the file.
        fs::remove_file(folder.join("AccessPolicy.yaml")).expect("removed");
        wait_for(200, back, "/", &[]);
        wait_for(200, bare, "/", &[]);
        shop.policy(
            GKE,
            "AccessPolicy",
            &format!("{{targetRefs: [{{name: back}}], {mistake}}}"),
        );
        wait_for(403, back, "/", &[]);
        assert_eq!(
            curl(bare, "/", &[]).status,
            200,
            "{mistake}: other services stay open"
        );
    }
    shop.policy(
        GKE,
        "AccessPolicy",
        "{targetRefs: [{name: bak}, {name: back, sectionName: htp}], rules: []}",
    );
    let checked = clusterset
        .tombolo(&["check", "-f", &folder.to_string_lossy()])
        .stdout;
    assert!(
        checked.contains("no Service shop/bak") && checked.contains("the name \"htp\""),
        "{checked}"
    );
}

fn a_policy_can_require_mtls(shop: &Shop) {
    shop.policy(EKS, "AccessPolicy", "{mtls: Strict}");
    wait_for(200, listener(&shop.clusterset, AKS, "front"), "/", &[]);
    let plain = curl("127.12.1.30:8095".parse().expect("an address"), "/", &[]);
    assert_answer(&plain, 403, "accepts only mTLS");

    let through_gateways = curl(imported(&shop.clusterset, AKS, "front"), "/", &[]);
    assert_answer(&through_gateways, 403, "accepts only mTLS");
}

/// The header with a token for `subject`.
fn bearer(key: &Ed25519KeyPair, subject: &str) -> String {
    let parts = [json!({ "alg": "EdDSA" }), json!({ "iss": "id", "sub": subject })];
    let signed = parts
        .map(|part| BASE64URL_NOPAD.encode(part.to_string().as_bytes()))
        .join(".");
    let signature = BASE64URL_NOPAD.encode(key.sign(signed.as_bytes()).as_ref());
    format!("Authorization: Bearer {signed}.{signature}")
}

/// Callers of AKS may read. Others get a page of the authorizer.
const REGO: &str = r#"
package shop

default decision := {"allowed": false, "status": 402, "headers": {"x-plan": "free"}, "body": "not in your plan"}

decision := {"allowed": true, "headers": {"x-user": input.attributes.request.http.headers["x-key"]}} if {
    input.attributes.request.http.method == "GET"
    input.attributes.request.http.path == "/reports?year=1"
    endswith(input.attributes.source.principal, "/cluster/aks-westeurope/ns/shop/sa/client")
}
"#;

#[test]
#[ignore = "builds OPA; `make integrations` runs it"]
fn opa_decides() {
    let opa = Running::start(servers().args(["authorizer", "127.13.1.40:9191", REGO]));
    let mut shop = Shop::start();
    // The authorizer runs in another cluster than the service that asks it.
    shop.clusterset
        .apply(GKE, "opa", &exported("opa", 9191, &[("127.13.1.40", "v1")]));
    let ask = |failure_mode: &str| {
        let authorizer =
            format!("{{address: 'opa.shop.svc.clusterset.local:9191', failureMode: {failure_mode}}}");
        let spec = format!("{{action: Ask, authorizer: {authorizer}, rules: [{{paths: ['/reports*']}}]}}");
        shop.policy(EKS, "AccessPolicy", &spec);
    };
    // A route must not redirect the questions.
    let route = "{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: opa, namespace: shop}, \
                 spec: {parentRefs: [{group: '', kind: Service, name: opa}], rules: [{backendRefs: [{name: bare, port: 8095}]}]}}";
    shop.clusterset.apply(EKS, "route", route);
    ask("Deny");
    let [from_aks, from_gke] = [AKS, GKE].map(|cluster| listener(&shop.clusterset, cluster, "front"));
    let path = "/reports?year=1";
    let headers = ["-H", "x-key: ann", "-H", "x-user: forged"];
    let denied = wait_for(402, from_gke, path, &headers);
    assert_answer(&denied, 402, "not in your plan");
    assert_answer(&denied, 402, "x-plan: free");
    assert_answer(&curl(from_aks, path, &headers), 200, "user=ann ");
    assert_eq!(curl(from_aks, path, &["-X", "DELETE"]).status, 402);

    drop(opa);
    wait_for(403, from_aks, path, &headers);
    assert_eq!(
        curl(from_gke, "/other", &[]).status,
        200,
        "the authorizer is not asked"
    );
    ask("Allow");
    wait_for(200, from_gke, path, &[]);
    assert_eq!(shop.clusterset.stop(), 0);
}
