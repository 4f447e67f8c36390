//! Calls from outside the clusterset. The edge forwards them as a sidecar forwards the calls of its workload.
//!
//! ```text
//! limit ─▶ PROXY ─▶ TLS ─┬─▶ HTTP: for each request, steps ─▶ exchange
//!                        └─▶ other: admission ─▶ backend ─▶ connect ─▶ copy
//! ```

mod admission;
mod backends;
pub(crate) mod client_verifier;
mod egress;
mod forwarding;
mod health;
mod own_policies;
mod policy;
pub mod proxy_header;
mod requests;
mod stall;
mod steps;
mod tls;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::FutureExt;
use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::model::endpoint::Protocol as Transport;
use tombolo_clusterset::model::places::Target;
use tombolo_clusterset::model::snapshot::Scope;
use tombolo_daemon::connection_limit::{ConnectionLimit, source_of};
use tombolo_daemon::seam::net::Stream;
use tombolo_edge_rules::{Gateway, Listener, Protocol, Settings, is_trusted, requested_host};
use tombolo_traffic::model::{Backend, BackendKind};
use tombolo_traffic::telemetry::Telemetry;
use tombolo_traffic_api::Object;
use tombolo_tunnel::when_woken;

use self::admission::Admitter;
use self::backends::BackendClients;
use self::own_policies::OwnPolicies;
use self::policy::{Limiters, Policies};
use self::requests::Requests;
use self::tls::Certificates;
use crate::callee::{Callee, PortId};
use crate::codec::gzip::Compressor;
use crate::codec::h2::windows::WindowBudget;
use crate::flow::detect::known;
use crate::flow::{self, Client, Limit, Permit};
use crate::http::{self, Public};
use crate::listen::Listeners;
use crate::outbound::Outbound;
use crate::outbound::routing::{availability, edge_port};
use crate::policies::PolicySet;
use crate::telemetry::{Direction, End, ErrorKind, FlowError, FlowRecord, JudgedCall, PublicCalls};
use crate::upstream::backends::Side;
use crate::upstream::{NoRoute, Route, View};

/// Concurrent flows of all clients, each with two descriptors. Further connections are reset.
const FLOWS_MAX: usize = 16_384;

/// The same for one client that is not a trusted proxy. An office behind one address needs fewer.
const FLOWS_OF_CLIENT_MAX: usize = 1_024;

/// How long a proxy may take to begin its PROXY header at a listener for TCP. Without the header, the server
/// may have to speak first.
const HEADER_PATIENCE: Duration = Duration::from_secs(1);

/// The edge of a cluster.
#[derive(Debug)]
pub struct Edge {
    outbound: Arc<Outbound>,
    gateways: ArcSwap<BTreeMap<ServiceKey, Arc<GatewayState>>>,
    settings: Settings,
    public: Public,
    limiters: Limiters,
    of_clients: Limit,
    of_proxies: Limit,
}

/// A Gateway with what the edge has prepared for it.
#[derive(Debug)]
struct GatewayState {
    /// Whether a route names a policy without which it must not serve.
    requires_policies: bool,
    gateway: Gateway,
    certificates: Certificates,
    backends: BackendClients,
    /// None: the policies of the snapshot count.
    own_policies: Option<Arc<OwnPolicies>>,
    policies: Policies,
    calls: Arc<PublicCalls>,
}

impl GatewayState {
    /// The policies that apply, given those of the `process`.
    fn policies_among(&self, process: Arc<PolicySet>) -> Arc<PolicySet> {
        match &self.own_policies {
            Some(own) => own.with_keys_of(process),
            None => process,
        }
    }
}

/// Both ends of a connection.
#[derive(Debug, Clone)]
struct Connection {
    client: SocketAddr,
    /// The address that the client has called.
    local: SocketAddr,
    /// The Gateway, and the port in it.
    gateway: PortId,
    /// The name in the TLS handshake. It is empty if the client has named none, and None without TLS.
    server_name: Option<String>,
    /// Whether the handshake has required a certificate of the client.
    has_certificate: bool,
}

impl Edge {
    /// An edge without Gateways. It reaches backends through `outbound`.
    #[must_use]
    pub fn new(outbound: Arc<Outbound>, settings: Settings) -> Arc<Self> {
        Arc::new(Self {
            outbound,
            gateways: ArcSwap::default(),
            public: Public {
                stall_max: settings.send_timeout(),
                compressor: settings.gzip.then(Compressor::new),
                windows: WindowBudget::default(),
                is_proxy: false,
            },
            settings,
            limiters: Limiters::default(),
            of_clients: ConnectionLimit::new(FLOWS_MAX, FLOWS_OF_CLIENT_MAX),
            of_proxies: ConnectionLimit::new(FLOWS_MAX, FLOWS_MAX),
        })
    }

