//! Copies of requests to other backends. Their responses are dropped.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;
use tombolo_observability::call::Labels;
use tombolo_traffic::model::Mirror;

use super::Outbound;
use super::routing::Router;
use crate::callee::{Callee, PortId};
use crate::codec::body::Body;
use crate::codec::message::{Length, RequestHead};
use crate::http::{Exchange, Reply, Session, Target};
use crate::telemetry::Record;
use crate::upstream::counts::RequestPermit;

/// Most copies that run at once for one backend. Their bodies take at most 16 MiB. Further requests are not copied.
const COPIES_MAX: u32 = 256;

/// Time limit of a copy whose rule has none.
const COPY_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends the copies that the rule of `target` wants. `body` is the whole body of the request.
pub(super) fn send(
    outbound: &Outbound,
    (session, callee): (&Session, &Callee),
    target: &Target<'_>,
    head: &RequestHead,
    body: &[Bytes],
) {
    for mirror in target.rule.iter().flat_map(|rule| &rule.mirrors) {
        if mirror.share.draw(&mut session.upstream.process.rng()) {
            let limit = target.timeouts().request.filter(|limit| !limit.is_zero());
            let session = Session {
                downstream: Arc::clone(&outbound.own),
                ..session.clone()
            };
            let body = body.iter().cloned().collect();
            let copy = copy((session, callee.clone()), mirror.clone(), head.clone(), body);
            tokio::spawn(timeout(limit.unwrap_or(COPY_TIMEOUT), copy));
        }
    }
}

async fn copy(
    (session, callee): (Session, Callee),
    mirror: Mirror,
    mut head: RequestHead,
    body: VecDeque<Bytes>,
) {
    let called = (callee.service().cloned()).unwrap_or_else(|| PortId::unknown(callee.port()));
    let found = Router::new(&session, &callee).and_then(|router| {
        Ok((
            router.port(&router.port_of(&mirror.backend, &called), None)?,
            router,
        ))
    });
    let Ok((port, router)) = found else {
        return tracing::debug!(service = %mirror.backend.service, "a copy of a request has no backend");
    };
    let counts = Arc::clone(&port.counts);
    let Some(permit) = RequestPermit::begin(&counts.copies, Some(COPIES_MAX)) else {
        return tracing::debug!(service = %mirror.backend.service, "too many copies wait for their backend");
    };
    let length = body.iter().map(Bytes::len).sum::<usize>();
    head.length = match length {
        0 => Length::Empty,
        length => Length::Known(length as u64),
    };
    if length > 0 {
        head.headers.set("content-length", length.to_string());
    }
    (head.expects_continue, head.upgrade) = (false, None);
    let target = Target::new(&session, &head, None, port, Some(mirror.backend));
    let Ok(target) = router.checked(target, &head).await else {
        return;
    };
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
    };
    exchange.send_copy(&session, &target, &permit, &mut record).await;
}
