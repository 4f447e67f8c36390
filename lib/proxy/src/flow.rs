//! Flows whose content this process does not read. It copies their bytes or datagrams.
//!
//! The end of one direction (FIN) is passed on and leaves the other direction open. An error or a reset on
//! one side resets the other side, because a flow that was cut off must never look complete.

mod client;
pub(crate) mod datagrams;
pub(crate) mod detect;

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tombolo_clusterset::operations::open_call::Closure;
use tombolo_daemon::connection_limit::{ConnectionLimit, ConnectionSlot, LimitError};
use tombolo_daemon::relay::{Event, Party};
use tombolo_daemon::seam::net::Stream;
use tombolo_daemon::shutdown::DrainGuard;
use tombolo_tunnel::{FlowPath, ForwardEnd, forward_counting, when_woken};

use self::client::Channel;
pub(crate) use self::client::Client;
use self::datagrams::Relay;
use crate::process::Process;
use crate::stream::set_reset_on_drop;
use crate::telemetry::{Direction, End, FlowError, FlowRecord};
use crate::upstream::{Attempt, Backend, BackendConnection, Placement, Route, Upstream};

/// A limit for flows, in all and for each source address.
pub(crate) type Limit = ConnectionLimit<IpAddr>;

/// Counts a flow against a limit. A drain waits until it is dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    _place: ConnectionSlot<IpAddr>,
    _guard: DrainGuard,
}

impl Permit {
    pub(crate) fn new(process: &Process, limit: &Limit, source: IpAddr) -> Result<Self, LimitError> {
        Ok(Self {
            _place: limit.admit(source)?,
            _guard: process.shutdown.guard("flow"),
        })
    }
}

/// Connects a flow along `route`, and copies until it ends or `revoked` resolves. `limit` is the one that the
/// flow counts against. `connected` is its backend, if it has one already.
pub(crate) async fn forward<F: Future<Output = End>>(
    upstream: &Arc<Upstream>,
    mut client: Client,
    limit: &Limit,
    mut route: Box<Route>,
    mut connected: Option<Box<BackendConnection>>,
    record: &mut FlowRecord<'_>,
    revoked: impl Fn(Attempt) -> F,
) -> Result<End, FlowError> {
    let source = client.source(route.client);

    loop {
        // Short steps are boxed, so that their memory is free while the flow lasts.
        let connected = match connected.take() {
            Some(connected) => Ok(*connected),
            None => tokio::select! {
                connected = Box::pin(upstream.connect_flow(&route)) => connected,
                () = client.abandoned() => return Err(FlowError::abandoned()),
            },
        };
        let BackendConnection {
            attempt,
            backend,
            handling,
            attempts,
            was_denied,
            retirement,
        } = match connected {
            Ok(connected) => connected,
            Err(error) => return Err(Box::pin(client.refuse(error)).await),
        };

        let path = retirement.into_path();
        let placement = {
            let labels = attempt.labels(&upstream.process.cluster);
            let placement = route.placement(&labels.cluster);
            let first = (attempts > 1 && !was_denied)
                .then(|| route.attempts[0].labels(&upstream.process.cluster).cluster);
            if let Some(first) = first.filter(|first| *first != labels.cluster) {
                record.missed(&first, &labels.cluster);
            }
            record.connected(labels, attempts);
            placement
        };
        reset_on_drop(&backend);

        let record = &*record;
        let revoked = revoked(attempt.clone());
        let revoked = Box::pin(async {
            let end = tokio::select! {
                end = revoked => end,
                end = until_closure(upstream, placement, record) => end,
            };
            Cutoff::new(end, path, record)
        });

        let (datagrams, backend) = match (Box::pin(client.accept(handling)).await?, backend) {
            (Channel::Datagrams(datagrams), Backend::Datagrams(backend)) => (datagrams, backend),
            (client, backend) => {
                drop(route);
                return Ok(copy_until(copy(client, backend, record), revoked).await);
            }
        };

        let relay = Relay {
            upstream,
            endpoint: attempt.address(),
            record,
            is_crowded: &|| limit.is_crowded(&source),
        };

        // The next datagram goes to another endpoint if this one refuses.
        client = tokio::select! {
            relayed = Box::pin(relay.run(datagrams, backend)) => match relayed {
                Ok(end) => return Ok(end),
                Err(datagrams) => Client::Datagrams(datagrams),
            },
            cutoff = revoked => return Ok(cutoff.end),
        };
        route.attempts.retain(|other| *other != attempt);
    }
}

