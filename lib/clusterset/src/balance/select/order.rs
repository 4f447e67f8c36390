//! In which order clusters are tried.

use std::ops::Range;
use std::time::Duration;

use super::{Rank, Signals};
use crate::model::locality::Locality;
use crate::model::name::ClusterId;
use crate::model::policy::{is_local_first, prefers_cheapest};
use crate::model::priority::Priority;
use crate::model::snapshot::{Import, ImportedCluster, Snapshot};
use crate::model::steering::Cost;
use crate::peers::reachability::{Verdict, verdict};

/// One exporter of an import, in its place.
pub(super) struct RankedExporter<'a> {
    pub(super) id: &'a ClusterId,
    pub(super) imported: &'a ImportedCluster,
    /// The rank of its ready endpoints. Those of the own cluster may have a nearer one than [`Rank::Cluster`].
    pub(super) rank: Rank,
    /// Its place in the order of preference. Clusters with the same one share flows.
    pub(super) group: u16,
    pub(super) verdict: Verdict,
}

/// The exporters in the order of [`nearest_first`], each with its verdict.
pub(super) fn clusters<'a>(
    snapshot: &'a Snapshot,
    import: &'a Import,
    from: &Locality,
    signals: &Signals,
) -> Vec<RankedExporter<'a>> {
    let mut used = 0..u16::MAX;
    let mut drained = 0..u16::MAX;
    let mut last = 0..u16::MAX;
    let next = |positions: &mut Range<u16>| positions.next().unwrap_or(u16::MAX);
    let exporters = by_distance(snapshot, import, from, signals);
    let groups = exporters.chunk_by(|a, b| a.0 == b.0);
    let mut ranked = Vec::new();
    for (equals, group) in groups.zip(0..u16::MAX) {
        for (_, id, imported) in equals {
            let verdict = verdict_over(snapshot, id, imported, signals);
            let rank = match verdict {
                Verdict::Use if imported.steering.is_drained() => Rank::Drained(next(&mut drained)),
                Verdict::Use if **id == snapshot.cluster => Rank::Cluster,
                Verdict::Use => Rank::Remote(next(&mut used)),
                Verdict::LastResort | Verdict::Withdraw => Rank::LastResort(next(&mut last)),
            };
            ranked.push(RankedExporter {
                id,
                imported,
                rank,
                group,
                verdict,
            });
        }
    }
    ranked
}

/// What orders exporters. The first field that differs decides.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Distance {
    priority: Priority,
    /// The same for all clusters, unless the service prefers the cheapest one.
    cost: Cost,
    is_remote: bool,
    /// [`u128::MAX`] if the round trip is not measured.
    rtt_steps: u128,
    is_other_region: bool,
}

/// Clusters nearer to each other than this are equally far: the jitter of a path within one region.
const RTT_STEP: Duration = Duration::from_millis(2);

/// Parts of [`RTT_STEP`] in which a round trip is measured.
const GRAINS_PER_STEP: u128 = 4;

/// A round trip as the order of clusters sees it. While this stays the same for all links, so does the order.
#[must_use]
pub fn rtt_grains(rtt: Duration) -> u128 {
    rtt.as_micros() * GRAINS_PER_STEP / RTT_STEP.as_micros()
}

/// The exporters, the own cluster first, then by nearness. If the service prefers the cheapest cluster, the cost comes before both.
/// The priority comes before all of these.
///
/// RTT counts in steps of [`RTT_STEP`] from the nearest other exporter, so that noise between two equally distant clusters does not
/// reorder them. A cluster without a measured RTT comes after those with one.
pub(crate) fn nearest_first<'a>(
    snapshot: &Snapshot,
    import: &'a Import,
    from: &Locality,
    signals: &Signals,
) -> Vec<(&'a ClusterId, &'a ImportedCluster)> {
    let exporters = by_distance(snapshot, import, from, signals).into_iter();
    exporters.map(|(_, id, imported)| (id, imported)).collect()
}

fn by_distance<'a>(
    snapshot: &Snapshot,
    import: &'a Import,
    from: &Locality,
    signals: &Signals,
) -> Vec<(Distance, &'a ClusterId, &'a ImportedCluster)> {
    let home = home_region(snapshot, from);
    let grains = |id: &ClusterId| signals.link(id).rtt.map(rtt_grains);
    let others = import.clusters.keys().filter(|id| **id != snapshot.cluster);
    let nearest = others.filter_map(grains).min().unwrap_or(0);
    let counts_cost = prefers_cheapest(&import.spec);
    let with_distance = |id: &'a ClusterId, imported: &'a ImportedCluster| {
        let same_region = !home.is_empty()
            && snapshot
                .clusters
                .get(id)
                .is_some_and(|view| view.locality.region == home);
        let distance = Distance {
            priority: priority(snapshot, import, id),
            cost: match imported.steering.cost {
                Some(cost) if counts_cost => cost,
                _ => Cost(u64::MAX),
            },
            is_remote: id != &snapshot.cluster,
            rtt_steps: grains(id).map_or(u128::MAX, |rtt| rtt.saturating_sub(nearest) / GRAINS_PER_STEP),
            is_other_region: !same_region,
        };
        (distance, id, imported)
    };
    let exporters = import.clusters.iter();
    let mut exporters: Vec<_> = exporters.map(|(id, one)| with_distance(id, one)).collect();
    // The sort is stable and the map ordered: equals stay in the order of their ids.
    exporters.sort_by_key(|(distance, ..)| *distance);
    exporters
}

/// The priority of the exporter `id` for callers in the cluster of the snapshot. With `local-first`, their own cluster comes first.
pub(super) fn priority(snapshot: &Snapshot, import: &Import, id: &ClusterId) -> Priority {
    let stays_first = *id == snapshot.cluster && is_local_first(&import.spec);
    match import.clusters.get(id) {
        Some(imported) if !stays_first => imported.priority,
        _ => Priority::FIRST,
    }
}

/// The verdict about one exporter of an import. The own cluster is always used. A cluster that is missing in the snapshot is
/// not a member any more, and is never used.
pub(crate) fn verdict_over(
    snapshot: &Snapshot,
    id: &ClusterId,
    imported: &ImportedCluster,
    signals: &Signals,
) -> Verdict {
    if id == &snapshot.cluster {
        return Verdict::Use;
    }
    match snapshot.lease(id) {
        Some(lease) => verdict(lease, signals.link(id), imported.loss_policy),
        None => Verdict::Withdraw,
    }
}

fn home_region<'a>(snapshot: &'a Snapshot, from: &'a Locality) -> &'a str {
    if from.region.is_empty() {
        snapshot
            .clusters
            .get(&snapshot.cluster)
            .map_or("", |view| view.locality.region.as_str())
    } else {
        &from.region
    }
}
