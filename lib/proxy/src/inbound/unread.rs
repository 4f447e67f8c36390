//! Rate limits for connections whose requests the sidecar does not read, such as the application's own TLS.
//!
//! Each counts as one request. The kubelet's probes must neither use up a limit nor fail at it:
//!
//! - A TCP probe closes without a byte. Such a connection does not count.
//! - An HTTPS probe is TLS without a server name. Other clients can look the same, so only as many of these connections are free as probes
//!   need by default. Above a limit, the sidecar ends their TLS, and answers if they are probes.

use std::future::ready;
use std::net::SocketAddr;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::Duration;

use tombolo_daemon::seam::net::Stream;
use tombolo_traffic::model::RateLimit;

use super::caller::Caller;
use super::policy::sender;
use super::{Inbound, https_probe};
use crate::admission::rate::{self, Limiter};
use crate::flow::detect::{Opening, Protocol};
use crate::telemetry::{End, ErrorKind, FlowError};

/// A container has a startup, a liveness and a readiness probe.
const PROBES: u32 = 3;

/// The default of a probe's `periodSeconds`.
const PROBE_PERIOD: Duration = Duration::from_secs(10);

/// Counts the connections that are free because they may be HTTPS probes.
pub(super) fn probe_allowance() -> Arc<Limiter> {
    let limit = RateLimit {
        requests: PROBES,
        per: PROBE_PERIOD,
        burst: PROBES,
        by: Vec::new(),
        whole_service: false,
        exempt: Vec::new(),
    };

    Arc::new(Limiter::new(limit, 1))
}

impl Inbound {
    /// Counts a connection on which one side has spoken. It breaks if the sidecar has answered a probe itself.
    pub(super) async fn limit_unread(
        &self,
        stream: Stream,
        caller: &Caller,
        client: SocketAddr,
    ) -> Result<ControlFlow<End, Stream>, FlowError> {
        let Some(policy) = self.policy().filter(|policy| policy.has_rate_limits()) else {
            return Ok(Continue(stream));
        };

        let mut opening = Opening::new(stream, false);
        let is_empty = opening.read(ready(())).await? == Protocol::Nothing;
        let may_be_probe =
            !caller.is_authenticated() && self.has_https_probe() && opening.tls() == Some(None);
        let stream = opening.into_stream();

        let process = &self.upstream().process;
        let sender = sender(caller.name.as_deref(), client.ip());
        let is_free = is_empty
            || may_be_probe && rate::admit([&self.probe_allowance], None, sender, process.now()).is_ok();
        if is_free || policy.allows_connection(sender, process) {
            return Ok(Continue(stream));
        }

        if may_be_probe && let Some(end) = Box::pin(https_probe::serve(self, stream, client)).await {
            return Ok(Break(end));
        }
        Err(FlowError::new(ErrorKind::OverLimit, rate::REACHED))
    }
}
