//! When a connection gets no further request. Running requests and a pinned client keep it.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;
use tombolo_clusterset::{ClusterId, LinkState};
use tombolo_tunnel::FlowPath;

use super::Links;
use crate::transport::mux::StreamView;

/// How long a connection between sidecars takes new requests or streams. The next one checks the certificates
/// again.
pub(super) const AGE_MAX: Duration = Duration::from_secs(600);

/// The same for a flow that is used because a direct connection has failed. It is short, so that the direct
/// way is soon tried again.
pub(super) const FALLBACK_AGE_MAX: Duration = Duration::from_secs(10);

/// A flow still takes requests for so long after its gateway has announced a drain. A gateway that restarts
/// listens again in less time, and the next sweep still ends an idle flow.
const LEAVING_GRACE: Duration = Duration::from_millis(900);

/// A connection to another cluster gets no request while its pod has answered none for so long.
/// The
/// gateways keep a flow open when its pod is frozen or gone, and only a new connection shows that.
const UNANSWERED_MAX: Duration = Duration::from_secs(2);

/// The reasons to replace a connection. The default has none.
#[derive(Debug, Clone, Default)]
pub(crate) struct Retirement {
    /// From this time on.
    pub(super) at: Option<Instant>,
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
    /// When the first request after the last response was sent.
    unanswered_since: Mutex<Option<Instant>>,
}

impl Signs {
    pub(crate) fn on_request(&self, now: Instant) {
        self.unanswered_since.lock().get_or_insert(now);
    }

    pub(crate) fn on_response(&self) {
        *self.unanswered_since.lock() = None;
    }

    pub(super) fn is_unanswered(&self, now: Instant) -> bool {
        (self.unanswered_since.lock()).is_some_and(|since| now > since + UNANSWERED_MAX)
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

    /// The retirement of a connection that is opened `now`.
    pub(super) fn of_way(way: Way, age_max: Duration, now: Instant) -> Self {
        Self {
            at: Some(now + age_max),
            way: Some(way),
            stream: None,
            signs: Some(Arc::default()),
        }
    }

    /// The connection gets no request after `latest`.
    pub(crate) fn by(&mut self, latest: Instant) {
        self.at = Some(self.at.map_or(latest, |at| at.min(latest)));
    }

    /// Whether the connection should get no request now.
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.is_final(now) || self.is_silent() || self.is_unanswered(now)
    }

    /// Whether responses are overdue. The pod may be frozen, or all requests may be long polls.
    pub(super) fn is_unanswered(&self, now: Instant) -> bool {
        self.signs.as_ref().is_some_and(|signs| signs.is_unanswered(now))
    }

    /// Whether it should never get one again. A gateway that drains waits until it is closed.
    pub(super) fn is_final(&self, now: Instant) -> bool {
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

        is_ending || is_going_away() || self.at.is_some_and(|at| at <= now)
    }

    pub(crate) fn is_silent(&self) -> bool {
        matches!(&self.way, Some(Way::Flow(path)) if path.is_silent())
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
    async fn a_connection_without_responses_gets_no_request_until_it_answers() {
        let start = tokio::time::Instant::now().into_std();
        let later = start + 2 * UNANSWERED_MAX;
        let signs = Arc::new(Signs::default());
        let retirement = Retirement {
            signs: Some(Arc::clone(&signs)),
            ..Retirement::default()
        };
        assert!(!retirement.is_due(later));

        signs.on_request(start);
        assert_eq!([start, later].map(|now| retirement.is_due(now)), [false, true]);
        assert!(!retirement.is_final(later));

        signs.on_response();
        assert!(!retirement.is_due(later));
    }
}
