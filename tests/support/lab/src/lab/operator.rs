//! Runs the commands of an operator. Their paths are relative to the root of the lab.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::{Instant, timeout};

use super::Lab;
use crate::fleet::Role;
use crate::wait::{SETTLE_LIMIT, until};
use crate::wide_area::{GROUP, Node};

/// The data directory of commands.
const DATA_DIR: &str = "operator";

/// The end of a command.
#[derive(Debug, Clone)]
pub struct Report {
    pub code: i32,
    /// Its standard output.
    pub output: String,
    /// Its standard error, followed by its standard output.
    pub text: String,
    /// When it printed its first line to standard error.
    pub announced: Option<Instant>,
}

impl Lab {
    /// Runs a command with any exit code.
    pub async fn run(&self, words: &str) -> Result<Report> {
        self.run_with(self.binaries.current(), words).await
    }

    /// Runs a command that must succeed, and returns its standard output.
    pub async fn must(&self, words: &str) -> Result<String> {
        self.must_with(self.binaries.current(), words).await
    }

    /// Like [`Self::must`], with another release.
    pub async fn must_with(&self, program: &Path, words: &str) -> Result<String> {
        let report = self.run_with(program, words).await?;
        ensure!(report.code == 0, "`tombolo {words}` failed: {}", report.text);
        Ok(report.output)
    }

    /// Lets commands ask the agent and the gateway of a cluster, as `--context` does in Kubernetes.
    pub fn show_to_commands(&self, node: Node) -> Result<()> {
        let clusters = self.layout.root.join(DATA_DIR).join("clusters");
        std::fs::create_dir_all(&clusters)?;
        Ok(symlink(self.layout.data(node), clusters.join(node.name))?)
    }

    /// The JSON of `tombolo status`, also if it reports a problem.
    pub async fn status(&self) -> Result<Value> {
        let report = self.run("status --output json").await?;
        serde_json::from_str(&report.output).context(report.text)
    }

    /// Waits for a leader that has a quorum.
    pub async fn leader(&self, limit: Duration) -> Result<Node> {
        let find = async || {
            let status = self.status().await?;
            let group = &status["group"];
            ensure!(group["quorum"] == true, "the group is {group}");

            // A broker that replaces another one has its address, but a new id.
            let mut brokers = status["brokers"].as_array().into_iter().flatten();
            let leader = brokers
                .find(|broker| broker["id"] == group["leader"])
                .context("none leads")?;
            let node = GROUP
                .into_iter()
                .find(|node| leader["api"] == node.api().to_string());
            node.with_context(|| format!("{leader} is unknown"))
        };
        until("there is a leader", limit, find).await
    }

    /// Waits until the group has so many voters.
    pub async fn until_voters(&self, count: usize) -> Result<()> {
        let is_complete = async || {
            let status = self.status().await?;
            let brokers = status["brokers"].as_array().into_iter().flatten();
            let voters = brokers.filter(|broker| broker["voter"] == true).count();
            ensure!(voters == count, "it has {voters}");
            Ok(())
        };
        until(
            &format!("the group has {count} voters"),
            SETTLE_LIMIT,
            is_complete,
        )
        .await
    }

    async fn run_with(&self, program: &Path, words: &str) -> Result<Report> {
        let running = self.fleet.pids();
        let is_usable = |node: &Node| {
            running.contains_key(&(*node, Role::Broker)) && self.avoided_broker.get() != Some(*node)
        };
        let broker = GROUP.into_iter().find(is_usable).unwrap_or(GROUP[0]);

        let child = Command::new(program)
            .args(words.split(' '))
            .current_dir(&self.layout.root)
            .env("TOMBOLO_BROKER", broker.api().to_string())
            .env("TOMBOLO_IDENTITY", self.layout.data(GROUP[0]).join("operator"))
            .env("TOMBOLO_DATA_DIR", self.layout.root.join(DATA_DIR))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("cannot start {}", program.display()))?;

        let report = timeout(SETTLE_LIMIT, collect(child)).await;
        report.with_context(|| format!("`tombolo {words}` takes longer than {SETTLE_LIMIT:?}"))?
    }
}

async fn collect(mut child: Child) -> Result<Report> {
    let mut lines = BufReader::new(child.stderr.take().context("no pipe")?).lines();
    let mut errors = String::new();
    let mut announced = None;

    let read_errors = async {
        while let Some(line) = lines.next_line().await? {
            announced.get_or_insert_with(Instant::now);
            errors.extend([&line, "\n"]);
        }
        Ok(())
    };
    let (ended, ()) = tokio::try_join!(child.wait_with_output(), read_errors)?;

    let output = String::from_utf8(ended.stdout)?;
    Ok(Report {
        code: ended.status.code().context("the command was killed")?,
        text: errors + &output,
        output,
        announced,
    })
}
