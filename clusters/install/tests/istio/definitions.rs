//! The definitions of Istio's kinds: `join` and Helm create the absent ones, and nothing changes those of Istio.

use std::process::Command;

use serde_json::{Value, json};
use tombolo_bed::{Program, Version};
use tombolo_clusterset::Namespace;
use tombolo_install::meshed::modes::Mtls;
use tombolo_install::objects::installer_objects;
use tombolo_install::options::DEFAULT_NAMESPACE;
use tombolo_install::shell::cluster::Cluster;
use tombolo_install::shell::istio_objects;
use tombolo_install::shell::leave::{LeaveRequest, leave};
use tombolo_install::shell::meshed::{Scope, list};
use tombolo_install::shell::progress::Change;
use tombolo_install::{istio, yaml};
use tombolo_test_support::repository;

use super::ISTIO_KINDS;
use crate::lifecycle::leave_request;
use crate::mesh::{MESH, POLICIES, failed_checks, install};
use crate::test_cluster::{RecordedProgress, TestCluster, blocking, install_options};

const VIRTUAL_SERVICES: &str = "virtualservices.networking.istio.io";
const SERVICE_ENTRIES: &str = "serviceentries.networking.istio.io";

/// Policies in older versions, and a pod with a sidecar.
const OBJECTS: &str = "
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Namespace, metadata: {name: istio-system}}
- {apiVersion: v1, kind: Namespace, metadata: {name: shop}}
- {apiVersion: v1, kind: ServiceAccount, metadata: {name: web, namespace: shop}}
- {apiVersion: security.istio.io/v1beta1, kind: PeerAuthentication, metadata: {name: default, namespace: istio-system}, spec: {mtls: {mode: STRICT}}}
- {apiVersion: networking.istio.io/v1alpha3, kind: DestinationRule, metadata: {name: web, namespace: shop}, spec: {host: web}}
- {apiVersion: mesh.tombolo.io/v1alpha1, kind: AccessPolicy, metadata: {name: default, namespace: default}, spec: {mtls: Strict}}
- apiVersion: v1
  kind: Pod
  metadata: {name: web, namespace: shop}
  spec: {serviceAccountName: web, containers: [{name: app, image: app}], initContainers: [{name: tombolo-sidecar, image: tombolo}]}
";

/// The definition `name` as Istio has it: with a schema, and without the label of Tombolo.
fn of_istio(name: &str) -> Value {
    let own = istio::definitions().into_iter().find(|own| own.name == name);
    let mut definition = own.unwrap().value;
    definition["metadata"]["labels"] = json!({ "release": "istio" });
    let hosts = json!({ "type": "array", "items": { "type": "string" } });
    for version in definition["spec"]["versions"].as_array_mut().unwrap() {
        version["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"] = json!({ "hosts": hosts });
    }
    definition
}

/// The plural names of all definitions whose name ends with `group`.
async fn defined(test_cluster: &TestCluster, group: &str) -> Vec<String> {
    let names = test_cluster
        .kubectl("get crd -o jsonpath={.items[*].metadata.name}")
        .await;
    let names = names.split(' ').filter(|name| name.ends_with(group));
    names
        .map(|name| name.split('.').next().unwrap().to_owned())
        .collect()
}

/// Everything of a definition but its status, which the API server writes.
async fn content(test_cluster: &TestCluster, name: &str) -> String {
    let fields = "{.metadata.uid}{.metadata.labels}{.metadata.annotations}{.spec}";
    let content = test_cluster
        .kubectl(&format!("get crd {name} -o jsonpath={fields}"))
        .await;
    assert!(content.contains("hosts"), "{content}");
    content
}

