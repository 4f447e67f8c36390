//! Tests join, update and leave with a real API server, using only the permissions of `--print-installer`.

use std::fs;

use tombolo_bed::Version;
use tombolo_clusterset::Label;
use tombolo_install::options::DEFAULT_NAMESPACE;
use tombolo_install::ownership::Owner;
use tombolo_install::preflight::Verdict;
use tombolo_install::shell::error::Error;
use tombolo_install::shell::join::{JoinReport, join};
use tombolo_install::shell::leave::{LeaveRequest, leave};
use tombolo_install::shell::progress::Change;
use tombolo_install::shell::survey::Survey;
use tombolo_install::shell::upgrade::upgradable;

use crate::test_cluster::{COREFILE, RecordedProgress, TestCluster, request};

const COREDNS: &str = "get configmap coredns -n kube-system -o jsonpath={.data.Corefile}";
const EXPORT: &str = "apiVersion: multicluster.x-k8s.io/v1beta1\nkind: ServiceExport\nmetadata: {name: checkout, namespace: default}\n";

const CONDITION: &str = "get serviceexport checkout -n default -o jsonpath={.status.conditions[*].type}";
const CONDITIONS: &str = "\
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata: {name: checkout, namespace: default}
status:
  conditions:
    - {type: Valid, status: 'True', reason: Valid, message: '', lastTransitionTime: '2026-01-01T00:00:00Z'}
";
const DERIVED: &str = "\
apiVersion: v1
kind: Service
metadata:
  name: tombolo-derived
  namespace: default
  labels: {app.kubernetes.io/managed-by: tombolo, tombolo.io/import: checkout}
