//! Pods in node mode call each other through the gateways of two clusters.

use serde_json::json;
use tombolo_bed::{ClusterSpec, tools_image};

use super::{await_clean, join, kubectl, set_policy};
use crate::callers::Callers;
use crate::drains::{IN_ONE, IN_TWO};
use crate::{apply, await_calls, start_joined};

const URL: &str = "http://web.shop.svc.clusterset.local";

#[test]
#[ignore = "needs real clusters; `make node-mode-clusters` runs it"]
fn pods_call_another_cluster_and_follow_a_drain() {
    let specs = [1, 2].map(|number| ClusterSpec::numbered(number).quick_dns().apart());
    let nginx = tools_image(&["nginx:debian"], "/usr/sbin/nginx".as_ref()).expect("the image is built");
    let (testbed, installation) = start_joined(&specs, "--node-mode");
    let [one, two] = ["c1", "c2"].map(|name| testbed.cluster(name));
    testbed
        .in_each(|cluster| cluster.load_image(&nginx))
        .expect("the image is loaded");

    let tombolo = |line: &str| {
        let output = installation
            .tombolo()
            .args(line.split(' '))
            .env("KUBECONFIG", testbed.kubeconfig())
            .output();
        let output = output.expect("the binary runs");
        assert!(output.status.success(), "{line}: {output:?}");
    };
    let start_server = |cluster, status| {
        let manifests = include_str!("../drains.yaml").replace("mesh: enabled", "mesh: disabled");
        apply(cluster, &manifests.replace("@STATUS@", status));
        kubectl(
            cluster,
            "rollout status daemonset/web --namespace=shop --timeout=120s",
        );
        join(cluster, "shop");
        set_policy(cluster, &json!({ "mtls": "EndToEnd" }));
    };

    println!("a pod is called from the other cluster");
    kubectl(two, "create namespace shop");
    start_server(one, IN_ONE);
    let [near, _far] =
        [one, two].map(|cluster| Callers::with_options(cluster, "callers", "node", "--rate 30/s", URL));
    await_calls(
        &installation,
        &testbed,
        ["cluster/c2/ns/callers/sa/default", "true", IN_ONE],
    );

    println!("a drain moves its calls to the other cluster, and back");
    start_server(two, IN_TWO);
    tombolo("drain c1 --steps=50,0 --step-duration=10s");
    near.await_answers(&[IN_TWO]);
    tombolo("undrain c1 --now");
    near.await_answers(&[IN_ONE]);
    let mut failed = near.failures_after_start();
    failed.retain(|status| status != IN_TWO);
    assert!(failed.is_empty(), "{failed:?}");

    println!("`verify` passes");
    tombolo("verify --context=c1 --context=c2");

    println!("`leave` releases the pods");
    tombolo("leave --context=c1 --force --yes");
    await_clean(&one.nodes()[0]);
    one.exec(
        "callers",
        "deployment/caller",
        &["curl", "--silent", "--fail", "http://web.shop"],
    )
    .expect("the pods still have their network");
}
