//! Finds a connection for one try: one that is pinned to the client, one that was used before, or a new one.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use smallvec::SmallVec;
use tombolo_clusterset::balance::choice::{Call, Purpose, Reason};
use tombolo_observability::call::Cause;

use super::dial::{self, Dial};
use super::failure::Failure;
use super::lease::Lease;
use super::retries::Tries;
use crate::codec::Version;
use crate::codec::message::RequestHead;
use crate::http::downstream::Session;
use crate::http::role::Role;
use crate::http::target::{HttpTarget, limit};
use crate::upstream::endpoints::{Choice, Endpoint, Endpoints};
use crate::upstream::pool::{Demand, IDLE_MAX, Pool};
use crate::upstream::port::Port;

/// A connection for the present one of `tries`. Its endpoint is added to them.
pub(super) async fn find(
    session: &Session,
    target: &HttpTarget,
    head: &RequestHead,
    tries: &mut Tries,
) -> Result<Lease, Failure> {
    let purpose = tries.purpose;
    let visited = &mut tries.visited;
    let demand = demand(session, target, head, purpose);

    // The dials are boxed, because handshakes make these futures large, and most requests need none.
    if let Some(application) = session.downstream.role.application() {
        let pinned = session.downstream.take(|_| true).map(Lease::pinned);
        return match pinned.or_else(|| Lease::pooled(session, application, demand)) {
            Some(lease) => Ok(lease),
            None => Box::pin(dial::application(session, application, demand)).await,
        };
    }

    let current = current_port(session, target, purpose);
    let port = current.as_ref().unwrap_or(&target.port);
    let none = || {
        if let Some(cluster) = tries.refused.last() {
            return Failure::full(cluster);
        }
        let reason = format!("no endpoint of {} is ready and reachable", port.id.service);
        Failure::new(503, Some(Cause::NoEndpoint), reason)
    };
    let endpoints = port.endpoints(target.subset_name()).ok_or_else(none)?;
    let demand = Demand {
        places: endpoints.places.as_deref(),
        ..demand
    };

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
    let kept = match session.downstream.role.gateway() {
        Some(gateway) => gateway.pools.kept(demand),
        None => SmallVec::new(),
    };
    let call = Call {
        purpose,
        tried: visited,
        refused: &tries.refused,
        moved_from: tries.moved_from.as_ref(),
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
    match reason {
        Reason::MovedFrom(planned) => tries.moved_from = Some(planned.clone()),
        Reason::Refusal => {}
        _ => tries.moved_from = None,
    }
    visited.push(Arc::clone(&chosen));

    let mut lease = match Lease::pooled(session, &chosen, demand) {
        Some(lease) => lease,
        None => {
            let dial = Dial {
                session,
                target,
                demand,
                chosen: &chosen,
                endpoints,
                key,
                stays_in_cluster,
            };
            Box::pin(dial.run()).await?
        }
    };

    if !Arc::ptr_eq(&chosen, &lease.endpoint) {
        visited.push(Arc::clone(&lease.endpoint));
    }

    lease.is_pinned = head.authenticates_connection();
    Ok(lease)
}

/// The port for a later try, if that has a choice of clusters. One of them may have been lost since the request began.
fn current_port(session: &Session, target: &HttpTarget, purpose: Purpose) -> Option<Arc<Port>> {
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
        Role::Inbound(_) | Role::Receiver(..) | Role::Edge(_) => None,
    }
}

fn demand<'d>(session: &'d Session, target: &HttpTarget, head: &RequestHead, purpose: Purpose) -> Demand<'d> {
    // The other waiting connections of a pod that has restarted are dead too.
    let idle = (purpose == Purpose::Repeat).then_some(Duration::ZERO);

    Demand {
        owner: &session.downstream.owner,
        http2: target.version == Version::Http2,
        tls: target.tls.as_ref().map_or(0, |client| client.id),
        places: None,
        is_read: head.is_read(),
        is_first: session.downstream.is_new(),
        idle: idle.or(limit(target.timeouts().idle)).unwrap_or(IDLE_MAX),
    }
}