    /// Replaces all Gateways. Connections stay open, and their next request follows the new routes. It may
    /// read files.
    ///
    /// `policies` decide about access from the same request on. Without them, those of the snapshot do.
    pub fn set(&self, gateways: &[Gateway], policies: Option<Vec<Object>>) {
        let process = &self.outbound.upstream.process;
        let own_policies = policies.map(|objects| Arc::new(OwnPolicies::new(objects, process.policies())));

        let old = self.gateways.load();
        let served = gateways.iter().map(|gateway| {
            let before = old.get(&gateway.name);
            let served = GatewayState {
                certificates: Certificates::load(&gateway.listeners, before.map(|old| &old.certificates)),
                backends: BackendClients::load(gateway, before.map(|old| &old.backends)),
                requires_policies: gateway.rules_with_required_policies().next().is_some(),
                gateway: gateway.clone(),
                own_policies: own_policies.clone(),
                policies: Policies::default(),
                calls: self.outbound.upstream.telemetry.public_calls(&gateway.name),
            };

            (gateway.name.clone(), Arc::new(served))
        });
        self.gateways.store(Arc::new(served.collect()));
    }

    /// The backends of `gateway` that do not exist now, each as a sentence.
    #[must_use]
    pub fn missing_backends(&self, gateway: &Gateway) -> BTreeSet<String> {
        let Some(snapshot) = self.outbound.upstream.process.snapshots.current() else {
            return BTreeSet::new();
        };

        let is_service =
            |backend: &Backend| backend.kind != BackendKind::Unknown && backend.service.name.host().is_none();
        let backends = gateway.backends().filter(|(_, backend)| is_service(backend));
        let missing = backends.filter_map(|(listener, backend)| {
            let PortId {
                scope, service, port, ..
            } = edge_port(&snapshot, backend, gateway.is_of_istio(), listener.port);
            let found = snapshot.service(scope, &service);
            let transport = listener.protocol.transport();
            let kind = match scope {
                Scope::Cluster => "Service",
                Scope::Clusterset => "ServiceImport",
            };

            match found.map(|found| found.port(transport, port)) {
                Some(Some(_)) => None,
                Some(None) => Some(format!(
                    "a route names the {transport} port {port}, which the {kind} {service} does not have"
                )),
                None => Some(format!(
                    "a route names the {kind} {service}, which this cluster does not have"
                )),
            }
        });

        // The calls to such a port go out in plain text.
        let misnamed = gateway.backends().flat_map(|(listener, backend)| {
            let PortId { scope, service, .. } =
                edge_port(&snapshot, backend, gateway.is_of_istio(), listener.port);
            let ports = snapshot.service(scope, &service).map(|found| &found.spec.ports);

            let names = gateway.ports_with_tls(&backend.service);
            names
                .filter(move |name| ports.is_some_and(|ports| ports.iter().all(|port| port.name != *name)))
                .map(move |name| {
                    format!("a BackendTLSPolicy names the port {name:?}, which {service} does not have")
                })
        });

        missing.chain(misnamed).collect()
    }

    /// The routes of `gateway` that wait for a policy, each as a sentence.
    #[must_use]
    pub fn missing_policies(&self, gateway: &Gateway) -> BTreeSet<String> {
        let process = &self.outbound.upstream.process;
        let Some(compiled) = self
            .find_gateway(&gateway.name)
            .zip(process.policies())
            .map(|(served, all)| served.policies_among(all))
        else {
            return BTreeSet::new();
        };

        let rules = gateway.rules_with_required_policies();
        rules
            .filter_map(|rule| gateway.missing_policy(rule, &compiled.policies))
            .collect()
    }

    /// The sockets of the edge. The target of each one is a Gateway and a port in it.
    #[must_use]
    pub fn listeners(self: &Arc<Self>) -> Listeners {
        let edge = Arc::clone(self);
        let serve = move |client, address, _, target| {
            Arc::clone(&edge)
                .serve(client, address, target)
                .map(|()| None)
                .boxed()
        };
        Listeners::new(Arc::clone(&self.outbound.upstream), Arc::new(serve))
    }

