//! What ends one try before its response does: a timeout, a drain or a drill.

use std::time::Instant;

use tombolo_clusterset::operations::open_call::Closure;
use tombolo_traffic::retry::TryEnd;

use super::earlier;
use super::failure::{Failure, TryError};
use super::retries::Retries;
use crate::http::downstream::Session;
use crate::http::target::{HttpTarget, limit};
use crate::upstream::Placement;
use crate::upstream::endpoints::Endpoint;

/// One try.
pub(super) struct Try<'t> {
    pub(super) session: &'t Session,
    pub(super) target: &'t HttpTarget,
    /// When the time of this try is over.
    pub(super) until: Option<Instant>,
    /// When the time of the whole request is over.
    pub(super) deadline: Option<Instant>,
}

impl<'t> Try<'t> {
    pub(super) fn begin(session: &'t Session, target: &'t HttpTarget, deadline: Option<Instant>) -> Self {
        let each_try = limit(target.timeouts().each_try);
        Self {
            session,
            target,
            until: earlier(
                deadline,
                each_try.map(|limit| session.upstream.process.now() + limit),
            ),
            deadline,
        }
    }

    /// When the body of the response must have ended.
    pub(super) fn body_deadline(&self) -> Option<Instant> {
        if self.target.timeouts().each_try_covers_body {
            self.until
        } else {
            self.deadline
        }
    }

    /// Resolves when a drain or a drill ends the request. Only the caller's side decides that.
    pub(super) async fn until_closure(&self, endpoint: &Endpoint) -> Closure {
        if self.session.downstream.is_inbound() {
            return std::future::pending().await;
        }

        let upstream = &self.session.upstream;
        upstream.until_closure(|| self.placement(endpoint), || None).await
    }

    /// Where the request goes. None at the sidecar of the server.
    pub(super) fn placement(&self, endpoint: &Endpoint) -> Option<Placement> {
        (!self.session.downstream.is_inbound()).then(|| Placement {
            port: self.target.port.id.clone(),
            subset: self.target.subset().cloned(),
            cluster: endpoint.labels.cluster.clone(),
        })
    }

    /// The time of the whole request, or only of this try, is over.
    pub(super) fn timed_out(&self, retries: &Retries<'_>) -> TryError {
        let now = self.session.upstream.process.now();
        let is_last = self.deadline.is_some_and(|deadline| now >= deadline);
        Failure::timed_out().retried(retries.again(TryEnd::TimedOut).filter(|_| !is_last))
    }
}
