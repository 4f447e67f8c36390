//! Tombolo in two real clusters on one network: the MCS API's conformance suite, joins, upgrades, failures and leaving.
//!
//! Needs root, and `TOMBOLO_BIN`, the Tombolo binary. Each test has many steps, because a testbed takes half a minute to start.

mod membership;
mod outages;
mod replicas;
mod traffic;
mod workstation;

use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;
use tombolo_bed::{Cluster, ClusterSpec, Testbed};
use tombolo_conformance::Suite;
use tombolo_test_support::{repository, within};

use membership::Membership;
use traffic::Client;

/// Time limit for changes to objects, on two processors.
const TIMEOUT: Duration = Duration::from_secs(90);

/// The service that c1 exports.
const IMPORT: &str = "http://echo.shop.svc.clusterset.local/";

#[test]
#[ignore = "needs real clusters; `make clusters` runs it"]
fn clusters_join_and_conform() {
    // Built first, because the clusters need the processors.
    let suite = Suite::get().expect("the conformance suite is built");
    let specs = [1, 2].map(|number| ClusterSpec::numbered(number).quick_dns());
    let testbed = Testbed::start(&specs).expect("the testbed starts");
    let membership = Membership::of_all(&testbed);
    membership.await_links();
    workstation::status_reaches_what_kubectl_reaches(&testbed, &membership.installation);
    pass_conformance_suite(&testbed, &suite);
}

#[test]
#[ignore = "takes minutes; `make flat` runs it"]
fn clusters_survive_outages_and_upgrades_and_leave() {
    let testbed = Testbed::start(&[1, 2].map(ClusterSpec::numbered)).expect("the testbed starts");
    let mut membership = Membership::of_all(&testbed);
    let one = testbed.cluster("c1");
    let two = testbed.cluster("c2");
    for cluster in [one, two] {
        cluster
            .plane()
            .run_kubectl(&["create", "namespace", "shop"])
            .expect("the namespace is created");
    }
    one.plane()
        .apply(include_str!("workloads.yaml"))
        .expect("the service is applied");
    one.plane()
        .apply(&export("shop", "echo"))
        .expect("the export is applied");
    let local = Client::start(one, "local", IMPORT);
    let remote = Client::start(two, "remote", IMPORT);
    let normal = Client::start(one, "normal", "http://echo.shop.svc.cluster.local/");

    // This comes first because it measures the EndpointSlice controller, which backs off for seconds after the other outages.
    outages::kill_pod_without_agents(&testbed, &local, &normal, &remote);
    outages::kill_leader_during_change(&testbed, &[&local, &remote]);
    outages::kill_api_server_during_change(&testbed, &[&local, &remote]);
    outages::stop_api_server(&testbed);
    outages::kill_etcd_during_change(&testbed, &[&local, &remote]);

    membership.upgrade("c1", &[&local, &remote]);
    membership.leave_and_rejoin(&local);

    // This comes last because calls fail when kube-proxy sees the deletion. After an outage, its watch can be a minute late.
    outages::delete_derived_service(one, &local);
}

fn pass_conformance_suite(testbed: &Testbed, suite: &Suite) {
    let folder = repository().join("target/conformance");
    let verdict = tombolo_conformance::run(testbed, suite, "of this test", &folder, &[])
        .expect("the conformance suite runs");
    assert!(verdict.is_good(), "{verdict}");
    print!("{verdict}");
}

fn export(namespace: &str, name: &str) -> String {
    format!(
        "---\napiVersion: multicluster.x-k8s.io/v1beta1\nkind: ServiceExport\nmetadata: {{name: {name}, namespace: {namespace}}}\n"
    )
}

/// An object, or a list of objects. Null if it does not exist.
fn get(cluster: &Cluster, namespace: &str, kind: &str, which: &str) -> Value {
    let words = [
        kind,
        which,
        "--namespace",
        namespace,
        "--ignore-not-found",
        "-o",
        "json",
    ];
    let text = cluster.plane().get(&words).expect("the API server answers");
    if text.trim().is_empty() {
        return Value::Null;
    }
    serde_json::from_str(&text).expect("JSON")
}

/// The objects with this label.
fn get_by_label(cluster: &Cluster, namespace: &str, kind: &str, label: &str) -> Vec<Value> {
    let list = get(cluster, namespace, kind, &format!("--selector={label}"));
    list["items"].as_array().cloned().unwrap_or_default()
}

fn binary() -> PathBuf {
    tombolo_test_support::binary()
}

/// Waits until `problem` returns None.
fn until(what: &str, mut problem: impl FnMut() -> Option<String>) -> Duration {
    within(TIMEOUT, what, || problem().map_or(Ok(()), Err)).1
}
