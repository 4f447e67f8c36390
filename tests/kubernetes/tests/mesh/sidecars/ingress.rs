//! An ingress controller with a sidecar. Requests from outside the mesh follow the policies of the Service that it sends them to,
//! also after a new root has replaced the old one, and after the node has restarted.

use std::process::Command;

use tombolo_bed::{Cluster, ClusterSpec, Installation, Testbed, run, tombolo_image, tools_image};
use tombolo_conformance::GatewayApiSuite;
use tombolo_test_support::{binary, within};

use super::rotation::rotate;
use crate::{TIMEOUT, apply};

/// Debian's nginx, which `make tools` installs.
const NGINX: &str = "/usr/sbin/nginx";

/// The node port of the ingress controller, and that of the shop itself.
const INGRESS: u16 = 30080;
const SHOP: u16 = 30081;

/// Requests without the header of the canary. A fifth of them, 80, is for version 2; the standard deviation is 8.
const REQUESTS: usize = 400;

#[test]
#[ignore = "needs real clusters; `make sidecars` runs it"]
fn an_ingress_controller_respects_a_canary_after_a_rotation_and_a_reboot() {
    let testbed = Testbed::start(&[ClusterSpec {
        nodes: 2,
        ..ClusterSpec::numbered(1)
    }])
    .expect("the testbed starts");
    let cluster = testbed.cluster("c1");
    for image in [
        tombolo_image(&binary()),
        tools_image(&["nginx:debian"], NGINX.as_ref()),
    ] {
        cluster
            .load_image(&image.expect("the image is built"))
            .expect("the image is loaded");
    }
    let suite = GatewayApiSuite::get().expect("the suite is built");
    suite.prepare(cluster).expect("the cluster accepts Gateway API");
    let installation = Installation::without_members(&testbed, &binary()).expect("the broker starts");
    installation
        .join(cluster, testbed.kubeconfig().as_os_str(), &["--mesh"])
        .expect("the cluster joins");
    apply(cluster, include_str!("ingress.yaml"));
    check_shares(cluster);

    println!("the root is rotated");
    let deployments = [
        ["shop", "checkout-v1"],
        ["shop", "checkout-v2"],
        ["edge", "ingress"],
    ];
    rotate(cluster, &installation, &deployments);
    check_shares(cluster);

    println!("the node of all these pods restarts");
    let node = cluster.nodes().iter().find(|node| node.name() == "c1-2");
    node.expect("a second node").reboot().expect("the node restarts");
    assert!(
        ask(cluster, INGRESS, 1, "x-canary: false").is_err(),
        "no pod has returned so soon"
    );
    check_shares(cluster);
}

fn check_shares(cluster: &Cluster) {
    let chosen = |versions: &str| versions.lines().all(|version| version == "v2").then_some(());
    // Until all pods have their sidecars, and these the policy.
    within(TIMEOUT, "requests with the header get version 2", || {
        let versions = ask(cluster, INGRESS, 20, "x-canary: true").map_err(|error| format!("{error:#}"))?;
        chosen(&versions).ok_or(versions)
    });
    let versions = ask(cluster, INGRESS, REQUESTS, "x-canary: false").expect("every request is answered");
    let canary = versions.lines().filter(|version| *version == "v2").count();
    println!("{canary} of {REQUESTS} requests got version 2");
    assert_eq!(versions.lines().count(), REQUESTS);
    assert!((40..120).contains(&canary), "{canary} of {REQUESTS}");
    let plain = ask(cluster, SHOP, 1, "x-canary: false").expect_err("the shop requires mTLS");
    assert!(plain.to_string().contains("403"), "{plain:#}");
}

/// Sends requests from this machine to a node port. Returns one version per line.
fn ask(cluster: &Cluster, port: u16, count: usize, header: &str) -> anyhow::Result<String> {
    let node = cluster.nodes()[0].addresses()[0];
    let url = format!("http://{node}:{port}/?[1-{count}]");
    let curl = ["--silent", "--show-error", "--fail", "--max-time", "5"];
    run(Command::new("curl").args(curl).args(["--header", header, &url]))
}
