//! Mirrors requests to other backends. Their responses are dropped.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;
use tombolo_observability::call::Labels;
use tombolo_traffic::Kind;
use tombolo_traffic::model::Mirror;

use super::Outbound;
use super::routing::{Router, edge_port, edge_version};
use crate::callee::{Callee, PortId};
use crate::codec::body::Body;
use crate::codec::message::{Length, RequestHead};
use crate::http::{Exchange, HttpTarget, Reply, Session};
use crate::telemetry::Record;
use crate::upstream::counts::RequestPermit;

/// Maximum number of mirrored requests that run at once for one backend. Their bodies take at most 16 MiB. Further
/// requests are not mirrored.
const MIRRORED_MAX: u32 = 256;

/// Time limit of a mirrored request whose rule has none.
const MIRROR_TIMEOUT: Duration = Duration::from_secs(30);

/// Mirrors a request as the rule of `target` says. `body` is the whole body of the request.
pub(super) fn send(
    outbound: &Outbound,
    session: &Session,
    callee: &Callee,
    target: &HttpTarget,
    head: &RequestHead,
    body: &[Bytes],
) {
    let Some(rule) = &target.rule else { return };
    let edge_route = session.downstream.public().map(|_| rule.object.kind);

    for mirror in &rule.mirrors {
        if mirror.share.draw(&mut session.upstream.process.rng()) {
            let limit = target.timeouts().request.filter(|limit| !limit.is_zero());
            let session = Session {
                downstream: Arc::clone(&outbound.own),
                ..session.clone()
            };

            let body = body.iter().cloned().collect();
            let mirrored = send_one(
                session,
                callee.clone(),
                mirror.clone(),
                edge_route,
                head.clone(),
                body,
            );
            tokio::spawn(timeout(limit.unwrap_or(MIRROR_TIMEOUT), mirrored));
        }
    }
}

/// `edge_route` is the kind of the route if this process is the edge. Port and version are then chosen as for
/// its other backends.
async fn send_one(
    session: Session,
    callee: Callee,
    mirror: Mirror,
    edge_route: Option<Kind>,
    mut head: RequestHead,
    body: VecDeque<Bytes>,
) {
    let called = (callee.service().cloned()).unwrap_or_else(|| PortId::unknown(callee.port()));
    let found = Router::new(&session, &callee).and_then(|router| {
        let backend = &mirror.backend;
        let id = match edge_route {
            Some(kind) => edge_port(
                &router.snapshot,
                backend,
                kind == Kind::VirtualService,
                called.port,
            ),
            None => router.port_of(backend, &called),
        };

        Ok((router.port(&id, None)?, router))
    });
    let Ok((port, router)) = found else {
        return tracing::debug!(service = %mirror.backend.service, "a mirrored request has no backend");
    };

    let counts = Arc::clone(&port.counts);
    let Some(permit) = RequestPermit::begin(&counts.mirrored, Some(MIRRORED_MAX)) else {
        return tracing::debug!(service = %mirror.backend.service, "too many mirrored requests wait for their backend");
    };

    let length = body.iter().map(Bytes::len).sum::<usize>();
    head.length = Length::of(length as u64);
    if length > 0 {
        head.headers.set("content-length", length.to_string());
    }
    head.expects_continue = false;
    head.upgrade = None;

    let target = HttpTarget::new(&session, &head, None, port, Some(&mirror.backend));
    let Ok(mut target) = router.complete_target(target, &head).await else {
        return;
    };
    if edge_route.is_some() {
        target.version = edge_version(&target, &head, session.version);
    }

    let mut record = Record::begin(
        &session.upstream.telemetry,
        Labels::default(),
        session.client,
        called.port,
    );

    let mut exchange = Exchange {
        head,
        body: Body::Kept(body),
        reply: Reply::Nobody,
        remote_call: None,
    };
    exchange
        .send_mirrored(&session, &target, &permit, &mut record)
        .await;
}
