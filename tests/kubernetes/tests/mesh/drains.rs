//! Traffic moves on purpose in real clusters: by a drain, by the notice of a node, and by the failover of a Service's own name.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tombolo_bed::{Cluster, ClusterSpec, Installation, Testbed, tools_image};
use tombolo_test_support::{MeasuredShare, eventually, throughout};

use crate::callers::Callers;
use crate::{TIMEOUT, apply, get, run, start_joined};

pub(crate) const IN_ONE: &str = "200";
pub(crate) const IN_TWO: &str = "202";

const CLUSTERSET_NAME: &str = "http://web.shop.svc.clusterset.local";
const OWN_NAME: &str = "http://web.shop.svc.cluster.local";

/// Each request has its own connection, because a caller without a sidecar is moved only then.
const CURL: &str = "--rate 100/s --header 'Connection: close'";

/// After this time, kube-proxy knows a new share, and the callers have logged their earlier requests.
const SPREAD: Duration = Duration::from_secs(4);

/// How long before its end a node gets a notice.
const NOTICE: Duration = Duration::from_secs(30);

/// Starts the clusters, and the server in the first one.
fn start(specs: &[ClusterSpec]) -> (Testbed, Installation) {
    let (testbed, installation) = start_clusters(specs);
    start_server(testbed.cluster("c1"), IN_ONE);
    (testbed, installation)
}

fn start_clusters(specs: &[ClusterSpec]) -> (Testbed, Installation) {
    let nginx = tools_image(&["nginx:debian"], "/usr/sbin/nginx".as_ref()).expect("the image is built");
    let (testbed, installation) = start_joined(specs, "--mesh");
    let loaded = testbed.in_each(|cluster| cluster.load_image(&nginx));
    loaded.expect("the image is loaded");
    run(testbed.cluster("c2"), &["create", "namespace", "shop"]);
    (testbed, installation)
}

pub(crate) fn start_server(cluster: &Cluster, status: &str) {
    apply(cluster, &include_str!("drains.yaml").replace("@STATUS@", status));
    kubectl(
        cluster,
        "rollout status daemonset/web --namespace=shop --timeout=120s",
    );
}

fn kubectl(cluster: &Cluster, line: &str) -> String {
    run(cluster, &line.split(' ').collect::<Vec<_>>())
}

/// Callers without a sidecar, and with one.
fn start_callers<'a>(cluster: &'a Cluster, url: &str) -> [Callers<'a>; 2] {
    [("outsiders", "disabled"), ("callers", "enabled")]
        .map(|(namespace, mesh)| Callers::with_options(cluster, namespace, mesh, CURL, url))
}

fn assert_no_failure(callers: &Callers<'_>) {
    callers.await_count(callers.count() + 200);
    let mut failed = callers.failures_after_start();
    failed.retain(|status| status != IN_TWO);
    println!("{} requests, failed: {failed:?}", callers.count());
    assert!(failed.is_empty(), "{failed:?}");
}

fn accepted_percent(installation: &Installation) -> u64 {
    let clusters = installation.run(&["get", "clusters", "-o", "json"]);
    let clusters: Value = serde_json::from_str(&clusters.expect("the broker answers")).expect("JSON");
    clusters["items"][0]["accepted_percent"]
        .as_u64()
        .expect("a share")
}

