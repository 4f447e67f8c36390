//! The checks before an upgrade. A label is enough to play a program that is too old.

use tombolo_bed::Version;
use tombolo_install::options::DEFAULT_NAMESPACE;
use tombolo_install::shell::join::join;
use tombolo_install::shell::survey::Survey;

use crate::command::User;
use crate::test_cluster::{RecordedProgress, TestCluster, request};

const SIDECARS: &str = "
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: default, namespace: shop}
---
apiVersion: v1
kind: Pod
metadata: {name: old, namespace: shop, labels: {tombolo.io/sidecar: 0.6.0}}
spec: {containers: [{name: app, image: app}]}
---
apiVersion: v1
kind: Pod
metadata: {name: previous, namespace: shop, labels: {tombolo.io/sidecar: 0.7.0}}
spec: {containers: [{name: app, image: app}]}
";

/// A broker with another id than 1 shows that its group exists.
const BROKER: &str = "
apiVersion: v1
kind: Namespace
metadata: {name: tombolo-brokers}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: tombolo-broker-2, namespace: tombolo-brokers, labels: {app.kubernetes.io/version: 0.6.0}}
spec:
  selector: {matchLabels: {app: broker}}
  template:
    metadata: {labels: {app: broker}}
    spec: {containers: [{name: broker, image: 'tombolo:old'}]}
";

const POLICIES: &str = "
apiVersion: mesh.tombolo.io/v1alpha1
kind: TrafficPolicy
metadata: {name: resets, namespace: default}
spec: {targetRefs: [{kind: Service, name: orders}], retries: {'on': [Reset]}}
---
apiVersion: mesh.tombolo.io/v1alpha1
kind: TrafficPolicy
metadata: {name: statuses, namespace: default}
spec: {targetRefs: [{kind: Service, name: stock}], retries: {codes: [500]}}
";

const LABEL: &str = "label --overwrite deployment tombolo -n tombolo-system app.kubernetes.io/version";
const UPGRADE: &str = "upgrade --image tombolo:next";
const JOIN: &str = "join --image tombolo:next";
const IMAGE: &str =
    "get deployment tombolo -n tombolo-system -o jsonpath={.spec.template.spec.containers[0].image}";

async fn joined() -> TestCluster {
    let test_cluster = TestCluster::start(Version::Newest, true).await;
    let cluster = test_cluster.installer().await;
    let survey = Survey::collect(&cluster, DEFAULT_NAMESPACE)
        .await
        .expect("a survey");
    join(
        &cluster,
        &survey,
        &request("{}"),
        &mut RecordedProgress::default(),
    )
    .await
    .expect("joined");
    test_cluster
        .kubectl("create secret generic tombolo-identity -n tombolo-system --from-literal=cert.pem=x")
        .await;
    test_cluster
}

#[tokio::test]
#[ignore = "needs API servers; `make installer` runs it"]
async fn upgrade_refuses_an_old_sidecar_and_an_old_installation() {
    let test_cluster = joined().await;
    test_cluster.apply(SIDECARS).await;
    let user = User::new(&test_cluster, &test_cluster.installer_kubeconfig().await);
    for flags in ["--dry-run", ""] {
        let refusal = user.run(&format!("{UPGRADE} {flags}")).await;
        refusal.expect(false, &["shop/old (0.6.0)", "upgrade to 0.7 first"]);
        assert!(!refusal.text.contains("shop/previous"), "{}", refusal.text);
    }

    // In a cluster of an earlier release, `join` is an upgrade too.
    test_cluster.kubectl(&format!("{LABEL}=0.7.0")).await;
    let refusal = user.run(JOIN).await;
    refusal.expect(false, &["shop/old (0.6.0)", "upgrade to 0.7 first"]);

    test_cluster.kubectl("delete pod old -n shop").await;
    test_cluster.kubectl(&format!("{LABEL}=0.3.0")).await;
    for command in [UPGRADE, JOIN] {
        let refusal = user.run(command).await;
        refusal.expect(false, &["version 0.3.0 is installed", "to 0.7 first"]);
    }
    assert_eq!(test_cluster.kubectl(IMAGE).await, "tombolo:test");

    // The user has no operator's identity, which must not block the upgrade.
    test_cluster.kubectl(&format!("{LABEL}=0.7.0")).await;
    let preview = user.run(&format!("{UPGRADE} --dry-run")).await;
    preview.expect(true, &["brokers and members are not checked", "would be changed"]);
}

#[tokio::test]
#[ignore = "needs API servers; `make installer` runs it"]
async fn a_dry_run_names_the_policies_whose_meaning_changes() {
    let test_cluster = joined().await;
    let definition = tombolo_test_support::repository().join("clusters/crds");
    test_cluster
        .kubectl(&format!(
            "apply --server-side --force-conflicts -f {}",
            definition.display()
        ))
        .await;
    test_cluster
        .kubectl("wait --for=condition=Established crd/trafficpolicies.mesh.tombolo.io")
        .await;
    test_cluster.apply(POLICIES).await;
    let user = User::administrator(&test_cluster);

    let same_release = user.run(&format!("{UPGRADE} --dry-run")).await;
    same_release.expect(true, &["would be changed"]);
    assert!(!same_release.text.contains("only reads"), "{}", same_release.text);

    test_cluster.kubectl(&format!("{LABEL}=0.7.0")).await;
    let preview = user.run(&format!("{UPGRADE} --dry-run")).await;
    preview.expect(true, &["default/resets repeats only reads", "retries.methods"]);
    assert!(!preview.text.contains("default/statuses"), "{}", preview.text);
}

#[tokio::test]
#[ignore = "needs API servers; `make installer` runs it"]
async fn install_broker_refuses_an_old_broker_and_an_old_sidecar() {
    let test_cluster = TestCluster::start(Version::Newest, true).await;
    test_cluster.apply(BROKER).await;
    test_cluster.apply(SIDECARS).await;

    let refusal = User::administrator(&test_cluster).install_broker("").await;
    refusal.expect(
        false,
        &[
            "runs in broker 2",
            "shop/old (0.6.0)",
            "upgrade to 0.7 first",
            "no broker answers",
        ],
    );

    let created = test_cluster
        .kubectl("get services -n tombolo-brokers -o name")
        .await;
    assert_eq!(created, "");
}
