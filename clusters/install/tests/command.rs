//! Runs the program `tombolo` against a test cluster, as a user does.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::time::timeout;

use crate::test_cluster::{CONTEXT, TestCluster};

/// Shorter than the wait of `join` for a load balancer, so that one that never comes fails the test.
const TIMEOUT: Duration = Duration::from_secs(110);

/// The last step of `install broker` that needs no real node. All load balancers have their addresses by then.
const FIRST_POD: &str = "broker 1 is not ready yet";

/// A user with a kubeconfig and an empty folder.
pub(crate) struct User {
    kubeconfig: PathBuf,
    /// No broker listens at this address. Only the simulated probe pod gets it.
    broker: String,
    folder: TempDir,
}

/// What a command has printed to standard error, and whether it got as far as it can.
#[derive(Debug)]
pub(crate) struct CommandOutput {
    pub(crate) succeeded: bool,
    pub(crate) text: String,
}

impl CommandOutput {
    #[track_caller]
    pub(crate) fn expect(&self, succeeded: bool, parts: &[&str]) {
        assert_eq!(self.succeeded, succeeded, "{}", self.text);
        for part in parts {
            assert!(self.text.contains(part), "'{part}' is missing in:\n{}", self.text);
        }
    }

    /// The text between `before` and `after`.
    #[track_caller]
    pub(crate) fn between(&self, before: &str, after: &str) -> &str {
        let (_, rest) = self.text.split_once(before).expect(&self.text);
        rest.split_once(after).expect(&self.text).0
    }
}

impl User {
    pub(crate) fn new(cluster: &TestCluster, kubeconfig: &Path) -> Self {
        Self {
            kubeconfig: kubeconfig.to_owned(),
            broker: format!("{}:7400", cluster.address()),
            folder: tempfile::tempdir().expect("a folder"),
        }
    }

    pub(crate) fn administrator(cluster: &TestCluster) -> Self {
        Self::new(cluster, cluster.plane.kubeconfig())
    }

    /// Writes a file into the folder in which commands run.
    pub(crate) fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.folder.path().join(name);
        std::fs::write(&path, text).expect("written");
        path
    }

    /// Runs `join` with a token for the cluster east.
    pub(crate) async fn join(&self, flags: &str) -> CommandOutput {
        let token = crate::token("east");
        self.run(&format!("join --token {token} --broker {} {flags}", self.broker))
            .await
    }

    /// Runs `install broker` until it ends, or waits for the first pod.
    pub(crate) async fn install_broker(&self, flags: &str) -> CommandOutput {
        self.run(&format!(
            "install broker --clusterset prod --image tombolo:test {flags}"
        ))
        .await
    }

    pub(crate) async fn run(&self, words: &str) -> CommandOutput {
        let mut child = Command::new(tombolo_test_support::binary())
            .args(words.split_whitespace())
            .args(["--context", CONTEXT, "--kubeconfig"])
            .arg(&self.kubeconfig)
            .current_dir(self.folder.path())
            .env_clear()
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("the program starts");

        let mut lines = BufReader::new(child.stderr.take().expect("a pipe")).lines();
        let mut text = String::new();
        let watch = async {
            while let Some(line) = lines.next_line().await.expect("text") {
                text += &format!("{line}\n");
                if line.contains(FIRST_POD) {
                    child.kill().await.expect("the program ends");
                    return true;
                }
            }
            child.wait().await.expect("the program ends").success()
        };

        let waited = timeout(TIMEOUT, watch).await;
        let succeeded = waited.unwrap_or_else(|_| panic!("the command does not end:\n{text}"));
        CommandOutput { succeeded, text }
    }
}
