//! The kubelet evicts the node agent of a full node, and a waiting pod takes its room.

use std::fs;

use serde_json::{Value, json};
use tombolo_bed::{Cluster, ClusterSpec, Node, NodeComponent};
use tombolo_test_support::within;

use super::{AGENTS, await_text, join, kubectl, pods, processes, shell};
use crate::node_agent::tombolo;
use crate::{TIMEOUT, apply, get, start_joined};

const AGENT_NAMESPACE: &str = "tombolo-system-node";

/// The kubelet evicts when its pods use more than the first figure, and the kernel kills at the second. MiB.
const EVICTS_ABOVE: u64 = 2_048;
const KILLS_ABOVE: u64 = 4_096;

#[test]
#[ignore = "needs real clusters; `make node-mode-failures` runs it"]
fn an_evicted_agent_returns_to_a_full_node_but_a_rollout_preempts_nothing() {
    let (testbed, installation) = start_joined(&[ClusterSpec::numbered(1).quick_dns()], "--node-mode");
    let cluster = testbed.cluster("c1");
    let node = &cluster.nodes()[0];
    limit_memory(node);

    apply(cluster, &workloads());
    kubectl(
        cluster,
        "rollout status deployment/web --namespace=shop --timeout=120s",
    );
    join(cluster, "shop");
    let proxies = processes(node, "node-proxy");
    await_text("Unschedulable", || json!(pods(cluster, "batch")).to_string());

    let first = agents(cluster).remove(0);
    assert_eq!(first["spec"]["priorityClassName"], "tombolo-node-mode");
    use_memory_in_agent(node);
    await_text("The node was low on resource: memory", || {
        kubectl(cluster, &format!("get events --namespace={AGENT_NAMESPACE}"))
    });
    within(TIMEOUT, "the pod has a new proxy", || {
        let now = processes(node, "node-proxy");
        (now.len() == 1 && now != proxies)
            .then_some(())
            .ok_or_else(|| json!(agents(cluster)))
    });
    assert_eq!(
        agents(cluster)[0]["spec"]["priorityClassName"],
        "system-node-critical"
    );
    println!(
        "{}",
        kubectl(
            cluster,
            "get events --namespace=batch --field-selector=reason=Preempted"
        )
    );

    // A rollout deletes an agent that is not available yet at once.
    kubectl(cluster, &format!("rollout status {AGENTS} --timeout=120s"));
    let running = running_pods(cluster);
    kubectl(cluster, &format!("rollout restart {AGENTS}"));
    await_text("preemptionPolicy=Never", || json!(agents(cluster)).to_string());
    assert_eq!(running_pods(cluster), running);

    // The control is the same eviction without the policy.
    kubectl(
        cluster,
        "delete mutatingadmissionpolicybinding tombolo-node-agent",
    );
    kubectl(cluster, "scale deployment/batch --namespace=batch --replicas=0");
    within(TIMEOUT, "only the new agent is left", || {
        match agents(cluster).as_slice() {
            [one] if one["spec"]["priorityClassName"] == "tombolo-node-mode" => Ok(()),
            others => Err(json!(others)),
        }
    });
    apply(cluster, &workloads());
    await_text("Unschedulable", || json!(pods(cluster, "batch")).to_string());

    use_memory_in_agent(node);
    await_text("has no node agent and no room for one", || {
        tombolo(&installation, &testbed, &["check"])
    });
}

fn agents(cluster: &Cluster) -> Vec<Value> {
    pods(cluster, AGENT_NAMESPACE)
}

fn running_pods(cluster: &Cluster) -> Vec<Value> {
    let list = get(
        cluster,
        &[
            "pods",
            "--all-namespaces",
            "--field-selector=status.phase=Running",
        ],
    );
    let staying = list["items"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|pod| &pod["metadata"]);
    Vec::from_iter(
        staying
            .filter(|pod| pod["deletionTimestamp"].is_null())
            .map(|pod| pod["name"].clone()),
    )
}

/// A server, and more batch pods than fit. Both stay within their requests, so the kubelet evicts the agent first.
fn workloads() -> String {
    let deployment = |namespace: &str, name: &str, replicas: u32, cpu: &str| {
        let container = json!({
            "name": name, "image": "alpine/socat:1.7.4.4", "command": ["socat", "TCP-LISTEN:80,fork", "PIPE"],
            "resources": { "requests": { "cpu": cpu, "memory": "16Mi" } },
        });
        let pod = json!({ "containers": [container], "tolerations": [{ "operator": "Exists" }], "terminationGracePeriodSeconds": 0 });
        let labels = json!({ "app": name });
        [
            json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": namespace } }),
            json!({
                "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": name, "namespace": namespace },
                "spec": { "replicas": replicas, "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": pod } },
            }),
        ]
    };
    let processors = std::thread::available_parallelism().expect("a number").get() as u32;
    let items = [
        deployment("shop", "web", 1, "0"),
        deployment("batch", "batch", 10 * processors, "100m"),
    ]
    .concat();

    json!({ "apiVersion": "v1", "kind": "List", "items": items }).to_string()
}

/// Limits the memory of all pods on `node` to [`KILLS_ABOVE`]. The kubelet reserves the rest of the machine's memory.
fn limit_memory(node: &Node) {
    let total: u64 = shell(node, "awk '/^MemTotal/ { print int($2 / 1024) }' /proc/meminfo")
        .parse()
        .expect("a number");
    let file = node.logs().with_file_name("kubelet.json");
    let mut config: Value = serde_json::from_slice(&fs::read(&file).expect("it is readable")).expect("JSON");

    config["systemReserved"] = json!({ "memory": format!("{}Mi", total - KILLS_ABOVE) });
    config["evictionHard"]["memory.available"] = format!("{}Mi", KILLS_ABOVE - EVICTS_ABOVE).into();
    fs::write(file, config.to_string()).expect("it is writable");
    node.restart(NodeComponent::Kubelet).expect("the kubelet starts");
}

/// Starts a process in the agent's container that uses as much memory as many busy proxies. It ends with that container.
fn use_memory_in_agent(node: &Node) {
    let agent = processes(node, "node-agent").remove(0);
    let script = format!(
        "set -e
         group=$(sed -n 's|^[0-9]*:memory:|/memory|p; s|^0::||p' /proc/{agent}/cgroup | head -1)
         echo $$ > /sys/fs/cgroup$group/cgroup.procs
         nsenter --target {agent} --pid sh -c '{{ head -c {EVICTS_ABOVE}M /dev/zero; sleep 300; }} | tail' &> /dev/null &"
    );
    shell(node, &script);
}
