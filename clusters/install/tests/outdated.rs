//! `upgrade` and `install broker` refuse while a program runs that is too old. A label is enough to play one.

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

const UPGRADE: &str = "upgrade --image tombolo:next";
const IMAGE: &str =
    "get deployment tombolo -n tombolo-system -o jsonpath={.spec.template.spec.containers[0].image}";

#[tokio::test]
#[ignore = "needs API servers; `make installer` runs it"]
async fn upgrade_refuses_an_old_sidecar_and_an_old_installation() {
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

    test_cluster.apply(SIDECARS).await;
    let user = User::new(&test_cluster, &test_cluster.installer_kubeconfig().await);
    for flags in ["--dry-run", ""] {
        let refusal = user.run(&format!("{UPGRADE} {flags}")).await;
        refusal.expect(false, &["shop/old (0.6.0)", "upgrade to 0.7 first"]);
        assert!(!refusal.text.contains("shop/previous"), "{}", refusal.text);
    }
    assert_eq!(test_cluster.kubectl(IMAGE).await, "tombolo:test");

    let label = "label --overwrite deployment tombolo -n tombolo-system app.kubernetes.io/version";
    test_cluster.kubectl("delete pod old -n shop").await;
    test_cluster.kubectl(&format!("{label}=0.3.0")).await;
    let refusal = user.run(UPGRADE).await;
    refusal.expect(false, &["version 0.3.0 is installed", "to 0.7 first"]);

    // The user has no operator's identity, which must not block the upgrade.
    test_cluster.kubectl(&format!("{label}=0.7.0")).await;
    let preview = user.run(&format!("{UPGRADE} --dry-run")).await;
    preview.expect(true, &["brokers and members are not checked", "would be changed"]);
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
