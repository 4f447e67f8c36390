//! `tombolo verify` with real API servers. No agent and no server runs, so it cannot get far.

use std::process::Stdio;
use std::time::Duration;

use tokio::process::{Child, Command};
use tombolo_bed::Options;
use tombolo_install::objects::objects;
use tombolo_install::yaml;

use crate::test_cluster::{TestCluster, install_options};

/// A cluster with the objects of an installation. Its context has the name of its id.
async fn member(id: &str) -> TestCluster {
    let options = Options {
        name: id.to_owned(),
        controller_manager: true,
        ..Options::default()
    };
    let installed = install_options(&format!("{{cluster: {id}, imagePullSecrets: [registry]}}"));
    let installed = yaml::documents(&objects(&installed).expect("objects")).expect("YAML");

    let cluster = TestCluster::start_with(options, &installed, true).await;
    cluster
        .kubectl("create secret generic registry -n tombolo-system --from-literal=a=b")
        .await;
    cluster
}

fn verify(clusters: &[TestCluster], contexts: [&str; 2]) -> Child {
    let kubeconfigs = clusters.iter().map(|cluster| cluster.plane.kubeconfig());
    Command::new(tombolo_test_support::binary())
        .args(["verify", "--context", contexts[0], "--context", contexts[1]])
        .env_clear()
        .env("KUBECONFIG", std::env::join_paths(kubeconfigs).expect("paths"))
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("the program starts")
}

/// The temporary namespace, once it has its servers.
async fn wait_for_servers(cluster: &TestCluster) -> String {
    let selected = "namespace -l app.kubernetes.io/component=verify";
    cluster
        .kubectl(&format!("wait --for=create {selected} --timeout=60s"))
        .await;
    let namespace = cluster
        .kubectl(&format!("get {selected} -o jsonpath={{.items[0].metadata.name}}"))
        .await;

    let waited = cluster
        .kubectl(&format!(
            "wait --for=create pod/retiring -n {namespace} --timeout=60s"
        ))
        .await;
    assert!(waited.contains("condition met"), "{waited}");
    namespace
}

/// What a failed command has printed. It must have removed its namespaces.
async fn failure_of(command: Child, clusters: &[TestCluster]) -> String {
    let output = tokio::time::timeout(Duration::from_secs(150), command.wait_with_output()).await;
    let output = output.expect("the command ends").expect("its output");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8");
    assert_eq!(output.status.code(), Some(1), "{text}");

    for cluster in clusters {
        let namespaces = cluster.kubectl("get namespaces -o name").await;
        assert!(
            namespaces.contains("kube-system") && !namespaces.contains("verify"),
            "{namespaces}"
        );
    }
    text
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn verify_names_what_fails_and_leaves_nothing_behind() {
    let clusters: [TestCluster; 2] = tokio::join!(member("east"), member("west")).into();

    let text = failure_of(verify(&clusters, ["east", "east"]), &clusters).await;
    assert!(text.contains("are both the cluster east"), "{text}");

    let command = verify(&clusters, ["east", "west"]);
    wait_for_servers(&clusters[0]).await;
    let namespace = wait_for_servers(&clusters[1]).await;
    let copy = format!("get secret registry -n {namespace} -o jsonpath={{.data.a}}");
    assert_eq!(clusters[1].kubectl(&copy).await, "Yg==");
    let id = command.id().expect("it runs").to_string();
    assert!(
        Command::new("kill")
            .args(["-INT", &id])
            .status()
            .await
            .expect("kill")
            .success()
    );
    let text = failure_of(command, &clusters).await;
    assert!(text.contains("interrupted"), "{text}");

    let command = verify(&clusters, ["east", "west"]);
    let ready = r#"{"status":{"phase":"Running","conditions":[{"type":"Ready","status":"True"}]}}"#;
    for cluster in &clusters {
        let namespace = wait_for_servers(cluster).await;
        cluster
            .kubectl(&format!(
                "patch pod server retiring -n {namespace} --subresource=status -p {ready}"
            ))
            .await;
    }
    let text = failure_of(command, &clusters).await;
    for part in [
        "the agent of west does not answer the export",
        "likely cause in east: an agent",
        "4 of 4 checks failed",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
}
