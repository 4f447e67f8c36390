//! Which clusters count as lost. The link alone decides, because the brokers may be lost too.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::model::lease::Lease;
use crate::model::name::ClusterId;
use crate::model::snapshot::Snapshot;
use crate::peers::reachability::LinkState;

/// A shorter gap is over before a new pod is ready.
const LOST_AFTER: Duration = Duration::from_secs(10);

/// Since when each unreachable member has been so.
#[derive(Debug, Default)]
pub struct Losses(BTreeMap<ClusterId, Instant>);

impl Losses {
    /// Takes the current links. Where a link is unknown, the lease decides.
    pub fn observe(&mut self, snapshot: &Snapshot, links: &BTreeMap<ClusterId, LinkState>, now: Instant) {
        let is_unreachable = |id: &&ClusterId| match links.get(*id) {
            _ if **id == snapshot.cluster => false,
            Some(LinkState::Up) => false,
            Some(LinkState::Down | LinkState::Suspect) => true,
            Some(LinkState::Unknown) | None => snapshot.lease(id) == Some(Lease::Lost),
        };

        let unreachable = snapshot.clusters.keys().filter(is_unreachable);
        self.0 = unreachable
            .map(|id| (id.clone(), self.0.get(id).copied().unwrap_or(now)))
            .collect();
    }

    /// Whether `cluster` has been unreachable for long enough to be covered.
    #[must_use]
    pub fn is_lost(&self, cluster: &ClusterId, now: Instant) -> bool {
        self.0
            .get(cluster)
            .is_some_and(|since| now >= *since + LOST_AFTER)
    }

    pub(super) fn is_unreachable(&self, cluster: &ClusterId) -> bool {
        self.0.contains_key(cluster)
    }
}
