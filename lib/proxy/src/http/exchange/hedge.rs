//! Hedges a request whose tunnel or cluster has fallen silent: sends a copy another way, and lets the first try wait on.
//!
//! A proxy notices silence after some hundred milliseconds. Until then it sends requests into connections that it
//! has kept. They would wait for the reset of their connection, which takes 5 s or more. But the silence can also be
//! a short gap, so the first try stays open, and only a good answer to the copy takes its place.
//!
//! For example, `west` vanishes just before a GET. After 0.5 s its link is suspect, and `north` answers the copy.

use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use tombolo_clusterset::model::call_result::CallEnd;
use tombolo_tunnel::liveness::RESET_AFTER;

use super::connection::{self, Lease};
use crate::codec::message::{Length, RequestHead};
use crate::http::downstream::Session;
use crate::http::target::Target;
use crate::upstream::connection::FinalHead;
use crate::upstream::endpoints::{Endpoint, Endpoints};
use crate::upstream::retirement::Retirement;

const CHECK_EVERY: Duration = Duration::from_millis(100);

/// An older request gets no copy. It is probably a long poll, and the reset comes soon enough for it.
const AGE_MAX: Duration = RESET_AFTER;

/// A copy that was answered before the first try.
#[derive(Debug)]
pub(super) struct Winner {
    pub(super) lease: Lease,
    pub(super) response: FinalHead,
    pub(super) sent: Instant,
}

/// A try that may get a copy.
pub(super) struct Hedge<'h> {
    session: &'h Session,
    target: &'h Target<'h>,
    head: &'h RequestHead,
    endpoints: &'h Endpoints,
    /// The endpoint and the connection of the first try.
    first: Arc<Endpoint>,
    connection: Retirement,
    began: Instant,
}

impl<'h> Hedge<'h> {
    /// None if the request must not be copied, or needs no copy.
    pub(super) fn of(
        session: &'h Session,
        target: &'h Target<'h>,
        head: &'h RequestHead,
        lease: &Lease,
    ) -> Option<Self> {
        let process = &session.upstream.process;
        if target.dedicated.is_some() || lease.endpoint.labels.cluster == process.cluster {
            return None;
        }

        // Of a request that writes, the slower try could arrive after a later request, and undo it.
        let only_reads = head.length == Length::Empty && (head.is("GET") || head.is("HEAD"));
        let has_affinity = lease.is_pinned || target.selector(session, head).is_some();
        let forbids_retries = target.retry().is_some_and(|retry| retry.attempts == 0);
        if !only_reads || has_affinity || forbids_retries {
            return None;
        }

        let hedge = Self {
            session,
            target,
            head,
            endpoints: target.port.endpoints(target.subset().map(AsRef::as_ref))?,
            first: Arc::clone(&lease.endpoint),
            connection: lease.connection.retirement().clone(),
            began: process.now(),
        };
        // A request that takes a silent way had no better one.
        (!hedge.is_silent()).then_some(hedge)
    }

    /// Resolves if the first try falls silent, and a copy gets a good answer.
    pub(super) async fn run(self) -> Box<Winner> {
        let chosen = self.alternative(|| self.is_silent()).await;

        // Boxed, because handshakes make this future large, and most requests do not get here.
        match Box::pin(self.send_copy(chosen)).await {
            Some(winner) => Box::new(winner),
            None => pending().await,
        }
    }

    async fn send_copy(&self, mut chosen: Arc<Endpoint>) -> Option<Winner> {
        let upstream = &self.session.upstream;

        loop {
            let found =
                connection::for_copy(self.session, self.target, self.head, self.endpoints, &chosen).await;
            let found =
                found.inspect_err(|failure| tracing::debug!(failure.reason, "a copy got no connection"));
            let mut lease = found.ok()?;
            if !self.is_silent() || !self.endpoints.is_usable(&lease.endpoint) {
                return None;
            }

            let mut head = self.head.clone();
            upstream.telemetry.introduce(&lease.endpoint.labels, &mut head);
            let sent = upstream.process.now();

            // A tunnel falls silent before its link does, so the copy may have gone to the lost cluster too.
            let fetched = tokio::select! {
                fetched = lease.connection.fetch(&head) => fetched,
                other = self.alternative(|| !upstream.reaches(&lease.endpoint.labels.cluster)) => {
                    chosen = other;
                    continue;
                }
            };
            let fetched = fetched.inspect_err(|error| tracing::debug!(%error, "a copy got no answer"));
            let response = fetched.ok().filter(|response| is_good(response.head.status))?;

            return Some(Winner {
                lease,
                response,
                sent,
            });
        }
    }

    fn is_silent(&self) -> bool {
        self.connection.is_silent() || !self.session.upstream.reaches(&self.first.labels.cluster)
    }

    /// The best endpoint that can be reached, as soon as one `is_needed`.
    async fn alternative(&self, is_needed: impl Fn() -> bool) -> Arc<Endpoint> {
        let process = &self.session.upstream.process;
        let find =
            || is_needed().then(|| connection::reachable(self.session, self.target, self.endpoints))?;

        find_until(self.began + AGE_MAX, || process.now(), find).await
    }
}

/// Whether an answer is better than waiting for the first try.
fn is_good(status: u16) -> bool {
    status != 429 && !CallEnd::answered(status).is_failure()
}

/// The first result of `find`. Never resolves if there is none by `end`.
async fn find_until<T>(end: Instant, now: impl Fn() -> Instant, find: impl Fn() -> Option<T>) -> T {
    while now() < end {
        sleep(CHECK_EVERY).await;
        if let Some(found) = find() {
            return found;
        }
    }

    pending().await
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_young_request_gets_a_copy() {
        let now = || tokio::time::Instant::now().into_std();

        // All times are milliseconds after the request.
        for (silent_from, copied_at) in [(450, Some(500)), (4_950, Some(5_000)), (5_050, None)] {
            let sent = now();
            let find = || Some((now() - sent).as_millis()).filter(|age| *age >= silent_from);

            let found = timeout(Duration::from_secs(60), find_until(sent + AGE_MAX, now, find)).await;

            assert_eq!(found.ok(), copied_at, "silent from {silent_from}");
        }
    }
}
