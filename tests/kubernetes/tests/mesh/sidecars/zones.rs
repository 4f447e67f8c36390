//! In a cluster with several zones, a sidecar chooses the same endpoints as kube-proxy.

use std::collections::BTreeSet;

use tombolo_bed::ClusterSpec;
use tombolo_test_support::within;

use crate::{TIMEOUT, apply, pods, run, start_joined};

/// Prints the node that answers each of 30 connections to the Service `$0`.
const ASK: &str =
    "for _ in $(seq 30); do exec 3<>/dev/tcp/$0/25 && read -r -t 5 node <&3 && echo $node; done";

#[test]
#[ignore = "needs real clusters; `make sidecars` runs it"]
fn connections_go_where_the_service_wants_them() {
    let spec = ClusterSpec {
        nodes: 2,
        zones: vec!["a".to_owned(), "b".to_owned()],
        ..ClusterSpec::numbered(1)
    };
    let (testbed, _installation) = start_joined(&[spec], "--mesh");
    let cluster = testbed.cluster("c1");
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
    let pods = pods(cluster);
    assert_eq!(pods.len(), 2, "{pods:?}");
    for pod in pods {
        let name = pod["metadata"]["name"].as_str().expect("a name");
        let node = pod["spec"]["nodeName"].as_str().expect("a node");
        for (service, nodes) in [("where", 2), ("same-zone", 1), ("same-node", 1), ("only-node", 1)] {
            within(
                TIMEOUT,
                &format!("{nodes} nodes answer {name} at {service}"),
                || {
                    let answers = cluster.exec("shop", name, &["bash", "-c", ASK, service]);
                    let answers = answers.map_err(|error| format!("{error:#}"))?;
                    let answering: BTreeSet<&str> = answers.lines().collect();
                    let is_right =
                        answers.lines().count() == 30 && answering.len() == nodes && answering.contains(node);
                    is_right.then_some(()).ok_or(answers)
                },
            );
        }
    }
}
