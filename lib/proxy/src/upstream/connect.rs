//! Connects a flow to the first backend that answers.
//!
//! Attempts run in their order. If an attempt is slow, the next one starts in parallel ([`Dispatch`]). The
//! first success wins.

mod application;
mod delay;
mod direct;
mod endpoint;
mod error;
mod lost_cluster;
mod multiplexed;
mod own;
mod replicas;
mod tunnel;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::net::UdpSocket;
use tombolo_clusterset::balance::dispatch::{Dispatch, Step};
use tombolo_clusterset::mesh::edges::Security;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::policy::{is_adaptive, races_clusters};
use tombolo_clusterset::{ClusterId, Link, LinkState};
use tombolo_daemon::seam::net::Stream;
use tombolo_tunnel::{Flow, FlowPath, Handling, UdpFlow};

pub use self::application::DialSource;
use self::delay::Delay;
use self::direct::Fallbacks;
use self::endpoint::HANDSHAKES_AT_ONCE;
use self::error::ConnectError;
use self::multiplexed::MultiplexedConnections;
pub(crate) use self::own::OwnConnection;
pub use self::own::OwnConnections;
pub use self::tunnel::Tunnels;
use super::retirement::Retirement;
use super::route::{Attempt, NoRoute, Route};
use super::{Links, Upstream};
use crate::callee::Callee;
use crate::keyed_semaphore::KeyedSemaphore;
use crate::process::Process;
use crate::telemetry::{EndpointLabels, FlowError};
use crate::transport::host_tls::Authorities;
use crate::transport::private_tls::PrivateConfigs;

/// Reasons that an error lists: those of the attempts that failed first.
const REASONS_MAX: usize = 4;

/// What new connections share.
#[derive(Debug)]
pub(super) struct Connector {
    tunnels: Arc<dyn Tunnels>,
    own: Option<OwnConnections>,
    authorities: Authorities,
    private: PrivateConfigs,
    multiplexed: MultiplexedConnections,
    fallbacks: Fallbacks,
    /// The handshakes with each sidecar.
    handshakes: KeyedSemaphore<SocketAddr>,
}

impl Connector {
    pub(super) fn new(tunnels: Arc<dyn Tunnels>, own: Option<OwnConnections>, process: &Process) -> Self {
        Self {
            tunnels,
            own,
            authorities: Authorities::default(),
            private: PrivateConfigs::default(),
            multiplexed: MultiplexedConnections::new(Arc::clone(&process.budget)),
            fallbacks: Fallbacks::default(),
            handshakes: KeyedSemaphore::new(HANDSHAKES_AT_ONCE),
        }
    }

    /// Ends the multiplexed connections that are old or unused, and the fallbacks that have expired.
    pub(super) fn sweep(&self, stops: bool, now: Instant) {
        self.multiplexed.sweep(stops, now);
        self.fallbacks.sweep(now);
    }
}

/// A connected backend.
#[derive(Debug)]
pub(crate) enum Backend {
    /// A TCP connection, and its mark as one of this process.
    Connection(Stream, Option<OwnConnection>),
    /// A TCP flow through a tunnel.
    Flow(Box<Flow>),
    Datagrams(DatagramBackend),
}

/// The backend of a UDP flow.
#[derive(Debug)]
pub(crate) enum DatagramBackend {
    /// A socket that is connected to an endpoint.
    Socket(UdpSocket),
    Tunnel(Box<UdpFlow>),
}

impl Backend {
    /// The same server, which now gets bytes only under the promises of the flow `client`.
    pub(crate) fn gated(self, client: &FlowPath) -> Self {
        match self {
            Self::Connection(stream, own) => Self::Connection(client.gate(stream), own),
            Self::Flow(_) | Self::Datagrams(_) => self,
        }
    }

