//! The calls of the workload behind a sidecar.
//!
//! ```text
//! limit ─▶ egress ─▶ detect ─┬─▶ HTTP: for each request, routing ─▶ exchange
//!                            └─▶ other: route ─▶ connect ─▶ copy
//! ```

mod connections;
mod egress;
mod mirror;
pub(crate) mod own;
pub(crate) mod requests;
pub(crate) mod routing;
mod spans;

use std::net::{IpAddr, SocketAddr};
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tombolo_clusterset::model::app_protocol::{AppProtocol, app_protocol};
use tombolo_clusterset::model::endpoint::Protocol as Transport;
use tombolo_clusterset::model::places::Target;
use tombolo_clusterset::model::snapshot::Scope;
use tombolo_clusterset::{ClusterId, Namespace};
use tombolo_daemon::connection_limit::ConnectionLimit;
use tombolo_daemon::seam::net::Stream;
use tombolo_observability::report::Report;
use tombolo_tunnel::when_woken;
use tombolo_wire::local::RunningDrill;

use self::egress::Outside;
use self::egress::connection::{Connection, Passage};
use self::requests::Requests;
use crate::callee::{Callee, PortId};
use crate::codec::Version;
use crate::flow::detect::{self, Expectation, PATIENCE, Protocol, SILENCE};
use crate::flow::{self, Client, Permit};
use crate::http::{self, Downstream, Role};
use crate::listen::Listeners;
pub use crate::policies::Workload;
use crate::telemetry::{Direction, End, FlowError, FlowRecord};
use crate::upstream::endpoints::affinity_key;
use crate::upstream::refusal::{RefusalProbe, Subject};
use crate::upstream::{
    Attempt, BackendConnection, NoRoute, Peer, Placement, Route, Settings, Upstream, View,
};

/// Concurrent outbound TCP flows of one workload, each with two descriptors. Further connections are reset.
const CONNECTIONS_MAX: usize = 16_384;

/// Concurrent outbound UDP flows, each with one descriptor.
const DATAGRAM_FLOWS_MAX: usize = 8_192;

/// How long the end of the process waits for the last lines and spans.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// A client without HTTP, its backend, and where that is.
type ConnectedFlow = (Stream, BackendConnection, Option<Placement>);

/// The outgoing side of a sidecar.
#[derive(Debug)]
pub struct Outbound {
    /// The process and its backends.
    pub upstream: Arc<Upstream>,
    /// The clients of a sidecar share an address, so no limit is per address.
    connections: ConnectionLimit<IpAddr>,
    datagrams: ConnectionLimit<IpAddr>,
    /// This process as a client. Its own requests and mirrored ones share connections.
    own: Arc<Downstream>,
}

/// Where a connection of the workload is meant to go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    /// A service port, or one endpoint of a headless service. The scope says whether the endpoints of all
    /// clusters count.
    Service(Scope, Target),
    /// An address that belongs to no known service, and the namespace of the pod there if it has a sidecar.
    Address(SocketAddr, Option<Namespace>),
    /// A pod with a sidecar in another cluster of this network, which a headless service lists.
    Remote(SocketAddr, ClusterId, Namespace),
}

impl Outbound {
    /// The outgoing side for `workload`.
    #[must_use]
    pub fn new(settings: Settings, workload: Workload) -> Arc<Self> {
        Arc::new(Self {
            upstream: Upstream::new(settings, Some(workload)),
            connections: ConnectionLimit::new(CONNECTIONS_MAX, CONNECTIONS_MAX),
            datagrams: ConnectionLimit::new(DATAGRAM_FLOWS_MAX, DATAGRAM_FLOWS_MAX),
            own: Downstream::new(Role::Outbound),
        })
    }

    /// Serves one connection until it ends. A drain resets it at its deadline.
    pub fn serve(
        self: Arc<Self>,
        stream: Stream,
        client: SocketAddr,
        destination: Destination,
    ) -> impl Future<Output = ()> {
        self.serve_or_probe(stream, client, destination).map(drop)
    }

