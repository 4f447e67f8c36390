//! The clusters of a plan among which calls may [fail over](super::failover).

use rand::{Rng, RngExt};

use crate::balance::select::{Located, Rank, Signals, Tier, nearest_first};
use crate::model::locality::Locality;
use crate::model::name::ClusterId;
use crate::model::policy::{adaptive_choice, is_local_first};
use crate::model::priority::Priority;
use crate::model::snapshot::{Import, Snapshot};
use crate::model::steering::ALL_PERCENT;

/// A cluster that can take calls now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    /// The name of the cluster.
    pub cluster: ClusterId,
    /// Its endpoints that are ready and not ejected. It has at least one.
    pub pods: usize,
    /// The priority of its export.
    pub priority: Priority,
    /// Whether the plan gives it calls. Otherwise it is a standby.
    pub is_planned: bool,
    /// Whether calls that were planned for another cluster may move here.
    pub takes_moved_calls: bool,
}

/// The clusters with healthy endpoints in `tiers`, in the order of preference. Empty if calls must follow the plan.
#[must_use]
pub fn places<C: Located>(
    snapshot: &Snapshot,
    import: &Import,
    tiers: &[Tier<C>],
    from: &Locality,
    signals: &Signals,
) -> Vec<Place> {
    // A subset may have lost all tiers with a share. Its first tier then gets the calls.
    let has_shares = tiers.iter().any(|tier| tier.share > 0);
    let mut places = Vec::new();

    for (cluster, imported) in nearest_first(snapshot, import, from, signals) {
        let mut place = Place {
            cluster: cluster.clone(),
            pods: 0,
            priority: imported.priority,
            is_planned: false,
            // The judge of a drain must see how the other clusters serve the calls that it moves. Its baseline must see
            // the calls where they are.
            takes_moved_calls: imported.steering.step.is_none()
                || imported.steering.accepted_percent == ALL_PERCENT,
        };

        for (at, tier) in healthy(tiers) {
            let pods = tier
                .candidates
                .iter()
                .filter(|one| one.location().0 == cluster)
                .count();
            place.pods += pods;
            place.is_planned |= pods > 0 && (tier.share > 0 || (at == 0 && !has_shares));
        }
        places.extend((place.pods > 0).then_some(place));
    }

    let has_local_pods = places.iter().any(|place| place.cluster == snapshot.cluster);
    if (is_local_first(&import.spec) && has_local_pods) || adaptive_choice(&import.spec) == Some(false) {
        return Vec::new();
    }
    places
}

/// The index of a tier with healthy endpoints of `cluster`. Several tiers are drawn by their sizes.
pub(super) fn tier_in<C: Located>(
    tiers: &[Tier<C>],
    cluster: &ClusterId,
    rng: &mut impl Rng,
) -> Option<usize> {
    let mut pods = 0;
    let mut chosen = None;

    for (at, tier) in healthy(tiers).filter(|(_, tier)| cluster_of(tier) == Some(cluster)) {
        pods += tier.candidates.len();
        if chosen.is_none() || rng.random_range(0..pods) < tier.candidates.len() {
            chosen = Some(at);
        }
    }
    chosen
}

/// The cluster of a tier of healthy endpoints. Only a locality policy puts several clusters into one such tier.
pub fn cluster_of<C: Located>(tier: &Tier<C>) -> Option<&ClusterId> {
    tier.candidates.first().map(|first| first.location().0)
}

/// The tiers whose endpoints are healthy and in use, each with its index.
pub(super) fn healthy<C>(tiers: &[Tier<C>]) -> impl Iterator<Item = (usize, &Tier<C>)> {
    tiers
        .iter()
        .enumerate()
        .filter(|(_, tier)| tier.rank < Rank::Drained(0))
}
