//! Tombolo in the place of Istio: Istio's label requests sidecars, and its policies apply.

use serde_json::Value;
use tombolo_bed::ClusterSpec;

use crate::callers::Callers;
use crate::{apply, await_rollout, start_joined, tls_secret};

const WEB: &str = "http://web.shop.svc.cluster.local";

const STRICT: &str = "{apiVersion: security.istio.io/v1beta1, kind: PeerAuthentication, metadata: {name: default, namespace: shop}, spec: {mtls: {mode: STRICT}}}";

const TEAPOT: &str = "{apiVersion: networking.istio.io/v1alpha3, kind: VirtualService, metadata: {name: web, namespace: shop}, spec: {hosts: [web], http: [{directResponse: {status: 418}}]}}";

#[test]
#[ignore = "needs real clusters; `make sidecars` runs it"]
fn the_label_and_the_policies_of_istio_apply() {
    let (testbed, installation) = start_joined(&[ClusterSpec::numbered(1)], "--istio-kinds");
    let cluster = testbed.cluster("c1");
    let labelled = "metadata: {name: shop, labels: {istio-injection: enabled}}";
    apply(
        cluster,
        &include_str!("../shop.yaml").replacen("metadata: {name: shop}", labelled, 1),
    );
    apply(cluster, &tls_secret());
    await_rollout(cluster, "shop");
    let callers = Callers::start(cluster, WEB);
    let outsiders = Callers::without_sidecar(cluster, WEB);

    apply(cluster, STRICT);
    outsiders.await_answers(&["403"]);
    callers.await_answers(&["200"]);
    let mut meshed = installation.tombolo();
    meshed
        .args([
            "get",
            "meshed",
            "--context=c1",
            "--namespace=shop",
            "--wait",
            "-o=json",
        ])
        .env("KUBECONFIG", testbed.kubeconfig());
    let listed = tombolo_bed::run(&mut meshed).expect("all pods have a sidecar");
    let listed: Value = serde_json::from_str(&listed).expect("JSON");
    let pods = listed["items"].as_array().expect("a list");
    let is_strict = |pod: &Value| pod["mtls"] == "strict" && pod["note"] == "";
    assert!(pods.len() == 4 && pods.iter().all(is_strict), "{listed}");

    apply(cluster, TEAPOT);
    callers.await_answers(&["418"]);
}
