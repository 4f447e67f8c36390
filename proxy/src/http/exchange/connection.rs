//! Finds a connection for one try: one that is pinned to the client, one that was used before, or a new one.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tombolo_clusterset::endpoint::Protocol;
use tombolo_clusterset::places::Target as Place;
use tombolo_observability::call::Cause;

use super::failure::{Event, Failure};
use super::target::Target;
use super::{Called, Context, Running};
use crate::connect;
use crate::http::downstream::PinnedConnection;
use crate::http::endpoints::{Endpoint, Endpoints};
use crate::http::message::RequestHead;
use crate::http::pool::{IDLE_MAX, Wanted};
use crate::http::services::{Open, Port};
use crate::http::upstream::Upstream;
use crate::record::FlowInfo;
use crate::route::{Application, Destination};

/// A connection for one try.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) endpoint: Arc<Endpoint>,
    pub(super) upstream: Upstream,
    pub(super) is_reused: bool,
    /// No other client may use it afterwards.
    pub(super) is_pinned: bool,
}

impl Connection {
    fn new(endpoint: &Arc<Endpoint>, upstream: Upstream) -> Self {
        Self {
            endpoint: Arc::clone(endpoint),
            upstream,
            is_reused: false,
            is_pinned: false,
        }
    }

    fn reused(endpoint: &Arc<Endpoint>, upstream: Upstream) -> Self {
        Self {
            is_reused: true,
            ..Self::new(endpoint, upstream)
        }
    }

    fn pinned(pinned: PinnedConnection) -> Self {
        Self {
            is_pinned: true,
            ..Self::reused(&pinned.endpoint, Upstream::Http1(pinned.connection))
        }
    }

    fn pooled(context: &Context, endpoint: &Arc<Endpoint>, wanted: Wanted<'_>) -> Option<Self> {
        let upstream = endpoint.pool.take(wanted, context.proxy.now())?;
        Some(Self::reused(endpoint, upstream))
    }
}

/// A connection for the request. The endpoints in `visited` were tried before; the chosen one is added.
pub(super) async fn find(
    context: &Context,
    target: &Target,
    head: &RequestHead,
    visited: &mut Vec<Arc<Endpoint>>,
) -> Result<Connection, Failure> {
    let (proxy, port) = (&context.proxy, &target.port);
    let wanted = Wanted {
        owner: &context.downstream.owner,
        http2: context.http2,
        is_idempotent: head.is_idempotent(),
        is_first: context.downstream.is_new(),
        idle: limit(target.timeouts().idle).unwrap_or(IDLE_MAX),
    };
    if let Called::Application(application) = &context.called {
        return match context.downstream.take(|_| true) {
            Some(pinned) => Ok(Connection::pinned(pinned)),
            None => to_application(context, application, wanted).await,
        };
    }
    let none = || {
        let reason = format!("no endpoint of {} is ready and reachable", port.id.service);
        Failure::new(503, Some(Cause::NoEndpoint), reason)
    };
    let endpoints = port.endpoints(target.subset.as_deref()).ok_or_else(none)?;
    let fits = |pinned: &Endpoint| endpoints.iter().any(|one| std::ptr::eq(&**one, pinned));
    if let Some(pinned) = context.downstream.take(fits) {
        visited.push(Arc::clone(&pinned.endpoint));
        return Ok(Connection::pinned(pinned));
    }
    let (how, selector, now) = (
        &target.policy().balancing,
        target.selector(context, head),
        proxy.now(),
    );
    let chosen = proxy.with_rng(|rng| endpoints.choose(how, selector, visited, now, rng));
    let chosen = chosen.ok_or_else(none)?;
    visited.push(Arc::clone(&chosen));
    let mut connection = match Connection::pooled(context, &chosen, wanted) {
        Some(connection) => connection,
        // Boxed, because handshakes make this future large, and most requests do not get here.
        None => Box::pin(open(context, target, endpoints, &chosen, wanted)).await?,
    };
    if !Arc::ptr_eq(&chosen, &connection.endpoint) {
        visited.push(Arc::clone(&connection.endpoint));
    }
    connection.is_pinned = head.authenticates_connection();
    Ok(connection)
}

/// A connection to the application behind this sidecar. It comes from the caller's address, and belongs to the caller's connection.
async fn to_application(
    context: &Context,
    application: &Application,
    wanted: Wanted<'_>,
) -> Result<Connection, Failure> {
    let (proxy, downstream) = (&context.proxy, &context.downstream);
    let endpoint = downstream.application(application.address);
    if let Some(connection) = Connection::pooled(context, endpoint, wanted) {
        return Ok(connection);
    }
    let dial = async {
        let _turn = downstream.turn_to_dial(endpoint).await;
        if let Some(connection) = Connection::pooled(context, endpoint, wanted) {
            return Ok(connection);
        }
        let refused = |reason: String| Failure {
            event: Some(Event::Refusal),
            ..Failure::unreachable(format!("the application was not reached: {reason}"))
        };
        let backend = connect::application(proxy, application, context.client.ip()).await;
        downstream.has_dialled();
        let backend = backend.map_err(|error| refused(error.to_string()))?;
        let going_away = Some(Arc::clone(&downstream.going_away));
        let upstream = Upstream::new(backend, context.http2, None, going_away).await;
        let upstream = upstream.map_err(|error| refused(error.to_string()))?;
        endpoint.pool.share(&upstream, wanted.owner, proxy.now());
        Ok(Connection {
            is_pinned: true,
            ..Connection::new(endpoint, upstream)
        })
    };
    Box::pin(dial).await
}

