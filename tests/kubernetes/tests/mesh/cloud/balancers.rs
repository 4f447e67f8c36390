//! An upgrade of two clusters at once, behind each kind of load balancer and with the values of its platform.

use std::fs;
use std::time::Duration;

use tombolo_bed::{BalancerKind, ClusterSpec, TOMBOLO_NEXT_IMAGE};
use tombolo_test_support::repository;

use super::{
    CHECKOUT, SYSTEM, check_no_failure, export_checkout, start_calls, start_with_values, succeed, text,
};
use crate::callers::Callers;

/// The test of EKS runs this many times faster than AWS, and so do the waits in its values.
const SPEED: u64 = 6;

#[test]
#[ignore = "needs real clusters; `make balancers` runs it"]
fn an_upgrade_behind_health_checks_of_nodes_fails_no_request() {
    upgrade_behind(BalancerKind::Nodes, &values_of("aks"));
}

#[test]
#[ignore = "needs real clusters; `make balancers` runs it"]
fn an_upgrade_behind_late_registration_of_pods_fails_no_request() {
    let mut values = values_of("eks");
    for (key, seconds) in [("minReadySeconds", 180), ("stopDelaySeconds", 120)] {
        let line = format!("{key}: {seconds}");
        assert!(values.contains(&line), "the values of EKS lack '{line}'");
        values = values.replace(&line, &format!("{key}: {}", seconds / SPEED));
    }

    let delay = Duration::from_secs(150 / SPEED);
    upgrade_behind(BalancerKind::Pods { delay }, &values);
}

/// Each node loses its last gateway once. The caller only dials out, so all tunnels pass the load balancer.
#[test]
#[ignore = "needs real clusters; `make balancers` runs it"]
fn a_node_drain_and_an_upgrade_behind_the_default_of_eks_fail_no_request() {
    let values =
        fs::read_to_string(repository().join("clusters/eks/built-in.yaml")).expect("the values are readable");
    // The nodes are registered already.
    let values = values.replace("minReadySeconds: 180", "minReadySeconds: 20");
    let mut specs = [1, 2].map(|number| ClusterSpec::numbered(number).quick_dns().apart());
    specs[0].nodes = 2;
    specs[0].balancer = BalancerKind::ResettingNodes;
    let (testbed, installation) =
        start_with_values(&specs, [&values, "{replicas: 1, gateway: {service: None}}"]);

    // Some request is always under way, and no sidecar may repeat it.
    let [server, client] = ["c1", "c2"].map(|name| testbed.cluster(name));
    export_checkout(server, client, "enabled");
    let options = "--request POST --parallel --parallel-immediate --parallel-max 3 --no-progress-meter";
    let callers = Callers::with_options(client, "callers", "enabled", options, &format!("{CHECKOUT}/slow"));

    let kubectl = |words: &str| {
        server
            .plane()
            .run_kubectl(&Vec::from_iter(words.split(' ')))
            .expect("kubectl succeeds")
    };
    let nodes = kubectl("get nodes -o jsonpath={.items[*].metadata.name}");
    let (first, second) = nodes.trim().split_once(' ').expect("two nodes");
    kubectl(&format!(
        "drain {first} --pod-selector=app.kubernetes.io/name=tombolo --delete-emptydir-data --timeout=5m"
    ));
    kubectl(&format!(
        "rollout status deployment/tombolo {SYSTEM} --timeout=5m"
    ));
    check_no_failure(&callers);

    kubectl(&format!("uncordon {first}"));
    kubectl(&format!("cordon {second}"));
    succeed(
        &testbed,
        &installation,
        &format!("upgrade --context c1 --image {TOMBOLO_NEXT_IMAGE}"),
    );
    check_no_failure(&callers);
}

fn values_of(platform: &str) -> String {
    let path = repository().join("clusters").join(platform).join("values.yaml");
    fs::read_to_string(path).expect("the values are readable")
}

fn upgrade_behind(balancer: BalancerKind, values: &str) {
    let specs = [1, 2].map(|number| ClusterSpec {
        nodes: 2,
        balancer,
        ..ClusterSpec::numbered(number).quick_dns().apart()
    });
    let (testbed, installation) = start_with_values(&specs, [values; 2]);
    let callers = start_calls(testbed.cluster("c1"), testbed.cluster("c2"), "enabled");

    let upgrades = testbed.in_each(|cluster| {
        let mut command = installation.tombolo();
        command.env("KUBECONFIG", testbed.kubeconfig());
        command.args([
            "upgrade",
            "--context",
            cluster.name(),
            "--image",
            TOMBOLO_NEXT_IMAGE,
        ]);
        Ok(command.output()?)
    });
    for upgrade in upgrades.expect("the binary runs") {
        assert!(upgrade.status.success(), "{}", text(&upgrade));
    }

    check_no_failure(&callers);
}
