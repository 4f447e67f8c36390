//! The priority, labels and limits of Tombolo's pods, with a real API server.

use std::time::Duration;

use serde_json::json;
use tokio::runtime::Handle;
use tokio::task::block_in_place;
use tombolo_bed::Version;
use tombolo_install::objects::installer_objects;
use tombolo_install::shell::leave::leave;
use tombolo_install::yaml;
use tombolo_test_support::eventually;

use crate::lifecycle::leave_request;
use crate::mesh::install;
use crate::test_cluster::{RecordedProgress, TestCluster, install_options};

const PRIORITY: &str =
    "get pods -n tombolo-system -l app.kubernetes.io/component=cluster -o jsonpath={.items[0].spec.priority}";

const DEMANDS: &str = "
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: demands}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
  validations:
    - expression: has(object.metadata.labels.team) && has(object.metadata.annotations.owner)
    - expression: object.spec.containers.all(c, size(c.resources.requests) == 2 && size(c.resources.limits) == 2)
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: demands}
spec: {policyName: demands, validationActions: [Deny]}
";

/// What a cluster has between `join` and `leave`, and afterwards.
#[derive(Debug, PartialEq)]
struct PriorityState {
    priority: u32,
    has_warned: bool,
    keeps_class: bool,
}

async fn join_and_leave(test_cluster: &TestCluster, values: &str) -> PriorityState {
    let cluster = test_cluster.installer().await;
    let mut progress = RecordedProgress::default();

    let report = install(&cluster, values, &progress).await.expect("joined");
    let priority = test_cluster.kubectl(PRIORITY).await;

    test_cluster
        .kubectl("create secret generic tombolo-identity -n tombolo-system")
        .await;
    leave(&cluster, &leave_request(false), &mut progress)
        .await
        .expect("left");

    PriorityState {
        priority: priority.parse().expect(&priority),
        has_warned: report.findings.iter().any(|finding| finding.check == "priority"),
        keeps_class: test_cluster
            .kubectl("get priorityclasses")
            .await
            .contains("tombolo"),
    }
}

async fn with_account_for(values: &str) -> TestCluster {
    let test_cluster = TestCluster::start(Version::Newest, true).await;
    let account = yaml::documents(&installer_objects(&install_options(values))).expect("YAML");
    test_cluster.apply(&account).await;

    test_cluster
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn pods_have_a_high_priority_and_pass_a_policy_that_demands_labels_and_limits() {
    let mut values = json!({
        "podLabels": { "team": "platform" },
        "podAnnotations": { "owner": "ann" },
        "mesh": { "enabled": true, "edge": true },
    });
    for container in ["agent", "gateway", "dns", "mesh", "edgeController"] {
        values["resources"][container] = json!({ "cpuLimit": "2", "memoryLimit": "1Gi" });
    }
    let values = values.to_string();

    let test_cluster = with_account_for(&values).await;
    test_cluster.apply(DEMANDS).await;
    block_in_place(|| {
        eventually(Duration::from_secs(60), "the policy applies", || {
            let plain = test_cluster.kubectl("run plain --image=a --dry-run=server");
            Handle::current().block_on(plain).contains("demands")
        })
    });

    let expected = PriorityState {
        priority: 1_000_000_000,
        has_warned: false,
        keeps_class: false,
    };
    assert_eq!(join_and_leave(&test_cluster, &values).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn an_account_that_may_not_write_the_class_joins_with_a_warning() {
    let test_cluster = with_account_for("priorityClassName: ''").await;

    let expected = PriorityState {
        priority: 0,
        has_warned: true,
        keeps_class: false,
    };
    assert_eq!(join_and_leave(&test_cluster, "{}").await, expected);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn a_class_of_the_user_with_the_same_name_stays() {
    let test_cluster = TestCluster::start(Version::Newest, true).await;
    test_cluster
        .kubectl("create priorityclass tombolo --value=7")
        .await;

    let expected = PriorityState {
        priority: 7,
        has_warned: false,
        keeps_class: true,
    };
    assert_eq!(join_and_leave(&test_cluster, "{}").await, expected);
}
