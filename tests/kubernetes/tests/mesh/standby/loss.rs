//! Failures that no command announces. `c1` has no autoscaler here.

use std::time::{Duration, Instant};

use tombolo_bed::Cluster;
use tombolo_clusterset::operations::scaling::RELEASE_AFTER;
use tombolo_test_support::{throughout, within};

use super::stage::{PAGE, Stage, await_condition, await_field, field, kubectl, manifest};
use crate::recorded::RecordedProcess;
use crate::{TIMEOUT, apply, await_agent_metric};

/// Long enough to count as a loss.
const PARTITION: Duration = Duration::from_secs(16);

const NOTICE: &str = "cloud.google.com/impending-node-termination";

#[test]
#[ignore = "needs real clusters; `make standby-loss` runs it"]
fn floors_follow_failures_and_return() {
    let mut stage = Stage::start("--mesh");
    let [one, two] = stage.clusters();
    kubectl(one, "delete hpa/checkout");
    apply(
        one,
        &manifest(PAGE, "ServiceExport").replace("hpa/", "deployment/"),
    );
    for cluster in [one, two] {
        apply(cluster, manifest(PAGE, "Role"));
    }
    await_condition(one, "usual size 6");
    stage.reset_standby(1);

    println!("a spot notice, and a competing writer");
    kubectl(one, &format!("taint nodes --all {NOTICE}:NoSchedule"));
    await_condition(two, "floor 7");
    await_agent_metric(
        two,
        r#"tombolo_agent_kubernetes_missing_replicas{export="shop/checkout"}"#,
    );
    await_field(two, "hpa", ".spec.minReplicas", "7");
    kubectl(two, r#"patch hpa/checkout --patch={"spec":{"minReplicas":1}}"#);
    await_field(two, "hpa", ".spec.minReplicas", "7");
    kubectl(one, &format!("taint nodes --all {NOTICE}-"));

    stage.reset_standby(1);
    let drill =
        "drill run --kind=service-down --target=c1 --service=shop/checkout --duration=45s --rate=5 --yes";
    stage.expect(drill, 0, "ready after");

    stage.reset_standby(1);
    survive_partitions(&stage);

    println!("the large cluster and the brokers are lost");
    stage.installation.stop_broker().expect("the broker stops");
    let [one, two] = stage.clusters();
    let lost = Instant::now();
    one.nodes()[0].power_off().expect("the node stops");
    await_field(two, "hpa", ".spec.minReplicas", "7");
    println!("the floor rose after {:?}", lost.elapsed());
    assert!(lost.elapsed() < Duration::from_secs(30));

    stage.expect("leave --context=c2 --evicted --yes", 0, "");
    assert_eq!(field(two, "hpa", ".spec.minReplicas"), "1");
}

fn survive_partitions(stage: &Stage) {
    let [one, two] = stage.clusters();
    let watches = [
        watch(one, "deployment", "replicas"),
        watch(two, "hpa", "minReplicas"),
    ];
    let history = || watches.each_ref().map(changes);
    let expected = ["6 7 6", "1 7 1"];

    for round in 1..=5 {
        stage.testbed.cut_link("c1", "c2").expect("the link is cut");
        throughout(PARTITION, "the floors keep their bounds", || {
            let is_within = history()
                .iter()
                .zip(expected)
                .all(|(seen, all)| all.starts_with(seen));
            is_within.then_some(()).ok_or_else(history)
        });
        if round == 3 {
            kubectl(
                two,
                "rollout restart deployment/tombolo --namespace=tombolo-system",
            );
            kubectl(
                two,
                "rollout status deployment/tombolo --namespace=tombolo-system --timeout=120s",
            );
        }

        stage
            .testbed
            .restore_link("c1", "c2")
            .expect("the link is restored");
        stage.await_output("get links --context=c2", " up");
    }
    assert_eq!(history(), ["6 7", "1 7"]);

    let (_, took) = within(RELEASE_AFTER + TIMEOUT, "the floors return", || {
        (history() == expected).then_some(()).ok_or_else(history)
    });
    println!("the floors were {:?}, and returned after {took:?}", history());
}

fn watch(cluster: &Cluster, kind: &str, field: &str) -> RecordedProcess {
    let format = format!("-o=jsonpath={{.spec.{field}}}{{\"\\n\"}}");
    RecordedProcess::start(cluster.plane().kubectl().args([
        "get",
        kind,
        "checkout",
        "--namespace=shop",
        "--watch",
        &format,
    ]))
}

/// Every value that the field has had.
fn changes(watch: &RecordedProcess) -> String {
    let text = watch.text();
    let mut values: Vec<&str> = text.lines().collect();
    values.dedup();
    values.join(" ")
}
