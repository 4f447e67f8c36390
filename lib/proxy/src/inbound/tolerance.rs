//! A running pod has its proxy before its callers begin with mTLS, and after they stop. Meanwhile their plain connections must pass.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tombolo_daemon::seam::net::Stream;

use super::Inbound;
use super::caller::Caller;
use crate::callee::Callee;
use crate::flow::detect::{self, Protocol, SILENCE};
use crate::flow::{self, Permit};
use crate::telemetry::{Direction, End, FlowError, FlowRecord};

/// The time in which plain callers pass all policies. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Tolerance(watch::Sender<Option<Instant>>);

impl Tolerance {
    /// Lets it hold for this time from now on.
    pub fn end_after(&self, time: Duration) {
        self.0.send_replace(Some(Instant::now() + time));
    }

    /// Whether plain callers pass now.
    #[must_use]
    pub fn holds(&self) -> bool {
        self.0.borrow().is_some_and(|end| Instant::now() < end)
    }

    /// Resolves when it does not hold.
    pub async fn end(self) {
        let mut ends = self.0.subscribe();
        loop {
            let Some(end) = *ends.borrow_and_update() else {
                return;
            };
            if timeout_at(end, ends.changed()).await.is_err() {
                return;
            }
        }
    }
}

impl Inbound {
    /// Whether the policies allow a connection of `client` that does not pass this process.
    #[must_use]
    pub fn allows_bypass(&self, client: SocketAddr) -> bool {
        let policy = self.policy();
        let nobody = Caller::default();

        policy.as_ref().is_some_and(|policy| policy.tokens.is_empty())
            && self
                .admitter(&nobody, client, policy.as_deref())
                .allows_any_connection()
    }

    /// Like [`Inbound::serve`], but a plain connection that the policies may deny passes unchecked, until the tolerance ends.
    pub async fn serve_with_tolerance(
        self: Arc<Self>,
        stream: Stream,
        client: SocketAddr,
        tolerance: Tolerance,
    ) {
        if self.allows_bypass(client) {
            return self.serve(stream, client).await;
        }

        let expectation = self.expectation(&Caller::default());
        let stream =
            match detect::protocol(&self.upstream().process, stream, expectation, Some(SILENCE)).await {
                Ok((stream, Protocol::Mtls | Protocol::Nothing)) => return self.serve(stream, client).await,
                other => other.map(|(stream, _)| stream),
            };

        let callee = Callee::Application(self.application.address);
        let mut record = FlowRecord::begin(&self.upstream().telemetry, Direction::Inbound, callee, client);
        let end = tokio::select! {
            end = async { self.relay_unchecked(stream?, &mut record).await } => end,
            () = tolerance.end() => Ok(End::ResetByLocal("the pod has joined the mesh, so its policies apply".to_owned())),
        };
        record.end(end);
    }

    async fn relay_unchecked(&self, stream: Stream, record: &mut FlowRecord<'_>) -> Result<End, FlowError> {
        let process = &self.upstream().process;
        let client = record.info.client;
        let _permit = Permit::new(process, &self.connections, client.ip())?;

        let connected = self.connect(client).await?;
        record.connected(connected.attempt.labels(&process.cluster), connected.attempts);
        Ok(flow::relay(stream, connected.backend, record).await)
    }
}
