//! Pods with sidecars while the broker and all pods of Tombolo are stopped.
//!
//! The outage lasts ten minutes, or `TOMBOLO_OUTAGE_SECONDS`.

use std::env;
use std::time::{Duration, Instant};

use serde_json::Value;
use tombolo_bed::{Cluster, ClusterSpec, Installation, Testbed, tombolo_image};
use tombolo_test_support::{binary, throughout, within};

use crate::{TIMEOUT, apply, await_rollout, check_other_protocols, get, pods, restart, run, tls_secret};

const OUTAGE: Duration = Duration::from_secs(600);

const WEB: &str = "http://web";
/// A server without a sidecar. Only such pods can start during the outage.
const PLAIN: &str = "http://plain";
/// A server with a sidecar that the client has not called before the outage.
const SECURE: &str = "https://secure";

const STRICT: &str = "{apiVersion: mesh.tombolo.io/v1alpha1, kind: AccessPolicy, metadata: {name: default, namespace: shop}, spec: {mtls: Strict}}";

#[test]
#[ignore = "needs real clusters; `make outage` runs it"]
fn pods_keep_working_without_agents_and_brokers() {
    let outage = env::var("TOMBOLO_OUTAGE_SECONDS").map_or(OUTAGE, |seconds| {
        Duration::from_secs(seconds.parse().expect("TOMBOLO_OUTAGE_SECONDS is a number"))
    });
    let image = tombolo_image(&binary()).expect("the image is built");
    let testbed = Testbed::start(&[ClusterSpec::numbered(1)]).expect("the testbed starts");
    let cluster = testbed.cluster("c1");
    cluster.load_image(&image).expect("the image is loaded");
    let mut installation = Installation::without_members(&testbed, &binary()).expect("the broker starts");
    installation
        .join(cluster, testbed.kubeconfig().as_os_str(), &["--mesh"])
        .expect("the cluster joins");
    start_shop(cluster);

    println!("the broker and all pods of Tombolo stop");
    installation.stop_broker().expect("the broker stops");
    scale_tombolo(cluster, 0);
    let stopped = Instant::now();
    call(cluster, &[WEB, PLAIN, SECURE]).expect("all servers answer");

    println!("one endpoint ends, and another one is replaced");
    run(
        cluster,
        &["scale", "deployment/web", "--namespace=shop", "--replicas=1"],
    );
    run(
        cluster,
        &["delete", "pods", "--namespace=shop", "--selector=app=plain"],
    );
    await_pods(cluster, "shop", "app=web", 1);
    await_pods(cluster, "shop", "app=plain", 1);
    await_answers(cluster, &[WEB, PLAIN]);
    throughout(
        outage.saturating_sub(stopped.elapsed()),
        "all requests succeed",
        || call(cluster, &[WEB, PLAIN, SECURE]),
    );

    println!("all sidecars restart after {} s", stopped.elapsed().as_secs());
    restart_sidecars(cluster);
    await_answers(cluster, &[WEB, PLAIN, SECURE]);
    check_strict(cluster).expect("the restarted sidecars still require mTLS");

    println!("the broker and Tombolo return, and new pods get their certificates");
    installation.start_broker().expect("the broker starts");
    scale_tombolo(cluster, 2);
    restart(cluster);
    await_answers(cluster, &[WEB, PLAIN, SECURE]);
    check_other_protocols(cluster);
}

/// Starts the client and the servers. Those with a sidecar require mTLS.
fn start_shop(cluster: &Cluster) {
    let meshed = "metadata: {name: shop, labels: {tombolo.io/mesh: enabled}}";
    apply(
        cluster,
        &include_str!("shop.yaml").replacen("metadata: {name: shop}", meshed, 1),
    );
    apply(cluster, &tls_secret());
    apply(cluster, STRICT);
    await_rollout(cluster, "shop");
    apply(cluster, include_str!("outage.yaml"));
    await_answers(cluster, &[WEB, PLAIN]);
    within(TIMEOUT, "mTLS is required", || check_strict(cluster));
}

fn scale_tombolo(cluster: &Cluster, count: usize) {
    let replicas = format!("--replicas={count}");
    run(
        cluster,
        &[
            "scale",
            "deployment/tombolo",
            "--namespace=tombolo-system",
            &replicas,
        ],
    );
    await_pods(
        cluster,
        "tombolo-system",
        "app.kubernetes.io/component=cluster",
        count,
    );
}

/// Waits until exactly `count` pods have the label, and all of them are ready.
fn await_pods(cluster: &Cluster, namespace: &str, label: &str, count: usize) {
    within(TIMEOUT, &format!("{count} pods with {label}"), || {
        let list = get(cluster, &["pods", "--namespace", namespace, "--selector", label]);
        let is_ready = |pod: &Value| {
            let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
            conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
        };
        let ready: Vec<bool> = list["items"]
            .as_array()
            .into_iter()
            .flatten()
            .map(is_ready)
            .collect();
        (ready == vec![true; count]).then_some(()).ok_or(ready)
    });
}

/// Ends every sidecar, and waits until the kubelet has started it again.
fn restart_sidecars(cluster: &Cluster) {
    let sidecars = || {
        let sidecar = |pod: Value| {
            let statuses = pod["status"]["initContainerStatuses"].as_array()?;
            let status = statuses
                .iter()
                .find(|status| status["name"] == "tombolo-sidecar")?;
            Some((pod["metadata"]["name"].as_str()?.to_owned(), status.clone()))
        };
        pods(cluster).into_iter().filter_map(sidecar).collect::<Vec<_>>()
    };
    let before = sidecars();
    assert_eq!(before.len(), 4, "client, web, secure and greeter: {before:?}");
    for (pod, status) in before {
        assert_eq!(
            status["restartCount"], 0,
            "the sidecar of {pod} has ended by itself"
        );
        let container = ["exec", &pod, "--namespace=shop", "--container=tombolo-sidecar"];
        run(cluster, &[&container[..], &["--", "sh", "-c", "kill 1"]].concat());
    }
    within(TIMEOUT, "all sidecars are ready again", || {
        let found = sidecars();
        let returned =
            |(_, status): &(String, Value)| status["restartCount"] == 1 && status["started"] == true;
        found.iter().all(returned).then_some(()).ok_or(found)
    });
}

fn await_answers(cluster: &Cluster, urls: &[&str]) {
    within(TIMEOUT, &format!("{urls:?} answer"), || call(cluster, urls));
}

/// The client sends five requests to each URL, each over a new connection. All must succeed.
fn call(cluster: &Cluster, urls: &[&str]) -> Result<(), String> {
    for url in urls {
        let statuses = statuses(cluster, "client", url)?;
        if statuses != "200 ".repeat(5) {
            return Err(format!("{url}: {statuses}"));
        }
    }
    Ok(())
}

/// A caller without a sidecar must be refused.
fn check_strict(cluster: &Cluster) -> Result<(), String> {
    let statuses = statuses(cluster, "deployment/plain", WEB)?;
    (statuses == "403 ".repeat(5)).then_some(()).ok_or(statuses)
}

fn statuses(cluster: &Cluster, from: &str, url: &str) -> Result<String, String> {
    let curl = format!(
        "curl --silent --show-error --insecure --max-time 5 --output /dev/null --write-out '%{{http_code}} ' \
         --header 'Connection: close' '{url}/?[1-5]'"
    );
    let statuses = cluster.exec("shop", from, &["sh", "-c", &curl]);
    statuses.map_err(|error| format!("{error:#}"))
}