    fn find_gateway(&self, gateway: &ServiceKey) -> Option<Arc<GatewayState>> {
        self.gateways.load().get(gateway).cloned()
    }

    /// What is logged and traced for a Gateway. None before the first snapshot.
    fn telemetry(&self, served: &GatewayState) -> Option<Arc<Telemetry>> {
        let compiled = self.outbound.upstream.process.policies()?;
        Some(served.policies.telemetry(&served.gateway, &compiled))
    }

    async fn serve(self: Arc<Self>, client: Client, address: SocketAddr, target: Target) {
        let upstream = &self.outbound.upstream;
        let local = match &client {
            Client::Connection(stream) => stream.local_addr().ok(),
            Client::Datagrams(_) | Client::Tunnel(_) => None,
        };
        let connection = Connection {
            client: address,
            local: local.unwrap_or_else(|| SocketAddr::new(IpAddr::from([0; 4]), target.port)),
            gateway: PortId::of_target(Scope::Cluster, &target, client.protocol()),
            server_name: None,
            has_certificate: false,
        };

        let steps = async {
            let limit = if self.is_proxy(address) {
                &self.of_proxies
            } else {
                &self.of_clients
            };
            let _permit = Permit::new(&upstream.process, limit, source_of(address.ip()))?;
            self.serve_client(client, limit, connection).await
        };

        tokio::select! {
            ended = steps => if let Err(error) = ended {
                tracing::debug!(client = %address, reason = error.detail, "a connection to the edge ended early");
            },
            () = when_woken(upstream.process.shutdown.deadline_passed()) => {}
        }
    }

    async fn serve_client(
        self: &Arc<Self>,
        client: Client,
        limit: &Limit,
        mut connection: Connection,
    ) -> Result<(), FlowError> {
        let PortId { service, port, .. } = connection.gateway.clone();
        let no_listener = || FlowError::new(ErrorKind::NoRoute, "no listener serves this port and host");
        let served = self.find_gateway(&service).ok_or_else(no_listener)?;
        let mut listener = served
            .gateway
            .at(client.protocol(), port)
            .next()
            .ok_or_else(no_listener)?;

        let Client::Connection(mut stream) = client else {
            return self
                .forward_flow(client, limit, &served, listener, &connection)
                .await;
        };

        if served.gateway.exits.is_some() {
            drop(served);
            return Box::pin(egress::serve(self, stream, &connection)).await;
        }
        if listener.protocol != Protocol::Tcp {
            stall::keep_queue_short(&stream);
        }

        let _permit_of_client;
        if self.settings.proxy_protocol && self.is_proxy(connection.client) {
            (stream, _permit_of_client) =
                Box::pin(self.read_proxy_header(stream, listener, &mut connection)).await?;
        }

        if listener.protocol.is_tls() {
            let named;
            (stream, named) = Box::pin(known::tls_name(stream)).await?;
            let name = requested_host(named.as_deref().unwrap_or_default()).into_owned();
            listener = served
                .gateway
                .listener_of_handshake(port, &name)
                .ok_or_else(no_listener)?;
            connection.server_name = Some(name);
            connection.has_certificate = listener.requires_certificate();
        }

        if matches!(listener.protocol, Protocol::Http | Protocol::Https) {
            stream = stall::limited(stream, self.public.stall_max);
        }

        let mut version = None;
        if listener.protocol.ends_tls() {
            let accepted = Box::pin(served.certificates.accept(listener, stream)).await;
            let accepted = accepted.map_err(|error| self.report_failed_handshake(&connection, error))?;
            stream = accepted.0;
            version = Some(accepted.1);
        }

        if !matches!(listener.protocol, Protocol::Http | Protocol::Https) {
            return self
                .forward_flow(Client::Connection(stream), limit, &served, listener, &connection)
                .await;
        }

        let calls = Arc::clone(&served.calls);
        // The connection must not keep the routes of its first moment in memory.
        drop(served);

        let (stream, version) = match version {
            Some(version) => (stream, version),
            None => Box::pin(known::http_version(stream, http::HEAD_TIMEOUT)).await?,
        };
        match Box::pin(http::serve(
            Requests::new(self, connection, version, calls),
            stream,
        ))
        .await
        {
            End::ResetByLocal(reason) => Err(FlowError::new(ErrorKind::NoRoute, reason)),
            _ => Ok(()),
        }
    }

