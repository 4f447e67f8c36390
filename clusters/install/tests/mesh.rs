//! Tests that the service mesh can be installed, removed and left, with a real API server.

use tombolo_bed::Version;
use tombolo_install::objects::installer_objects;
use tombolo_install::options::DEFAULT_NAMESPACE;
use tombolo_install::preflight::Verdict;
use tombolo_install::shell::cluster::Cluster;
use tombolo_install::shell::error::Error;
use tombolo_install::shell::join::{JoinReport, join};
use tombolo_install::shell::leave::{LeaveRequest, leave};
use tombolo_install::shell::progress::Change;
use tombolo_install::shell::survey::Survey;
use tombolo_install::yaml;

use crate::lifecycle::leave_request;
use crate::test_cluster::{RecordedProgress, TestCluster, install_options, request};

pub(crate) const MESH: &str = "mesh: {enabled: true}";
const VALIDATING: &str = "get validatingadmissionpolicies,validatingadmissionpolicybindings -o name";
pub(crate) const POLICIES: &str = "get mutatingadmissionpolicies,mutatingadmissionpolicybindings,validatingadmissionpolicies,validatingadmissionpolicybindings -o name";
const WEBHOOK: &str = "get mutatingwebhookconfigurations,secrets -n tombolo-system -o name";

pub(crate) async fn install(
    cluster: &Cluster,
    values: &str,
    progress: &RecordedProgress,
) -> Result<JoinReport, Error> {
    let survey = Survey::collect(cluster, DEFAULT_NAMESPACE)
        .await
        .expect("a survey");
    join(cluster, &survey, &request(values), &mut progress.clone()).await
}

