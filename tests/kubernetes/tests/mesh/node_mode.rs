//! The node agent runs the proxies, so pods join the mesh, get a new proxy and leave without a restart.

mod clusters;
mod connections;
mod eviction;
mod failures;
mod installation;

use serde_json::{Value, json};
use tombolo_bed::{Cluster, ClusterSpec, Node};
use tombolo_test_support::within;

use crate::callers::Callers;
use crate::{TIMEOUT, apply, await_rollout, get, run, start_joined, tls_secret};

const AGENTS: &str = "daemonset/tombolo-node-agent --namespace=tombolo-system-node";

#[test]
#[ignore = "needs real clusters; `make clusters` runs it"]
fn running_pods_join_get_a_new_proxy_and_leave() {
    let (testbed, _installation) = start_joined(&[ClusterSpec::numbered(1).quick_dns()], "--node-mode");
    let cluster = testbed.cluster("c1");
    apply(cluster, include_str!("shop.yaml"));
    apply(cluster, &tls_secret());
    await_rollout(cluster, "shop");
    let start =
        |namespace, mesh| Callers::with_options(cluster, namespace, mesh, "--rate 20/s", "http://web.shop");
    let callers = start("callers", "node");
    let options = "--rate 20/s --header 'Connection: close'";
    let reconnecting = Callers::with_options(cluster, "reconnecting", "enabled", options, "http://web.shop");
    let outsiders = start("outsiders", "disabled");

    set_policy(cluster, &json!({ "mtls": "Strict" }));
    join(cluster, "shop");
    outsiders.await_answers(&["403"]);
    kubectl(
        cluster,
        "run sidecar --namespace=callers --labels=tombolo.io/mesh=enabled --image=alpine/socat:1.7.4.4 -- socat -u TCP:greeter-0.greeter.shop:25 -",
    );
    await_text("220 ready", || {
        format!(
            "{:?}",
            cluster
                .plane()
                .run_kubectl(&["logs", "sidecar", "--namespace=callers"])
        )
    });

    replace_agents(cluster);
    leave(cluster, "shop");

    outsiders.await_answers(&["200"]);
    callers.await_count(callers.count() + 100);
    assert_eq!(callers.failures(), [].into());
    assert_eq!(reconnecting.failures(), [].into());
    assert_no_restarts(cluster, "shop");
}

#[test]
#[ignore = "needs real clusters; `make node-mode-servers` runs it"]
fn servers_join_require_mtls_and_leave() {
    crate::join_require_mtls_and_leave("--node-mode", "node");
}

#[test]
#[ignore = "needs real clusters; `make node-mode-servers` runs it"]
fn servers_work_as_they_do_without_proxies() {
    crate::applications::check_servers("--node-mode", "node");
}

fn two_nodes() -> ClusterSpec {
    ClusterSpec {
        nodes: 2,
        enforces_policies: true,
        ..ClusterSpec::numbered(1).quick_dns()
    }
}

fn kubectl(cluster: &Cluster, line: &str) -> String {
    run(cluster, &Vec::from_iter(line.split(' ')))
}

fn shell(node: &Node, script: &str) -> String {
    node.run(&["bash", "-c", script])
        .expect("the script runs")
        .trim()
        .to_owned()
}

/// The ids of the node's processes with this command of Tombolo. A node has its own process ids.
fn processes(node: &Node, command: &str) -> Vec<String> {
    let found = shell(node, &format!("pgrep --full '^[^ ]*tombolo {command}' || true"));
    found.lines().map(str::to_owned).collect()
}

fn pods(cluster: &Cluster, namespace: &str) -> Vec<Value> {
    let list = get(cluster, &["pods", "--namespace", namespace]);
    list["items"].as_array().cloned().expect("a list")
}

fn join(cluster: &Cluster, namespace: &str) {
    kubectl(
        cluster,
        &format!("label --overwrite namespace {namespace} tombolo.io/mesh=node"),
    );
    await_pods(cluster, namespace, "are labelled", |metadata| {
        metadata["labels"]["tombolo.io/sidecar"].is_string()
    });
}

fn leave(cluster: &Cluster, namespace: &str) {
    kubectl(cluster, &format!("label namespace {namespace} tombolo.io/mesh-"));
    await_pods(cluster, namespace, "have left", |metadata| {
        metadata["annotations"]["tombolo.io/node-proxy"].is_null()
    });
}

fn await_pods(cluster: &Cluster, namespace: &str, what: &str, holds: fn(&Value) -> bool) {
    let ((), took) = within(TIMEOUT, &format!("the pods of {namespace} {what}"), || {
        let other = pods(cluster, namespace)
            .into_iter()
            .find(|pod| !holds(&pod["metadata"]));
        other.map_or(Ok(()), |pod| Err(pod["metadata"].to_string()))
    });
    println!("the pods of {namespace} {what} after {took:.1?}");
}

fn await_text(wanted: &str, mut text: impl FnMut() -> String) {
    within(TIMEOUT, wanted, || {
        let text = text();
        text.contains(wanted).then_some(()).ok_or(text)
    });
}

fn replace_agents(cluster: &Cluster) {
    kubectl(cluster, &format!("rollout restart {AGENTS}"));
    kubectl(cluster, &format!("rollout status {AGENTS} --timeout=120s"));
}

fn set_policy(cluster: &Cluster, spec: &Value) {
    let policy = json!({
        "apiVersion": "mesh.tombolo.io/v1alpha1", "kind": "AccessPolicy",
        "metadata": { "name": "default", "namespace": "shop" }, "spec": spec,
    });
    apply(cluster, &policy.to_string());
}

fn assert_no_restarts(cluster: &Cluster, namespace: &str) {
    for pod in pods(cluster, namespace) {
        for status in pod["status"]["containerStatuses"]
            .as_array()
            .expect("the pod runs")
        {
            assert!(status["restartCount"] == 0 && status["ready"] == true, "{status}");
        }
    }
}

/// Waits until the node has no proxy, and no pod there has rules.
fn await_clean(node: &Node) {
    within(2 * TIMEOUT, "no proxy and no rules are left", || {
        let tables = shell(
            node,
            "for pod in /run/netns/*; do nsenter --net=$pod nft list tables; done; true",
        );
        let proxies = processes(node, "node-proxy");
        (proxies.is_empty() && !tables.contains("tombolo"))
            .then_some(())
            .ok_or((proxies, tables))
    });
}
