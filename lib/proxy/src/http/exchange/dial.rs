//! Opens a connection for one try, within the limits of the service.

use std::net::IpAddr;
use std::sync::Arc;

use tokio::time::timeout;
use tombolo_clusterset::mesh::edges::Security;
use tombolo_observability::call::Cause;
use tombolo_tunnel::Payload;

use super::failure::{Event, Failure};
use super::feedback::OpenCall;
use super::lease::Lease;
use crate::callee::Callee;
use crate::codec::Version;
use crate::codec::h2::growth::WindowGrowth;
use crate::http::downstream::Session;
use crate::http::target::{HttpTarget, limit};
use crate::telemetry::{ErrorKind, FlowError};
use crate::upstream::connection::{Connection, Terms};
use crate::upstream::counts::{ConnectionPermit, RequestPermit};
use crate::upstream::endpoints::{Endpoint, Endpoints};
use crate::upstream::pool::{Demand, Pool};
use crate::upstream::{BackendConnection, Route};

/// A try for which no connection waits at its endpoint.
pub(super) struct Dial<'d> {
    pub(super) session: &'d Session,
    pub(super) target: &'d HttpTarget,
    pub(super) demand: Demand<'d>,
    pub(super) chosen: &'d Arc<Endpoint>,
    /// Those that can take its place.
    pub(super) endpoints: &'d Endpoints,
    /// Set for a request with affinity.
    pub(super) key: Option<IpAddr>,
    /// See [`Route::stays_in_cluster`].
    pub(super) stays_in_cluster: bool,
}

impl<'d> Dial<'d> {
    /// The result can also be a connection that another request has opened or left meanwhile.
    pub(super) async fn run(self) -> Result<Lease, Failure> {
        let Self { session, chosen, .. } = self;
        let counts = &self.target.port.counts;
        let limits = &self.target.policy().limits;
        let Some(_waiting) = RequestPermit::begin(&counts.pending, limits.pending) else {
            let reason = "too many requests wait for a connection to the service";
            return Err(Failure::new(503, Some(Cause::Overloaded), reason));
        };

        let mut turn = None;
        if self.demand.http2 {
            turn = session.downstream.turn_to_dial(chosen).await;
            // The dial before this one may have ended at another endpoint.
            let may_differ = turn.is_none() && self.key.is_none();
            if let Some(lease) = self.neighbours(may_differ).find_map(|one| self.pooled(one)) {
                return Ok(lease);
            }
        }

        let permit = loop {
            // Subscribed first, so that a connection which is freed meanwhile is not missed.
            let freed = counts.freed.notified();
            if let Some(permit) = counts.open(limits.connections, &chosen.labels.cluster) {
                break permit;
            }
            if let Some(lease) = self.free_connection() {
                return Ok(lease);
            }

            // Connections that this request cannot use make room for a new one.
            let mut all = self.endpoints.iter().chain(&self.endpoints.unready);
            if !all.any(|one| one.pool.close_useless(self.demand)) {
                freed.await;
            }
        };

        let now = session.upstream.process.now();
        let mut in_cluster = OpenCall::begin(session, self.endpoints.failover(), &chosen.labels.cluster, now);
        let dialled = self.open(permit, &mut in_cluster).await;
        in_cluster.finish_dial(dialled.as_ref().map(|lease| &*lease.endpoint));

        session.downstream.has_dialled();
        drop(turn);
        dialled
    }

    /// The chosen endpoint. If the endpoint `may_differ`, the others of its cluster follow.
    fn neighbours(&self, may_differ: bool) -> impl Iterator<Item = &'d Arc<Endpoint>> {
        let chosen = self.chosen;
        let others = self.endpoints.iter().take_while(move |_| may_differ);