spec: {ports: [{port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: tombolo-derived-west
  namespace: default
  labels: {endpointslice.kubernetes.io/managed-by: agent.tombolo.io}
addressType: IPv4
endpoints: []
---
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceImport
metadata: {name: checkout, namespace: default}
spec: {type: ClusterSetIP, ports: [], ipFamilies: [IPv4]}
---
apiVersion: about.k8s.io/v1beta1
kind: ClusterProperty
metadata: {name: cluster.clusterset.k8s.io}
spec: {value: east}
";
const USERS: &str = "\
apiVersion: v1
kind: Service
metadata: {name: checkout, namespace: default}
spec: {ports: [{port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: checkout-own, namespace: default}
addressType: IPv4
endpoints: []
";

fn changes(report: &JoinReport) -> Vec<(&str, Change)> {
    let differs = report
        .objects
        .iter()
        .filter(|(_, change)| *change != Change::Unchanged);
    differs
        .map(|(object, change)| (object.as_str(), *change))
        .collect()
}

pub(crate) fn leave_request(purge: bool) -> LeaveRequest {
    LeaveRequest {
        namespace: Label::parse(DEFAULT_NAMESPACE).expect("a name"),
        peers: Vec::new(),
        evicted: false,
        purge,
        force: false,
        dry_run: false,
    }
}

/// The namespace already exists, because it contains the installer's account.
async fn from_join_to_leave(version: Version) {
    let test_cluster = TestCluster::start(version, true).await;
    let cluster = test_cluster.installer().await;
    let progress = RecordedProgress::default();
    let survey = Survey::collect(&cluster, DEFAULT_NAMESPACE)
        .await
        .expect("a survey");
    assert_eq!(survey.missing, [], "the shipped account lacks something");

    // A dry run reports the changes but does not make them.
    let mut join_request = request("{}");
    join_request.dry_run = true;
    let dry = join(&cluster, &survey, &join_request, &mut progress.clone())
        .await
        .expect("a dry run");
    assert!(changes(&dry).contains(&("Deployment tombolo-system/tombolo", Change::Created)));
    let planned = "would add clusterset.local to ConfigMap kube-system/coredns, key Corefile";
    assert!(
        progress.lines().iter().any(|line| line.contains(planned)),
        "{:?}",
        progress.lines()
    );
    assert!(
        !test_cluster.kubectl(COREDNS).await.contains("clusterset"),
        "it was only planned"
    );
    let absent = test_cluster
        .kubectl("get deployments,crds,configmaps -n tombolo-system -o name")
        .await;
    assert!(!absent.contains("tombolo"), "{absent}");

    // The join creates all objects and configures the cluster's DNS.
    join_request.dry_run = false;
    let first = join(&cluster, &survey, &join_request, &mut progress.clone())
        .await
        .expect("joined");
    assert!(first.resolves && !first.dns_by_hand, "{:?}", progress.lines());
    let corefile = test_cluster.kubectl(COREDNS).await;
    let ip = test_cluster
        .kubectl("get service tombolo-dns -n tombolo-system -o jsonpath={.spec.clusterIP}")
        .await;
    let fallback = test_cluster
        .kubectl("get service tombolo-dns-fallback -n tombolo-system -o jsonpath={.spec.clusterIP}")
        .await;
    assert!(
        corefile.starts_with(COREFILE) && corefile.contains(&format!("forward . {ip} {fallback} {{\n")),
        "{corefile}"
    );
    let pods = test_cluster.kubectl("get pods -n tombolo-system -o name").await;
    assert!(!pods.contains("probe"), "a probe stayed: {pods}");

    // A second run changes nothing.
    let survey = Survey::collect(&cluster, DEFAULT_NAMESPACE)
        .await
        .expect("a survey");
    let again = join(&cluster, &survey, &join_request, &mut progress.clone())
        .await
        .expect("joined again");
    assert_eq!(changes(&again), []);

    // A run with another option also repairs deleted and changed objects.
    test_cluster
        .kubectl("delete networkpolicy tombolo -n tombolo-system")
        .await;
    test_cluster
        .kubectl("scale deployment tombolo -n tombolo-system --replicas 7")
        .await;
    let third = join(
        &cluster,
        &survey,
        &request("localFirst: false"),
        &mut progress.clone(),
    )
    .await
    .expect("repaired");
    let expected = [
        ("ConfigMap tombolo-system/tombolo", Change::Changed),
        ("NetworkPolicy tombolo-system/tombolo", Change::Created),
        ("Deployment tombolo-system/tombolo", Change::Changed),
        ("ConfigMap tombolo-system/tombolo-install", Change::Changed),
    ];
    assert_eq!(changes(&third), expected);

    // Disabling an option deletes its object.
    let without = request("{localFirst: false, networkPolicy: false}");
    let fourth = join(&cluster, &survey, &without, &mut progress.clone())
        .await
        .expect("changed");
    let expected = [
        ("ConfigMap tombolo-system/tombolo-install", Change::Changed),
        ("NetworkPolicy tombolo-system/tombolo", Change::Deleted),
    ];
    assert_eq!(changes(&fourth), expected);

    // The stored options are available for an upgrade and contain no token.
    let found = upgradable(&cluster, DEFAULT_NAMESPACE)
        .await
        .expect("an installation");
    assert!(
        found.values.contains("localFirst: false") && !found.values.contains("tmb1."),
        "{}",
        found.values
    );

    // Simulate a joined cluster with an export and an identity.
    test_cluster.apply(EXPORT).await;
    // Create the objects that the agent would create, with the agent's field manager, and similar user
    // objects.
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("derived.yaml");
    let by_agent = "apply --server-side --field-manager=tombolo-agent";
    fs::write(&file, DERIVED).expect("written");
    test_cluster
        .kubectl(&format!("{by_agent} -f {}", file.display()))
        .await;
    fs::write(&file, CONDITIONS).expect("written");
    test_cluster
        .kubectl(&format!("{by_agent} --subresource=status -f {}", file.display()))
        .await;
    let marked = test_cluster.kubectl(CONDITION).await;
    assert_eq!(marked, "Valid", "the condition is there before it is cleared");
    test_cluster.apply(USERS).await;
    test_cluster
        .kubectl("create secret generic tombolo-identity -n tombolo-system --from-literal=key.pem=x")
        .await;
    // A cluster with an identity cannot join with `replace`.
    test_cluster
        .kubectl("delete secret tombolo-join -n tombolo-system")
        .await;
    let survey = Survey::collect(&cluster, DEFAULT_NAMESPACE)
        .await
        .expect("a survey");
    let stored_options = survey.stored_options.as_deref().unwrap_or_default();
    assert!(stored_options.contains("localFirst: false"), "{stored_options}");
    let replacing = request("join: {replace: true}");
    let refused = join(&cluster, &survey, &replacing, &mut progress.clone())
        .await
        .expect_err("refused");
    assert!(refused.to_string().contains("--evicted"), "{refused}");

    // A member ignores a token, so one of another clusterset is refused.
    let property = "---\n{apiVersion: about.k8s.io/v1beta1, kind: ClusterProperty, spec: {value: old-aaaa2222},\n\
        metadata: {name: clusterset.k8s.io, labels: {app.kubernetes.io/managed-by: tombolo}}}";
    test_cluster.apply(property).await;
    let refused = join(&cluster, &survey, &request("{}"), &mut progress.clone())
        .await
        .expect_err("refused");
    assert!(
        refused
            .to_string()
            .contains("a member of the clusterset old-aaaa2222"),
        "{refused}"
    );
    test_cluster
        .kubectl("delete clusterproperty clusterset.k8s.io")
        .await;

    let refused = leave(&cluster, &leave_request(true), &mut progress.clone())
        .await
        .expect_err("refused");
    assert!(refused.to_string().contains("default/checkout"), "{refused}");

    // Another namespace than that of the installation is rejected.
    let elsewhere = LeaveRequest {
        namespace: Label::parse("mesh").expect("a name"),
        ..leave_request(false)
    };
    let refused = leave(&cluster, &elsewhere, &mut progress.clone())
        .await
        .expect_err("refused");
    assert!(
        refused
            .to_string()
            .contains("pass --tombolo-namespace tombolo-system"),
        "{refused}"
    );

    // Leaving deletes everything except user objects.
    let report = leave(&cluster, &leave_request(false), &mut progress.clone())
        .await
        .expect("left");
    assert_eq!(report.exports_kept, ["default/checkout"]);
    assert_eq!(report.cluster.as_ref().map(|id| id.as_str()), Some("east"));
    assert_eq!(test_cluster.kubectl(COREDNS).await, COREFILE);
    let exports = test_cluster.kubectl("get serviceexports -A -o name").await;
    assert!(exports.contains("checkout"), "{exports}");
    assert_eq!(test_cluster.kubectl(CONDITION).await, "", "our conditions stayed");
    let services = test_cluster
        .kubectl("get services,endpointslices,serviceimports,clusterproperties -A -o name")
        .await;
    for removed in [
        "tombolo-derived",
        "serviceimport.multicluster.x-k8s.io/checkout",
        "cluster.clusterset.k8s.io",
    ] {
        assert!(!services.contains(removed), "{removed} stayed: {services}");
    }
    for kept in ["service/checkout", "endpointslice.discovery.k8s.io/checkout-own"] {
        assert!(services.contains(kept), "{kept} is gone: {services}");
    }
    let left = test_cluster
        .kubectl("get clusterroles,clusterrolebindings,namespaces -o name")
        .await;
    assert!(
        !left.contains("tombolo-agent") && !left.contains("namespace/tombolo-system"),
        "{left}"
    );
    let order: Vec<String> = progress.lines();
    let at = |part: &str| {
        order
            .iter()
            .rposition(|line| line.contains(part))
            .unwrap_or_else(|| panic!("{part}: {order:#?}"))
    };
    assert!(at("withdraw all exports") < at("removed clusterset.local from"));
    assert!(at("removed clusterset.local from") < at("deleted Deployment"));
    assert!(at("deleted Deployment") < at("ended the membership"));
    assert!(at("ended the membership") < at("deleted Namespace"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn join_update_and_leave_on_the_newest_kubernetes() {
    from_join_to_leave(Version::Newest).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a second version of Kubernetes; `make kubernetes` runs it"]
async fn join_update_and_leave_on_the_oldest_kubernetes() {
    from_join_to_leave(Version::Oldest).await;
}

/// All failed checks are reported together, and nothing is changed.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn failed_checks_are_reported_and_nothing_changes() {
    let test_cluster = TestCluster::start(Version::Newest, false).await;
    let progress = RecordedProgress::default();

    // Remove one permission from the shipped role.
    let role = test_cluster
        .kubectl("get clusterrole tombolo-installer -o yaml")
        .await;
    let restricted = role.replace("  - servicecidrs\n", "  - nothing\n");
    assert_ne!(role, restricted, "the rule is gone from the role: {role}");
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("role.yaml");
    fs::write(&file, &restricted).expect("written");
    test_cluster
        .kubectl(&format!("replace -f {}", file.display()))
        .await;
    // Install another implementation.
    test_cluster
        .apply("apiVersion: v1\nkind: Namespace\nmetadata: {name: gke-mcs}\n")
        .await;
    test_cluster
        .apply("apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: gke-mcs-importer, namespace: gke-mcs}\nspec:\n  replicas: 0\n  selector: {matchLabels: {a: b}}\n  template:\n    metadata: {labels: {a: b}}\n    spec: {containers: [{name: a, image: a}]}\n")
        .await;
    let cluster = test_cluster.installer().await;
    let survey = Survey::collect(&cluster, DEFAULT_NAMESPACE)
        .await
        .expect("a survey");
    let refused = join(&cluster, &survey, &request("{}"), &mut progress.clone())
        .await
        .expect_err("refused");
    let Error::Checks(findings) = refused else {
        panic!("{refused}")
    };
    let failed: Vec<&str> = findings
        .iter()
        .filter(|finding| finding.verdict == Verdict::Fail)
        .map(|finding| finding.check)
        .collect();
    assert_eq!(failed, ["permissions", "other-mcs"]);
    let permissions = findings
        .iter()
        .find(|finding| finding.check == "permissions")
        .expect("a finding");
    assert!(
        permissions
            .detail
            .contains("list servicecidrs.networking.k8s.io: checks that"),
        "{permissions:?}"
    );

    // Fix both. The check of the brokers then runs and fails.
    let back = restricted.replace("  - nothing\n", "  - servicecidrs\n");
    // Drop the resource version, because the role has changed since.
    let back: String = back
        .lines()
        .filter(|line| !line.contains("resourceVersion"))
        .map(|line| format!("{line}\n"))
        .collect();
    fs::write(&file, back).expect("written");
    test_cluster
        .kubectl(&format!("replace -f {}", file.display()))
        .await;
    test_cluster
        .kubectl("delete deployment gke-mcs-importer -n gke-mcs")
        .await;
    let survey = Survey::collect(&cluster, DEFAULT_NAMESPACE)
        .await
        .expect("a survey");
    let refused = join(&cluster, &survey, &request("{}"), &mut progress.clone())
        .await
        .expect_err("refused");
    let Error::Checks(findings) = refused else {
        panic!("{refused}")
    };
    let brokers = findings
        .iter()
        .find(|finding| finding.check == "brokers")
        .expect("a finding");
    assert!(
        brokers.detail.contains("192.0.2.9:7400: connection timed out"),
        "{brokers:?}"
    );
    let absent = test_cluster
        .kubectl("get deployments,configmaps,crds -n tombolo-system -o name")
        .await;
    assert!(!absent.contains("tombolo"), "{absent}");

    // A user without any permissions can still run the survey.
    let plane = test_cluster.plane.clone();
    let stranger =
        crate::test_cluster::blocking(move || plane.user_kubeconfig("stranger", None).expect("a kubeconfig"))
            .await;
    let survey = Survey::collect(&test_cluster.connect(stranger).await, DEFAULT_NAMESPACE)
        .await
        .expect("a survey");
    assert!(survey.missing.len() > 50, "{:?}", survey.missing.len());
}

/// The namespace and its contents are kept. A new `join` also cancels an interrupted `leave`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn existing_namespace_is_neither_labelled_nor_deleted() {
    const OWN: &str = "get namespace tombolo-system -o jsonpath={.metadata}";
    let test_cluster = TestCluster::start(Version::Newest, true).await;
    let cluster = test_cluster.installer().await;
    test_cluster
        .kubectl("label namespace tombolo-system --overwrite app.kubernetes.io/part-of=platform pod-security.kubernetes.io/enforce=baseline")
        .await;
    test_cluster
        .kubectl("annotate namespace tombolo-system tombolo.io/leaving=true")
        .await;
    assert!(test_cluster.kubectl(OWN).await.contains("tombolo.io/leaving"));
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
    let is_as_it_was = |metadata: &str| {
        let labels = ["\"platform\"", "\"baseline\""];
        labels.iter().all(|label| metadata.contains(label)) && !metadata.contains("tombolo.io/leaving")
    };
    let joined = test_cluster.kubectl(OWN).await;
    assert!(is_as_it_was(&joined), "{joined}");
    leave(&cluster, &leave_request(false), &mut RecordedProgress::default())
        .await
        .expect("left");
    let left = test_cluster.kubectl(OWN).await;
    assert!(is_as_it_was(&left), "{left}");
}

/// Objects managed by Helm are not changed.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn helm_installation_is_joined_but_not_changed() {
    let test_cluster = TestCluster::start(Version::Newest, true).await;
    let cluster = test_cluster.installer().await;
    let progress = RecordedProgress::default();
    let survey = Survey::collect(&cluster, DEFAULT_NAMESPACE)
        .await
        .expect("a survey");
    join(&cluster, &survey, &request("{}"), &mut progress.clone())
        .await
        .expect("joined");
    test_cluster
        .kubectl("annotate deployment tombolo -n tombolo-system meta.helm.sh/release-name=mine")
        .await;
    let survey = Survey::collect(&cluster, DEFAULT_NAMESPACE)
        .await
        .expect("a survey");
    let owner = survey.foreign.as_ref().map(|foreign| &foreign.owner);
    assert_eq!(owner, Some(&Owner::Helm("mine".to_owned())));
    let report = join(&cluster, &survey, &request("replicas: 5"), &mut progress.clone())
        .await
        .expect("joined");
    assert_eq!(changes(&report), []);
    let kinds: Vec<&str> = report
        .objects
        .iter()
        .filter_map(|(object, _)| object.split(' ').next())
        .collect();
    assert_eq!(kinds.last(), Some(&"Secret"));
    let upgrade = upgradable(&cluster, DEFAULT_NAMESPACE)
        .await
        .expect_err("refused");
    assert!(upgrade.to_string().contains("helm upgrade mine"), "{upgrade}");
    let leaves = leave(&cluster, &leave_request(false), &mut progress.clone())
        .await
        .expect_err("refused");
    assert!(leaves.to_string().contains("helm uninstall mine"), "{leaves}");
}
