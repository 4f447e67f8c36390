//! Objects of other tools that a join and a leave keep.

use tombolo_bed::Version;
use tombolo_install::options::DEFAULT_NAMESPACE;
use tombolo_install::preflight::Verdict;
use tombolo_install::shell::error::Error;
use tombolo_install::shell::join::join;
use tombolo_install::shell::leave::leave;
use tombolo_install::shell::survey::Survey;

use crate::lifecycle::leave_request;
use crate::test_cluster::{RecordedProgress, TestCluster, request};

/// A cluster that says that it belongs to another clusterset cannot join. Newer CRDs, and the id that a platform has given to the
/// cluster, are kept.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn definitions_and_properties_of_others_are_kept() {
    const RELEASE: &str = "get crd serviceimports.multicluster.x-k8s.io -o jsonpath={.metadata.labels}";
    let property = |name: &str, value: &str| {
        format!(
            "apiVersion: about.k8s.io/v1beta1\nkind: ClusterProperty\nmetadata: {{name: {name}}}\nspec: {{value: {value}}}\n"
        )
    };
    let test_cluster = TestCluster::start(Version::Newest, true).await;
    let cluster = test_cluster.installer().await;
    let definitions = tombolo_install::yaml::documents(&tombolo_install::objects::crds()).expect("YAML");
    let newer = definitions.replace("release-version: v0.5.2", "release-version: v0.6.0");
    assert_ne!(definitions, newer);
    test_cluster.apply(&newer).await;
    let established = "wait crd/clusterproperties.about.k8s.io --for condition=Established --timeout 30s";
    test_cluster.kubectl(established).await;
    test_cluster
        .apply(&property("cluster.clusterset.k8s.io", "east"))
        .await;
    test_cluster
        .apply(&property("clusterset.k8s.io", "elsewhere"))
        .await;

    let progress = RecordedProgress::default();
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
        .map(|finding| finding.detail.as_str())
        .collect();
    assert!(
        matches!(failed[..], [detail] if detail.contains("member of the clusterset elsewhere")),
        "{failed:?}"
    );

    test_cluster
        .kubectl("delete clusterproperty clusterset.k8s.io")
        .await;
    let survey = Survey::collect(&cluster, DEFAULT_NAMESPACE)
        .await
        .expect("a survey");
    let report = join(&cluster, &survey, &request("{}"), &mut progress.clone())
        .await
        .expect("joined");
    let definitions: Vec<&str> = report
        .objects
        .iter()
        .map(|(object, _)| object.as_str())
        .filter(|object| object.contains("serviceimports"))
        .collect();
    assert_eq!(definitions, Vec::<&str>::new());
    let labels = test_cluster.kubectl(RELEASE).await;
    assert!(labels.contains("v0.6.0"), "{labels}");
    leave(&cluster, &leave_request(false), &mut progress.clone())
        .await
        .expect("left");
    let properties = test_cluster.kubectl("get clusterproperties -o name").await;
    assert!(properties.contains("/cluster.clusterset.k8s.io"), "{properties}");
}

/// Another implementation of the MCS API needs its CRDs also while nothing is exported.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn a_purge_keeps_the_definitions_that_another_tool_installed() {
    let test_cluster = TestCluster::start(Version::Newest, true).await;
    let cluster = test_cluster.installer().await;
    let mut of_others = tombolo_install::objects::crds();
    of_others.retain(|definition| definition.name == "serviceimports.multicluster.x-k8s.io");
    let of_others = tombolo_install::yaml::documents(&of_others).expect("YAML");
    test_cluster.apply(&of_others).await;

    let progress = RecordedProgress::default();
    let survey = Survey::collect(&cluster, DEFAULT_NAMESPACE).await;
    join(
        &cluster,
        &survey.expect("a survey"),
        &request("{}"),
        &mut progress.clone(),
    )
    .await
    .expect("joined");
    leave(&cluster, &leave_request(true), &mut progress.clone())
        .await
        .expect("left");

    let remaining = test_cluster
        .kubectl("get crd -o jsonpath={.items[*].spec.names.plural}")
        .await;
    assert_eq!(remaining, "serviceimports");
    let lines = progress.lines();
    let names_the_owner = |line: &String| line.contains("serviceimports") && line.contains("because kubectl");
    assert!(lines.iter().any(names_the_owner), "{lines:#?}");
}
