//! Tombolo's edge in a real cluster: the conformance suite of Gateway API for Gateways.
//!
//! Needs root, and `TOMBOLO_BIN`, the Tombolo binary.

use tombolo_bed::{ClusterSpec, Installation, Testbed, tombolo_image};
use tombolo_conformance::{GatewayApiSuite, Part};
use tombolo_test_support::{binary, repository};

/// The suite creates a hundred Gateways, so each gets only one pod.
const CLASS: &str = "
apiVersion: v1
kind: ConfigMap
metadata: {name: small, namespace: default}
data: {parameters: '{replicas: 1, resources: {}}'}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: tombolo}
spec:
  controllerName: tombolo.io/edge
  parametersRef: {group: '', kind: ConfigMap, name: small, namespace: default}
";

#[test]
#[ignore = "needs real clusters; `make edge-conformance` runs it"]
fn the_edge_passes_the_core_for_http() {
    pass(Part::HttpCore, "http-core");
}

#[test]
#[ignore = "needs real clusters; `make edge-conformance` runs it"]
fn the_edge_passes_the_suite_of_gateway_api() {
    pass(Part::Gateways, "gateways");
}

/// `results` is the name of a folder for the report and the output.
fn pass(part: Part, results: &str) {
    // Built first, because the cluster needs the processors.
    let suite = GatewayApiSuite::get().expect("the suite is built");
    let image = tombolo_image(&binary()).expect("the image is built");
    let testbed = Testbed::start(&[ClusterSpec::numbered(1).quick_dns()]).expect("the testbed starts");
    let cluster = testbed.cluster("c1");
    cluster.load_image(&image).expect("the image is loaded");
    suite
        .prepare_for_gateways(cluster)
        .expect("the cluster accepts Gateway API");
    cluster.plane().apply(CLASS).expect("the class is applied");
    let installation = Installation::without_members(&testbed, &binary()).expect("the broker starts");
    let kubeconfig = testbed.kubeconfig();
    installation
        .join(cluster, kubeconfig.as_os_str(), &["--edge"])
        .expect("the cluster joins");

    let version = installation
        .run(&["--version"])
        .expect("the binary has a version");
    let folder = repository().join("target/gateway-api-conformance").join(results);
    let verdict = suite
        .run_for_gateways(part, cluster, kubeconfig, &version, &folder)
        .expect("the suite runs");
    print!("{verdict}");
    assert!(
        verdict.is_good(),
        "{verdict}the output is in {}",
        folder.display()
    );
}
