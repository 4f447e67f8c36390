//! Login plugins in a kubeconfig, as the clouds use them.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use tombolo_bed::Version;
use tombolo_install::options::DEFAULT_NAMESPACE;
use tombolo_install::shell::cluster::Cluster;
use tombolo_install::shell::join::join;
use tombolo_install::shell::survey::Survey;

use crate::test_cluster::{CONTEXT, RecordedProgress, TestCluster, request};

const API_VERSION: &str = "client.authentication.k8s.io/v1";

/// Writes `kubeconfig` with a user who logs in by `plugin`.
fn with_plugin(mut kubeconfig: Value, mut plugin: Value, folder: &Path) -> PathBuf {
    plugin["apiVersion"] = API_VERSION.into();
    plugin["interactiveMode"] = "Never".into();
    kubeconfig["users"][0]["user"] = json!({ "exec": plugin });

    let path = folder.join("kubeconfig");
    fs::write(&path, kubeconfig.to_string()).expect("written");
    path
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn plugin_runs_once_for_a_whole_join() {
    let test_cluster = TestCluster::start(Version::Newest, true).await;
    let folder = tempfile::tempdir().expect("a folder");
    let text = fs::read_to_string(test_cluster.installer_kubeconfig().await).expect("a kubeconfig");
    let kubeconfig: Value = serde_saphyr::from_str(&text).expect("YAML");

    let runs = folder.path().join("runs");
    let status = json!({ "token": kubeconfig["users"][0]["user"]["token"], "expirationTimestamp": "2099-01-01T00:00:00Z" });
    let credential = json!({ "apiVersion": API_VERSION, "kind": "ExecCredential", "status": status });
    let script = format!("echo run >> {}; echo '{credential}'", runs.display());
    let plugin = json!({ "command": "sh", "args": ["-c", script] });

    let cluster = test_cluster
        .connect(with_plugin(kubeconfig, plugin, folder.path()))
        .await;
    let survey = Survey::collect(&cluster, DEFAULT_NAMESPACE)
        .await
        .expect("a survey");
    let joined = join(
        &cluster,
        &survey,
        &request("{}"),
        &mut RecordedProgress::default(),
    )
    .await;

    assert!(joined.expect("joined").resolves);
    assert_eq!(fs::read_to_string(runs).expect("the plugin ran"), "run\n");
}

#[tokio::test]
#[ignore = "needs an API server; `make installer` runs it"]
async fn plugin_that_fails_is_named() {
    let folder = tempfile::tempdir().expect("a folder");
    // No request is sent.
    let kubeconfig = json!({
        "clusters": [{ "name": "c", "cluster": { "server": "https://api.invalid" } }],
        "contexts": [{ "name": CONTEXT, "context": { "cluster": "c", "user": "u" } }],
        "users": [{ "name": "u" }],
    });
    let table = [
        (
            json!({ "command": "absent-auth-plugin", "installHint": "Get it from your cloud.\n" }),
            "its login plugin `absent-auth-plugin` was not found. Get it from your cloud.",
        ),
        (
            json!({ "command": "sh", "args": ["-c", "echo token; echo the session has expired >&2; exit 3"] }),
            "its login plugin `sh` failed with exit status: 3. the session has expired",
        ),
    ];
    for (plugin, expected) in table {
        let path = with_plugin(kubeconfig.clone(), plugin, folder.path());
        let error = Cluster::connect(CONTEXT, Some(&path)).await.expect_err(expected);
        assert!(error.to_string().ends_with(expected), "{error}");
    }
}
