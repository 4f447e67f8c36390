//! Checks the basic functions of the clusters in a testbed.

use std::time::Duration;

use serde_json::Value;
use tombolo_bed::{Cluster, ClusterSpec, Component, NodeComponent, ProxyMode, Testbed};
use tombolo_test_support::within;

/// Time limit for starting pods and writing network rules, on two processors.
const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
#[ignore = "needs real clusters; `make kubernetes` runs it"]
fn pods_of_one_network_reach_each_other_in_both_families() {
    let spec = |number| ClusterSpec {
        proxy_mode: ProxyMode::Nftables,
        ..ClusterSpec::numbered(number).dual_stack()
    };
    let testbed =
        Testbed::start(&[ClusterSpec { nodes: 2, ..spec(1) }, spec(2)]).expect("the testbed starts");
    let one = testbed.cluster("c1");
    let two = testbed.cluster("c2");
    for cluster in [one, two] {
        serve_echo(cluster);
        fetch(cluster, "http://echo.default.svc.cluster.local/");
    }

    let service = object(two, "service", "echo");
    let pod_ips = object(two, "pods", "--selector=app=echo")["items"][0]["status"]["podIPs"].clone();
    let balancer = &service["status"]["loadBalancer"]["ingress"];
    let node_port = &service["spec"]["ports"][0]["nodePort"];
    for family in [0, 1] {
        fetch(
            two,
            &format!("http://{}/", host(&service["spec"]["clusterIPs"][family])),
        );
        fetch(one, &format!("http://{}:8080/", host(&pod_ips[family]["ip"])));
        fetch(one, &format!("http://{}/", host(&balancer[family]["ip"])));
        let node = two.nodes()[0].addresses()[family].to_string();
        fetch(one, &format!("http://{}:{node_port}/", host(&Value::from(node))));
    }

    let pod = format!("http://{}:8080/", host(&pod_ips[0]["ip"]));
    testbed.cut_link("c1", "c2").expect("the link is cut");
    assert!(try_fetch(one, &pod).is_err(), "a cut link blocks all traffic");
    fetch(two, &pod);
    testbed.restore_link("c1", "c2").expect("the link is restored");
    fetch(one, &pod);
}

#[test]
#[ignore = "needs real clusters; `make kubernetes` runs it"]
fn with_equal_pod_ranges_only_nodes_are_reachable() {
    let twin = ClusterSpec {
        name: "c2".to_owned(),
        ..ClusterSpec::numbered(1)
    };
    let testbed =
        Testbed::start(&[ClusterSpec::numbered(1).apart(), twin.apart()]).expect("the testbed starts");
    let one = testbed.cluster("c1");
    let two = testbed.cluster("c2");
    serve_echo(two);
    one.plane()
        .apply(include_str!("echo.yaml"))
        .expect("the client pod is running");
    one.plane()
        .run_kubectl(&["delete", "deployment", "echo"])
        .expect("this cluster has no server");
    await_available(one, "client");

    let ip = object(two, "pods", "--selector=app=echo")["items"][0]["status"]["podIP"].clone();
    let unreachable = try_fetch(one, &format!("http://{}:8080/", host(&ip)));
    assert!(
        unreachable.is_err(),
        "pods of the other cluster are unreachable: {unreachable:?}"
    );
    let balancer = object(two, "service", "echo")["status"]["loadBalancer"]["ingress"][0]["ip"].clone();
    fetch(one, &format!("http://{}/", host(&balancer)));
}

#[test]
#[ignore = "needs real clusters; `make kubernetes` runs it"]
fn services_work_while_components_are_down() {
    let testbed = Testbed::start(&[ClusterSpec::numbered(1)]).expect("the testbed starts");
    let cluster = testbed.cluster("c1");
    serve_echo(cluster);
    let service = object(cluster, "service", "echo");
    let url = format!(
        "http://{}/",
        host(&service["status"]["loadBalancer"]["ingress"][0]["ip"])
    );
    within(TIMEOUT, "the load balancer answers", || from_here(&url));
    for component in [
        Component::Etcd,
        Component::ApiServer,
        Component::ControllerManager,
        Component::Scheduler,
    ] {
        cluster.plane().kill(component).expect("the component stops");
    }
    for component in [
        NodeComponent::Kubelet,
        NodeComponent::KubeProxy,
        NodeComponent::Containerd,
    ] {
        cluster.kill_on_nodes(component).expect("the component stops");
    }
    from_here(&url).expect("running pods still answer");
    cluster.plane().restart_all().expect("the components restart");
    for component in [
        NodeComponent::Containerd,
        NodeComponent::Kubelet,
        NodeComponent::KubeProxy,
    ] {
        cluster
            .restart_on_nodes(component)
            .expect("the component restarts");
    }
    cluster
        .plane()
        .run_kubectl(&["scale", "deployment/echo", "--replicas=2"])
        .expect("the Deployment is scaled");
    within(TIMEOUT, "a new pod is running", || {
        let ready = object(cluster, "deployment", "echo")["status"]["readyReplicas"].clone();
        if ready == 2 { Ok(()) } else { Err(ready) }
    });
}

/// Creates a server, a client, and a Service with a load balancer address.
fn serve_echo(cluster: &Cluster) {
    cluster
        .plane()
        .apply(include_str!("echo.yaml"))
        .expect("a server and a client");
    await_available(cluster, "echo");
    await_available(cluster, "client");
    within(TIMEOUT, "the Service has a load balancer", || {
        let ingress = object(cluster, "service", "echo")["status"]["loadBalancer"]["ingress"].clone();
        if ingress.is_array() { Ok(()) } else { Err(ingress) }
    });
}

fn await_available(cluster: &Cluster, deployment: &str) {
    let deployment = format!("deployment/{deployment}");
    let wait = ["wait", "--for=condition=Available", &deployment, "--timeout=120s"];
    cluster.plane().run_kubectl(&wait).expect("it runs");
}

fn object(cluster: &Cluster, kind: &str, which: &str) -> Value {
    let text = cluster
        .plane()
        .run_kubectl(&["get", kind, which, "-o", "json"])
        .expect("the object exists");
    serde_json::from_str(&text).expect("JSON")
}

/// Formats an address for a URL.
fn host(address: &Value) -> String {
    let address = address.as_str().expect("the pod has an address");
    if address.contains(':') {
        format!("[{address}]")
    } else {
        address.to_owned()
    }
}

/// Sends requests from the client pod until the server answers.
fn fetch(cluster: &Cluster, url: &str) {
    let (answer, _took) = within(TIMEOUT, url, || try_fetch(cluster, url));
    assert!(answer.starts_with("echo-"), "{url}: {answer}");
}

fn try_fetch(cluster: &Cluster, url: &str) -> Result<String, String> {
    let curl = [
        "curl",
        "--silent",
        "--show-error",
        "--fail",
        "--max-time",
        "2",
        url,
    ];
    cluster
        .exec("default", "deployment/client", &curl)
        .map_err(|error| format!("{error:#}"))
}

/// Sends a request from the host.
fn from_here(url: &str) -> Result<(), String> {
    let output = std::process::Command::new("curl")
        .args(["--silent", "--show-error", "--fail", "--max-time", "2", url])
        .output()
        .expect("curl starts");
    if output.status.success() {
        Ok(())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).into_owned())
    }
}
