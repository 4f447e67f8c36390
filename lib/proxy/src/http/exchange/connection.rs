//! Finds a connection for one try: one that is pinned to the client, one that was used before, or a new one.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use smallvec::SmallVec;
use tokio::time::timeout;
use tombolo_clusterset::balance::choice::{Call, Purpose, Reason};
use tombolo_observability::call::Cause;

use super::failure::{Event, Failure};
use super::feedback::OpenCall;
use crate::callee::Callee;
use crate::codec::Version;
use crate::codec::h2::growth::WindowGrowth;
use crate::codec::message::RequestHead;
use crate::http::downstream::{PinnedConnection, Role, Session};
use crate::http::target::Target;
use crate::telemetry::ErrorKind;
use crate::upstream::Route;
use crate::upstream::connection::{Connection, Terms};
use crate::upstream::counts::{ConnectionPermit, RequestPermit};
use crate::upstream::endpoints::{Choice, Endpoint, Endpoints};
use crate::upstream::pool::{Demand, IDLE_MAX, Pool};
use crate::upstream::port::Port;

/// The endpoints that a request has tried. Most requests try one.
pub(super) type Visited = SmallVec<[Arc<Endpoint>; 2]>;

/// A connection for one try.
#[derive(Debug)]
pub(super) struct Lease {
    pub(super) endpoint: Arc<Endpoint>,
    pub(super) connection: Connection,
    pub(super) is_reused: bool,
    /// No other client may use it afterwards.
    pub(super) is_pinned: bool,
}

impl Lease {
    fn new(endpoint: &Arc<Endpoint>, connection: Connection) -> Self {
        Self {
            endpoint: Arc::clone(endpoint),
            connection,
            is_reused: false,
            is_pinned: false,
        }
    }

    fn reused(endpoint: &Arc<Endpoint>, connection: Connection) -> Self {
        Self {
            is_reused: true,
            ..Self::new(endpoint, connection)
        }
    }

    fn pinned(pinned: PinnedConnection) -> Self {
        Self {
            is_pinned: true,
            ..Self::reused(&pinned.endpoint, Connection::Http1(pinned.connection))
        }
    }

    fn pooled(session: &Session, endpoint: &Arc<Endpoint>, demand: Demand<'_>) -> Option<Self> {
        let now = session.upstream.process.now();
        let connection = match &session.downstream.role {
            Role::Gateway(gateway) => gateway.pools.find(endpoint)?.take(demand, now)?,
            _ => endpoint.pool.take(demand, now)?,
        };
        Some(Self::reused(endpoint, connection))
    }
}

/// The endpoint that the balancer has chosen, and those that can take its place.
#[derive(Debug, Clone, Copy)]
struct Selection<'s> {
    endpoints: &'s Endpoints,
    chosen: &'s Arc<Endpoint>,
    /// See [`Route::stays_in_cluster`].
    stays_in_cluster: bool,
    /// See [`Call::key`].
    key: Option<IpAddr>,
}

