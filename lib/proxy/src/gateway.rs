//! The flows of a gateway: from clients of this cluster to imports, and from tunnels to exports or on to
//! another cluster.
//!
//! ```text
//! limit ─▶ detect ─┬─▶ other: route ─▶ NetworkPolicies ─▶ access rules of the endpoints ─▶ connect ─▶ copy
//!                  └─▶ HTTP to a service with several exporters: `requests`
//! ```
//!
//! [`remote_calls`] limits what flows from tunnels send to an export.

mod endpoint_rules;
mod network_rules;
mod refusing_ports;
mod remote_calls;
mod requests;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either, OptionFuture};
use parking_lot::Mutex;
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::mesh::edges::Security;
use tombolo_clusterset::model::app_protocol::{AppProtocol, app_protocol};
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::places::Target;
use tombolo_clusterset::model::pod_name::PodName;
use tombolo_clusterset::model::policy::balances_requests;
use tombolo_clusterset::model::snapshot::{Scope, Snapshot};
use tombolo_clusterset::network::Entry;
use tombolo_daemon::connection_limit::ConnectionLimit;
use tombolo_daemon::seam::net::Stream;
use tombolo_observability::report::Report;
use tombolo_tunnel::{FlowPath, IncomingFlow, Payload, Refusal, when_woken};

use self::endpoint_rules::{EndpointRules, FlowCaller, Parties};
use self::network_rules::Arrival;
pub use self::refusing_ports::RefusingPort;
use self::refusing_ports::RefusingPorts;
use self::remote_calls::{CountingUnit, ReadFlow};
pub use self::requests::IDLE_GRACE;
use self::requests::Requests;
use crate::callee::{Callee, PortId};
use crate::codec::Version;
use crate::flow::detect::{self, Expectation, PATIENCE, Protocol as Spoken, SILENCE};
use crate::flow::{self, Client, Permit};
use crate::listen::Listeners;
use crate::receivers::RemoteCall;
use crate::telemetry::{Direction, End, ErrorKind, FlowError, FlowRecord, JudgedCall};
use crate::upstream::backends::{self, Side};
use crate::upstream::endpoints::affinity_key;
use crate::upstream::refusal::{RefusalProbe, Subject};
use crate::upstream::{Attempt, BackendConnection, NoRoute, Route, Settings, Upstream, View};

/// How often a flow to a named endpoint checks that the endpoint is still exported.
const OFFER_CHECK_EVERY: Duration = Duration::from_secs(5);

/// The data path of a gateway.
#[derive(Debug)]
pub struct Gateway {
    /// The process and its backends.
    pub upstream: Arc<Upstream>,
    /// Flows of clients in this cluster.
    clients: ConnectionLimit<IpAddr>,
    /// Flows from tunnels.
    peers: ConnectionLimit<IpAddr>,
    rules: Arc<EndpointRules>,
    refusing: Mutex<RefusingPorts>,
    /// Each flow of a client shares this lock until it has a backend.
    connecting: Arc<tokio::sync::RwLock<()>>,
}

/// What a new flow asks for.
#[derive(Debug)]
struct Opening {
    target: Target,
    destination: Destination,
    arrival: Arrival,
    /// Whether its peer may open it.
    admission: Result<(), FlowError>,
}

/// A flow whose way is known.
#[derive(Debug)]
enum Opened {
    /// Its bytes pass unread. It has a backend already if its client was silent at first.
    Bytes(Client, Box<Route>, Option<Box<BackendConnection>>),
    Requests(Stream, Version),
    /// It comes from another cluster, and its requests count against a limit.
    ReadFlow(Box<ReadFlow>),
}

/// Where a flow goes.
#[derive(Debug, Clone)]
enum Destination {
    /// An import. With `own_last`, the platform has sent the flow here because it is meant for another
    /// cluster, unless the import has a detour.
    Import { own_last: bool },
    /// An export of this cluster.
    Export,
    /// The gateway of this other cluster.
    Relay(ClusterId),
}

impl Gateway {
    /// Flows of clients and flows from tunnels each have the limit `flows_max`, and `per_source` for one
    /// address.
    #[must_use]
    pub fn new(settings: Settings, flows_max: usize, per_source: usize) -> Arc<Self> {
        Arc::new(Self {
            upstream: Upstream::new(settings, None),
            clients: ConnectionLimit::new(flows_max, per_source),
            peers: ConnectionLimit::new(flows_max, per_source),
            rules: Arc::default(),
            refusing: Mutex::default(),
            connecting: Arc::default(),
        })
    }