    /// Logs a handshake that the settings of a listener or the TLS library refuse. The client learns little
    /// about the cause.
    fn report_failed_handshake(&self, connection: &Connection, error: io::Error) -> FlowError {
        if let Some(reason) = tls::refusal(&error) {
            let gateway = &connection.gateway.service;
            self.outbound.upstream.process.warn(|suppressed| {
                tracing::warn!(%gateway, client = %connection.client, reason, suppressed, "a TLS handshake was refused");
            });
        }

        FlowError::new(ErrorKind::NoRoute, error)
    }

    fn is_proxy(&self, address: SocketAddr) -> bool {
        is_trusted(address.ip(), &self.settings.trusted_proxies)
    }

    /// Gives `connection` the client that a PROXY header names, and counts it against the limit of that
    /// client.
    async fn read_proxy_header(
        &self,
        stream: Stream,
        listener: &Listener,
        connection: &mut Connection,
    ) -> Result<(Stream, Option<Permit>), FlowError> {
        let may_be_silent = listener.protocol == Protocol::Tcp;
        let silence = if may_be_silent {
            HEADER_PATIENCE
        } else {
            http::HEAD_TIMEOUT
        };
        let taken = proxy_header::take(stream, silence, may_be_silent).await;
        let (stream, client) = taken.map_err(|error| FlowError::new(ErrorKind::NoRoute, error))?;
        connection.client = client.unwrap_or(connection.client);

        let process = &self.outbound.upstream.process;
        let source = source_of(connection.client.ip());
        let permit =
            (!self.is_proxy(connection.client)).then(|| Permit::new(process, &self.of_clients, source));
        Ok((stream, permit.transpose()?))
    }

    /// Forwards a flow without HTTP.
    async fn forward_flow(
        &self,
        client: Client,
        limit: &Limit,
        served: &GatewayState,
        listener: &Listener,
        connection: &Connection,
    ) -> Result<(), FlowError> {
        let upstream = &self.outbound.upstream;
        Box::pin(Admitter::new(self, served, connection, connection.client).admit_connection()).await?;

        let (route, judged) = self.route(served, listener, client.protocol(), connection)?;
        let _open = served.calls.begin(&upstream.telemetry);
        let callee = route.callee.clone();
        let mut record = FlowRecord::begin(
            &upstream.telemetry,
            Direction::Outbound,
            callee,
            connection.client,
        );
        record.settings = self.telemetry(served);
        record.judge(judged);

        let never = |_| std::future::pending();
        let end = Box::pin(flow::forward(
            upstream,
            client,
            limit,
            route,
            None,
            &mut record,
            never,
        ))
        .await;
        record.end(end);
        Ok(())
    }

    fn route(
        &self,
        served: &GatewayState,
        listener: &Listener,
        protocol: Transport,
        connection: &Connection,
    ) -> Result<(Box<Route>, Option<JudgedCall>), NoRoute> {
        let upstream = &self.outbound.upstream;
        let client = connection.client;
        let snapshot = &upstream.process.snapshots.current().ok_or(NoRoute::NoSnapshot)?;
        let view = View {
            snapshot,
            side: Side::Import,
            policies: Some(&upstream.process.compiler.of(snapshot)),
        };
        let find = |backend: &Backend| {
            let id = edge_port(snapshot, backend, served.gateway.is_of_istio(), listener.port);
            upstream.port(view, &PortId { protocol, ..id })
        };
        let missing = Cell::new(None);
        let state = |backend: &Backend| availability(backend, find(backend), &missing);
        let name = connection.server_name.as_deref().unwrap_or_default();
        let backend = listener.backend(name, state, &mut upstream.process.rng());
        let no_backend = || NoRoute::NoBackend(connection.gateway.service.to_string());
        let backend = backend.ok_or_else(|| missing.take().unwrap_or_else(no_backend))?;
        let port = find(backend)?;

        // The client's bytes must not arrive in plain text where a policy wants TLS.
        let tls = || served.backends.of(&served.gateway, upstream, &port.id);
        if listener.protocol.ends_tls() && !matches!(tls(), Ok(None)) {
            return Err(NoRoute::BackendTls(port.id.service.to_string()));
        }

        let attempts = upstream.balance(&port, backend.subset.as_deref(), client.ip());
        let route = Route {
            subset: backend.subset.clone(),
            places: port.places(backend.subset.as_deref()),
            ..Route::new(Callee::Service(port.id.clone()), client, attempts)
        };
        Ok((Box::new(route), port.judged_call(backend.subset.as_deref())))
    }
}