/// A connection for the request. The endpoints in `visited` were tried before; the chosen one is added.
pub(super) async fn find(
    session: &Session,
    target: &Target,
    head: &RequestHead,
    visited: &mut Visited,
    purpose: Purpose,
) -> Result<Lease, Failure> {
    let demand = demand(session, target, head, purpose);
    if let Role::Inbound(application) = &session.downstream.role {
        return match session.downstream.take(|_| true) {
            Some(pinned) => Ok(Lease::pinned(pinned)),
            None => lease_application(session, application, target.version, demand).await,
        };
    }

    let current = current_port(session, target, purpose);
    let port = current.as_ref().unwrap_or(&target.port);
    let none = || {
        let reason = format!("no endpoint of {} is ready and reachable", port.id.service);
        Failure::new(503, Some(Cause::NoEndpoint), reason)
    };
    let endpoints = port
        .endpoints(target.subset().map(AsRef::as_ref))
        .ok_or_else(none)?;

    let fits = |pinned: &Endpoint| {
        let unready = endpoints.unready.iter().filter(|_| !endpoints.is_ready());
        endpoints
            .iter()
            .chain(unready)
            .any(|one| std::ptr::eq(&**one, pinned))
    };
    if let Some(pinned) = session.downstream.take(fits) {
        visited.push(Arc::clone(&pinned.endpoint));
        return Ok(Lease::pinned(pinned));
    }

    let key = target.selector(session, head);
    let kept = match &session.downstream.role {
        Role::Gateway(gateway) => gateway.pools.kept(demand),
        _ => SmallVec::new(),
    };
    let call = Call {
        purpose,
        tried: visited,
        key,
        leaves_cluster: target.leaves_cluster,
        kept: &kept,
        unready: connected_unready(session, endpoints, demand),
    };
    let process = &session.upstream.process;
    let choice = Choice {
        how: &target.policy().balancing,
        running: Some(port.counts.requests.load(Ordering::Relaxed) as usize),
        now: process.now(),
    };
    let (chosen, reason) = endpoints
        .choose(&call, choice, &mut process.rng())
        .ok_or_else(none)?;
    let stays_in_cluster = reason == Reason::SameCluster;
    visited.push(Arc::clone(&chosen));

    let mut lease = match Lease::pooled(session, &chosen, demand) {
        Some(lease) => lease,
        // Boxed, because handshakes make this future large, and most requests do not get here.
        None => {
            let selection = Selection {
                endpoints,
                chosen: &chosen,
                stays_in_cluster,
                key,
            };
            Box::pin(open(session, target, selection, demand)).await?
        }
    };

    if !Arc::ptr_eq(&chosen, &lease.endpoint) {
        visited.push(Arc::clone(&lease.endpoint));
    }

    lease.is_pinned = head.authenticates_connection();
    Ok(lease)
}

/// The port for a later try, if that has a choice of clusters. One of them may have been lost since the request began.
fn current_port(session: &Session, target: &Target, purpose: Purpose) -> Option<Arc<Port>> {
    if purpose == Purpose::First || target.port.all.failover().is_none() {
        return None;
    }

    let upstream = &session.upstream;
    upstream.current_port(&upstream.process.snapshots.current()?, &target.port.id)
}

/// See [`Call::unready`]. The clients of a sidecar share HTTP/1 connections, and those of the edge have none of their own.
fn connected_unready<'e>(
    session: &Session,
    endpoints: &'e Endpoints,
    demand: Demand<'_>,
) -> Option<&'e Arc<Endpoint>> {
    let is_connected = |pool: &Pool| pool.requests_of(demand).is_some();
    let is_shared = |one: &&Arc<Endpoint>| !demand.http2 && !demand.is_first && one.load.pending() > 0;
    let unready = || endpoints.unready.iter();

    match &session.downstream.role {
        _ if endpoints.usable().next().is_some() => None,
        Role::Gateway(gateway) => {
            unready().find(|one| gateway.pools.find(one).is_some_and(|pool| is_connected(&pool)))
        }
        Role::Outbound => unready()
            .find(|one| is_connected(&one.pool))
            .or_else(|| unready().find(is_shared)),
        Role::Inbound(_) | Role::Edge(_) => None,
    }
}

fn demand<'d>(session: &'d Session, target: &Target, head: &RequestHead, purpose: Purpose) -> Demand<'d> {
    let http2 = target.version == Version::Http2;
    // The other waiting connections of a pod that has restarted are dead too.
    let idle = if purpose == Purpose::Repeat {
        Some(Duration::ZERO)
    } else {
        limit(target.timeouts().idle)
    };

    Demand {
        owner: &session.downstream.owner,
        http2,
        tls: target.tls.as_ref().map_or(0, |client| client.id),
        is_read: head.is_read(),
        is_first: session.downstream.is_new(),
        idle: idle.unwrap_or(IDLE_MAX),
    }
}

