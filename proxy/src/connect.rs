//! Connects a flow to the first backend that answers.
//!
//! Attempts run in their order. A silent attempt gets company from the next one ([`Dispatch`]), and the first success wins.

mod application;
mod endpoint;
mod error;
mod own;
mod tunnel;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tombolo_clusterset::dispatch::{Dispatch, Step};
use tombolo_clusterset::endpoint::Protocol;
use tombolo_clusterset::{Link, LinkState};
use tombolo_daemon::seam::net::Stream;
use tombolo_tunnel::Flow;

pub use self::application::can_keep_caller_address;
pub(crate) use self::application::dial as application;
pub use self::endpoint::CONNECT_TIMEOUT;
pub(crate) use self::endpoint::HANDSHAKES_AT_ONCE;
pub use self::error::{ConnectError, NotConnected};
pub use self::own::{OwnConnection, OwnConnections};
pub use self::tunnel::{NoTunnel, Tunnels};
use crate::balance::Attempt;
use crate::copy::Datagrams;
use crate::proxy::{Links, Proxy};
use crate::record::FlowInfo;
use crate::route::Destination;

/// How long a sidecar waits for another cluster before it also tries its own gateway. That way loses the caller's name, so access
/// rules may deny the call.
const OWN_GATEWAY_DELAY: Duration = Duration::from_secs(1);

/// Reasons that an error lists: those of the attempts that failed first.
const REASONS_MAX: usize = 4;

/// A connected backend.
#[derive(Debug)]
pub enum Backend {
    /// A TCP connection to an endpoint of this cluster or to its gateway.
    Connection {
        /// The connection.
        stream: Stream,
        /// Marks the connection as one of this process while it lives.
        own: Option<OwnConnection>,
    },
    /// A TCP flow through a tunnel.
    Flow(Box<Flow>),
    /// UDP.
    Datagrams(Datagrams),
}

impl Backend {
    /// Makes sure that a flow that is cut off does not look complete to the backend.
    pub(crate) fn reset_on_drop(&self) {
        if let Self::Connection { stream, .. } = self
            && let Err(error) = stream.reset_on_drop(true)
        {
            tracing::trace!(%error, "the backend has closed the connection already");
        }
    }
}

/// A connected flow.
#[derive(Debug)]
pub struct Connected {
    /// The attempt that succeeded.
    pub attempt: Attempt,
    /// Its backend.
    pub backend: Backend,
    /// How many attempts were made.
    pub attempts: usize,
}