    /// The same. It returns a probe if the destination may refuse all clients.
    pub fn serve_or_probe(
        self: Arc<Self>,
        stream: Stream,
        client: SocketAddr,
        destination: Destination,
    ) -> impl Future<Output = Option<Box<RefusalProbe>>> {
        self.serve_client(Client::Connection(stream), client, destination)
    }

    #[expect(
        clippy::manual_async_fn,
        reason = "the future of an `async fn` would contain its arguments twice"
    )]
    fn serve_client(
        self: Arc<Self>,
        client: Client,
        address: SocketAddr,
        destination: Destination,
    ) -> impl Future<Output = Option<Box<RefusalProbe>>> {
        async move {
            let callee = match &destination {
                Destination::Service(scope, target) => {
                    Callee::Service(PortId::of_target(*scope, target, client.protocol()))
                }
                Destination::Address(to, _) | Destination::Remote(to, ..) => Callee::Address(*to),
            };
            let mut record =
                FlowRecord::begin(&self.upstream.telemetry, Direction::Outbound, callee, address);
            let mut may_be_http = false;
            let end = tokio::select! {
                end = self.serve_flow(client, &destination, &mut record, &mut may_be_http) => end,
                () = when_woken(self.upstream.process.shutdown.deadline_passed()) => Ok(End::ResetAtDrain),
            };

            let is_unserved = !may_be_http && end.as_ref().is_err_and(|error| error.is_refusal);
            let subject = match destination {
                _ if !is_unserved => None,
                Destination::Service(scope, target) => Some(Subject::Service(scope, target)),
                _ => self
                    .route(&destination, None, &mut record)
                    .ok()
                    .and_then(|mut route| route.attempts.pop())
                    .map(Subject::Pod),
            };
            record.end(end);

            Some(RefusalProbe::new(&self.upstream, subject?, address))
        }
    }

    /// Detects the protocol of a client, and serves it. Short steps are boxed, so that their memory is free
    /// while the flow lasts.
    async fn serve_flow(
        self: &Arc<Self>,
        client: Client,
        destination: &Destination,
        record: &mut FlowRecord<'_>,
        may_be_http: &mut bool,
    ) -> Result<End, FlowError> {
        let upstream = &self.upstream;
        let process = &self.upstream.process;
        let address = record.info.client;

        let Client::Connection(mut stream) = client else {
            let _permit = Permit::new(process, &self.datagrams, address.ip())?;
            let route = self.route(destination, None, record)?;
            let never = |_| std::future::pending();
            return Box::pin(flow::forward(
                upstream,
                client,
                &self.datagrams,
                route,
                None,
                record,
                never,
            ))
            .await;
        };

        let _permit = Permit::new(process, &self.connections, address.ip())?;

        if let Some(leaving) = self.begin_egress(destination, address) {
            return match Box::pin(leaving.open(stream, record)).await? {
                Passage::Bytes(both) => Ok(Box::pin(flow::relay(both.0, both.1, record)).await),
                Passage::Requests(stream, version) => Ok(self.serve_requests(stream, version, record).await),
                Passage::Ended(end) => Ok(end),
            };
        }

        let mut protocol = Protocol::Other;
        if let Some(expectation) = self.expectation(destination) {
            // A client of a port that is declared as HTTP certainly speaks first.
            let silence = (!expectation.expects_http).then_some(SILENCE);
            (stream, protocol) = Box::pin(detect::protocol(process, stream, expectation, silence)).await?;
            *may_be_http = protocol != Protocol::Other;
        }

        let version = match protocol {
            Protocol::Http(version) => version,
            _ => match Box::pin(self.connect(stream, protocol, destination, record)).await? {
                Break(connected) => return Ok(Box::pin(self.relay(connected, record)).await),
                Continue((client, version)) => {
                    stream = client;
                    version
                }
            },
        };

        record.carries_requests();
        Ok(self.serve_requests(stream, version, record).await)
    }

    /// Copies the bytes of a flow without HTTP.
    async fn relay(&self, flow: Box<ConnectedFlow>, record: &mut FlowRecord<'_>) -> End {
        let upstream = &self.upstream;
        // The braces move the box, so that it is freed at the end of this statement.
        let (client, connected, placement) = *{ flow };
        record.connected(connected.labels(&upstream.process.cluster), connected.attempts);

        let copying = flow::relay(client, connected.backend, record);
        let path = connected.retirement.into_path();
        let cutoff = Box::pin(async {
            let end = flow::until_closure(upstream, placement, record).await;
            flow::Cutoff::new(end, path, record)
        });
        flow::copy_until(copying, cutoff).await
    }

    /// None unless ServiceEntries or an egress mode concern a connection to `destination`.
    fn begin_egress(&self, destination: &Destination, client: SocketAddr) -> Option<Box<Connection<'_>>> {
        let Destination::Address(to, None) = destination else {
            return None;
        };

        let outside = Outside {
            upstream: &self.upstream,
            to: *to,
            opened: self.upstream.process.now(),
        };
        Connection::new(outside, client).map(Box::new)
    }

    fn serve_requests(
        self: &Arc<Self>,
        stream: Stream,
        version: Version,
        record: &FlowRecord<'_>,
    ) -> BoxFuture<'static, End> {
        let callee = record.info.callee.clone();
        let mut requests = Requests::new(
            self,
            callee,
            record.info.client,
            version,
            Downstream::new(Role::Outbound),
        );
        requests.opened = record.began;

        Box::pin(http::serve(requests, stream))
    }

    /// Connects a flow without HTTP. It continues if a client that was silent at first sends a request after
    /// all.
    async fn connect(
        &self,
        mut stream: Stream,
        protocol: Protocol,
        destination: &Destination,
        record: &mut FlowRecord<'_>,
    ) -> Result<ControlFlow<Box<ConnectedFlow>, (Stream, Version)>, FlowError> {
        let mut server_name = None;
        if self.needs_server_name(destination) {
            (stream, server_name) = detect::server_name(stream).await?;
        }

        let connected = async {
            let route = self.route(destination, server_name, record)?;
            let connected = self.upstream.connect_flow(&route).await?;
            let placement = route.placement(&connected.labels(&self.upstream.process.cluster).cluster);
            Ok::<_, FlowError>((connected, placement))
        }
        .await;

        if protocol != Protocol::Silent {
            let (connected, placement) = connected?;
            return Ok(Break(Box::new((stream, connected, placement))));
        }

        let expectation = self.expectation(destination).unwrap_or_default();
        match connected {
            Ok((connected, placement)) => {
                match detect::first_speaker(stream, connected.backend, expectation).await? {
                    (stream, _, Protocol::Http(version)) => Ok(Continue((stream, version))),
                    (stream, backend, _) => Ok(Break(Box::new((
                        stream,
                        BackendConnection { backend, ..connected },
                        placement,
                    )))),
                }
            }
            // A route may send a request elsewhere.
            Err(error) => {
                match detect::protocol(&self.upstream.process, stream, expectation, Some(PATIENCE)).await? {
                    (stream, Protocol::Http(version)) => Ok(Continue((stream, version))),
                    _ => Err(error),
                }
            }
        }
    }

    /// What a client of `destination` may speak. None: its bytes pass unread.
    fn expectation(&self, destination: &Destination) -> Option<Expectation> {
        let process = &self.upstream.process;
        match destination {
            Destination::Service(scope, target) if target.endpoint.is_none() => {
                let snapshot = process.snapshots.current()?;
                let port = snapshot
                    .service(*scope, &target.service)?
                    .port(Transport::Tcp, target.port)?;

                (app_protocol(port) != AppProtocol::Other).then(|| Expectation {
                    expects_http: app_protocol(port) == AppProtocol::Http,
                    ..Expectation::default()
                })
            }
            Destination::Service(..) | Destination::Address(..) | Destination::Remote(..) => None,
        }
    }

    /// The route of a flow without HTTP. `server_name` is the one in its TLS handshake.
    fn route(
        &self,
        destination: &Destination,
        server_name: Option<Box<str>>,
        record: &mut FlowRecord<'_>,
    ) -> Result<Box<Route>, NoRoute> {
        let process = &self.upstream.process;
        let client = record.info.client;
        let snapshot = &process.snapshots.current().ok_or(NoRoute::NoSnapshot)?;
        let policies = process.compiler.of(snapshot);

        let mut hostname = None;
        let mut places = None;
        let attempts = match destination {
            Destination::Service(scope, target) => {
                let view = View::of_imports(snapshot, Some(&policies));
                let id = PortId::of_target(*scope, target, record.info.callee.protocol());
                if target.endpoint.is_none()
                    && let Some(route) = self.route_by_rules(view, &id, server_name.as_deref(), record)?
                {
                    return Ok(route);
                }

                let (attempts, judged) =
                    (self.upstream).attempts(view, &id, target, self.affinity(client))?;
                hostname = target.hostname().cloned();
                record.judge(judged);
                if target.endpoint.is_none() {
                    record.report_to(self.upstream.failover_of_flows(&id));
                    places = self.upstream.port(view, &id)?.places(None);
                }
                attempts
            }
            Destination::Address(address, sidecar) => {
                let sidecar = (sidecar.clone())
                    .filter(|namespace| !policies.disables_mtls(snapshot, namespace, *address));
                let address = *address;
                let peer = sidecar.map_or(Peer::Anyone, Peer::Workload);
                vec![Attempt::Endpoint { address, peer }]
            }
            Destination::Remote(address, cluster, namespace) => {
                let address = *address;
                let peer = Peer::Remote(cluster.clone(), namespace.clone());
                vec![Attempt::Endpoint { address, peer }]
            }
        };

        Ok(Box::new(Route {
            hostname,
            places,
            ..Route::new(record.info.callee.clone(), client, attempts)
        }))
    }

    fn affinity(&self, client: SocketAddr) -> IpAddr {
        affinity_key(client.ip(), || self.upstream.process.identity.id().to_string())
    }

    /// The listeners for imports.
    #[must_use]
    pub fn listeners(self: &Arc<Self>) -> Listeners {
        let outbound = Arc::clone(self);
        let serve = move |client, address, _, target| {
            let destination = Destination::Service(Scope::Clusterset, target);
            Arc::clone(&outbound)
                .serve_client(client, address, destination)
                .boxed()
        };

        Listeners::new(Arc::clone(&self.upstream), Arc::new(serve))
    }

    /// Keeps everything up to date, and exports spans, for as long as the process runs.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::join!(self.upstream.run(), spans::run(&self));
        })
    }

    /// Closes the idle connections, and writes and exports what remains at the end of the process.
    pub async fn flush(self: &Arc<Self>) {
        self.upstream.close_idle();

        let both = async { tokio::join!(self.upstream.telemetry.write_log(), spans::export(self)) };
        if tokio::time::timeout(FLUSH_TIMEOUT, both).await.is_err() {
            tracing::warn!("the last lines of the access log or the last spans are lost");
        }
    }

    /// The answer to `/traffic`.
    #[must_use]
    pub fn traffic(&self) -> Report {
        let mut report = self.upstream.telemetry.report();
        if let Some(compiled) = self.upstream.process.policies() {
            report.add_splits(&compiled.policies);
        }
        report
    }

    /// Begins or ends the faults that `drill` injects into HTTP requests. Call it when the drill begins,
    /// changes or ends.
    pub fn apply_faults(&self, drill: Option<&RunningDrill>) {
        let process = &self.upstream.process;
        let now = process.seams.clock.now();
        let fault = |running: &RunningDrill| running.drill.http_fault(&process.cluster, running.age(now));
        (self.upstream.telemetry.faults).set(drill.and_then(|running| Some((running, fault(running)?))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flow_takes_little_memory() {
        fn size_of_task<A, B, C, D, F: Future>(_: fn(A, B, C, D) -> F) -> usize {
            size_of::<F>()
        }
        let size = size_of_task(Outbound::serve_client);
        assert!(size <= 1536, "{size} bytes");
    }
}