/// A connection that belongs to the client's connection.
async fn lease_application(
    session: &Session,
    endpoint: &Arc<Endpoint>,
    version: Version,
    demand: Demand<'_>,
) -> Result<Lease, Failure> {
    let downstream = &session.downstream;
    if let Some(lease) = Lease::pooled(session, endpoint, demand) {
        return Ok(lease);
    }

    let dial = async {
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
        let connected = match downstream.take_offer(session.upstream.process.now()) {
            Some(backend) => Ok(backend),
            None => session
                .upstream
                .connect(&route)
                .await
                .map(|connected| connected.backend),
        };
        downstream.has_dialled();

        let backend = connected.map_err(|error| refused(error.detail))?;
        let connection = Connection::new(
            backend,
            version,
            None,
            Terms::default(),
            downstream.backend_options(),
        )
        .await;
        let connection = connection.map_err(|error| refused(error.to_string()))?;
        endpoint
            .pool
            .share(&connection, demand.owner, session.upstream.process.now());

        Ok(Lease {
            is_pinned: true,
            ..Lease::new(endpoint, connection)
        })
    };

    Box::pin(dial).await
}

/// Opens a connection within the limits of the service. The result can also be one that another request has
/// opened or left meanwhile.
async fn open(
    session: &Session,
    target: &Target,
    selection: Selection<'_>,
    demand: Demand<'_>,
) -> Result<Lease, Failure> {
    let Selection {
        endpoints,
        chosen,
        key,
        ..
    } = selection;
    let port = &target.port;
    let policy = target.policy();
    let Some(_waiting) = RequestPermit::begin(&port.counts.pending, policy.limits.pending) else {
        let reason = "too many requests wait for a connection to the service";
        return Err(Failure::new(503, Some(Cause::Overloaded), reason));
    };

    let mut turn = None;
    if demand.http2 {
        turn = session.downstream.turn_to_dial(chosen).await;
        let mut found = Lease::pooled(session, chosen, demand);
        if turn.is_none() && key.is_none() {
            // The dial before this one may have ended at another endpoint.
            let mut others = endpoints
                .usable()
                .filter(|one| one.labels.cluster == chosen.labels.cluster);
            found = found.or_else(|| others.find_map(|one| Lease::pooled(session, one, demand)));
        }

        if let Some(lease) = found {
            return Ok(lease);
        }
    }

    let open = match wait_for_capacity(session, port, selection, policy.limits.connections, demand).await {
        Capacity::New(open) => open,
        Capacity::Used(lease) => return Ok(lease),
    };
    let now = session.upstream.process.now();
    let in_cluster = OpenCall::begin(session, endpoints.failover(), &chosen.labels.cluster, now);
    let dialled = dial(session, target, selection, demand, open).await;
    in_cluster.finish_dial(dialled.as_ref().map(|lease| &*lease.endpoint));

    session.downstream.has_dialled();
    drop(turn);
    dialled
}