/// Opens a connection within the limits of the service. The result can also be one that another request has opened or left meanwhile.
async fn open(
    context: &Context,
    target: &Target,
    endpoints: &Endpoints,
    chosen: &Arc<Endpoint>,
    wanted: Wanted<'_>,
) -> Result<Connection, Failure> {
    let (port, policy) = (&target.port, target.policy());
    let Some(_waiting) = Running::begin(&port.counts.pending, policy.limits.pending) else {
        let reason = "too many requests wait for a connection to the service";
        return Err(Failure::new(503, Some(Cause::Overloaded), reason));
    };
    let mut turn = None;
    if wanted.http2 {
        turn = context.downstream.turn_to_dial(chosen).await;
        let mut found = Connection::pooled(context, chosen, wanted);
        if turn.is_none() {
            // The dial before this one may have ended at another endpoint.
            let other = |one| Connection::pooled(context, one, wanted);
            found = found.or_else(|| endpoints.iter().find_map(other));
        }
        if let Some(connection) = found {
            return Ok(connection);
        }
    }
    let open = match room(context, port, endpoints, policy.limits.connections, wanted).await {
        Room::Open(open) => open,
        Room::Used(connection) => return Ok(connection),
    };
    let dialled = dial(context, target, endpoints, chosen, wanted, open).await;
    context.downstream.has_dialled();
    drop(turn);
    dialled
}

/// Connects to `chosen`, or to the next endpoint that accepts.
async fn dial(
    context: &Context,
    target: &Target,
    endpoints: &Endpoints,
    chosen: &Arc<Endpoint>,
    wanted: Wanted<'_>,
    open: Open,
) -> Result<Connection, Failure> {
    let (proxy, port) = (&context.proxy, &target.port);
    let candidates = proxy.with_rng(|rng| endpoints.after(chosen, rng));
    let attempts: Vec<_> = candidates.iter().map(|one| one.attempt.clone()).collect();
    let destination = Destination::Import {
        scope: port.id.scope,
        target: Place {
            service: port.id.service.clone(),
            port: port.id.port,
            endpoint: None,
        },
        own_last: false,
        hidden: Default::default(),
    };
    let flow = FlowInfo::new(Protocol::Tcp, context.client, destination);
    let connecting = connect::first(proxy, &flow, &attempts);
    let connected = match limit(target.timeouts().connect) {
        None => connecting.await,
        Some(limit) => timeout(limit, connecting).await.map_err(|_| {
            let ms = limit.as_millis();
            Failure::unreachable(format!("no endpoint accepted a connection within {ms} ms"))
        })?,
    };
    let connected = connected.map_err(|error| match error.is_denied() {
        true => Failure::new(403, None, error.to_string()),
        false => Failure::unreachable(error.to_string()),
    })?;
    let endpoint = candidates.iter().find(|one| one.attempt == connected.attempt);
    let endpoint = endpoint.unwrap_or(chosen);
    let backend = match (&port.tls, &proxy.services) {
        (Some(name), Some(services)) => {
            let encrypted = services.external.encrypt(connected.backend, name, context.http2);
            let failed = |error| format!("TLS to {} failed: {error}", port.id.service.name);
            encrypted.await.map_err(failed).map_err(Failure::unreachable)?
        }
        _ => connected.backend,
    };
    let upstream = Upstream::new(backend, context.http2, Some(open), None).await;
    let upstream = upstream.map_err(|error| Failure::unreachable(error.to_string()))?;
    endpoint.pool.share(&upstream, wanted.owner, proxy.now());
    if wanted.http2 {
        port.counts.freed.notify_one();
    }
    Ok(Connection::new(endpoint, upstream))
}

/// A time limit. Zero switches it off.
fn limit(limit: Option<Duration>) -> Option<Duration> {
    limit.filter(|limit| !limit.is_zero())
}

/// How a request gets a connection while the number of connections is limited.
enum Room {
    /// It may open one.
    Open(Open),
    /// It gets one that another request has left.
    Used(Connection),
}

/// Waits until the service may have another connection, or one is free.
async fn room(
    context: &Context,
    port: &Port,
    endpoints: &Endpoints,
    most: Option<u32>,
    wanted: Wanted<'_>,
) -> Room {
    loop {
        if let Some(open) = port.counts.open(most) {
            return Room::Open(open);
        }
        let free = endpoints.iter().find_map(|one| {
            let crowded = || Some(Connection::reused(one, one.pool.crowded(wanted)?));
            Connection::pooled(context, one, wanted).or_else(crowded)
        });
        if let Some(connection) = free {
            if wanted.http2 {
                // The next request that waits can share the connection too.
                port.counts.freed.notify_one();
            }
            return Room::Used(connection);
        }
        // Connections that this request cannot use make room for a new one.
        if !endpoints.iter().any(|one| one.pool.close_useless(wanted)) {
            port.counts.freed.notified().await;
        }
    }
}
