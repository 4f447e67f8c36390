//! Follows the commands of the node agent that has started this process.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, timeout};
use tombolo_clusterset::node_mode::{CALLERS_LEARN, ProxyCommand, ProxyEvent, RETIREMENT_MAX};
use tombolo_daemon::supervise::TaskResult;
use tombolo_daemon::{Seams, Shutdown};
use tombolo_wire::local::SnapshotFeed;

use super::inbound::Applications;

/// How long a stored snapshot is not good enough. The proxy that still serves may know newer policies.
const NEWS_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection that was just accepted may wait a second for its destination. Only then does the drain wait for it.
const RETIREMENT_MIN: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct NodeAgent(BufReader<UnixStream>);

impl NodeAgent {
    pub(super) fn new(control: UnixStream) -> Self {
        Self(BufReader::new(control))
    }

    /// Reports when this process could serve, and waits until the pod has its rules. Returns until when the pod is joining.
    pub(super) async fn wait_for_rules(&mut self, snapshots: &SnapshotFeed) -> io::Result<Option<Instant>> {
        let mut changes = snapshots.receiver();
        let news = async { while snapshots.unchanged_for().is_none() && changes.changed().await.is_ok() {} };
        if timeout(NEWS_TIMEOUT, news).await.is_err() {
            snapshots.first().await;
        }

        self.send(&ProxyEvent::Ready).await?;
        match self.receive().await? {
            ProxyCommand::Serve { is_joining } => Ok(is_joining.then(|| Instant::now() + CALLERS_LEARN)),
            other => Err(io::Error::other(format!("unexpected command {other:?}"))),
        }
    }

    /// Runs until the retirement has begun.
    pub(super) async fn follow(
        mut self,
        applications: Arc<Applications>,
        joined: Option<Instant>,
        seams: Seams,
        shutdown: Shutdown,
    ) -> TaskResult {
        while let ProxyCommand::Check(mut denied) = self.receive().await? {
            // As with sidecars, egress control affects only new connections.
            let has_joined = joined.is_none_or(|joined| joined <= Instant::now());
            denied.retain(|plain| {
                has_joined && plain.is_inbound && !applications.at(plain.local).allows_bypass(plain.peer)
            });
            self.send(&ProxyEvent::Denied(denied)).await?;
        }

        tracing::info!("retiring; open connections continue");
        let _guard = shutdown.guard("retirement");
        shutdown.retire(seams.clock.now() + RETIREMENT_MAX);
        sleep(RETIREMENT_MIN).await;
        Ok(())
    }

    async fn send(&mut self, event: &ProxyEvent) -> io::Result<()> {
        let line = serde_json::to_string(event)? + "\n";
        self.0.write_all(line.as_bytes()).await
    }

    async fn receive(&mut self) -> io::Result<ProxyCommand> {
        let mut line = String::new();
        self.0.read_line(&mut line).await?;
        Ok(serde_json::from_str(&line)?)
    }
}