/// The column MTLS of the only pod.
async fn mtls(cluster: &Cluster) -> Option<Mtls> {
    let mut modes = Vec::new();
    for namespace in [None, Namespace::parse("shop").ok()] {
        let system_namespace = Namespace::parse(DEFAULT_NAMESPACE).unwrap();
        let listed = list(
            cluster,
            &Scope {
                namespace,
                system_namespace,
            },
        )
        .await;
        modes.push(listed.unwrap().pods[0].mtls);
    }
    assert_eq!(modes[0], modes[1], "with and without --namespace");
    modes[0]
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn the_objects_of_istio_are_listed_with_their_age_before_a_join() {
    let test_cluster = TestCluster::start(Version::Newest, true).await;
    let cluster = test_cluster
        .connect(test_cluster.plane.kubeconfig().to_owned())
        .await;
    assert_eq!(
        istio_objects::list(&cluster, None).await.unwrap(),
        [Value::Null; 0]
    );
    test_cluster.apply(&of_istio(VIRTUAL_SERVICES).to_string()).await;
    test_cluster
        .kubectl(&format!(
            "wait --for=condition=Established crd/{VIRTUAL_SERVICES}"
        ))
        .await;
    for namespace in ["default", "kube-public"] {
        let metadata = json!({ "name": "web", "namespace": namespace });
        let object = json!({ "apiVersion": "networking.istio.io/v1", "kind": "VirtualService", "metadata": metadata, "spec": { "hosts": ["web"] } });
        test_cluster.apply(&object.to_string()).await;
    }
    assert_eq!(istio_objects::list(&cluster, None).await.unwrap().len(), 2);
    let own = Namespace::parse("default").unwrap();
    let listed = istio_objects::list(&cluster, Some(&own)).await.unwrap();
    assert!(
        listed.len() == 1
            && listed[0]["spec"]["hosts"][0] == "web"
            && listed[0]["metadata"]["creationTimestamp"].is_string(),
        "{listed:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn join_creates_absent_definitions_and_leave_deletes_only_its_unused_ones() {
    let test_cluster = TestCluster::start(Version::Newest, true).await;
    let account = yaml::documents(&installer_objects(&install_options(ISTIO_KINDS))).unwrap();
    test_cluster.apply(&account).await;
    let cluster = test_cluster.installer().await;
    let administrator = test_cluster
        .connect(test_cluster.plane.kubeconfig().to_owned())
        .await;
    let progress = RecordedProgress::default();

    // Agents could not read the objects of an old definition.
    let mut old = of_istio(VIRTUAL_SERVICES);
    old["spec"]["versions"][0]["served"] = false.into();
    test_cluster.apply(&old.to_string()).await;
    let failed = failed_checks(install(&cluster, ISTIO_KINDS, &progress).await.unwrap_err());
    let expected = format!("istio-kinds: these CRDs lack the version v1: {VIRTUAL_SERVICES}");
    assert_eq!(failed, [expected]);
    install(&cluster, MESH, &progress).await.expect("joined");
    assert_eq!(defined(&test_cluster, "istio.io").await, ["virtualservices"]);

    test_cluster.apply(&of_istio(VIRTUAL_SERVICES).to_string()).await;
    let virtual_services = content(&test_cluster, VIRTUAL_SERVICES).await;
    install(&cluster, ISTIO_KINDS, &progress).await.expect("joined");
    assert_eq!(defined(&test_cluster, "istio.io").await.len(), 9);
    assert_eq!(test_cluster.kubectl(POLICIES).await.lines().count(), 8);
    test_cluster.apply(OBJECTS).await;
    let specs = test_cluster
        .kubectl("get vs,dr,se,pa,ap,ra -A -o jsonpath={.items[*].spec}")
        .await;
    assert_eq!(specs, r#"{"host":"web"} {"mtls":{"mode":"STRICT"}}"#);
    assert_eq!(mtls(&administrator).await, Some(Mtls::Strict));

    // Istio is installed over a definition of Tombolo. Its label remains.
    let mut replacement = of_istio(SERVICE_ENTRIES);
    replacement["metadata"]["labels"]["app.kubernetes.io/part-of"] = "tombolo".into();
    let patch = format!("patch crd {SERVICE_ENTRIES} --type=merge -p {replacement}");
    test_cluster.kubectl(&patch).await;
    let service_entries = content(&test_cluster, SERVICE_ENTRIES).await;
    let again = install(&cluster, ISTIO_KINDS, &progress)
        .await
        .expect("joined again");
    let is_unchanged = |(_, change): &(String, Change)| *change == Change::Unchanged;
    assert!(again.objects.iter().all(is_unchanged), "{again:?}");

    install(&cluster, MESH, &progress).await.expect("changed");
    assert_eq!(test_cluster.kubectl(POLICIES).await.lines().count(), 6);
    assert_eq!(defined(&test_cluster, "istio.io").await.len(), 9);
    assert_eq!(mtls(&administrator).await, Some(Mtls::Permissive));

    let planned = RecordedProgress::default();
    let dry_run = LeaveRequest {
        dry_run: true,
        ..leave_request(true)
    };
    leave(&cluster, &dry_run, &mut planned.clone())
        .await
        .expect("planned");
    let report = leave(&cluster, &leave_request(true), &mut progress.clone())
        .await
        .expect("left");
    let mut planned = planned.lines();
    planned.retain(|line| line.starts_with("deleted CustomResourceDefinition"));
    let deleted = report
        .deleted
        .iter()
        .filter(|object| object.starts_with("CustomResourceDefinition"));
    assert_eq!(
        planned,
        deleted
            .map(|object| format!("deleted {object}"))
            .collect::<Vec<_>>()
    );
    assert_eq!(
        defined(&test_cluster, "").await,
        [
            "accesspolicies",
            "destinationrules",
            "peerauthentications",
            "serviceentries",
            "virtualservices"
        ]
    );
    assert_eq!(content(&test_cluster, VIRTUAL_SERVICES).await, virtual_services);
    assert_eq!(content(&test_cluster, SERVICE_ENTRIES).await, service_entries);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn helm_creates_absent_definitions_and_deletes_none() {
    let test_cluster = TestCluster::start(Version::Newest, true).await;
    test_cluster.apply(&of_istio(VIRTUAL_SERVICES).to_string()).await;
    let before = content(&test_cluster, VIRTUAL_SERVICES).await;
    let upgrade = "upgrade --install tombolo . --values ci/istio-kinds.yaml --set createNamespace=false";
    for words in [upgrade, upgrade, "rollback tombolo 1", "uninstall tombolo"] {
        let mut helm = Command::new(Program::Helm.path().expect("helm"));
        helm.current_dir(repository().join("clusters/chart"))
            .args(words.split(' '))
            .args(["--namespace", DEFAULT_NAMESPACE, "--kubeconfig"])
            .arg(test_cluster.plane.kubeconfig());
        blocking(move || tombolo_bed::run(&mut helm)).await.expect(words);
        assert_eq!(defined(&test_cluster, "istio.io").await.len(), 9, "{words}");
        assert_eq!(content(&test_cluster, VIRTUAL_SERVICES).await, before, "{words}");
    }
    let cluster = test_cluster
        .connect(test_cluster.plane.kubeconfig().to_owned())
        .await;
    let request = LeaveRequest {
        evicted: true,
        ..leave_request(true)
    };
    leave(&cluster, &request, &mut RecordedProgress::default())
        .await
        .expect("left");
    assert_eq!(defined(&test_cluster, "istio.io").await, ["virtualservices"]);
}
