//! Under strict mTLS, sidecars reach pods through load balancers and hand-written slices, and answer the kubelet's TCP probes.

use serde_json::{Value, json};
use tombolo_bed::{Cluster, ClusterSpec, Installation, Testbed};
use tombolo_test_support::within;

use crate::{TIMEOUT, apply, get, pods, run, start_joined};

/// Prints the node that answers each of 10 connections to the host `$0`.
const ASK: &str =
    "for _ in $(seq 10); do exec 3<>/dev/tcp/$0/25 && read -r -t 5 node <&3 && echo $node; done";

#[test]
#[ignore = "needs real clusters; `make sidecars` runs it"]
fn load_balancers_and_hand_written_slices_work_under_strict_mtls() {
    let spec = ClusterSpec {
        nodes: 2,
        ..ClusterSpec::numbered(1)
    };
    let (testbed, installation) = start_joined(&[spec], "--mesh");
    let cluster = testbed.cluster("c1");
    check_capture(&installation, &testbed);
    apply(cluster, include_str!("zones.yaml"));
    run(
        cluster,
        &[
            "rollout",
            "status",
            "daemonset/where",
            "--namespace=shop",
            "--timeout=120s",
        ],
    );
    let [caller, other] = <[Value; 2]>::try_from(pods(cluster)).expect("two pods");
    apply(cluster, include_str!("addresses.yaml"));
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": { "name": "by-hand", "namespace": "shop", "labels": { "kubernetes.io/service-name": "by-hand" } },
        "addressType": "IPv4", "ports": [{ "name": "tcp", "port": 25 }], "endpoints": [{ "addresses": [other["status"]["podIP"]] }],
    });
    apply(cluster, &slice.to_string());

    // Once this pod has started, the policy has reached the other sidecars too.
    within(TIMEOUT, "the probe of a closed port fails", || {
        let events = run(
            cluster,
            &[
                "get",
                "events",
                "--namespace=shop",
                "--field-selector=involvedObject.name=closed",
            ],
        );
        events.contains("statuscode: 503").then_some(()).ok_or(events)
    });
    let (balancer, _) = within(TIMEOUT, "the load balancer has an address", || {
        let status = get(cluster, &["service", "balanced", "--namespace=shop"])["status"].clone();
        let address = status["loadBalancer"]["ingress"][0]["ip"]
            .as_str()
            .map(str::to_owned);
        address.ok_or(status)
    });
    await_answers(cluster, &caller, &balancer, None);
    await_answers(cluster, &caller, "by-hand", Some(&other));
    // The nodes have no zone.
    await_answers(cluster, &caller, "only-node", Some(&caller));
}

/// The capture probe of `join` succeeds on these nodes.
fn check_capture(installation: &Installation, testbed: &Testbed) {
    let mut join = installation.tombolo();
    join.args(["join", "--context=c1", "-o=json", "--kubeconfig"])
        .arg(testbed.kubeconfig());
    let output = join.output().expect("the binary runs");
    let outcome: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let checks = outcome["checks"].as_array().into_iter().flatten();
    let verdicts: Vec<&Value> = checks
        .filter(|check| check["check"] == "capture")
        .map(|check| &check["verdict"])
        .collect();
    assert_eq!(verdicts, ["pass"], "{outcome}");
}

/// Waits until all connections of `caller` to `host` get an answer, from the node of the pod `only` if there is one.
fn await_answers(cluster: &Cluster, caller: &Value, host: &str, only: Option<&Value>) {
    let name = caller["metadata"]["name"].as_str().expect("a name");
    within(TIMEOUT, &format!("{host} answers {name}"), || {
        let answers = cluster.exec("shop", name, &["bash", "-c", ASK, host]);
        let answers = answers.map_err(|error| format!("{error:#}"))?;
        let right = answers
            .lines()
            .filter(|node| only.is_none_or(|pod| pod["spec"]["nodeName"] == *node));
        (right.count() == 10).then_some(()).ok_or(answers)
    });
}
