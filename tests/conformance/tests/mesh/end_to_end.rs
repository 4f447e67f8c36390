//! Pods of two clusters on one network use mTLS from pod to pod, and pass no gateway.

use serde_json::json;
use tombolo_bed::{Cluster, ClusterSpec};
use tombolo_test_support::within;

use crate::callers::Callers;
use crate::{
    TIMEOUT, apply, await_enforced, await_rollout, get, label, restart, run, start_joined, tls_secret,
};

#[test]
#[ignore = "`make sidecars` runs it"]
fn pods_of_one_network_call_each_other_directly() {
    let specs = [1, 2].map(|number| ClusterSpec::numbered(number).quick_dns());
    let (testbed, _installation) = start_joined(&specs, "--mesh");
    let (one, two) = (testbed.cluster("c1"), testbed.cluster("c2"));
    apply(one, include_str!("shop.yaml"));
    run(two, &["create", "namespace", "shop"]);
    one.plane()
        .apply(&tls_secret())
        .expect("the certificate is stored");
    await_rollout(one, "shop");
    label(one, "tombolo.io/mesh=enabled");
    restart(one);
    let policy = json!({
        "apiVersion": "mesh.tombolo.io/v1alpha1", "kind": "AccessPolicy",
        "metadata": { "name": "default", "namespace": "shop" }, "spec": { "mtls": "EndToEnd" },
    });
    apply(one, &policy.to_string());
    await_enforced(one, "True", "");

    let remote = Callers::start(two, "http://web.shop.svc.clusterset.local");
    within(TIMEOUT, "the gateways carry no flow", || {
        let open = open_flows(one, two);
        (!open.is_empty() && open.iter().all(|count| count == "0"))
            .then_some(())
            .ok_or(format!("{open:?}"))
    });
    remote.await_answers(&["200"]);
}

/// The number of open flows in each gateway of `cluster`. A pod of `callers` asks for them.
fn open_flows(cluster: &Cluster, callers: &Cluster) -> Vec<String> {
    let pods = get(
        cluster,
        &[
            "pods",
            "--namespace=tombolo-system",
            "--selector=app.kubernetes.io/component=cluster",
        ],
    );
    let count = |pod: &serde_json::Value| {
        let url = format!(
            "{}:7422/metrics",
            pod["status"]["podIP"].as_str().expect("an address")
        );
        let metrics = callers.exec("callers", "deployment/caller", &["curl", "--silent", &url]);
        let metrics = metrics.expect("the gateway answers");
        let count = metrics
            .lines()
            .find_map(|line| line.strip_prefix("tombolo_gateway_tunnel_flows_open "));
        count.expect("the metric exists").to_owned()
    };
    pods["items"]
        .as_array()
        .expect("a list")
        .iter()
        .map(count)
        .collect()
}
