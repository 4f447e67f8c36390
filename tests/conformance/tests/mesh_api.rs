//! Tombolo's sidecars in a real cluster: the conformance suite of Gateway API for service meshes.
//!
//! Needs root, and `TOMBOLO_BIN`, the Tombolo binary.

use tombolo_bed::{ClusterSpec, Installation, ProxyMode, Testbed, tombolo_image};
use tombolo_clusterset::mesh::node_mode::NODE;
use tombolo_clusterset::mesh::{ENABLED, MESH_LABEL};
use tombolo_conformance::GatewayApiSuite;
use tombolo_test_support::{binary, repository};

#[test]
#[ignore = "needs real clusters; `make mesh-conformance` runs it"]
fn sidecars_pass_the_suite_of_gateway_api_over_ipv4() {
    pass_the_suite(ClusterSpec::numbered(1).quick_dns(), ENABLED, "ipv4");
}

#[test]
#[ignore = "needs real clusters; `make mesh-conformance` runs it"]
fn sidecars_pass_the_suite_of_gateway_api_over_ipv6() {
    let spec = ClusterSpec {
        proxy_mode: ProxyMode::Nftables,
        ..ClusterSpec::numbered(1).dual_stack().ipv6_first()
    };
    pass_the_suite(spec, ENABLED, "ipv6");
}

#[test]
#[ignore = "needs real clusters; `make node-mode-conformance` runs it"]
fn pods_in_node_mode_pass_the_suite_of_gateway_api() {
    let spec = ClusterSpec {
        nodes: 2,
        enforces_policies: true,
        ..ClusterSpec::numbered(1).quick_dns()
    };
    pass_the_suite(spec, NODE, "node-mode");
}

/// `mesh` is the value of the namespaces' label. `results` is the name of a folder for the report and the output.
fn pass_the_suite(spec: ClusterSpec, mesh: &str, results: &str) {
    // Built first, because the cluster needs the processors.
    let suite = GatewayApiSuite::get().expect("the suite is built");
    let image = tombolo_image(&binary()).expect("the image is built");
    let testbed = Testbed::start(&[spec]).expect("the testbed starts");
    let cluster = testbed.cluster("c1");
    cluster.load_image(&image).expect("the image is loaded");
    suite.prepare(cluster).expect("the cluster accepts Gateway API");
    let installation = Installation::without_members(&testbed, &binary()).expect("the broker starts");
    let kubeconfig = testbed.kubeconfig();
    installation
        .join(
            cluster,
            kubeconfig.as_os_str(),
            &[if mesh == NODE { "--node-mode" } else { "--mesh" }],
        )
        .expect("the cluster joins");

    let version = installation
        .run(&["--version"])
        .expect("the binary has a version");
    let folder = repository().join("target/gateway-api-conformance").join(results);
    let label = format!("{MESH_LABEL}={mesh}");
    let verdict = suite
        .run_for_meshes(kubeconfig, &label, &version, &folder, &[])
        .expect("the suite runs");
    print!("{verdict}");
    assert!(
        verdict.is_good(),
        "{verdict}the output is in {}",
        folder.display()
    );
}
