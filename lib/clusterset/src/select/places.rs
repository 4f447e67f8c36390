//! The clusters of a plan among which calls may [overflow](crate::overflow).

use super::{Plan, Rank, Signals, order};
use crate::locality::Locality;
use crate::name::ClusterId;
use crate::overflow::Place;
use crate::policy::{adaptive_choice, is_local_first, min_ready};
use crate::snapshot::{Import, Snapshot};

/// The clusters with healthy endpoints in `plan`, the preferred one first. Empty if calls must follow the plan.
#[must_use]
pub fn places(
    snapshot: &Snapshot,
    import: &Import,
    plan: &Plan,
    from: &Locality,
    signals: &Signals,
) -> Vec<Place<ClusterId>> {
    let ready = |cluster: &ClusterId| {
        let tiers = plan.tiers.iter().filter(|tier| tier.rank < Rank::Drained(0));
        let own = tiers.filter(|tier| tier.candidates.first().is_some_and(|one| one.cluster == *cluster));
        own.map(|tier| tier.candidates.len()).sum::<usize>()
    };

    // The judge of a drain must see what its shares cause.
    let is_judged = import.clusters.values().any(|one| one.steering.step.is_some());
    let stays_here = is_local_first(&import.spec) && ready(&snapshot.cluster) > 0;
    if is_judged || stays_here || adaptive_choice(&import.spec) == Some(false) {
        return Vec::new();
    }

    let mut exporters = order::clusters(snapshot, import, from, signals);
    exporters.retain(|exporter| ready(exporter.id) > 0);

    let returning = &import.history.returning;
    let may_spill = returning.is_empty() && min_ready(&import.spec).is_none();
    let place = |exporter: &order::RankedExporter<'_>| {
        let is_preferred = exporter.group == exporters[0].group;

        Place {
            cluster: exporter.id.clone(),
            ready: ready(exporter.id),
            is_preferred,
            is_on_trial: returning.contains_key(exporter.id) || (may_spill && !is_preferred),
        }
    };
    exporters.iter().map(place).collect()
}
