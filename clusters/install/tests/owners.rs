//! `join` on installations that Helm or git has made.

use std::process::Command;

use tombolo_bed::{Program, Version};
use tombolo_test_support::repository;

use crate::command::User;
use crate::test_cluster::{TestCluster, blocking};

const VALUES: &str = "\
cluster: east
image: tombolo:test
createNamespace: false
replicas: 3
mesh: { enabled: true }
deniedNamespaces: [kube-system, default, payments]
gateway:
  sourceRanges: [192.0.2.0/24]
  clientRanges: [192.0.2.0/24]
  annotations: { example.com/scheme: internal }
  advertise: ['192.0.2.7:7443']
";

/// Runs Helm in the namespace of Tombolo. The word `CHART` is replaced by the path of the chart. Returns both outputs.
async fn helm(cluster: &TestCluster, words: &str) -> (String, String) {
    let chart = repository().join("clusters/chart");
    let mut helm = Command::new(Program::Helm.path().expect("helm"));
    helm.args(words.replace("CHART", &chart.to_string_lossy()).split(' '))
        .args(["--namespace", "tombolo-system", "--kubeconfig"])
        .arg(cluster.plane.kubeconfig());

    let output = blocking(move || helm.output().expect("helm runs")).await;
    let [text, errors] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).expect("UTF-8"));
    assert!(output.status.success(), "{words}: {errors}");
    (text, errors)
}

