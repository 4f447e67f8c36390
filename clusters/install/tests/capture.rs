//! Tests the capture probe of `join --mesh`, with a real API server.

use serde_json::json;
use tombolo_bed::Version;
use tombolo_install::objects::installer_objects;
use tombolo_install::preflight::{Finding, Verdict};
use tombolo_install::shell::cluster::Cluster;
use tombolo_install::yaml;
use tombolo_test_support::within;

use crate::mesh::{MESH, install};
use crate::sidecars::POLICY_DEADLINE;
use crate::test_cluster::{RecordedProgress, TestCluster, WITHOUT_NFTABLES, blocking, install_options};

const CILIUM: &str = "
apiVersion: v1
kind: ConfigMap
metadata: {name: cilium-config, namespace: kube-system}
data: {kube-proxy-replacement: 'true'}
";

/// A platform that forbids the capability, with the words of GKE Autopilot.
const NO_NET_ADMIN: &str = "
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: platform}
spec:
  matchConstraints: {resourceRules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [pods]}]}
  validations:
    - expression: \"object.spec.containers.all(c, !('NET_ADMIN' in c.?securityContext.?capabilities.?add.orValue([])))\"
      message: linux capability 'NET_ADMIN' not allowed
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: platform}
spec: {policyName: platform, validationActions: [Deny]}
";

fn node(name: &str) -> String {
    let status = json!({
        "conditions": [{ "type": "Ready", "status": "True" }],
        "nodeInfo": { "operatingSystem": "linux", "osImage": name, "kernelVersion": "6.1" },
    });
    json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": name }, "status": status }).to_string()
}

/// A node without a kubelet becomes unready after 50 s, so each step gets a new one.
async fn replace_nodes(cluster: &TestCluster, name: &str) {
    cluster.kubectl("delete nodes --all").await;
    cluster.apply(&node(name)).await;
}

/// Joins, and returns the findings about the capture.
async fn findings(cluster: &Cluster) -> Vec<Finding> {
    let mut report = install(cluster, MESH, &RecordedProgress::default())
        .await
        .expect("joined");
    report.findings.retain(|finding| finding.check == "capture");
    report.findings
}

#[track_caller]
fn check(findings: &[Finding], expected: &[(Verdict, &str)]) {
    assert_eq!(findings.len(), expected.len(), "{findings:#?}");
    for (finding, (verdict, text)) in findings.iter().zip(expected) {
        assert!(
            finding.verdict == *verdict && finding.detail.contains(text),
            "{text}: {finding:#?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn join_warns_about_what_stops_the_capture() {
    let test_cluster = TestCluster::start(Version::Newest, true).await;
    let mut account = installer_objects(&install_options(MESH));
    test_cluster.apply(&yaml::documents(&account).unwrap()).await;
    for manifest in [&node("usual"), &node(WITHOUT_NFTABLES), CILIUM] {
        test_cluster.apply(manifest).await;
    }
    let cluster = test_cluster.installer().await;
    let expected = [
        (Verdict::Pass, "on usual"),
        (Verdict::Warn, "will not start on nodes like without-nftables"),
        (Verdict::Warn, "Cilium's socket load balancing hides"),
    ];
    check(&findings(&cluster).await, &expected);

    test_cluster
        .kubectl("delete configmap cilium-config -n kube-system")
        .await;
    test_cluster.apply(NO_NET_ADMIN).await;
    let plane = test_cluster.plane.clone();
    let refuses = move || {
        let pod = r#"--overrides={"spec":{"containers":[{"name":"a","image":"a","securityContext":{"capabilities":{"add":["NET_ADMIN"]}}}]}}"#;
        within(POLICY_DEADLINE, "the platform's policy applies", || {
            match plane.run_kubectl(&["run", "a", "--image=a", "--dry-run=server", pod]) {
                Err(error) if format!("{error:#}").contains("not allowed") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
    };
    blocking(refuses).await;
    replace_nodes(&test_cluster, "second").await;
    check(
        &findings(&cluster).await,
        &[(Verdict::Warn, "'NET_ADMIN' not allowed")],
    );

    // An account without the optional permission.
    for role in account.iter_mut().filter(|object| object.kind == "ClusterRole") {
        role.value["rules"].as_array_mut().unwrap().pop();
    }
    test_cluster.apply(&yaml::documents(&account).unwrap()).await;
    replace_nodes(&test_cluster, "third").await;
    check(
        &findings(&cluster).await,
        &[(Verdict::Warn, "not checked: pods is forbidden")],
    );

    let phases =
        "get namespaces -l app.kubernetes.io/component=capture-probe -o jsonpath={.items[*].status.phase}";
    let phases = test_cluster.kubectl(phases).await;
    assert!(
        phases.split_whitespace().all(|phase| phase == "Terminating"),
        "{phases}"
    );
}
