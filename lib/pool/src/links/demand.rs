//! How much a link is used, and the search for the replicas behind its addresses.

use std::time::{Duration, Instant};

/// A link keeps its tunnels so long after it has last needed them.
pub(super) const HOLD: Duration = Duration::from_secs(60);

/// How often a link in use looks for replicas that were added.
const SEARCH_EVERY: Duration = Duration::from_secs(30);

/// A thorough search ends after so many dials in a row without a new replica, for each known one and one
/// more. It misses a further replica behind a random balancer in about one of a hundred cases.
const MISSES_PER_REPLICA: usize = 4;

/// The tunnels that the flows of a link have needed lately.
#[derive(Debug, Default)]
pub(super) struct PeakDemand {
    peak: Option<(usize, Instant)>,
}

impl PeakDemand {
    /// The flows need so many tunnels now.
    pub(super) fn on_use(&mut self, tunnels: usize, now: Instant) {
        if self.tunnels(now).is_none_or(|peak| tunnels >= peak) {
            self.peak = Some((tunnels, now));
        }
    }

    /// None if the link is idle.
    pub(super) fn tunnels(&self, now: Instant) -> Option<usize> {
        let (tunnels, at) = self.peak?;
        (now < at + HOLD).then_some(tunnels)
    }
}

/// A load balancer chooses the replica for each tunnel, so only further dials find the others.
#[derive(Debug)]
pub(super) struct Search {
    misses: usize,
    misses_per_replica: usize,
    began: Option<Instant>,
}

impl Search {
    /// A thorough search, for when there is reason to expect an unknown replica.
    pub(super) fn thorough() -> Self {
        Self {
            misses: 0,
            misses_per_replica: MISSES_PER_REPLICA,
            began: None,
        }
    }

    /// Begins a short search if the last one was long ago. Its handshakes cost more than an idle link.
    pub(super) fn repeat_if_due(&mut self, now: Instant) {
        if self.began.is_some_and(|began| now >= began + SEARCH_EVERY) {
            *self = Self {
                misses: 0,
                misses_per_replica: 1,
                began: None,
            };
        }
    }

    /// Whether to dial once more, with tunnels to `known` replicas.
    pub(super) fn goes_on(&mut self, known: usize, now: Instant) -> bool {
        self.began.get_or_insert(now);
        self.misses < self.misses_per_replica * (known + 1)
    }

    pub(super) fn on_dial_ended(&mut self, found_replica: bool) {
        match found_replica {
            true => *self = Self::thorough(),
            false => self.misses += 1,
        }
    }
}
