//! How much later a pod is ready because of its sidecar. The cluster does nothing else meanwhile: on busy processors, the start of
//! any container takes seconds.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tombolo_bed::{Cluster, ClusterSpec};

use crate::{apply, has_sidecars, label, run, start_joined};

/// How much later a pod with a sidecar may be ready.
const LATER_MAX: Duration = Duration::from_secs(3);

/// Pods of each kind. The medians are compared.
const PODS: usize = 7;

const SOCAT: &str = "alpine/socat:1.7.4.4";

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

    let (mut without, mut control, mut with) = (Vec::new(), Vec::new(), Vec::new());
    for number in 0..PODS {
        let name = format!("greeter-{number}");
        without.push(time_to_ready(cluster, "plain", &name, &json!([])));
        control.push(time_to_ready(
            cluster,
            "plain",
            &format!("control-{number}"),
            &trivial_sidecar(),
        ));
        with.push(time_to_ready(cluster, "shop", &name, &json!([])));
    }
    assert!(has_sidecars(cluster), "every pod of `shop` has a sidecar");

    for times in [&mut without, &mut control, &mut with] {
        times.sort();
    }
    println!(
        "pods were ready after {with:.1?} with a sidecar, {control:.1?} with a trivial one, and {without:.1?} without"
    );
    assert!(with[PODS / 2] <= without[PODS / 2] + LATER_MAX);
}

/// Init containers like those of Tombolo that have no work. They show which part of the time is the kubelet's.
fn trivial_sidecar() -> Value {
    json!([
        { "name": "rules", "image": SOCAT, "command": ["socat", "-V"] },
        {
            "name": "sidecar", "image": SOCAT, "restartPolicy": "Always",
            "command": ["socat", "TCP6-LISTEN:26,ipv6only=0,reuseaddr,fork", "SYSTEM:echo ready"],
            "startupProbe": { "tcpSocket": { "port": 26 }, "periodSeconds": 1, "failureThreshold": 60 },
        },
    ])
}

/// Creates a pod, and returns the time until it is ready.
fn time_to_ready(cluster: &Cluster, namespace: &str, name: &str, init_containers: &Value) -> Duration {
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "namespace": namespace },
        "spec": { "initContainers": init_containers, "containers": [{
            "name": "greeter", "image": SOCAT,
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
            name,
            &namespace,
            "--timeout=120s",
        ],
    );
    began.elapsed()
}
