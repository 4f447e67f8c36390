//! A running pod gets its proxy before its callers know that. Until they do, their plain connections must pass as before.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::time::{Instant, sleep_until};
use tombolo_daemon::seam::net::Stream;

use super::Inbound;
use super::caller::Caller;
use crate::callee::Callee;
use crate::flow::detect::{self, Protocol, SILENCE};
use crate::flow::{self, Permit};
use crate::telemetry::{Direction, End, FlowError, FlowRecord};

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

    /// Like [`Inbound::serve`], but a plain connection that the policies may deny passes unchecked, and is reset at `joined`.
    pub async fn serve_while_joining(self: Arc<Self>, stream: Stream, client: SocketAddr, joined: Instant) {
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
            () = sleep_until(joined) => Ok(End::ResetByLocal("the pod has joined the mesh, so its policies apply".to_owned())),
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