        [chosen]
            .into_iter()
            .chain(others.filter(|one| one.labels.cluster == chosen.labels.cluster))
    }

    fn pooled(&self, endpoint: &Arc<Endpoint>) -> Option<Lease> {
        Lease::pooled(self.session, endpoint, self.demand)
    }

    /// A connection for a request that must not open one. Affinity gives way only in HTTP/2, whose connections are rarely freed.
    fn free_connection(&self) -> Option<Lease> {
        let shared = |one: &Arc<Endpoint>| Some(Lease::reused(one, one.pool.take_shared(self.demand)?));

        self.neighbours(self.key.is_none() || self.demand.http2)
            .find_map(|one| self.pooled(one).or_else(|| shared(one)))
    }

    async fn open(&self, permit: ConnectionPermit, in_cluster: &mut OpenCall<'_>) -> Result<Lease, Failure> {
        let Self {
            session,
            target,
            demand,
            ..
        } = *self;
        let process = &session.upstream.process;
        let (endpoint, connected) = self.connect(in_cluster).await?;

        // The race may have ended at an endpoint to which the client has a connection already.
        if let Some(lease) = demand.http2.then(|| self.pooled(endpoint)).flatten() {
            return Ok(lease);
        }

        let mut backend = connected.backend;
        if let Some(client) = &target.tls {
            let encrypted = Box::pin(client.connect(backend, target.version)).await;
            backend = encrypted
                .map_err(|error| Failure::unreachable(format!("TLS to the backend failed: {error}")))?;
        }

        let rtt = (endpoint.attempt.cluster())
            .and_then(|cluster| session.upstream.links.borrow().get(cluster)?.rtt);
        let mut options = session.downstream.backend_options();
        options.growth = rtt.and_then(|rtt| WindowGrowth::new(&process.budget, options.window, rtt));

        let requests_max = target.policy().limits.requests_per_connection;
        let terms = Terms {
            retirement: connected.retirement,
            tls: demand.tls,
            places: self.endpoints.places.clone(),
            allowance: requests_max.map(|most| Arc::new(i64::from(most).into())),
            // A direct connection to a sidecar in another cluster has no gateway that could say so.
            has_proxy: target.tls.is_none()
                && (connected.handling.reads_requests || endpoint.labels.security == Security::Mtls),
        };
        let connection = Connection::new(backend, target.version, Some(permit), terms, options).await;
        let connection = connection.map_err(|error| Failure::unreachable(error.to_string()))?;

        let share = |pool: &Pool| pool.share(&connection, demand.owner, process.now());
        session.downstream.with_pool(endpoint, share);
        if demand.http2 {
            target.port.counts.freed.notify_waiters();
        }

        Ok(Lease::new(endpoint, connection))
    }

    /// Connects to the chosen endpoint, or to the next one that accepts.
    async fn connect(
        &self,
        in_cluster: &mut OpenCall<'_>,
    ) -> Result<(&'d Arc<Endpoint>, BackendConnection), Failure> {
        let Self {
            session,
            target,
            chosen,
            ..
        } = *self;
        let upstream = &session.upstream;

        let mut candidates = self
            .endpoints
            .beginning_with(chosen, self.key, &mut upstream.process.rng());
        if self.stays_in_cluster {
            candidates.sort_by_key(|one| one.labels.cluster != chosen.labels.cluster);
        }

        let attempts = candidates.iter().map(|one| one.attempt.clone()).collect();
        let route = Route {
            subset: target.subset().cloned(),
            places: self.endpoints.places.clone(),
            stays_in_cluster: self.stays_in_cluster,
            version: target.tls.is_none().then_some(target.version),
            payload: match (&target.tls, target.version) {
                (Some(_), _) => Payload::Bytes,
                (None, Version::Http1) => Payload::Http1,
                (None, Version::Http2) => Payload::Http2,
            },
            ..Route::new(Callee::Service(target.port.id.clone()), session.client, attempts)
        };

        let fallback = target
            .port
            .fallback
            .as_ref()
            .filter(|_| target.subset().is_none());
        let connecting = async {
            match (session.downstream.role.gateway(), fallback) {
                (Some(gateway), _) => Arc::clone(&gateway.dialler).connect(route).await,
                (_, Some(fallback)) => Box::pin(upstream.connect_to_host(&route, fallback, |_| true)).await,
                (_, None) => upstream.connect(&route).await,
            }
        };
        let connected = match limit(target.timeouts().connect) {
            None => connecting.await,
            Some(limit) => timeout(limit, connecting).await.map_err(|_| {
                let ms = limit.as_millis();
                Failure::unreachable(format!("no endpoint accepted a connection within {ms} ms"))
            })?,
        };

        // A denial concerns one caller, and all clients of a gateway share its opinion of a cluster.
        if connected
            .as_ref()
            .map_or_else(FlowError::is_of_network_policy, |connected| connected.was_denied)
        {
            in_cluster.dismiss();
        }
        let connected = connected.map_err(|error| match error.kind {
            ErrorKind::Forbidden => Failure::new(403, None, error.detail),
            ErrorKind::OverLimit => Failure::new(429, None, error.detail),
            _ => Failure::unreachable(error.detail),
        })?;

        // If another cluster has chosen the endpoint, its first one stands for it.
        let reached = &connected.attempt;
        let exact = candidates.iter().find(|one| one.attempt == *reached);
        let of_cluster = || {
            candidates
                .iter()
                .find(|one| one.attempt.cluster() == reached.cluster())
        };

        Ok((exact.or_else(of_cluster).copied().unwrap_or(chosen), connected))
    }
}

/// Connects the sidecar of a server to its application. The connection belongs to the client's connection.
pub(super) async fn application(
    session: &Session,
    endpoint: &Arc<Endpoint>,
    demand: Demand<'_>,
) -> Result<Lease, Failure> {
    let Session {
        downstream, upstream, ..
    } = session;
    let _turn = downstream.turn_to_dial(endpoint).await;
    if let Some(lease) = Lease::pooled(session, endpoint, demand) {
        return Ok(lease);
    }

    let refused = |reason: String| Failure {
        event: Some(Event::Refusal),
        ..Failure::unreachable(reason)
    };

    let callee = Callee::Application(endpoint.address);
    let route = Route::new(callee, session.client, vec![endpoint.attempt.clone()]);
    let connected = match downstream.take_offer(upstream.process.now()) {
        Some(backend) => Ok(backend),
        None => upstream.connect(&route).await.map(|connected| connected.backend),
    };
    downstream.has_dialled();

    let mut backend = connected.map_err(|error| refused(error.detail))?;
    if let Some(client) = downstream.role.flow() {
        backend = backend.gated(client);
    }

    let options = downstream.backend_options();
    let connection = Connection::new(backend, session.version, None, Terms::default(), options).await;
    let connection = connection.map_err(|error| refused(error.to_string()))?;
    endpoint
        .pool
        .share(&connection, demand.owner, upstream.process.now());

    Ok(Lease {
        is_pinned: true,
        ..Lease::new(endpoint, connection)
    })
}
