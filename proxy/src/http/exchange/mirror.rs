//! Copies of requests to other backends. Their responses are dropped.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;
use tombolo_traffic::model::Mirror;

use super::target::Target;
use super::{Context, Exchange, Running};
use crate::http::body::Body;
use crate::http::message::{Length, RequestHead};
use crate::http::record::RequestRecord;
use crate::http::replay::Read;
use crate::http::reply::Reply;

/// Most copies that run at once for one backend. Their bodies take at most 16 MiB. Further requests are not copied.
const COPIES_MAX: u32 = 256;

/// Time limit of a copy whose rule has none.
const COPY_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends the copies that the rule wants. `body` is the whole body of the request. Requests with longer bodies than are kept have none,
/// and are not copied.
pub(super) fn send(context: &Context, target: &Target, head: &RequestHead, body: Option<&[Bytes]>) {
    let mirrors = target.rule.as_ref().map(|rule| &rule.mirrors);
    let Some((mirrors, body)) = mirrors.filter(|mirrors| !mirrors.is_empty()).zip(body) else {
        return;
    };
    let limit = target.timeouts().request.filter(|limit| !limit.is_zero());
    let limit = limit.unwrap_or(COPY_TIMEOUT);
    for mirror in mirrors {
        if context.proxy.with_rng(|rng| mirror.share.draw(rng)) {
            let body: VecDeque<Bytes> = body.iter().cloned().collect();
            tokio::spawn(timeout(
                limit,
                copy(context.clone(), mirror.clone(), head.clone(), body),
            ));
        }
    }
}

async fn copy(mut context: Context, mirror: Mirror, mut head: RequestHead, body: VecDeque<Bytes>) {
    let proxy = Arc::clone(&context.proxy);
    let Some(services) = &proxy.services else {
        return;
    };
    context.downstream = services.downstream();
    let Ok(port) = services.backend(&proxy, &mirror.backend, (&context.id(), None)) else {
        return tracing::debug!(service = %mirror.backend.service, "a copy of a request has no backend");
    };
    let counts = Arc::clone(&port.counts);
    let Some(running) = Running::begin(&counts.copies, Some(COPIES_MAX)) else {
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
    let target = Target::new(&context, &head, None, port, Some(mirror.backend));
    let Ok(target) = target.resolved(&context, &head).await else {
        return;
    };
    let mut record = RequestRecord::unrecorded(&context);
    let mut exchange = Exchange {
        head,
        body: Body::Kept(body),
        reply: Reply::Nobody,
    };
    if let Err(error) = exchange
        .tries(&context, &target, &running, &Read::default(), &mut record)
        .await
    {
        tracing::debug!(?error, "a copy of a request failed");
    }
}
