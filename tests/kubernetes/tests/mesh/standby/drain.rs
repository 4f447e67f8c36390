//! Drains behind HAProxy, which probes both Gateways, and drains of a primary with two standbys.

use std::fs;
use std::process::Command;
use std::thread;

use tempfile::NamedTempFile;
use tombolo_bed::Cluster;
use tombolo_test_support::{Running, eventually, within};

use super::load::{Call, Load, count, free_address};
use super::stage::{PAGE, Stage, annotate, await_condition, deploy, field, kubectl, manifest, open_gateway};
use crate::pools::now_ms;
use crate::{TIMEOUT, apply};

const DRAIN: &str = "drain c1 --step-duration=8s";

#[test]
#[ignore = "needs real clusters; `make standby-drain` runs it"]
fn a_drain_prepares_the_standby_and_moves_public_traffic() {
    let stage = Stage::start("--edge");
    let [one, two] = stage.clusters();
    let gateways = stage
        .testbed
        .in_each(|cluster| Ok(open_gateway(cluster)))
        .expect("both have a Gateway");
    let config = NamedTempFile::new().expect("a file");
    let (_haproxy, front) = start_haproxy(&gateways, "1s", &config);
    let load = Load::start(&front, &[]);
    load.await_served_by("c1");

    println!("without the opt-in");
    stage.expect(
        "status",
        0,
        "too few pods: the others can replace 1 of its 6 pods",
    );
    stage.expect(DRAIN, 1, "rolled back");
    opt_in(&stage);

    println!("a quota of three pods, beside the two of the Gateway");
    kubectl(two, "create quota small --hard=pods=5");
    load.await_served_by("c1");
    let began_ms = now_ms();
    stage.expect(DRAIN, 1, "c2 can run 3 (a ResourceQuota");
    assert_eq!(count(&load.calls_since(began_ms), "c2"), 0);
    kubectl(two, "delete quota small");

    drain_to(&stage, &load, 1);
    let before = field(two, "hpa", ".spec") + &field(two, "deployment", ".metadata.generation");
    deploy(two);
    apply(two, manifest(PAGE, "ServiceExport"));

    println!("a client ignores the load balancer");
    let direct = Load::start(&gateways[0], &[]);
    direct.await_served_by("c2");
    stage.expect("drain c1 --close-after=1s", 1, "shop/public from c1");
    drop(direct);
    assert_eq!(
        field(two, "hpa", ".spec") + &field(two, "deployment", ".metadata.generation"),
        before
    );
    stage.expect(
        "undrain c1 --step-duration=5s --steps=100",
        0,
        "c1 accepts all calls",
    );

    drain_to(&stage, &load, 0);
    stage.expect("drain c1 --close-after=5s", 0, "you can switch c1 off");
    one.nodes()[0].power_off().expect("the node stops");
    load.await_served_by("c2");

    let calls = load.calls_since(began_ms);
    let failed: Vec<_> = calls
        .iter()
        .filter(|call| call.answer.starts_with("failed"))
        .collect();
    println!("{} calls, failed: {failed:?}", calls.len());
    assert!(failed.is_empty());
}

#[test]
#[ignore = "needs real clusters; `make standby-drain` runs it"]
fn a_standby_calls_the_primary_and_a_drain_prepares_only_number_1() {
    let stage = Stage::with_pods(&[6, 1, 1], "");
    let clusters = ["c1", "c2", "c3"].map(|name| stage.testbed.cluster(name));
    let [_, two, three] = clusters;
    for cluster in clusters {
        apply(cluster, manifest(PAGE, "Role"));
        apply(cluster, manifest(PAGE, "ServiceExport"));
        kubectl(cluster, "wait serviceexport/checkout --for=condition=Scalable");
    }
    annotate(two, "priority=1");
    annotate(three, "priority=2");
    stage.await_output("drain c1 --dry-run", "c2 (1, needs 7), c3 (1)");

    println!("a client without a sidecar, beside a ready pod of the standby");
    // A connection from before the detour would stay with the local pod.
    await_detour(three);
    kubectl(
        three,
        "run client --image=queue:test -- load http://checkout.shop.svc.clusterset.local:8080/",
    );
    kubectl(three, "wait pod/client --for=condition=Ready --timeout=120s");
    await_client_served_by(three, "c1");

    stage.expect(DRAIN, 0, "waiting: shop/checkout in c2 has");
    let floors = [two, three].map(|cluster| field(cluster, "hpa", ".spec.minReplicas"));
    assert_eq!(floors, ["7", "1"]);
    await_client_served_by(three, "c2");

    stage.expect(
        "undrain c1 --step-duration=5s --steps=100",
        0,
        "c1 accepts all calls",
    );
    await_client_served_by(three, "c1");
}