    /// Keeps everything up to date for as long as the process runs.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.upstream.run().await;
        })
    }

    /// Resolves when the flows that clients have begun by now are connected, or have failed.
    pub async fn until_connected(&self) {
        drop(self.connecting.write().await);
    }

    /// The listeners for imports. With `own_last`, endpoints of this cluster come last.
    #[must_use]
    pub fn listeners(self: &Arc<Self>, own_last: bool) -> Listeners {
        let gateway = Arc::clone(self);
        let serve = move |client: Client, address, port, target| {
            let destination = Destination::Import { own_last };
            let protocol = client.protocol();
            let arrival = Arrival::at_listener(address, Entry { protocol, port });

            (Arc::clone(&gateway).serve(
                client,
                address,
                Box::new(Opening {
                    target,
                    destination,
                    arrival,
                    admission: Ok(()),
                }),
            ))
            .boxed()
        };

        Listeners::new(Arc::clone(&self.upstream), Arc::new(serve))
    }

    /// Serves a flow from a tunnel. It goes on to the cluster `relay`, or else to an export. `admission` says
    /// whether its peer may open it.
    pub fn serve_peer(
        self: Arc<Self>,
        flow: IncomingFlow,
        relay: Option<ClusterId>,
        admission: Result<(), FlowError>,
    ) -> impl Future<Output = ()> {
        let header = flow.header();
        let target = Target {
            service: header.service.clone(),
            port: header.port,
            endpoint: (header.endpoint).map(|address| (self.upstream.process.cluster.clone(), address)),
            pod: header.hostname.clone().map(PodName::Host),
        };
        let address = header.client;
        let destination = relay.map_or(Destination::Export, Destination::Relay);
        let arrival = Arrival::in_tunnel(&flow, &self.upstream.process);

        self.serve(
            Client::Tunnel(Box::new(flow)),
            address,
            Box::new(Opening {
                target,
                destination,
                arrival,
                admission,
            }),
        )
        .map(drop)
    }

    /// The answer to `/traffic`.
    #[must_use]
    pub fn traffic(&self) -> Report {
        let mut report = self.upstream.telemetry.report();
        if let Some(snapshot) = self.upstream.process.snapshots.current() {
            let links = self.upstream.links.borrow().clone();
            report.links = links
                .iter()
                .map(|(cluster, link)| (cluster.clone(), link.into()))
                .collect();
            report.add_services(snapshot.imports.values());
            report.add_operation(
                &snapshot,
                self.upstream
                    .process
                    .changes
                    .drill()
                    .as_ref()
                    .map(|active| &active.drill),
            );
        }

        report
    }

    /// Serves one flow until it ends. A drain resets it at its deadline.
    async fn serve(
        self: Arc<Self>,
        client: Client,
        address: SocketAddr,
        opening: Box<Opening>,
    ) -> Option<Box<RefusalProbe>> {
        let upstream = &self.upstream;
        let (direction, limit) = match opening.destination {
            Destination::Import { .. } => (Direction::Outbound, &self.clients),
            Destination::Export => (Direction::Inbound, &self.peers),
            Destination::Relay(_) => (Direction::Relayed, &self.peers),
        };

        let id = PortId::of_target(Scope::Clusterset, &opening.target, client.protocol());
        let mut record = FlowRecord::begin(
            &upstream.telemetry,
            direction,
            Callee::Service(id.clone()),
            address,
        );
        if direction == Direction::Outbound {
            record.until_connected = self.connecting.try_read().ok().map(Box::new);
        }
        record.has_exchanges = direction == Direction::Outbound && self.is_http(&id);
        let mut caller = FlowCaller::of(&client, address);

        // Subscribed before the rules are asked, so that no change is missed.
        let changes = upstream.process.changes.subscribe();
        let permit = Permit::new(&upstream.process, limit, client.source(address));
        let retirement = match (&client, &opening.target.endpoint) {
            (Client::Tunnel(flow), Some(_)) if direction == Direction::Inbound => Some(Box::pin(
                self.retire_when_outdated(flow.path(), flow.header().payload, &id, opening.target.clone()),
            )),
            _ => None,
        };

        // The target, the flow's place within a cap, and its arrival. One box keeps the task small.
        let mut kept = Box::new((opening.target.clone(), None, opening.arrival.clone()));
        let has_kube_proxy = matches!(opening.destination, Destination::Import { own_last: true });
        let opened = Box::pin(async {
            match permit {
                Ok(permit) => {
                    kept.1 = match self.admit_connection(&client, &id, direction) {
                        Ok(call) => call,
                        Err(full) => return Err(client.refuse(full).await),
                    };
                    let opened = self.open(client, &mut caller, &id, opening, &mut record).await?;
                    // Without a box, the task would keep room for it as long as the flow lasts.
                    Ok(Box::new((permit, opened)))
                }
                Err(full) => Err(client.refuse(full.into()).await),
            }
        });
        let opened = match opened.await {
            Ok(opened) => opened,
            Err(error) => return self.end(record, Err(error), kept.0, &caller),
        };
        // The braces move the box, so that it is freed at the end of this statement.
        let (_permit, flow) = match *{ opened } {
            (permit, Opened::Bytes(client, route, connected)) => {
                (permit, Either::Left((client, route, connected)))
            }
            (permit, Opened::ReadFlow(flow)) => (permit, Either::Right(flow)),
            (_permit, Opened::Requests(stream, version)) => {
                let requests = Requests {
                    upstream: Arc::clone(upstream),
                    rules: Arc::clone(&self.rules),
                    connecting: Arc::clone(&self.connecting),
                    port: id.clone(),
                    client: address,
                    arrival: kept.2,
                    has_kube_proxy,
                };
                let end = Box::pin(requests.serve(stream, version, &mut record)).await;
                record.end(end);
                return None;
            }
        };

        let revoked = Box::new(|attempt| {
            if direction == Direction::Inbound {
                self.refusing.lock().on_success(&id);
            }

            let parties = Parties {
                caller: &caller,
                port: &id,
            };
            self.rules
                .until_revoked(&upstream.telemetry, parties, attempt, changes.clone())
        });

        let end = tokio::select! {
            // The call moves `flow`, so that the task keeps no room for it.
            end = match std::convert::identity(flow) {
                Either::Left((client, route, connected)) => {
                    flow::forward(upstream, client, limit, route, connected, &mut record, revoked).left_future()
                }
                Either::Right(flow) => {
                    let revoked = revoked(flow.connected.attempt.clone());
                    Box::pin(flow.serve(upstream, &id, address, &mut record, revoked)).right_future()
                }
            } => end,
            () = when_woken(upstream.process.shutdown.deadline_passed()) => Ok(End::ResetAtDrain),
            Some(()) = OptionFuture::from(retirement.map(when_woken)) => Ok(End::Completed),
        };

        if let (Direction::Inbound, Err(error)) = (direction, &end)
            && error.kind == ErrorKind::NotConnected
        {
            self.refusing
                .lock()
                .on_failure(&id, &error.detail, upstream.process.now());
        }
        self.end(record, end, kept.0, &caller)
    }

    /// Detects whether the gateway balances the requests of `client`. If not, finds the route of its bytes.
    async fn open(
        &self,
        mut client: Client,
        caller: &mut FlowCaller,
        id: &PortId,
        opening: Box<Opening>,
        record: &mut FlowRecord<'_>,
    ) -> Result<Opened, FlowError> {
        let is_balanced = record.info.direction == Direction::Outbound && opening.target.endpoint.is_none();
        let silence = is_balanced.then(|| self.wait_for_requests(id)).flatten();

        let mut is_silent = false;
        client = match (client, silence) {
            (Client::Connection(stream), Some(_)) => {
                match detect::protocol(&self.upstream.process, stream, valid_requests(), silence).await? {
                    (stream, Spoken::Http(version)) => return Ok(Opened::Requests(stream, version)),
                    (stream, spoken) => {
                        is_silent = spoken == Spoken::Silent;
                        Client::Connection(stream)
                    }
                }
            }
            (client, _) => client,
        };

        let hostname = opening.target.hostname().cloned();
        // A sidecar judges its calls itself, and does not know the NetworkPolicies.
        let is_denied_at_home =
            caller.source.is_some() && self.rules.denies_at_home(&self.upstream, &opening.arrival, id);
        let (attempts, judged) = match self.allowed_attempts(caller, id, opening).await {
            Ok(allowed) => allowed,
            Err(error) => return Err(client.refuse(error.or_denied_at_home(is_denied_at_home)).await),
        };
        let mut route = new_route(&client, caller, record.info.callee.clone(), attempts);
        route.hostname = hostname;
        route.is_denied_at_home = is_denied_at_home;
        if is_balanced {
            record.report_to(self.upstream.failover_of_flows(id));
        }

        let counted = self.counted(&client, id, record.info.direction);
        let opened = match client {
            Client::Tunnel(flow) if counted == CountingUnit::Requests => {
                remote_calls::open(&self.upstream, flow, route).await
            }
            Client::Connection(stream) if is_silent => self.open_silent(stream, route, record).await,
            client => Ok(Opened::Bytes(client, route, None)),
        };
        if !matches!(opened, Ok(Opened::Requests(..))) {
            record.judge(judged);
        }
        opened
    }

    /// What counts against the limit for the calls of other clusters.
    fn counted(&self, client: &Client, id: &PortId, direction: Direction) -> CountingUnit {
        match (client, direction, self.upstream.process.snapshots.current()) {
            (Client::Tunnel(flow), Direction::Inbound, Some(snapshot)) => {
                remote_calls::counted(&snapshot, id, flow.header().payload)
            }
            _ => CountingUnit::Nothing,
        }
    }

    /// Counts a flow as a call of another cluster, if a cap applies to its connections.
    fn admit_connection(
        &self,
        client: &Client,
        id: &PortId,
        direction: Direction,
    ) -> Result<Option<RemoteCall>, FlowError> {
        if self.counted(client, id, direction) != CountingUnit::Connections {
            return Ok(None);
        }

        (self.upstream.admit_remote_call(id))
            .map_err(|full| FlowError::new(ErrorKind::Refused(Refusal::Full), full))
    }

    /// Connects a client that has sent nothing. Its server may speak first, or a pool may use it later.
    async fn open_silent(
        &self,
        stream: Stream,
        route: Box<Route>,
        record: &mut FlowRecord<'_>,
    ) -> Result<Opened, FlowError> {
        let connected = self.upstream.connect_flow(&route).await?;
        record.until_connected = None;

        let (stream, backend, spoken) = tokio::select! {
            first = detect::first_speaker(stream, connected.backend, valid_requests()) => first?,
            () = self.upstream.process.shutdown.deadline_passed() => return Err(FlowError::abandoned()),
        };
        if let Spoken::Http(version) = spoken {
            return Ok(Opened::Requests(stream, version));
        }

        let connected = Box::new(BackendConnection { backend, ..connected });
        Ok(Opened::Bytes(Client::Connection(stream), route, Some(connected)))
    }

    /// How long a client of the port `id` may take to send its first bytes, before it gets a backend. None: the
    /// gateway reads no requests there.
    fn wait_for_requests(&self, id: &PortId) -> Option<Duration> {
        let snapshot = self.upstream.process.snapshots.current()?;
        let (import, port) = id.find(&snapshot)?;

        let wait = if app_protocol(port) == AppProtocol::Http {
            PATIENCE
        } else {
            SILENCE
        };
        balances_requests(&import.spec, port, import.clusters.len()).then_some(wait)
    }

    /// Ends the record of a flow to `target`. Returns a probe if a client of this cluster has found no backend.
    fn end(
        &self,
        record: FlowRecord<'_>,
        end: Result<End, FlowError>,
        target: Target,
        caller: &FlowCaller,
    ) -> Option<Box<RefusalProbe>> {
        let is_unserved =
            record.info.direction == Direction::Outbound && end.as_ref().is_err_and(|error| error.is_refusal);
        record.end(end);

        is_unserved.then(|| {
            let subject = Subject::Service(Scope::Clusterset, target);
            RefusalProbe::new(&self.upstream, subject, caller.address)
                .for_client(caller.pod.clone(), caller.original.clone())
        })
    }

    /// Tells the opener of a flow when a new one to `target` would be refused, go to another port, or count otherwise against
    /// a limit. Its snapshot may be older, and a sidecar keeps its flows for further requests.
    ///
    /// It returns only for UDP. Such a flow must end, or it would reach the next pod at that address.
    async fn retire_when_outdated(&self, path: FlowPath, payload: Payload, id: &PortId, target: Target) {
        let attempt = || {
            let snapshot = self.upstream.process.snapshots.current()?;
            let attempt = backends::of_pod(&snapshot, Side::Export, id, &target)?;
            let is_read = attempt.security() == Security::Plain
                && remote_calls::counted(&snapshot, id, payload) == CountingUnit::Requests;
            Some((attempt, is_read))
        };
        let first = attempt();

        if id.protocol == Protocol::Udp {
            let mut snapshots = self.upstream.process.snapshots.receiver();
            while attempt() == first && snapshots.changed().await.is_ok() {}
            return;
        }

        loop {
            tokio::time::sleep(OFFER_CHECK_EVERY).await;
            if first.is_none() || attempt() != first {
                path.retire();
                return std::future::pending().await;
            }
        }
    }

    /// The exported ports at which the last connections of other clusters have all failed.
    #[must_use]
    pub fn refusing_ports(&self) -> Vec<RefusingPort> {
        self.refusing.lock().current(self.upstream.process.now())
    }

    fn is_http(&self, id: &PortId) -> bool {
        let snapshot = self.upstream.process.snapshots.current();
        let found = snapshot.as_ref().and_then(|snapshot| id.find(snapshot));

        id.protocol == Protocol::Tcp && found.is_some_and(|(_, port)| app_protocol(port) == AppProtocol::Http)
    }

    /// The attempts that the rules allow.
    async fn allowed_attempts(
        &self,
        caller: &mut FlowCaller,
        id: &PortId,
        opening: Box<Opening>,
    ) -> Result<(Vec<Attempt>, Option<JudgedCall>), FlowError> {
        opening.admission?;
        let (mut attempts, judged) = self.route(caller, id, &opening.target, &opening.destination)?;

        self.rules
            .admit(&self.upstream, &opening.arrival, caller, id, &mut attempts)
            .await?;
        let judged = self.rules.judged(&self.upstream, &opening.arrival, id, judged);
        Ok((attempts, judged))
    }

    fn route(
        &self,
        caller: &FlowCaller,
        id: &PortId,
        target: &Target,
        destination: &Destination,
    ) -> Result<(Vec<Attempt>, Option<JudgedCall>), FlowError> {
        let side = match destination {
            Destination::Import { .. } => Side::Import,
            Destination::Export => Side::Export,
            Destination::Relay(cluster) => {
                let cluster = cluster.clone();
                let endpoint = target.endpoint.as_ref().map(|(_, address)| *address);
                return Ok((vec![Attempt::Cluster { cluster, endpoint }], None));
            }
        };

        let process = &self.upstream.process;
        let snapshot = &process.snapshots.current().ok_or(NoRoute::NoSnapshot)?;
        let view = View {
            snapshot,
            side,
            policies: None,
        };

        let identity = || {
            caller
                .source
                .as_ref()
                .map_or_else(|| process.identity.id().to_string(), ToString::to_string)
        };
        let (mut attempts, judged) =
            self.upstream
                .attempts(view, id, target, affinity_key(caller.address.ip(), identity))?;

        let has_kube_proxy = matches!(destination, Destination::Import { own_last: true });
        if has_kube_proxy && !has_detour(snapshot, id) {
            attempts.sort_by_key(|attempt| attempt.cluster().is_none());
        }

        Ok((attempts, judged))
    }
}

