//! How much later a pod is ready because of its sidecar. The cluster does nothing else meanwhile: on busy processors, the start of
//! any container takes seconds.

use std::time::{Duration, Instant};

use serde_json::json;
use tombolo_bed::{Cluster, ClusterSpec};

use crate::{apply, has_sidecars, label, run, start_joined};

/// How much later a pod with a sidecar may be ready.
const LATER_MAX: Duration = Duration::from_secs(3);

/// Pods of each kind. The medians are compared.
const PODS: usize = 7;

#[test]
#[ignore = "asserts real times; `make sidecars` runs it"]
fn a_sidecar_delays_a_pod_by_at_most_three_seconds() {
    let (testbed, _installation) = start_joined(&[ClusterSpec::numbered(1)], "--mesh");
    let cluster = testbed.cluster("c1");
    for namespace in ["shop", "plain"] {
        run(cluster, &["create", "namespace", namespace]);
        let namespace = format!("--namespace={namespace}");
        run(
            cluster,
            &["wait", "--for=create", "serviceaccount/default", &namespace],
        );
    }
    label(cluster, "tombolo.io/mesh=enabled");

    let round = |number| {
        (
            time_to_ready(cluster, "plain", number),
            time_to_ready(cluster, "shop", number),
        )
    };
    let (mut without, mut with): (Vec<_>, Vec<_>) = (0..PODS).map(round).unzip();
    assert!(has_sidecars(cluster), "every pod of `shop` has a sidecar");
    without.sort();
    with.sort();
    println!("pods were ready after {with:.1?} with a sidecar, and after {without:.1?} without");
    assert!(with[PODS / 2] <= without[PODS / 2] + LATER_MAX);
}

/// Creates a pod, and returns the time until it is ready.
fn time_to_ready(cluster: &Cluster, namespace: &str, number: usize) -> Duration {
    let name = format!("greeter-{number}");
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "namespace": namespace },
        "spec": { "containers": [{
            "name": "greeter", "image": "alpine/socat:1.7.4.4",
            "command": ["socat", "TCP6-LISTEN:25,ipv6only=0,reuseaddr,fork", "SYSTEM:echo 220 ready"],
            "readinessProbe": { "tcpSocket": { "port": 25 }, "periodSeconds": 1 },
        }] },
    });
    let began = Instant::now();
    apply(cluster, &pod.to_string());
    let namespace = format!("--namespace={namespace}");
    run(
        cluster,
        &[
            "wait",
            "--for=condition=Ready",
            "pod",
            &name,
            &namespace,
            "--timeout=120s",
        ],
    );
    began.elapsed()
}