/// Waits until kube-proxy sends no connection of the derived Service to the one local pod. It follows the API up to a second late.
fn await_detour(cluster: &Cluster) {
    let pod = kubectl(
        cluster,
        "get pods -l app=checkout -o=jsonpath={.items[0].status.podIP}",
    );
    let to_pod = format!("-> {pod}:");

    within(TIMEOUT, "the detour begins", || {
        let rules = cluster.nodes()[0].run(&["iptables-save", "--table=nat"]);
        let rules = rules.expect("the rules of kube-proxy");
        let is_endpoint = |rule: &&str| rule.contains("\"shop/tombolo-") && rule.contains(" -> ");
        let endpoints = Vec::from_iter(rules.lines().filter(is_endpoint));

        let has_begun = !endpoints.is_empty() && !endpoints.iter().any(|rule| rule.contains(&to_pod));
        has_begun.then_some(()).ok_or_else(|| endpoints.join("\n"))
    });
}

/// Waits until `server` has answered the last hundred calls of the pod `client`.
fn await_client_served_by(cluster: &Cluster, server: &str) {
    within(
        TIMEOUT,
        &format!("{server} serves the client in {}", cluster.name()),
        || {
            let log = kubectl(cluster, "logs client --tail=100");
            let served = log
                .lines()
                .filter(|call| call.ends_with(&format!(" {server}")))
                .count();
            (served == 100).then_some(()).ok_or(log)
        },
    );
}

/// Makes the mistakes of a new user on the way.
fn opt_in(stage: &Stage) {
    let [one, two] = stage.clusters();
    let rights = kubectl(
        two,
        "auth can-i --list --as=system:serviceaccount:tombolo-system:tombolo-agent",
    );
    assert!(
        rights.contains("serviceexports") && !rights.contains("scale"),
        "{rights}"
    );

    apply(two, &manifest(PAGE, "ServiceExport").replace("1-30", "2-30"));
    await_condition(two, "bind a Role");
    annotate(two, "scale=statefulset/checkout");
    await_condition(two, "use hpa/NAME");
    apply(two, manifest(PAGE, "Role"));
    annotate(two, "scale=deployment/checkout");
    await_condition(two, "set tombolo.io/scale to hpa/checkout");
    assert_eq!(
        [
            field(two, "hpa", ".spec.minReplicas"),
            field(two, "deployment", ".spec.replicas")
        ],
        ["1", "1"]
    );

    for cluster in [one, two] {
        apply(cluster, manifest(PAGE, "Role"));
        apply(cluster, manifest(PAGE, "ServiceExport"));
        kubectl(cluster, "wait serviceexport/checkout --for=condition=Scalable");
    }
    stage.await_output("drain c1 --dry-run", "c2 (1, needs 7)");
}

fn drain_to(stage: &Stage, load: &Load, pods: u32) {
    stage.reset_standby(pods);
    let baseline = mean_ms(&load.await_served_by("c1"));
    let began_ms = now_ms();

    thread::scope(|scope| {
        scope.spawn(|| stage.expect(DRAIN, 0, &format!("waiting: shop/checkout in c2 has {pods} of")));
        eventually(TIMEOUT, "a call moves", || {
            count(&load.calls_since(began_ms), "c2") > 0
        });
        assert_eq!(
            field(stage.clusters()[1], "deployment", ".status.readyReplicas"),
            (pods + 6).to_string()
        );
    });

    let worst = load
        .calls_since(began_ms)
        .rchunks_exact(100)
        .map(mean_ms)
        .max()
        .expect("calls");
    println!("from {pods} pods: mean latency {baseline} ms before, {worst} ms in the worst five seconds");
    assert!(worst < 2 * baseline);
}

fn mean_ms(calls: &[Call]) -> u128 {
    calls.iter().map(|call| call.took_ms).sum::<u128>() / calls.len() as u128
}

/// It retries nothing, and needs three failed probes. Returns its address too.
pub(super) fn start_haproxy(
    gateways: &[String],
    probe_every: &str,
    config: &NamedTempFile,
) -> (Running, String) {
    let front = free_address([127, 0, 0, 1].into());
    let text = format!(
        "global
           maxconn 500
         listen public
           mode http
           bind {front}
           retries 0
           timeout connect 3s
           timeout client 1h
           timeout server 10s
           option httpchk GET /tombolo-health
           server c1 {} check inter {probe_every}
           server c2 {} check inter {probe_every} backup\n",
        gateways[0], gateways[1]
    );
    fs::write(config, text).expect("written");

    (
        Running::start(Command::new("/usr/sbin/haproxy").arg("-f").arg(config.path())),
        front.to_string(),
    )
}