/// Connects to `chosen`, or to the next endpoint that accepts.
async fn dial(
    session: &Session,
    target: &Target,
    selection: Selection<'_>,
    demand: Demand<'_>,
    open: ConnectionPermit,
) -> Result<Lease, Failure> {
    let Selection {
        endpoints,
        chosen,
        key,
        stays_in_cluster,
    } = selection;

    let process = &session.upstream.process;
    let port = &target.port;
    let mut candidates = endpoints.beginning_with(chosen, key, &mut process.rng());
    if stays_in_cluster {
        candidates.sort_by_key(|one| one.labels.cluster != chosen.labels.cluster);
    }

    let attempts = candidates.iter().map(|one| one.attempt.clone()).collect();
    let route = Route {
        subset: target.subset().cloned(),
        stays_in_cluster,
        version: Some(target.version).filter(|_| target.tls.is_none()),
        ..Route::new(Callee::Service(port.id.clone()), session.client, attempts)
    };

    let connecting = async {
        if let Role::Gateway(gateway) = &session.downstream.role {
            return Arc::clone(&gateway.dialler).connect(route).await;
        }

        match port.fallback.as_ref().filter(|_| target.subset().is_none()) {
            Some(fallback) => Box::pin(session.upstream.connect_to_host(&route, fallback, |_| true)).await,
            None => session.upstream.connect(&route).await,
        }
    };
    let connected = match limit(target.timeouts().connect) {
        None => connecting.await,
        Some(limit) => timeout(limit, connecting).await.map_err(|_| {
            let ms = limit.as_millis();
            Failure::unreachable(format!("no endpoint accepted a connection within {ms} ms"))
        })?,
    };
    let connected = connected.map_err(|error| match error.kind {
        ErrorKind::Forbidden => Failure::new(403, None, error.detail),
        ErrorKind::OverLimit => Failure::new(429, None, error.detail),
        _ => Failure::unreachable(error.detail),
    })?;

    // If another cluster has chosen the endpoint, its first one stands for it.
    let exact = candidates.iter().find(|one| one.attempt == connected.attempt);
    let of_cluster = || {
        candidates
            .iter()
            .find(|one| one.attempt.cluster() == connected.attempt.cluster())
    };
    let endpoint = exact.or_else(of_cluster).copied().unwrap_or(chosen);

    // The race may have ended at an endpoint to which the client has a connection already.
    if demand.http2
        && let Some(lease) = Lease::pooled(session, endpoint, demand)
    {
        return Ok(lease);
    }

    let mut backend = connected.backend;
    if let Some(client) = &target.tls {
        let encrypted = Box::pin(client.connect(backend, target.version)).await;
        backend =
            encrypted.map_err(|error| Failure::unreachable(format!("TLS to the backend failed: {error}")))?;
    }

    let rtt =
        (endpoint.attempt.cluster()).and_then(|cluster| session.upstream.links.borrow().get(cluster)?.rtt);
    let mut options = session.downstream.backend_options();
    options.growth = rtt.and_then(|rtt| WindowGrowth::new(&process.growth_budget, options.window, rtt));
    let terms = Terms {
        retirement: connected.retirement,
        tls: demand.tls,
        allowance: (target.policy().limits.requests_per_connection)
            .map(|most| Arc::new(i64::from(most).into())),
    };
    let connection = Connection::new(backend, target.version, Some(open), terms, options).await;
    let connection = connection.map_err(|error| Failure::unreachable(error.to_string()))?;

    session.downstream.with_pool(endpoint, |pool| {
        pool.share(&connection, demand.owner, process.now())
    });
    if demand.http2 {
        port.counts.freed.notify_waiters();
    }

    Ok(Lease::new(endpoint, connection))
}

/// A time limit. Zero switches it off.
fn limit(limit: Option<Duration>) -> Option<Duration> {
    limit.filter(|limit| !limit.is_zero())
}

/// How a request gets a connection while the number of connections is limited.
enum Capacity {
    /// It may open one.
    New(ConnectionPermit),
    /// It gets one that another request has left.
    Used(Lease),
}

/// Waits until the service may have another connection, or one to the chosen cluster is free.
async fn wait_for_capacity(
    session: &Session,
    port: &Port,
    selection: Selection<'_>,
    most: Option<u32>,
    demand: Demand<'_>,
) -> Capacity {
    let endpoints = selection.endpoints;
    let cluster = &selection.chosen.labels.cluster;

    loop {
        // Subscribed first, so that a connection which is freed meanwhile is not missed.
        let freed = port.counts.freed.notified();
        if let Some(open) = port.counts.open(most, cluster) {
            return Capacity::New(open);
        }

        let free = endpoints
            .iter()
            .filter(|one| one.labels.cluster == *cluster)
            .find_map(|one| {
                let shared = || Some(Lease::reused(one, one.pool.take_shared(demand)?));
                Lease::pooled(session, one, demand).or_else(shared)
            });
        if let Some(lease) = free {
            return Capacity::Used(lease);
        }

        // Connections that this request cannot use make room for a new one.
        if !endpoints.iter().any(|one| one.pool.close_useless(demand)) {
            freed.await;
        }
    }
}