/// Whatever a sidecar would refuse passes as bytes, so that the server decides about it.
fn valid_requests() -> Expectation {
    Expectation {
        needs_valid_head: true,
        ..Expectation::default()
    }
}

/// The route of a flow, with what the gateway passes on about its caller.
fn new_route(client: &Client, caller: &FlowCaller, callee: Callee, attempts: Vec<Attempt>) -> Box<Route> {
    Box::new(Route {
        source: caller.source.clone(),
        pod: caller.pod.clone(),
        caller: caller.original.clone(),
        version: matches!(client, Client::Tunnel(flow) if flow.header().is_http1).then_some(Version::Http1),
        payload: match client {
            Client::Tunnel(flow) => flow.header().payload,
            Client::Connection(_) | Client::Datagrams(_) => Payload::Bytes,
        },
        client_hello: client.client_hello(),
        places: match client {
            Client::Tunnel(flow) => flow.header().places.clone(),
            Client::Connection(_) | Client::Datagrams(_) => None,
        },
        opener: match client {
            Client::Tunnel(flow) => Some(flow.path()),
            Client::Connection(_) | Client::Datagrams(_) => None,
        },
        ..Route::new(callee, caller.address, attempts)
    })
}

fn has_detour(snapshot: &Snapshot, id: &PortId) -> bool {
    let import = snapshot.imports.get(&id.service);
    import.is_some_and(|import| import.has_detour)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flow_takes_little_memory() {
        fn size_of_task<A, B, C, D, F: Future>(_: fn(A, B, C, D) -> F) -> usize {
            size_of::<F>()
        }
        let size = size_of_task(Gateway::serve);
        assert!(size <= 1900, "{size} bytes");
    }
}
