//! The calls to the application behind a sidecar.
//!
//! ```text
//! limit ─▶ detect ─▶ mTLS ─▶ detect ─┬─▶ HTTP: for each request, admission ─▶ exchange
//!                                    └─▶ other: admission ─▶ connect ─▶ copy
//! ```
//! A caller that can try another endpoint learns after the handshake whether the application accepts its
//! connection.

mod admission;
mod caller;
mod grant;
mod https_probe;
mod multiplexed;
mod policy;
mod probe;
mod requests;
mod tolerance;
mod unread;

use std::net::{IpAddr, SocketAddr};
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::Duration;

use tombolo_clusterset::ClusterId;
use tombolo_clusterset::balance::limited::Unit;
use tombolo_daemon::connection_limit::{ConnectionLimit, source_of};
use tombolo_daemon::seam::net::Stream;
use tombolo_tunnel::when_woken;

use self::admission::Admitter;
use self::caller::Caller;
use self::policy::{InboundPolicy, PolicyCache};
pub use self::probe::Probe;
use self::requests::Requests;
pub use self::tolerance::Tolerance;
use crate::admission::rate::Limiter;
use crate::callee::{Callee, PortId};
use crate::changes::Subscription;
use crate::flow::detect::{self, Expectation, PATIENCE, Protocol, SILENCE};
use crate::flow::{self, Permit};
use crate::http::{self, Handler};
use crate::outbound::Outbound;
use crate::receivers::{Full, RemoteCall};
use crate::telemetry::{Direction, End, ErrorKind, FlowError, FlowRecord, Record};
use crate::transport::opening::Content;
use crate::transport::reply::Incoming;
use crate::upstream::port::Port;
use crate::upstream::{Attempt, BackendConnection, DialSource, Route, Upstream};

/// Concurrent inbound connections of one application. Further connections are reset.
const INBOUND_MAX: usize = 8_192;

/// Inbound connections that are not authenticated yet.
const UNIDENTIFIED_MAX: usize = INBOUND_MAX / 2;

/// Unauthenticated connections from one host, so that one host cannot block others. A gateway with many
/// clients is one host.
pub const UNIDENTIFIED_PER_SOURCE: usize = UNIDENTIFIED_MAX / 16;

/// How long to wait for a caller that must begin a handshake or a request.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// One port of the application.
#[derive(Debug, Clone)]
pub struct Application {
    /// Where callers connect. EndpointSlices contain this address.
    pub listen: SocketAddr,
    /// Where the application listens.
    pub address: SocketAddr,
    /// Whether callers need mTLS even if no policy says so.
    pub is_strict: bool,
    /// The address from which the application gets its connections.
    pub source: DialSource,
    /// The kubelet's probes. They get their status under every policy.
    pub probes: Vec<Probe>,
}

/// The incoming side of a sidecar, for one port.
#[derive(Debug)]
pub struct Inbound {
    application: Application,
    /// Authorizers are called like any other service.
    outbound: Arc<Outbound>,
    connections: ConnectionLimit<IpAddr>,
    unidentified: ConnectionLimit<IpAddr>,
    /// The application as a port without policies: its callers have applied them.
    port: Arc<Port>,
    policy: PolicyCache,
    probe_allowance: Arc<Limiter>,
}

impl Inbound {
    /// The incoming side of the sidecar that has `outbound`.
    #[must_use]
    pub fn new(outbound: Arc<Outbound>, application: Application) -> Arc<Self> {
        let process = &outbound.upstream.process;
        let id = PortId::unknown(application.listen.port());

        Arc::new(Self {
            port: Arc::new(Port::without_policies(&id, process)),
            policy: PolicyCache::default(),
            probe_allowance: unread::probe_allowance(),
            connections: ConnectionLimit::new(INBOUND_MAX, INBOUND_MAX),
            unidentified: ConnectionLimit::new(UNIDENTIFIED_MAX, UNIDENTIFIED_PER_SOURCE),
            application,
            outbound,
        })
    }

    /// Serves one connection until it ends. A drain resets it at its deadline.
    pub async fn serve(self: Arc<Self>, stream: Stream, client: SocketAddr) {
        let callee = Callee::Application(self.application.address);
        let mut record = FlowRecord::begin(&self.upstream().telemetry, Direction::Inbound, callee, client);
        let end = tokio::select! {
            end = self.serve_connection(stream, &mut record) => end,
            () = when_woken(self.upstream().process.shutdown.deadline_passed()) => Ok(End::ResetAtDrain),
        };
        record.end(end);
    }