/// What the chart has created, without the parts that controllers change.
async fn chart_objects(cluster: &TestCluster) -> String {
    let kinds = "deployments,services,networkpolicies,configmaps";
    let fields = "{.items[*].metadata.name}{.items[*].metadata.annotations}{.items[*].spec}{.items[*].data}";
    cluster
        .kubectl("rollout status deployment tombolo -n tombolo-system --timeout=60s")
        .await;

    let objects = cluster
        .kubectl(&format!("get {kinds} -n tombolo-system -o jsonpath={fields}"))
        .await;
    assert!(
        objects.contains("payments") && objects.contains("example.com/scheme"),
        "{objects}"
    );
    objects
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn installation_from_git_keeps_its_restrictions() {
    let cluster = TestCluster::start(Version::Newest, true).await;
    let user = User::administrator(&cluster);
    let values = user.write("values.yaml", VALUES);
    let (manifests, _) = helm(
        &cluster,
        &format!("template tombolo CHART -f {}", values.display()),
    )
    .await;
    let file = user.write("tombolo.yaml", &manifests);
    let apply = format!(
        "apply --server-side --field-manager tombolo-install -f {}",
        file.display()
    );
    cluster.kubectl(&apply).await;
    let before = chart_objects(&cluster).await;

    let joined = user.join("--image tombolo:test").await;
    joined.expect(
        true,
        &[
            "applied from manifests",
            "Secret tombolo-system/tombolo-join",
            "added clusterset.local",
        ],
    );
    user.join("--values values.yaml")
        .await
        .expect(true, &["does not apply"]);
    let refusal = user.join("--image tombolo:other").await;
    refusal.expect(false, &["cannot change image"]);
    assert_eq!(chart_objects(&cluster).await, before);

    // The user hands the installation to `join`, as the refusal describes.
    let command = refusal
        .between("`kubectl ", "`")
        .replace("FILE", &values.to_string_lossy());
    cluster.kubectl(&command).await;
    let changed = user.join("--image tombolo:other --dry-run").await;
    changed.expect(
        true,
        &[
            "would be changed  Deployment",
            "unchanged         Service tombolo-system/tombolo-gateway",
        ],
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn options_for_a_helm_release_are_refused_with_the_command_that_sets_them() {
    let cluster = TestCluster::start(Version::Newest, true).await;
    let user = User::administrator(&cluster);
    let values = user.write("values.yaml", VALUES);
    let (notes, errors) = helm(&cluster, &format!("install mine CHART -f {}", values.display())).await;
    assert!(!errors.contains("symbolic link"), "{errors}");
    assert!(notes.contains("tombolo install dns"), "{notes}");
    let before = chart_objects(&cluster).await;

    // Id and image come from the cluster.
    let joined = user.join("").await;
    joined.expect(true, &["the Helm release mine"]);
    assert!(!joined.text.contains("stop its controller"), "{}", joined.text);
    user.join("--edge")
        .await
        .expect(false, &["--set-json 'mesh.edge=true'"]);
    cluster
        .kubectl("create secret generic tombolo-identity -n tombolo-system")
        .await;
    let also = format!("join --also-broker {}:7400", cluster.address());
    let refusal = user.run(&also).await;
    refusal.expect(false, &["cannot change brokers"]);
    assert_eq!(chart_objects(&cluster).await, before);

    let (notes, _) = helm(&cluster, &refusal.between("run `helm ", "`").replace('\'', "")).await;
    assert!(
        !notes.contains("token") && !notes.contains("install dns"),
        "{notes}"
    );
    user.run(&also).await.expect(true, &[]);

    cluster
        .kubectl("delete deployment tombolo -n tombolo-system")
        .await;
    let repair = user.join("--image tombolo:test").await;
    repair.expect(false, &["apply the chart or the manifests again"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn leave_removes_the_injection_of_an_installation_from_git() {
    let cluster = TestCluster::start(Version::Newest, true).await;
    let user = User::administrator(&cluster);
    let values = user.write("values.yaml", VALUES);
    let template = format!(
        "template tombolo CHART --kube-version 1.37.0 -f {}",
        values.display()
    );
    let file = user.write("tombolo.yaml", &helm(&cluster, &template).await.0);
    cluster
        .kubectl(&format!("apply --server-side -f {}", file.display()))
        .await;

    let policies = "get mutatingadmissionpolicies,validatingadmissionpolicies -o name";
    assert!(cluster.kubectl(policies).await.contains("tombolo"));

    user.run("leave --evicted --yes")
        .await
        .expect(true, &["MutatingAdmissionPolicy tombolo-sidecar"]);

    assert_eq!(cluster.kubectl(policies).await, "");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn the_token_of_a_helm_release_stays_with_helm() {
    let cluster = TestCluster::start(Version::Newest, true).await;
    let user = User::administrator(&cluster);
    let token = "join: { token: old, brokers: ['192.0.2.9:7400'] }";
    let values = user.write("values.yaml", &format!("{VALUES}{token}\n"));
    helm(&cluster, &format!("install mine CHART -f {}", values.display())).await;

    user.join("").await.expect(false, &["--set join.token=TOKEN"]);

    helm(
        &cluster,
        "upgrade mine CHART --reset-then-reuse-values --set join.token=new",
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn helm_leaves_the_number_of_pods_to_an_autoscaler() {
    let cluster = TestCluster::start(Version::Newest, true).await;
    let user = User::administrator(&cluster);
    let values = user.write("values.yaml", &VALUES.replace("replicas: 3", "replicas: null"));
    helm(&cluster, &format!("install mine CHART -f {}", values.display())).await;
    cluster
        .kubectl("scale deployment tombolo -n tombolo-system --replicas 4")
        .await;

    helm(
        &cluster,
        &format!("upgrade mine CHART -f {} --set zone=a", values.display()),
    )
    .await;
    helm(&cluster, "upgrade mine CHART --reuse-values --set zone=b").await;

    let replicas = "get deployment tombolo -n tombolo-system -o jsonpath={.spec.replicas}";
    assert_eq!(cluster.kubectl(replicas).await, "4");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn replacement_of_a_member_says_that_sidecars_must_restart() {
    let cluster = TestCluster::start(Version::Newest, true).await;
    let user = User::administrator(&cluster);

    let joined = user.join("--image tombolo:test --mesh --replace").await;

    joined.expect(true, &["action required: running sidecars"]);
}
