//! When a connection gets no further request. Running requests and a pinned client keep it.
//!
//! A server can keep state for a connection. So neither its age nor a quiet stream ends one that is in use.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;
use tombolo_clusterset::{ClusterId, LinkState};
use tombolo_tunnel::FlowPath;

use super::Links;
use crate::transport::mux::StreamView;

/// How long a flow is used because a direct connection has failed. It is short, so that the direct way is soon tried
/// again. An HTTP/2 connection stays while it carries a request.
pub(super) const FALLBACK_AGE_MAX: Duration = Duration::from_secs(10);

/// A flow still takes requests for so long after its gateway has announced a drain. A gateway that restarts
/// listens again in less time, and the next sweep still ends an idle flow.
const LEAVING_GRACE: Duration = Duration::from_millis(900);

/// A pod in another cluster may be frozen or gone if it has answered no request for so long. The gateways keep its flows
/// open, and only a new connection shows that.
const UNANSWERED_MAX: Duration = Duration::from_secs(2);

/// A client that gives up sooner after the first unanswered request has cancelled its call, and has seen no timeout.
const TIMEOUT_MIN: Duration = Duration::from_millis(500);

/// The reasons to replace a connection. The default has none.
#[derive(Debug, Clone, Default)]
pub(crate) struct Retirement {
    /// From this time on.
    pub(super) at: Option<Instant>,
    /// From this time on, unless it carries a request.
    pub(super) idle_at: Option<Instant>,
    pub(super) way: Option<Way>,
    /// Set for a stream in a multiplexed connection.
    pub(super) stream: Option<StreamView>,
    /// Set together with the way.
    pub(super) signs: Option<Arc<Signs>>,
}

/// What was noticed about a connection or endpoint in another cluster.
#[derive(Debug, Default)]
pub(crate) struct Signs {
    leaving_since: OnceLock<Instant>,
    /// When the first request after the last response was sent, and whether a request has timed out since.
    unanswered: Mutex<Option<(Instant, bool)>>,
}

impl Signs {
    pub(crate) fn on_request(&self, now: Instant) {
        self.unanswered.lock().get_or_insert((now, false));
    }

    pub(crate) fn on_response(&self) {
        *self.unanswered.lock() = None;
    }

    /// A request waits no longer for its response.
    pub(super) fn on_wait_ended(&self, now: impl FnOnce() -> Instant) {
        if let Some((since, has_timed_out)) = &mut *self.unanswered.lock() {
            *has_timed_out |= now() >= *since + TIMEOUT_MIN;
        }
    }

    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        (self.unanswered.lock()).is_some_and(|(since, _)| now > since + UNANSWERED_MAX)
    }

    /// Whether responses are overdue, and not only those of quiet streams.
    fn is_stuck(&self, now: Instant) -> bool {
        (self.unanswered.lock())
            .is_some_and(|(since, has_timed_out)| has_timed_out && now > since + UNANSWERED_MAX)
    }

    /// The gateway is leaving. Returns whether its grace is over.
    fn on_leaving(&self, now: Instant) -> bool {
        now >= *self.leaving_since.get_or_init(|| now) + LEAVING_GRACE
    }
}

/// The way of a connection to another cluster.
#[derive(Debug, Clone)]
pub(super) enum Way {
    /// Through gateways.
    Flow(FlowPath),
    /// From pod to pod. Only a link that is up shows that the loss of this cluster would be noticed.
    Direct(ClusterId, watch::Receiver<Arc<Links>>),
}

impl Retirement {
    pub(crate) fn at(at: Instant) -> Self {
        Self {
            at: Some(at),
            ..Self::default()
        }
    }

    pub(super) fn of_way(way: Way) -> Self {
        Self {
            way: Some(way),
            signs: Some(Arc::default()),
            ..Self::default()
        }
    }

    /// The path of a connection through gateways.
    pub(crate) fn path(&self) -> Option<&FlowPath> {
        match &self.way {
            Some(Way::Flow(path)) => Some(path),
            Some(Way::Direct(..)) | None => None,
        }
    }

    pub(crate) fn into_path(self) -> Option<FlowPath> {
        self.path().cloned()
    }

    /// Whether a connection with so many `running` requests should get no further one now.
    pub(super) fn is_due(&self, running: usize, now: Instant) -> bool {
        self.is_final(running, now) || self.is_silent() || self.is_stuck(now)
    }

    pub(super) fn is_stuck(&self, now: Instant) -> bool {
        self.signs.as_ref().is_some_and(|signs| signs.is_stuck(now))
    }

    /// Whether it should never get one again. A gateway that drains waits until it is closed.
    pub(super) fn is_final(&self, running: usize, now: Instant) -> bool {
        let is_ending = match &self.way {
            Some(Way::Flow(path)) => {
                path.is_leaving() && self.signs.as_ref().is_none_or(|signs| signs.on_leaving(now))
            }
            Some(Way::Direct(cluster, links)) => {
                (links.borrow().get(cluster)).is_none_or(|link| link.state != LinkState::Up)
            }
            None => false,
        };
        let is_going_away = || self.stream.as_ref().is_some_and(StreamView::is_going_away);
        let mut ends = self.at.into_iter().chain(self.idle_at.filter(|_| running == 0));

        is_ending || is_going_away() || ends.any(|end| end <= now)
    }

    pub(super) fn is_silent(&self) -> bool {
        self.path().is_some_and(FlowPath::is_silent)
    }

    /// Whether a request to another cluster would wait behind the large body of another one.
    pub(super) fn is_beside_transfer(&self) -> bool {
        self.way.is_some() && self.stream.as_ref().is_some_and(StreamView::is_beside_transfer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_timeouts_take_a_connection_out_of_use_and_only_until_it_answers() {
        let start = tokio::time::Instant::now().into_std();
        let later = start + 2 * UNANSWERED_MAX;
        let signs = Arc::new(Signs::default());
        let retirement = Retirement {
            signs: Some(Arc::clone(&signs)),
            ..Retirement::default()
        };
        assert!(!retirement.is_due(0, later));

        signs.on_request(start);
        signs.on_request(start);
        assert!(!retirement.is_due(2, later), "two streams are quiet");

        signs.on_wait_ended(|| start + TIMEOUT_MIN / 2);
        assert!(!retirement.is_due(1, later), "one was cancelled");

        signs.on_wait_ended(|| start + TIMEOUT_MIN);
        assert_eq!([start, later].map(|now| retirement.is_due(1, now)), [false, true]);
        assert!(!retirement.is_final(1, later));

        signs.on_response();
        assert!(!retirement.is_due(0, later));
    }

    #[test]
    fn a_fallback_ends_only_without_requests() {
        let now = Instant::now();
        let fallback = Retirement {
            idle_at: Some(now),
            ..Retirement::default()
        };

        assert_eq!([0, 1].map(|running| fallback.is_due(running, now)), [true, false]);
    }
}