/// The order to reset a flow.
pub(crate) struct Cutoff {
    end: End,
    /// The way on which an unanswered write may still travel.
    unsettled: Option<FlowPath>,
}

impl Cutoff {
    pub(crate) fn new(end: End, path: Option<FlowPath>, record: &FlowRecord<'_>) -> Self {
        Self {
            end,
            unsettled: path.filter(|_| record.progress().is_none()),
        }
    }
}

/// Runs `copying` until it ends, or `cutoff` resolves. The client sees that reset only when no write can follow it. It is not read
/// meanwhile.
pub(crate) async fn copy_until(
    mut copying: BoxFuture<'_, End>,
    cutoff: Pin<Box<impl Future<Output = Cutoff>>>,
) -> End {
    let cutoff = tokio::select! {
        end = &mut copying => return end,
        cutoff = when_woken(cutoff) => cutoff,
    };

    Box::pin(async move {
        if let Some(path) = &cutoff.unsettled {
            path.settle().await;
        }
        cutoff.end
    })
    .await
}

/// Resolves when the flow of a client of this process must end because of a drain, a drill or a failback.
pub(crate) async fn until_closure(
    upstream: &Upstream,
    placement: Option<Placement>,
    record: &FlowRecord<'_>,
) -> End {
    if record.info.direction != Direction::Outbound || placement.is_none() {
        return std::future::pending().await;
    }

    let _open = placement
        .as_ref()
        .and_then(|placement| upstream.note_connection(placement));
    let closure = upstream.until_closure(|| placement, || record.progress()).await;
    if closure == Closure::Drill {
        record.ends_for_drill();
    }
    End::ResetByLocal(closure.to_string())
}

/// Copies between a client's connection and its backend until both directions have ended.
pub(crate) fn relay<'r>(client: Stream, backend: Backend, record: &'r FlowRecord<'_>) -> BoxFuture<'r, End> {
    reset_on_drop(&backend);
    copy(Channel::Connection(client), backend, record)
}

/// Makes sure that a flow that is cut off does not look complete to the backend.
fn reset_on_drop(backend: &Backend) {
    if let Backend::Connection(stream, _) = backend
        && let Err(error) = stream.reset_on_drop(true)
    {
        tracing::trace!(%error, "the backend has closed the connection already");
    }
}

/// The future is boxed, so that each flow takes only the memory that its kind needs.
fn copy<'r>(client: Channel, backend: Backend, record: &'r FlowRecord<'_>) -> BoxFuture<'r, End> {
    let observe = |party: Party, event: Event<'_>| record.observe(party, event);

    match (client, backend) {
        (Channel::Connection(client), Backend::Connection(backend, own)) => Box::pin(async move {
            let _while_open = own;
            copy_between_connections(client, backend, observe).await
        }),
        (Channel::Connection(client), Backend::Flow(flow)) => {
            Box::pin(forward_counting(client, flow, observe).map(end_of))
        }
        (Channel::Flow(flow), Backend::Connection(backend, _)) => Box::pin(
            forward_counting(backend, flow, move |party, event| observe(party.other(), event)).map(end_of),
        ),
        // A gateway forwards a sidecar's flow to another cluster.
        (Channel::Flow(client), Backend::Flow(flow)) => {
            Box::pin(tombolo_tunnel::relay(client, flow, observe).map(end_of))
        }
        (Channel::Datagrams(_), _) | (_, Backend::Datagrams(_)) => {
            Box::pin(async { End::ResetByLocal("a route cannot change the protocol".to_owned()) })
        }
    }
}

async fn copy_between_connections(
    mut client: Stream,
    mut backend: Stream,
    observe: impl Fn(Party, Event<'_>),
) -> End {
    if let Err(error) = tombolo_daemon::relay::relay(&mut client, &mut backend, observe).await {
        return End::ResetByLocal(error.to_string());
    }

    // Data in the socket's buffer must still be delivered.
    set_reset_on_drop(&client, false);
    set_reset_on_drop(&backend, false);
    End::Completed
}

fn end_of(end: ForwardEnd) -> End {
    match end {
        ForwardEnd::Normally => End::Completed,
        ForwardEnd::ByLocal(reason) => End::ResetByLocal(reason),
        ForwardEnd::ByFlow(reason) => End::ResetByTunnel(reason),
    }
}
