//! Follows the commands of the node agent that has started this process.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tombolo_clusterset::mesh::node_mode::{ProxyCommand, ProxyEvent, RETIREMENT_MAX};
use tombolo_daemon::supervise::TaskResult;
use tombolo_daemon::{Seams, Shutdown};
use tombolo_proxy::inbound::Tolerance;
use tombolo_wire::local::SnapshotFeed;

use super::inbound::Applications;

/// How long a stored snapshot is not good enough. The proxy that still serves may know newer policies.
const NEWS_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection that was just accepted may wait a second for its destination. Only then does the drain wait for it.
const RETIREMENT_MIN: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct NodeAgent {
    control: BufReader<UnixStream>,
    pub(super) tolerance: Tolerance,
    /// Whether connections from before the rules may be open that the policies deny. The kernel may be unable to reset them.
    pub(super) is_bypassed: watch::Sender<bool>,
}

impl NodeAgent {
    pub(super) fn new(control: UnixStream) -> Self {
        Self {
            control: BufReader::new(control),
            tolerance: Tolerance::default(),
            is_bypassed: watch::Sender::new(true),
        }
    }

    /// Reports when this process could serve, and waits until the pod has its rules.
    pub(super) async fn wait_for_rules(&mut self, snapshots: &SnapshotFeed) -> io::Result<()> {
        let mut changes = snapshots.receiver();
        let news = async { while snapshots.unchanged_for().is_none() && changes.changed().await.is_ok() {} };
        if timeout(NEWS_TIMEOUT, news).await.is_err() {
            snapshots.first().await;
        }

        self.send(&ProxyEvent::Ready).await?;
        match self.receive().await? {
            ProxyCommand::Serve => Ok(()),
            other => Err(io::Error::other(format!("unexpected command {other:?}"))),
        }
    }

    /// Runs until the process ends.
    pub(super) async fn follow(
        mut self,
        applications: Arc<Applications>,
        seams: Seams,
        shutdown: Shutdown,
    ) -> TaskResult {
        while let ProxyCommand::Check(mut denied) = self.receive().await? {
            let is_unchecked = self.tolerance.holds() && !denied.is_empty();
            // As with sidecars, egress control affects only new connections.
            denied.retain(|plain| {
                !self.tolerance.holds()
                    && plain.is_inbound
                    && !applications.at(plain.local).allows_bypass(plain.peer)
            });
            let is_bypassed = is_unchecked || !denied.is_empty();
            self.is_bypassed
                .send_if_modified(|old| std::mem::replace(old, is_bypassed) != is_bypassed);
            self.send(&ProxyEvent::Denied(denied)).await?;
        }

        self.is_bypassed.send_replace(false);
        tracing::info!("retiring; open connections continue");
        let guard = shutdown.guard("retirement");
        shutdown.retire(seams.clock.now() + RETIREMENT_MAX);
        sleep(RETIREMENT_MIN).await;
        drop(guard);

        // The tolerance ends if the pod joins again.
        loop {
            self.receive().await?;
        }
    }

    async fn send(&mut self, event: &ProxyEvent) -> io::Result<()> {
        let line = serde_json::to_string(event)? + "\n";
        self.control.write_all(line.as_bytes()).await
    }

    /// The next command that is not about the tolerance.
    async fn receive(&mut self) -> io::Result<ProxyCommand> {
        loop {
            let mut line = String::new();
            self.control.read_line(&mut line).await?;

            match serde_json::from_str(&line)? {
                ProxyCommand::Tolerate(time) => self.tolerance.end_after(time),
                other => return Ok(other),
            }
        }
    }
}