pub(crate) fn failed_checks(error: Error) -> Vec<String> {
    let Error::Checks(findings) = error else {
        panic!("{error}")
    };
    let failed = findings
        .into_iter()
        .filter(|finding| finding.verdict == Verdict::Fail);
    failed
        .map(|finding| format!("{}: {}", finding.check, finding.detail))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn mesh_is_installed_removed_and_left() {
    let test_cluster = TestCluster::start(Version::Newest, true).await;
    let cluster = test_cluster.installer().await;
    let progress = RecordedProgress::default();

    // The mesh needs further permissions. Without it, the account is sufficient.
    let failed = failed_checks(install(&cluster, MESH, &progress).await.expect_err("refused"));
    assert!(
        matches!(&failed[..], [only] if only.contains("create mutatingadmissionpolicies.admissionregistration.k8s.io")),
        "{failed:?}"
    );
    let manifests = yaml::documents(&installer_objects(&install_options(MESH))).expect("YAML");
    test_cluster.apply(&manifests).await;

    let first = install(&cluster, MESH, &progress).await.expect("joined");
    let last = first.objects.iter().rev().map(|(object, _)| object.as_str());
    let last: Vec<&str> = last
        .skip_while(|object| object.starts_with("ConfigMap"))
        .take(7)
        .collect();
    assert!(
        last[..6].iter().all(|object| object.contains("AdmissionPolicy")),
        "{last:?}"
    );
    assert_eq!(last[6], "Deployment tombolo-system/tombolo");
    let containers =
        "get deployment tombolo -n tombolo-system -o jsonpath={.spec.template.spec.containers[*].name}";
    assert_eq!(test_cluster.kubectl(containers).await, "agent gateway dns mesh");

    // A second run changes nothing, and an installation without the mesh removes its objects.
    install(&cluster, MESH, &progress).await.expect("joined again");
    assert_eq!(test_cluster.kubectl(POLICIES).await.lines().count(), 6);
    install(&cluster, "{}", &progress).await.expect("changed");
    assert_eq!(test_cluster.kubectl(POLICIES).await, "");
    let services = test_cluster
        .kubectl("get services -n tombolo-system -o name")
        .await;
    assert!(!services.contains("tombolo-mesh"), "{services}");

    // New pods must start without a sidecar before the agents are gone.
    install(&cluster, MESH, &progress).await.expect("joined");
    let report = leave(&cluster, &leave_request(false), &mut progress.clone())
        .await
        .expect("left");
    assert!(
        report.deleted[..6]
            .iter()
            .all(|object| object.contains("AdmissionPolicy")),
        "{report:?}"
    );
    assert_eq!(test_cluster.kubectl(POLICIES).await, "");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn a_member_with_sidecars_leaves_only_by_force() {
    const WARNING: &str = "pods still have a sidecar: default/web;";
    let test_cluster = TestCluster::start(Version::Newest, true).await;
    let manifests = yaml::documents(&installer_objects(&install_options(MESH))).expect("YAML");
    test_cluster.apply(&manifests).await;
    let cluster = test_cluster.installer().await;
    let mut progress = RecordedProgress::default();

    test_cluster.kubectl("create serviceaccount default").await;
    for pod in ["web", "job"] {
        test_cluster
            .kubectl(&format!("run {pod} --image=a --labels=tombolo.io/sidecar=0.4.0"))
            .await;
    }
    test_cluster
        .kubectl(r#"patch pod job --subresource=status -p {"status":{"phase":"Succeeded"}}"#)
        .await;
    install(&cluster, MESH, &progress).await.expect("joined");

    for dry_run in [true, false] {
        let request = LeaveRequest {
            dry_run,
            ..leave_request(false)
        };
        let refused = leave(&cluster, &request, &mut progress)
            .await
            .expect_err("refused");
        for part in [WARNING, "mtls: Permissive", "--force"] {
            assert!(refused.to_string().contains(part), "{refused}");
        }
    }
    assert_eq!(test_cluster.kubectl(POLICIES).await.lines().count(), 6);

    let without_mesh = install(&cluster, "{}", &progress)
        .await
        .expect("changed")
        .findings;
    assert!(
        without_mesh
            .iter()
            .any(|finding| finding.detail.contains(WARNING))
    );
    install(&cluster, MESH, &progress).await.expect("changed");

    let evicted = LeaveRequest {
        evicted: true,
        dry_run: true,
        ..leave_request(false)
    };
    let forced = LeaveRequest {
        force: true,
        ..leave_request(false)
    };
    for request in [evicted, forced] {
        let mut progress = RecordedProgress::default();
        leave(&cluster, &request, &mut progress).await.expect("left");
        assert!(progress.lines().concat().contains(WARNING), "{request:?}");
    }
    assert_eq!(test_cluster.kubectl(POLICIES).await, "");
}

fn is_webhook(line: &str) -> bool {
    line == "secret/tombolo-webhook" || line.contains("mutatingwebhookconfiguration")
}

/// What `kubectl` prints about the webhook.
async fn webhook(test_cluster: &TestCluster) -> Vec<String> {
    let found = test_cluster.kubectl(WEBHOOK).await;
    found
        .lines()
        .filter(|line| is_webhook(line))
        .map(str::to_owned)
        .collect()
}

const INSTALLED_WEBHOOK: [&str; 2] = [
    "mutatingwebhookconfiguration.admissionregistration.k8s.io/tombolo-sidecar",
    "secret/tombolo-webhook",
];

/// After an upgrade of the cluster to Kubernetes 1.36, `join` and `upgrade` replace the webhook by the policy.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn the_policy_replaces_the_webhook_once_kubernetes_has_it() {
    let test_cluster = TestCluster::start(Version::Newest, true).await;
    let manifests = yaml::documents(&installer_objects(&install_options(MESH))).expect("YAML");
    test_cluster.apply(&manifests).await;
    let cluster = test_cluster.installer().await;
    let mut progress = RecordedProgress::default();
    let mut survey = Survey::collect(&cluster, DEFAULT_NAMESPACE)
        .await
        .expect("a survey");
    survey.version.1 = "35+".to_owned();
    join(&cluster, &survey, &request(MESH), &mut progress)
        .await
        .expect("joined");
    assert_eq!(webhook(&test_cluster).await, INSTALLED_WEBHOOK);
    assert_eq!(test_cluster.kubectl(POLICIES).await.lines().count(), 3);

    install(&cluster, MESH, &progress).await.expect("upgraded");
    assert_eq!(webhook(&test_cluster).await, [""; 0]);
    assert_eq!(test_cluster.kubectl(POLICIES).await.lines().count(), 6);
    let volumes =
        "get deployment tombolo -n tombolo-system -o jsonpath={.spec.template.spec.volumes[*].name}";
    assert_eq!(
        test_cluster.kubectl(volumes).await,
        "config data tmp gateway-data dns-data gateway-socket dns-socket links token mesh"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a second version of Kubernetes; `make kubernetes` runs it"]
async fn mesh_is_installed_and_left_on_the_oldest_kubernetes() {
    let test_cluster = TestCluster::start(Version::Oldest, true).await;
    let manifests = yaml::documents(&installer_objects(&install_options(MESH))).expect("YAML");
    test_cluster.apply(&manifests).await;
    let cluster = test_cluster.installer().await;
    let progress = RecordedProgress::default();
    install(&cluster, MESH, &progress).await.expect("joined");
    assert_eq!(webhook(&test_cluster).await, INSTALLED_WEBHOOK);
    assert_eq!(test_cluster.kubectl(VALIDATING).await.lines().count(), 3);

    // A second run keeps the certificate.
    let again = install(&cluster, MESH, &progress).await.expect("joined again");
    assert!(
        again
            .objects
            .iter()
            .all(|(_, change)| *change == Change::Unchanged),
        "{again:?}"
    );
    leave(&cluster, &leave_request(false), &mut progress.clone())
        .await
        .expect("left");
    assert_eq!(webhook(&test_cluster).await, [""; 0]);
    assert_eq!(test_cluster.kubectl(VALIDATING).await, "");
}