    /// Authenticates the caller, detects its protocol, and serves it. Short steps are boxed, so that their
    /// memory is free while the flow lasts.
    async fn serve_connection<'s>(
        self: &'s Arc<Self>,
        mut stream: Stream,
        record: &mut FlowRecord<'s>,
    ) -> Result<End, FlowError> {
        let process = &self.upstream().process;
        let client = record.info.client;
        let _permit = Permit::new(process, &self.connections, client.ip())?;
        let mut caller = Caller::default();
        let mut early = None;
        let mut protocol;
        (stream, protocol) = Box::pin(self.detect(stream, client)).await?;

        loop {
            if protocol == Protocol::Mtls {
                let incoming;
                (incoming, caller) = Box::pin(self.handshake(stream, client)).await?;
                record.info.authenticated = true;
                (stream, early) = Box::pin(self.reply(incoming, &caller, client)).await?;
                if let Some(announced) = caller.announced.take() {
                    (stream, caller) = Box::pin(caller.accept_nested(process, stream, announced)).await?;
                }
                if caller.content == Content::Streams {
                    drop(early);
                    return Ok(Box::pin(multiplexed::serve(self, stream, &caller, client)).await);
                }

                let expectation = self.expectation(&caller);
                let silence = if expectation.expects_http {
                    PATIENCE
                } else {
                    SILENCE
                };
                (stream, protocol) =
                    Box::pin(detect::protocol(process, stream, expectation, Some(silence))).await?;
            }

            if let Protocol::Http(version) = protocol {
                record.carries_requests();
                let ungranted = Box::pin(self.until_grant_ends(caller.peer_cluster()));
                let requests = Requests::new(self, caller, client, version);
                if let Some(connected) = early {
                    requests
                        .session()
                        .downstream
                        .offer(connected.backend, process.now());
                }

                return Ok(tokio::select! {
                    biased;
                    end = Box::pin(http::serve(requests, stream)) => end,
                    end = when_woken(ungranted) => end,
                });
            }

            match Box::pin(self.forward_bytes(stream, protocol, &caller, early.take(), record)).await? {
                Break(end) => return Ok(end),
                Continue(detected) => (stream, protocol) = detected,
            }
        }
    }

    /// What a new connection speaks. If mTLS is required, only HTTP requests and probes get an answer. All
    /// others are refused by the handshake.
    async fn detect(&self, stream: Stream, client: SocketAddr) -> Result<(Stream, Protocol), FlowError> {
        let process = &self.upstream().process;
        let expectation = self.expectation(&Caller::default());
        if !self
            .policy()
            .map_or(self.application.is_strict, |policy| policy.is_strict)
        {
            let silence = if self.application.probes.iter().any(Probe::is_grpc) {
                probe::PATIENCE
            } else if self.policy().is_some_and(|policy| policy.has_rate_limits()) {
                // A TCP probe must close before a server's greeting lets it count.
                PATIENCE
            } else {
                SILENCE
            };
            return detect::protocol(process, stream, expectation, Some(silence)).await;
        }
        let _unidentified = self.unidentified.admit(source_of(client.ip()))?;

        match detect::protocol(process, stream, expectation, Some(HELLO_TIMEOUT)).await? {
            http @ (_, Protocol::Http(_)) => Ok(http),
            other @ (_, Protocol::Other) if self.has_https_probe() => Ok(other),
            (stream, _) => Ok((stream, Protocol::Mtls)),
        }
    }

    /// A failed handshake counts as a refused call.
    async fn handshake(&self, stream: Stream, client: SocketAddr) -> Result<(Incoming, Caller), FlowError> {
        let _unidentified = self.unidentified.admit(source_of(client.ip()))?;
        let identified = Caller::of_handshake(&self.upstream().process, stream, self.policy()).await;

        identified.inspect_err(|error| {
            if error.kind == ErrorKind::Unauthenticated {
                let nobody = Caller::default();
                let policy = self.policy();
                self.admitter(&nobody, client, policy.as_deref())
                    .call
                    .count_connection("", true);
            }
        })
    }

    /// Answers the opening. For a caller that wants a confirmation, it first connects to the application. If
    /// the rules need more than the caller's name, that must wait, and the connection counts as accepted.
    async fn reply(
        &self,
        incoming: Incoming,
        caller: &Caller,
        client: SocketAddr,
    ) -> Result<(Stream, Option<Box<BackendConnection>>), FlowError> {
        let policy = self.policy();
        let connects_early = caller.content == Content::ConfirmedConnection
            && (self.admitter(caller, client, policy.as_deref())).allows_any_connection();
        let connected = if connects_early {
            self.connect(client).await.map(Box::new).map(Some)
        } else {
            Ok(None)
        };

        let stream = incoming.reply(connected.is_ok()).await;
        Ok((stream.map_err(|_| FlowError::abandoned())?, connected?))
    }

    async fn connect(&self, client: SocketAddr) -> Result<BackendConnection, FlowError> {
        let callee = Callee::Application(self.application.address);
        self.upstream()
            .connect(&Route::new(callee, client, vec![self.attempt(client)]))
            .await
    }

    /// Connects a flow unless it has an `early` connection, and copies its bytes. It continues if a client
    /// that was silent at first speaks a protocol that this process handles.
    async fn forward_bytes<'s>(
        &'s self,
        mut stream: Stream,
        protocol: Protocol,
        caller: &Caller,
        early: Option<Box<BackendConnection>>,
        record: &mut FlowRecord<'s>,
    ) -> Result<ControlFlow<End, (Stream, Protocol)>, FlowError> {
        let process = &self.upstream().process;
        let client = record.info.client;

        // Subscribed before the rules are asked, so that no change is missed.
        let changes = process.changes.subscribe();
        let policy = self.policy();
        let admitter = self.admitter(caller, client, policy.as_deref());

        // The kubelet checks ports by connecting. That is no call.
        let is_call = protocol != Protocol::Nothing;

        let rule = match Box::pin(admitter.admit_connection(is_call)).await {
            Ok(rule) => rule,
            // The client's identity or its requests may still be allowed, so a silent client gets time for
            // them.
            Err(rejection) => match Box::pin(self.detect_again(stream, caller, HELLO_TIMEOUT)).await? {
                detected @ (_, Protocol::Http(_) | Protocol::Mtls) => return Ok(Continue(detected)),
                (_, Protocol::Nothing) => return Err(FlowError::abandoned()),
                (stream, protocol) => {
                    let may_be_probe =
                        protocol == Protocol::Other && !caller.is_authenticated() && self.has_https_probe();
                    if may_be_probe
                        && let Some(end) = Box::pin(https_probe::serve(self, stream, client)).await
                    {
                        return Ok(Break(end));
                    }

                    admitter.call.report(&rejection, true);
                    admitter.call.count_connection(&rejection.rule, true);
                    return Err(rejection.into());
                }
            },
        };

        if protocol == Protocol::Other {
            stream = match Box::pin(self.limit_unread(stream, caller, client)).await? {
                Continue(stream) => stream,
                Break(end) => return Ok(Break(end)),
            };
        }

        let connected = match early {
            Some(connected) => Ok(*connected),
            None => Box::pin(self.connect(client)).await,
        };
        let mut connected = match connected {
            Ok(connected) => connected,
            // A late request gets an answer that lets the caller's sidecar try another endpoint.
            Err(error) if protocol == Protocol::Silent && caller.is_authenticated() => {
                match Box::pin(self.detect_again(stream, caller, PATIENCE)).await? {
                    detected @ (_, Protocol::Http(_)) => return Ok(Continue(detected)),
                    _ => return Err(error),
                }
            }
            Err(error) => return Err(error),
        };

        if protocol == Protocol::Silent {
            let speaks = detect::first_speaker(stream, connected.backend, self.expectation(caller));
            let detected;
            (stream, connected.backend, detected) = Box::pin(speaks).await?;
            if detected != Protocol::Other {
                return Ok(Continue((stream, detected)));
            }

            stream = match Box::pin(self.limit_unread(stream, caller, client)).await? {
                Continue(stream) => stream,
                Break(end) => return Ok(Break(end)),
            };
        }

        let _remote_call = self.admit_remote_call(caller, policy.as_deref(), Unit::Connection)?;
        let endpoint = connected.attempt.labels(&process.cluster);
        if is_call {
            admitter.call.count_connection(&rule, false);
            let mut call = self.record(caller, client, policy.as_deref());
            call.served_by(&endpoint);
            call.admission.get_or_insert_default().rule = rule;
            record.is_call(call);
        }

        record.connected(endpoint, connected.attempts);
        drop(admitter);
        drop(policy);

        Ok(Break(tokio::select! {
            end = flow::relay(stream, connected.backend, record) => end,
            reason = when_woken(caller.until_revoked(&process.identity)) => End::Revoked(reason),
            end = when_woken(self.until_denied(caller, client, changes)) => end,
        }))
    }

    /// Counts a call against the cap of the application's export, if `caller` is in another cluster.
    fn admit_remote_call(
        &self,
        caller: &Caller,
        policy: Option<&InboundPolicy>,
        unit: Unit,
    ) -> Result<Option<RemoteCall>, Full> {
        let upstream = self.upstream();
        let is_remote = caller
            .cluster
            .as_ref()
            .is_some_and(|one| *one != upstream.process.cluster);

        match policy.and_then(|policy| policy.capped.as_ref()) {
            Some(port) if is_remote && (unit == Unit::Request || port.is_http) => {
                upstream.admit_remote_call(&port.id, unit)
            }
            _ => Ok(None),
        }
    }

    /// Gives a caller that was silent more time for its first bytes.
    async fn detect_again(
        &self,
        stream: Stream,
        caller: &Caller,
        silence: Duration,
    ) -> Result<(Stream, Protocol), FlowError> {
        let process = &self.upstream().process;
        detect::protocol(process, stream, self.expectation(caller), Some(silence)).await
    }

    /// Resolves when changed policies or grants deny an open connection without HTTP. Requests are checked
    /// one by one anyway.
    async fn until_denied(&self, caller: &Caller, client: SocketAddr, mut changes: Subscription) -> End {
        loop {
            changes.next().await;
            let policy = self.policy();
            let admitter = self.admitter(caller, client, policy.as_deref());
            if let Err(rejection) = admitter.recheck_connection() {
                admitter.call.report(&rejection, true);
                return End::ResetByLocal(rejection.to_string());
            }
        }
    }

    /// Resolves when `cluster` loses its grant, so that streams and upgraded connections end too. Gateways do
    /// this for their flows.
    async fn until_grant_ends(&self, cluster: Option<ClusterId>) -> End {
        let process = &self.upstream().process;
        let Some(cluster) = cluster.filter(|cluster| *cluster != process.cluster) else {
            return std::future::pending().await;
        };

        let mut changes = process.changes.subscribe();
        while !self
            .policy()
            .is_some_and(|policy| policy.grant.excludes(&cluster))
        {
            changes.next().await;
        }

        End::ResetByLocal(format!("the service is no longer granted to {cluster}"))
    }

    fn has_https_probe(&self) -> bool {
        self.application.probes.iter().any(Probe::is_https)
    }

    fn expectation(&self, caller: &Caller) -> Expectation {
        let policy = self.policy();
        Expectation {
            mtls: !caller.is_authenticated(),
            any_tls: policy.as_ref().is_some_and(|policy| policy.ends_all_tls),
            expects_http: policy.is_some_and(|policy| policy.expects_http),
            needs_valid_head: false,
            is_patient: false,
        }
    }

    fn admitter<'a>(
        &'a self,
        caller: &'a Caller,
        client: SocketAddr,
        policy: Option<&'a InboundPolicy>,
    ) -> Admitter<'a> {
        Admitter::new(&self.outbound, &self.application, caller, client, policy)
    }

    fn record(&self, caller: &Caller, client: SocketAddr, policy: Option<&InboundPolicy>) -> Record<'_> {
        let labels = caller.labels(policy.and_then(|policy| policy.service.as_ref()));
        let port = self.application.listen.port();
        let mut record = Record::begin(&self.upstream().telemetry, labels, client, port);
        record.by_address = caller.peer.by_address().cloned();
        record
    }

    fn attempt(&self, client: SocketAddr) -> Attempt {
        Attempt::Application {
            address: self.application.address,
            caller: self
                .application
                .source
                .address(client.ip(), self.application.address),
        }
    }

    /// What the policies say now. None: they are not known yet.
    fn policy(&self) -> Option<Arc<InboundPolicy>> {
        self.policy.current(&self.upstream().process, &self.application)
    }

    fn upstream(&self) -> &Arc<Upstream> {
        &self.outbound.upstream
    }
}