/// Runs `attempts` until one has a backend. The others are dropped.
pub(crate) async fn first(
    proxy: &Arc<Proxy>,
    flow: &FlowInfo,
    attempts: &[Attempt],
) -> Result<Connected, NotConnected> {
    if let (Destination::Address(_), [attempt]) = (&flow.destination, attempts) {
        let connected = backend(proxy, flow, attempt).await;
        proxy.telemetry.attempted(flow, attempt, connected.is_ok());
        return match connected {
            Ok(backend) => Ok(Connected {
                attempt: attempt.clone(),
                backend,
                attempts: 1,
            }),
            Err(error) => Err(NotConnected {
                destination: flow.destination.to_string(),
                reasons: vec![error],
            }),
        };
    }
    let mut links = proxy.links.clone();
    let mut dispatch = Dispatch::new(attempts.len(), proxy.now());
    let mut pending = FuturesUnordered::new();
    // The state of each pending attempt's link when the attempt began.
    let mut states: BTreeMap<usize, LinkState> = BTreeMap::new();
    let mut reasons: Vec<ConnectError> = Vec::new();
    let mut made = 0;
    loop {
        let until: Instant = match dispatch.poll(proxy.now()) {
            Step::Try(number) => {
                let Some(attempt) = attempts.get(number) else {
                    break;
                };
                // The own gateway would ask the same clusters without the caller's name, and hide their answer.
                if matches!(attempt, Attempt::OwnGateway(_)) && error::all_deny(&reasons) {
                    continue;
                }
                let link = attempt
                    .cluster()
                    .map(|cluster| link(&links.borrow_and_update(), cluster));
                states.extend(link.map(|link| (number, link.state)));
                dispatch.on_begun(number, link.and_then(|link| link.rtt), proxy.now());
                let is_direct = link.is_some_and(|link| link.state == LinkState::Up);
                if is_direct && matches!(attempts.get(number + 1), Some(Attempt::OwnGateway(_))) {
                    dispatch.postpone_next(number, proxy.now() + OWN_GATEWAY_DELAY);
                }
                made += 1;
                pending.push(async move { (number, backend(proxy, flow, attempt).await) });
                continue;
            }
            Step::Wait(until) => until,
            Step::GiveUp => break,
        };
        tokio::select! {
            Some((number, result)) = pending.next() => {
                let Some(attempt) = attempts.get(number) else { break };
                proxy.telemetry.attempted(flow, attempt, result.is_ok());
                match result {
                    Ok(backend) => {
                        let attempt = attempt.clone();
                        return Ok(Connected { attempt, backend, attempts: made });
                    }
                    Err(error) => {
                        tracing::debug!(flow = %flow.destination, ?attempt, %error, "attempt failed");
                        states.remove(&number);
                        dispatch.on_failed(number, error.may_try_elsewhere());
                        if reasons.len() < REASONS_MAX {
                            reasons.push(error);
                        }
                    }
                }
            }
            Ok(()) = links.changed() => {
                let links = links.borrow_and_update().clone();
                for (number, before) in &states {
                    let cluster = attempts.get(*number).and_then(Attempt::cluster);
                    if cluster.is_some_and(|cluster| is_worse(*before, link(&links, cluster).state)) {
                        dispatch.on_suspect(*number, proxy.now());
                    }
                }
            }
            () = tokio::time::sleep_until(until.into()) => {}
        }
    }
    Err(NotConnected {
        destination: flow.destination.to_string(),
        reasons,
    })
}

fn link(links: &Links, cluster: &tombolo_clusterset::ClusterId) -> Link {
    links.get(cluster).copied().unwrap_or_default()
}

/// Whether the link has failed since the attempt began.
fn is_worse(before: LinkState, after: LinkState) -> bool {
    let works = |state| matches!(state, LinkState::Up | LinkState::Unknown);
    works(before) && !works(after)
}

async fn backend(proxy: &Arc<Proxy>, flow: &FlowInfo, attempt: &Attempt) -> Result<Backend, ConnectError> {
    if let Destination::Application(application) = &flow.destination {
        return application::dial(proxy, application, flow.client.ip()).await;
    }
    match (attempt, flow.protocol) {
        (Attempt::Cluster { cluster, endpoint }, _) => tunnel::open(proxy, flow, cluster, *endpoint).await,
        (Attempt::Endpoint { mtls: true, .. }, Protocol::Udp) => Err(ConnectError::NoMtlsOverUdp),
        (Attempt::Endpoint { address, .. } | Attempt::OwnGateway(address), Protocol::Udp) => {
            endpoint::udp(*address).await
        }
        (Attempt::Endpoint { address, mtls }, _) => endpoint::tcp(proxy, flow, *address, *mtls).await,
        (Attempt::OwnGateway(address), _) => endpoint::dial(proxy, *address, CONNECT_TIMEOUT).await,
    }
}

#[cfg(test)]
mod tests {
    use LinkState::{Down, Suspect, Unknown, Up};

    use super::*;

    #[test]
    fn only_a_link_that_fails_meanwhile_moves_a_flow() {
        for (before, after, moves) in [
            (Up, Suspect, true),
            (Unknown, Down, true),
            (Suspect, Down, false),
            (Up, Up, false),
            (Down, Up, false),
        ] {
            assert_eq!(is_worse(before, after), moves, "{before:?} {after:?}");
        }
    }
}
