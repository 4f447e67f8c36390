//! Pods of namespaces with the pod security level `restricted` get their rules from the node agent.
//!
//! The server requires mTLS, so a call with the status 200 has passed both sidecars. Each client calls once, as soon as it starts.

use std::fs;

use serde_json::{Value, json};
use tombolo_bed::{Cluster, ClusterSpec, Installation, Node, Testbed};
use tombolo_test_support::within;

use crate::{TIMEOUT, apply, get, run, start_joined};

const ORDERS: &str = "--namespace=orders";
const AGENTS: &str = "--namespace=tombolo-system-node";
const AGENT: &str = "daemonset/tombolo-node-agent";

#[test]
#[ignore = "needs real clusters; `make node-agent` runs it"]
fn restricted_pods_get_their_rules_from_the_node_agent() {
    let spec = ClusterSpec {
        nodes: 2,
        ..ClusterSpec::numbered(1)
    };
    let (testbed, installation) = start_joined(&[spec], "--node-agent");
    let cluster = testbed.cluster("c1");
    let [first, second] = cluster.nodes() else {
        panic!("the cluster has two nodes");
    };
    apply(
        cluster,
        &include_str!("node_agent.yaml").replace("SERVER_NODE", first.name()),
    );
    run(
        cluster,
        &[
            "rollout",
            "status",
            "deployment/web",
            "--namespace=shop",
            "--timeout=120s",
        ],
    );
    let server = get(cluster, &["service", "web", "--namespace=shop"])["spec"]["clusterIP"].clone();
    let start = |name: &str, labels: Value| apply(cluster, &client(name, labels, second, &server));

    println!("a pod starts after the agent");
    start("late", json!({}));
    start("plain", json!({ "tombolo.io/mesh": "disabled" }));
    assert_eq!(first_status(cluster, "late", 0), "200");
    assert_eq!(first_status(cluster, "plain", 0), "403");

    println!("an application cannot ask for rules");
    let asked = cluster.exec(
        "orders",
        "plain",
        &["/usr/local/bin/tombolo", "capture", "--node-agent"],
    );
    let refusal = format!("{:#}", asked.expect_err("the agent refuses"));
    assert!(refusal.contains("only the user 7474"), "{refusal}");

    println!("a pod starts before the agent");
    select_nodes(cluster, "none");
    await_agents(cluster, 0);
    start("early", json!({}));
    within(TIMEOUT, "`get meshed` says why the pod waits", || {
        let meshed = tombolo(&installation, &testbed, &["get", "meshed", ORDERS]);
        meshed
            .contains("waits for its firewall rules")
            .then_some(())
            .ok_or(meshed)
    });
    assert!(client_status(cluster, "early")["state"]["waiting"].is_object());
    select_nodes(cluster, "linux");
    assert_eq!(first_status(cluster, "early", 0), "200");

    println!("the node restarts");
    second.reboot().expect("the node restarts");
    for name in ["early", "late"] {
        assert_eq!(first_status(cluster, name, 1), "200");
    }

    println!("the agent releases the namespaces of deleted pods");
    let before = network_namespaces(second);
    run(cluster, &["delete", "pods", "early", "late", "plain", ORDERS]);
    within(
        TIMEOUT,
        "the agent holds only the namespaces of running pods",
        || {
            let [mounted, held] = network_namespaces(second);
            (mounted == before[0] - 3 && held == mounted)
                .then_some(())
                .ok_or([mounted, held])
        },
    );

    println!("an agent that cannot work is reported");
    let folder = tempfile::tempdir().expect("a folder");
    let values = folder.path().join("values.yaml");
    fs::write(&values, "mesh: {networkNamespaces: /var/run/other}").expect("written");
    let join = ["join", "--timeout=30s", "--values", &values.to_string_lossy()];
    for command in [&join[..], &["check"]] {
        within(TIMEOUT, "the command names the directory", || {
            let printed = tombolo(&installation, &testbed, command);
            let is_named = printed.contains("the node agent on") && printed.contains("findmnt");
            is_named.then_some(()).ok_or(printed)
        });
    }

    println!("the node agent is removed");
    fs::write(&values, "mesh: {nodeAgent: false}").expect("written");
    tombolo(
        &installation,
        &testbed,
        &["join", "--values", &values.to_string_lossy()],
    );
    await_agents(cluster, 0);
    within(TIMEOUT, "restricted pods are refused", || {
        let pod = client("refused", json!({}), second, &server);
        let outcome = format!("{:?}", cluster.plane().apply(&pod));
        outcome.contains("--node-agent").then_some(()).ok_or(outcome)
    });
}