    pub(crate) fn into_stream(self) -> io::Result<(Stream, Option<OwnConnection>)> {
        match self {
            Self::Connection(stream, own) => Ok((stream, own)),
            Self::Flow(flow) => Ok((flow.into(), None)),
            Self::Datagrams(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}

/// The attempt that succeeded.
#[derive(Debug)]
pub(crate) struct BackendConnection {
    pub(crate) attempt: Attempt,
    pub(crate) backend: Backend,
    /// What the other side does with the payload.
    pub(crate) handling: Handling,
    /// When it should get no further request.
    pub(crate) retirement: Retirement,
    /// How many attempts were made.
    pub(crate) attempts: usize,
    /// Whether a policy has denied an earlier attempt. That concerns only this caller, so it must not move the calls of others.
    pub(crate) was_denied: bool,
}

/// The result of one attempt.
#[derive(Debug)]
struct Success {
    backend: Backend,
    handling: Handling,
    retirement: Retirement,
}

impl From<Backend> for Success {
    fn from(backend: Backend) -> Self {
        Self {
            backend,
            handling: Handling::default(),
            retirement: Retirement::default(),
        }
    }
}

impl BackendConnection {
    fn new(attempt: &Attempt, success: Success, attempts: usize) -> Self {
        Self {
            attempt: attempt.clone(),
            backend: success.backend,
            handling: Handling {
                reads_requests: success.handling.reads_requests || attempt.security() == Security::Mtls,
                ..success.handling
            },
            retirement: success.retirement,
            attempts,
            was_denied: false,
        }
    }

    /// The connection as the telemetry of a sidecar names it. `own` is the cluster of this process.
    pub(crate) fn labels(&self, own: &ClusterId) -> EndpointLabels {
        let mut labels = self.attempt.labels(own);
        // Only mTLS from pod to pod turns a flow into a connection.
        if self.attempt.cluster().is_some() && matches!(self.backend, Backend::Connection(..)) {
            labels.security = Security::Mtls;
        }
        labels
    }
}

impl Upstream {
    /// Runs the attempts of `route` until one has a backend. The others are dropped.
    pub(crate) async fn connect(self: &Arc<Self>, route: &Route) -> Result<BackendConnection, FlowError> {
        let connected = match (&route.callee, route.attempts.as_slice()) {
            (callee, []) => return Err(NoRoute::NoEndpoint(callee.to_string()).into()),
            // There is nothing else to try, so only the attempt limits the time.
            (Callee::Address(_) | Callee::Application(_), [attempt]) => {
                match run_attempt(self, route, attempt, &Delay::default()).await {
                    Ok(success) => Ok(BackendConnection::new(attempt, success, 1)),
                    Err(error) => Err(vec![error]),
                }
            }
            _ => race_attempts(self, route).await,
        };

        let connected = connected.map_err(|reasons| {
            error::not_connected(&route.callee, &reasons).or_denied_at_home(route.is_denied_at_home)
        })?;
        if let Some(port) = route.callee.service() {
            self.telemetry.note_admitted(&port.service);
        }
        if self.process.is_gateway() && route.attempts[0].cluster().is_none() {
            self.note_local_flow(&route.callee, &connected.attempt);
        }
        Ok(connected)
    }

    /// The detour of a failback must end if this gateway does not reach the pods of its cluster.
    fn note_local_flow(&self, callee: &Callee, reached: &Attempt) {
        let own = &self.process.cluster;

        if let (Some(port), Some(snapshot)) = (callee.service(), self.process.snapshots.current())
            && snapshot
                .imports
                .get(&port.service)
                .is_some_and(|import| import.history.returning.contains_key(own))
        {
            self.moves
                .on_local_flow(&port.service, own, reached.cluster().unwrap_or(own));
        }
    }

    /// Holds back the attempts of `route` that must not start while an earlier one is only slow.
    ///
    /// A race between clusters would split the writes of a database. It would also send a call that has failed over back to a
    /// cluster that accepts connections, but fails calls. And under load, any race would break affinity, reach a drained cluster, or
    /// take a call from a primary.
    fn hold_back(&self, route: &Route, dispatch: &mut Dispatch) {
        let snapshot = self.process.snapshots.current();
        let id = route.callee.service();
        let port = id.and_then(|id| self.last_port(id));
        let service = id
            .zip(snapshot.as_ref())
            .and_then(|(id, snapshot)| snapshot.service(id.scope, &id.service));
        let cluster = |at: usize| route.attempts[at].cluster().unwrap_or(&self.process.cluster);

        let has_affinity = port
            .as_ref()
            .is_some_and(|port| port.has_affinity(route.subset.as_deref()));
        let may_enter = |other| {
            let (id, service) = id.zip(service)?;
            let entered = service.clusters.get(other)?;
            let first = service.clusters.get(cluster(0));
            let is_later = first.is_some_and(|first| first.priority < entered.priority);
            let is_avoided = is_later || entered.steering.is_drained();
            let has_failed_over = port.as_ref().is_some_and(|port| port.all.is_standby(cluster(0)));
            let may_race = races_clusters(
                &service.spec,
                service.port(id.protocol, id.port)?,
                route.version.is_some(),
            );

            Some(may_race && !is_avoided && !has_failed_over && !route.stays_in_cluster)
        };

        for at in 1..route.attempts.len() {
            if has_affinity || (cluster(at) != cluster(at - 1) && may_enter(cluster(at)) != Some(true)) {
                dispatch.hold_back(at);
            }
        }
    }

    /// Whether the connections to `callee` may go to several clusters with ready pods. A cap must not split a database's writes.
    fn may_split(&self, callee: &Callee) -> bool {
        let snapshot = self.process.snapshots.current();
        let found = snapshot
            .as_ref()
            .and_then(|snapshot| callee.service()?.find(snapshot));

        found.is_some_and(|(service, port)| is_adaptive(&service.spec, port))
    }

    /// Records how a flow to the endpoint at `address` began.
    pub(crate) fn report(&self, callee: &Callee, address: SocketAddr, success: bool) {
        if let (Some(port), Some(snapshot)) = (callee.service(), self.process.snapshots.current()) {
            let ejection = || {
                self.ejection_of(port)
                    .filter(|ejection| ejection.enabled)
                    .unwrap_or_default()
            };
            self.health
                .on_connect(&snapshot, port, address, ejection, success, self.process.now());
        }
    }
}

/// The first attempt that succeeds, or the reasons of those that failed first.
async fn race_attempts(
    upstream: &Arc<Upstream>,
    route: &Route,
) -> Result<BackendConnection, Vec<ConnectError>> {
    let process = &upstream.process;
    let attempts = &route.attempts;
    let mut links = upstream.links.clone();
    let mut dispatch = Dispatch::new(attempts.len(), process.now());
    if attempts.len() > 1 {
        upstream.hold_back(route, &mut dispatch);
    }
    let mut pending = FuturesUnordered::new();

    let mut remote: BTreeMap<usize, RemoteAttempt<'_>> = BTreeMap::new();
    let mut reasons: Vec<ConnectError> = Vec::new();
    let mut made = 0;

    loop {
        let until: Instant = match dispatch.poll(process.now()) {
            Step::Try(number) => {
                let Some(attempt) = attempts.get(number) else {
                    break;
                };

                let link = attempt
                    .cluster()
                    .map(|cluster| link(&links.borrow_and_update(), cluster));
                let delay = Delay::default();
                dispatch.on_begun(number, link.and_then(|link| link.rtt), process.now());
                if let Some((cluster, link)) = attempt.cluster().zip(link) {
                    if !works(link.state) {
                        dispatch.on_last_resort(number);
                    }
                    let delay = Some(delay.clone());
                    remote.insert(number, RemoteAttempt { cluster, link, delay });
                }

                made += 1;
                pending.push(async move { (number, run_attempt(upstream, route, attempt, &delay).await) });
                continue;
            }
            Step::Wait(until) => until,
            Step::GiveUp => break,
        };

        tokio::select! {
            Some((number, result)) = pending.next() => {
                let Some(attempt) = attempts.get(number) else { break };
                match result {
                    Ok(success) => {
                        return Ok(BackendConnection {
                            was_denied: reasons.iter().any(ConnectError::is_of_network_policy),
                            ..BackendConnection::new(attempt, success, made)
                        });
                    }
                    Err(error) => {
                        tracing::debug!(flow = %route.callee, ?attempt, %error, "attempt failed");
                        remote.remove(&number);
                        if let Some(port) = route.callee.service().filter(|_| error.is_denied_at_home()) {
                            upstream.telemetry.note_denied(&port.service);
                        }
                        let is_last_here = attempts.get(number + 1).map(Attempt::cluster) != Some(attempt.cluster());
                        let stays = route.stays_in_cluster && is_last_here && (error.is_refusal() || error.blames_endpoint());
                        let stays = stays || (error.is_full() && !upstream.may_split(&route.callee));
                        dispatch.on_failed(number, error.may_try_elsewhere() && !stays);
                        if reasons.len() < REASONS_MAX {
                            reasons.push(error);
                        }
                    }
                }
            }
            Ok(()) = links.changed() => {}
            () = tokio::time::sleep_until(until.into()) => {}
        }

        for (number, attempt) in &mut remote {
            if attempt.delay.take_if(|delay| delay.is_set()).is_some() {
                dispatch.on_delayed(*number, attempt.link.rtt);
            }
            if is_worse(attempt.link.state, link(&links.borrow(), attempt.cluster).state) {
                dispatch.on_suspect(*number, process.now());
            }
        }
    }

    Err(reasons)
}

/// A pending attempt in another cluster.
struct RemoteAttempt<'r> {
    cluster: &'r ClusterId,
    /// As of the attempt's start.
    link: Link,
    /// None once it has counted.
    delay: Option<Delay>,
}

fn link(links: &Links, cluster: &ClusterId) -> Link {
    links.get(cluster).copied().unwrap_or_default()
}

/// Whether the link has failed since the attempt began.
fn is_worse(before: LinkState, after: LinkState) -> bool {
    works(before) && !works(after)
}

fn works(state: LinkState) -> bool {
    matches!(state, LinkState::Up | LinkState::Unknown)
}

async fn run_attempt(
    upstream: &Arc<Upstream>,
    route: &Route,
    attempt: &Attempt,
    delay: &Delay,
) -> Result<Success, ConnectError> {
    let connected = match (attempt, route.callee.protocol()) {
        (Attempt::Application { address, caller }, _) => {
            return Ok(application::dial(upstream, *address, *caller).await?.into());
        }
        (Attempt::Cluster { cluster, endpoint }, _) => {
            connect_to_cluster(upstream, route, cluster, *endpoint, delay).await
        }
        (Attempt::Endpoint { address, peer }, Protocol::Udp) => {
            endpoint::connect_udp(*address, peer).await.map(Success::from)
        }
        (Attempt::Endpoint { address, peer }, _) => {
            endpoint::connect_tcp(upstream, route, *address, peer).await
        }
    };

    upstream
        .telemetry
        .metrics
        .attempted(attempt.security(), connected.is_ok());

    connected
}

/// Connects to a pod of `cluster` on this network, or else through the gateways.
async fn connect_to_cluster(
    upstream: &Arc<Upstream>,
    route: &Route,
    cluster: &ClusterId,
    endpoint: Option<IpAddr>,
    delay: &Delay,
) -> Result<Success, ConnectError> {
    let pod = direct::find(upstream, route, cluster, endpoint);
    let is_fallback = pod.is_some();
    if let Some(pod) = pod
        && let Some(success) = direct::connect(upstream, route, pod).await
    {
        return Ok(success);
    }

    let destination = tunnel::Destination {
        cluster,
        endpoint,
        is_fallback,
        delay,
        opener: route.opener.as_ref(),
        places: &route.places,
    };
    tunnel::open(upstream, route, destination).await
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
