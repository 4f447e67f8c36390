//! The hub is lost and restored, and a back-up of a member is restored beside that member.
//!
//! `c1` exports and `c2` calls. Helm has installed `c2`. `c3` is first the hub, and then the copy of `c1`.

use std::path::Path;

use serde_json::{Value, json};
use tombolo_bed::{Cluster, ClusterSpec, TOMBOLO_IMAGE, Testbed, tombolo_image};
use tombolo_test_support::{binary, repository, within};

use super::{SYSTEM, check_no_failure, page, start_calls, text};
use crate::operator::Operator;
use crate::{TIMEOUT, apply, get, run};

#[test]
#[ignore = "needs real clusters; `make recovery` runs it"]
fn a_lost_hub_is_restored_and_a_copy_takes_no_calls() {
    let image = tombolo_image(&binary()).expect("the image is built");
    let specs = [1, 2, 3].map(|number| ClusterSpec::numbered(number).quick_dns().apart());
    let testbed = Testbed::start(&specs).expect("the testbed starts");
    testbed
        .in_each(|cluster| cluster.load_image(&image))
        .expect("the image is loaded");

    let operator = Operator::new(&testbed);
    install(&operator);
    let callers = start_calls(testbed.cluster("c1"), testbed.cluster("c2"), "disabled");

    println!("the hub is lost");
    operator.succeeds("tombolo broker backup --out prod.backup");
    operator.succeeds("tombolo grant reserve pay --exporters c1 --yes");
    run(testbed.cluster("c3"), &["delete", "namespace", "tombolo-brokers"]);
    operator.succeeds(&runbook());
    check_new_export_arrives(&testbed);
    within(TIMEOUT, "`status` names the lost reservation", || {
        let status = text(&operator.shell("tombolo status"));
        status.contains("reservation of pay").then_some(()).ok_or(status)
    });
    check_no_failure(&callers);

    println!("a copy of c1 starts");
    copy_member(&operator);
    within(TIMEOUT, "`status` reports the copy", || {
        let status = text(&operator.shell("tombolo status"));
        status.contains("a copy of it runs").then_some(()).ok_or(status)
    });
    let refused = text(&operator.shell("tombolo join --context c3"));
    assert!(refused.contains("c3 is a copy"), "{refused}");
    check_no_failure(&callers);

    println!("the copy replaces c1");
    operator
        .succeeds("TOMBOLO_TOKEN=$(tombolo token create --cluster c1) tombolo join --context c3 --replace");
    apply(
        testbed.cluster("c3"),
        "apiVersion: v1\nkind: Namespace\nmetadata: {name: shop}",
    );
    apply(
        testbed.cluster("c3"),
        &include_str!("../production/checkout.yaml").replace("'200 OK'", "'201 Created'"),
    );
    callers.await_answers(&["201"]);

    println!("it leaves, by the brokers that it has learnt");
    operator.succeeds("tombolo leave --context c3 --yes");
    assert!(!operator.succeeds("tombolo get clusters").contains("c1"));
}

/// The commands of the guide, with the names of this test.
fn runbook() -> String {
    let page = page("back-up-and-restore.md");
    let section = page
        .split("### In Kubernetes\n")
        .nth(1)
        .expect("the page has the section");
    let lines = section.lines().take_while(|line| !line.starts_with('#'));
    let commands = lines.filter_map(|line| line.strip_prefix("    "));

    let mut script: String = commands.map(|command| format!("{command}\n")).collect();
    let chart = repository().join("clusters/chart");
    for (word, here) in [
        ("context new-hub", "context c1"),
        ("context east", "context c1"),
        ("context west", "context c2"),
        ("clusters/chart", &chart.to_string_lossy()),
        (
            concat!("REGISTRY/tombolo:", env!("CARGO_PKG_VERSION")),
            TOMBOLO_IMAGE,
        ),
    ] {
        assert!(script.contains(word), "the runbook lacks '{word}'");
        script = script.replace(word, here);
    }

    // The reader copies the address from the output of the first command.
    assert!(script.contains("BROKER=203.0.113.9:7400"));
    let address = "BROKER=$(grep -o -m 1 '[0-9.]*:7400' tombolo-operator/operator/brokers.json)";
    script.replace("BROKER=203.0.113.9:7400", address)
}

fn check_new_export_arrives(testbed: &Testbed) {
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": { "name": "later", "namespace": "shop" },
        "spec": { "selector": { "app": "checkout" }, "ports": [{ "port": 8080 }] },
    });
    let export = json!({
        "apiVersion": "multicluster.x-k8s.io/v1beta1", "kind": "ServiceExport", "metadata": service["metadata"],
    });
    for object in [&service, &export] {
        apply(testbed.cluster("c1"), &object.to_string());
    }

    within(TIMEOUT, "the new export arrives", || {
        testbed
            .cluster("c2")
            .plane()
            .get(&["serviceimport", "later", "--namespace=shop"])
    });
}

/// Restores the objects of Tombolo from `c1` into `c3`, as a back-up tool does.
fn copy_member(operator: &Operator<'_>) {
    let copy = operator.testbed.cluster("c3");
    let install = format!("tombolo install --print --cluster c1 --network c1 --image {TOMBOLO_IMAGE}");
    operator.succeeds(&format!(
        "{install} | kubectl --context c3 apply --server-side --field-manager tombolo-install -f -"
    ));

    for (kind, name) in [("secret", "tombolo-identity"), ("configmap", "tombolo-install")] {
        let mut object = get(operator.testbed.cluster("c1"), &[kind, name, SYSTEM]);
        for field in ["uid", "resourceVersion", "creationTimestamp"] {
            object["metadata"][field] = Value::Null;
        }
        apply(copy, &object.to_string());
    }
}

fn install(operator: &Operator<'_>) {
    for hub in ["c1", "c3"] {
        make_disks(operator.testbed.cluster(hub), operator.folder.path());
    }

    let chart = repository().join("clusters/chart");
    operator.succeeds(&format!(
            "tombolo install broker --context c3 --clusterset prod --brokers 1 --image {TOMBOLO_IMAGE}
            TOMBOLO_TOKEN=$(tombolo token create --cluster c1) tombolo join --context c1 --network c1 --image {TOMBOLO_IMAGE}
            helm install tombolo {} --kube-context c2 {SYSTEM} --create-namespace --set createNamespace=false \
                --set cluster=c2 --set image={TOMBOLO_IMAGE}
            TOMBOLO_TOKEN=$(tombolo token create --cluster c2) tombolo join --context c2",
            chart.display()
        ));
}

fn make_disks(cluster: &Cluster, folder: &Path) {
    let folder = folder.join(cluster.name());
    cluster.add_volumes(&folder, 3).expect("the volumes are made");
}