/// Runs a command, and compares the share of each step with what the callers have seen.
#[expect(
    clippy::disallowed_methods,
    reason = "the pause is the interval of the samples"
)]
fn check_shares(installation: &Installation, callers: &[Callers<'_>; 2], command: &[&str]) {
    let mut counts: BTreeMap<u64, Vec<[usize; 2]>> = BTreeMap::new();
    thread::scope(|scope| {
        let command = scope.spawn(|| installation.run(command));
        let mut first_seen = BTreeMap::new();
        while !command.is_finished() {
            let asked = Instant::now();
            let count = callers.each_ref().map(Callers::count);
            let logs_took = asked.elapsed();
            let percent = accepted_percent(installation);
            if asked.elapsed() > SPREAD {
                println!(
                    "a sample took {:?}, of which the logs took {logs_took:?}",
                    asked.elapsed()
                );
            }

            if asked >= *first_seen.entry(percent).or_insert_with(Instant::now) + SPREAD {
                counts.entry(percent).or_default().push(count);
            }
            thread::sleep(SPREAD / 4);
        }
        let printed = command.join().expect("the command starts");
        println!("{}", printed.expect("the command succeeds"));
    });
    assert_eq!(counts.len(), 4, "the baseline and three steps: {counts:?}");
    let statuses = callers.each_ref().map(Callers::statuses);
    for (intended, counts) in counts {
        let shares = [0, 1].map(|caller| {
            let statuses = &statuses[caller][counts[0][caller]..counts[counts.len() - 1][caller]];
            MeasuredShare {
                hits: statuses.iter().filter(|status| *status == IN_ONE).count(),
                calls: statuses.len(),
            }
        });
        println!("intended {intended} %; without and with a sidecar: {shares:?}");
        assert!(
            shares.iter().all(|share| share.is_near(intended)),
            "calls at each sample: {counts:?}"
        );
    }
}

fn drain_and_fail_over(specs: &[ClusterSpec]) {
    let (testbed, installation) = start(specs);
    let one = testbed.cluster("c1");
    let two = testbed.cluster("c2");
    let callers = start_callers(one, CLUSTERSET_NAME);
    start_server(two, IN_TWO);
    eventually(TIMEOUT, "c1 can be drained", || {
        installation.run(&["drain", "c1", "--dry-run"]).is_ok()
    });
    check_shares(&installation, &callers, &["drain", "c1", "--step-duration=30s"]);
    check_shares(&installation, &callers, &["undrain", "c1"]);
    // The way through the gateway ends within this time.
    throughout(
        Duration::from_secs(40),
        "the drain stays ended",
        || match accepted_percent(&installation) {
            100 => Ok(()),
            other => Err(other),
        },
    );
    callers.iter().for_each(assert_no_failure);
    kubectl(one, "delete namespace callers outsiders");
    own_name_fails_over(one);
}

fn own_name_fails_over(one: &Cluster) {
    println!("the Service's own name fails over");
    let untouched = || {
        let service = get(one, &["service", "web", "--namespace=shop"]);
        let own_slices = "--selector=kubernetes.io/service-name=web";
        let slices = get(one, &["endpointslices", "--namespace=shop", own_slices]);
        let slices = slices["items"].as_array().map(Vec::len);
        json!([
            service["spec"],
            service["metadata"]["labels"],
            service["metadata"]["annotations"],
            slices
        ])
    };
    let before = untouched();
    let callers = start_callers(one, OWN_NAME);
    kubectl(
        one,
        "annotate service web --namespace=shop tombolo.io/failover=clusterset",
    );
    eventually(TIMEOUT, "the Service has another slice", || {
        untouched()[3] != before[3]
    });
    for callers in &callers {
        callers.await_count(callers.count() + 300);
        assert_eq!(
            callers.failures_after_start(),
            [""; 0],
            "local pods are preferred"
        );
    }
    kubectl(one, "delete daemonset web --namespace=shop --cascade=foreground");
    callers
        .iter()
        .for_each(|callers| callers.await_answers(&[IN_TWO]));
    start_server(one, IN_ONE);
    callers
        .iter()
        .for_each(|callers| callers.await_answers(&[IN_ONE]));
    kubectl(one, "annotate service web --namespace=shop tombolo.io/failover-");
    eventually(TIMEOUT, "the Service is as it was", || untouched() == before);
    callers.iter().for_each(assert_no_failure);
}

#[expect(clippy::disallowed_methods, reason = "the cloud waits for a fixed time")]
fn end_a_node(specs: &[ClusterSpec]) {
    let (testbed, _installation) = start(specs);
    let one = testbed.cluster("c1");
    let two = testbed.cluster("c2");
    // Callers and CoreDNS stay away from the node. A server and a pod of Tombolo are on it.
    kubectl(one, "cordon c1-2");
    kubectl(
        one,
        "delete pods --namespace=kube-system --field-selector=spec.nodeName=c1-2",
    );
    kubectl(
        one,
        "rollout status deployment/coredns --namespace=kube-system --timeout=120s",
    );
    println!(
        "{}",
        kubectl(
            one,
            "get pods --all-namespaces --field-selector=spec.nodeName=c1-2"
        )
    );
    let local = Callers::with_options(one, "callers", "enabled", CURL, OWN_NAME);
    let remote = start_callers(two, CLUSTERSET_NAME);

    kubectl(
        one,
        "taint node c1-2 aws-node-termination-handler/spot-itn:NoSchedule",
    );
    thread::sleep(NOTICE);
    one.nodes()[1].power_off().expect("the node stops");
    eventually(TIMEOUT, "Kubernetes has noticed the end of the node", || {
        get(one, &["node", "c1-2"])["spec"]["taints"]
            .to_string()
            .contains("unreachable")
    });
    remote.iter().chain([&local]).for_each(assert_no_failure);
}

/// Starts five servers without sidecars. Each refuses more than 20 requests a second.
fn start_weak_servers(cluster: &Cluster, status: &str) {
    let limited = format!(
        "location / {{ limit_req zone=all burst=10 nodelay; try_files /none @ok; }} location @ok {{ return {status} ok; }}"
    );
    let manifest = include_str!("drains.yaml")
        .replace("mesh: enabled", "mesh: disabled")
        .replace("DaemonSet", "Deployment")
        .replace(
            "access_log off;",
            "access_log off; limit_req_zone $server_port zone=all:1m rate=20r/s;",
        )
        .replace("return @STATUS@ ok;", &limited);

    apply(cluster, &manifest);
    scale(cluster, 5);
}

fn scale(cluster: &Cluster, pods: usize) {
    kubectl(
        cluster,
        &format!("scale deployment/web --namespace=shop --replicas={pods}"),
    );
    kubectl(
        cluster,
        "rollout status deployment/web --namespace=shop --timeout=120s",
    );
}

/// Two clusters. The first has this number of nodes.
fn one_network(nodes: usize) -> [ClusterSpec; 2] {
    let [one, two] = [1, 2].map(|number| ClusterSpec::numbered(number).quick_dns());
    [ClusterSpec { nodes, ..one }, two]
}

#[test]
#[ignore = "needs real clusters; `make drains` runs it"]
fn traffic_moves_in_one_network() {
    drain_and_fail_over(&one_network(1));
}

#[test]
#[ignore = "needs real clusters; `make drains` runs it"]
fn traffic_moves_through_gateways() {
    drain_and_fail_over(&one_network(1).map(ClusterSpec::apart));
}

#[test]
#[ignore = "needs real clusters; `make spot-nodes` runs it"]
fn calls_leave_a_node_before_its_end_in_one_network() {
    end_a_node(&one_network(2));
}

#[test]
#[ignore = "needs real clusters; `make spot-nodes` runs it"]
fn calls_leave_a_node_before_its_end_through_gateways() {
    end_a_node(&one_network(2).map(ClusterSpec::apart));
}

#[test]
#[ignore = "needs real clusters; `make drains` runs it"]
fn a_service_that_returns_with_one_pod_is_not_overloaded() {
    let (testbed, _installation) = start_clusters(&one_network(1).map(ClusterSpec::apart));
    let one = testbed.cluster("c1");
    start_weak_servers(one, IN_ONE);
    start_weak_servers(testbed.cluster("c2"), IN_TWO);

    let options = "--rate 25/s --header 'Connection: close'";
    let callers = [("outsiders", "disabled"), ("callers", "enabled")]
        .map(|(namespace, mesh)| Callers::with_options(one, namespace, mesh, options, CLUSTERSET_NAME));

    scale(one, 0);
    callers
        .iter()
        .for_each(|callers| callers.await_answers(&[IN_TWO]));
    let before = callers.each_ref().map(Callers::count);
    scale(one, 1);

    for (callers, before) in callers.iter().zip(before) {
        callers.await_count(before + 800);
        let statuses = &callers.statuses()[before..];
        let [returned, away] =
            [IN_ONE, IN_TWO].map(|wanted| statuses.iter().filter(|status| *status == wanted).count());

        let failed = statuses.len() - returned - away;
        println!("{returned} calls have returned, {away} have not, and {failed} have failed");
        assert!(returned > 0 && 50 * failed < statuses.len());
    }
}