/// A pod that prints the status of its first call.
pub(crate) fn client(name: &str, labels: Value, node: &Node, server: &Value) -> String {
    let script = format!(
        "curl --silent --max-time 60 --output /dev/null --write-out '%{{http_code}}\\n' {server}; exec sleep infinity"
    );
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": { "name": name, "namespace": "orders", "labels": labels },
        "spec": {
            "nodeName": node.name(),
            "terminationGracePeriodSeconds": 1,
            "securityContext": { "runAsNonRoot": true, "runAsUser": 1000, "seccompProfile": { "type": "RuntimeDefault" } },
            "containers": [{
                "name": "client", "image": tombolo_bed::TOMBOLO_IMAGE, "command": ["sh", "-c", script],
                "securityContext": { "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } },
            }],
        },
    });
    pod.to_string()
}

fn client_status(cluster: &Cluster, pod: &str) -> Value {
    get(cluster, &["pod", pod, ORDERS])["status"]["containerStatuses"][0].clone()
}

/// The status of the first call after this many restarts.
pub(crate) fn first_status(cluster: &Cluster, pod: &str, restarts: u64) -> String {
    let (status, _) = within(2 * TIMEOUT, &format!("{pod} has called"), || {
        let status = client_status(cluster, pod);
        if status["restartCount"] != restarts || !status["state"]["running"].is_object() {
            return Err(status.to_string());
        }
        let log = cluster
            .plane()
            .run_kubectl(&["logs", pod, ORDERS, "--container=client"]);
        let log = log.map_err(|error| format!("{error:#}"))?;
        log.lines().next().map(str::to_owned).ok_or(log)
    });
    status
}

pub(crate) fn select_nodes(cluster: &Cluster, system: &str) {
    let patch =
        json!({ "spec": { "template": { "spec": { "nodeSelector": { "kubernetes.io/os": system } } } } });
    run(cluster, &["patch", AGENT, AGENTS, "--patch", &patch.to_string()]);
}

pub(crate) fn await_agents(cluster: &Cluster, wanted: usize) {
    within(TIMEOUT, &format!("{wanted} node agents exist"), || {
        let found = get(cluster, &["pods", AGENTS])["items"].as_array().map(Vec::len);
        (found == Some(wanted)).then_some(()).ok_or(found)
    });
}

/// How many network namespaces the runtime has mounted, and how many sockets the agent has in them.
pub(crate) fn network_namespaces(node: &Node) -> [usize; 2] {
    let agent = "pgrep --full '^[^ ]*tombolo node-agent'";
    let files = format!(
        "stat --dereference --format=%d /proc/$({agent})/fd/* | grep --count --line-regexp $(stat --dereference --format=%d /proc/self/ns/net)"
    );
    ["ls /run/netns | wc --lines", &files].map(|script| {
        let count = node.run(&["sh", "-c", script]).expect("the script runs");
        count.trim().parse().expect("a number")
    })
}

/// Runs a command against the cluster, and returns all its output.
pub(crate) fn tombolo(installation: &Installation, testbed: &Testbed, words: &[&str]) -> String {
    let mut command = installation.tombolo();
    command
        .args(words)
        .arg("--context=c1")
        .env("KUBECONFIG", testbed.kubeconfig());
    let output = command.output().expect("the binary runs");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}
