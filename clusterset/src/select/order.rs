//! In which order clusters are tried.

use std::time::Duration;

use super::Signals;
use crate::locality::Locality;
use crate::name::ClusterId;
use crate::reachability::{Verdict, verdict};
use crate::snapshot::{Import, ImportedCluster, Snapshot};

/// One exporter of an import, in its place.
pub(super) struct RankedExporter<'a> {
    pub(super) id: &'a ClusterId,
    pub(super) imported: &'a ImportedCluster,
    /// Place among the other clusters of the same verdict, 0 the nearest.
    pub(super) position: u16,
    pub(super) verdict: Verdict,
}

/// The exporters: the own cluster first, then by nearness, each with its verdict.
pub(super) fn clusters<'a>(
    snapshot: &'a Snapshot,
    import: &'a Import,
    from: &Locality,
    signals: &Signals,
) -> Vec<RankedExporter<'a>> {
    let (mut used, mut last) = (0u16, 0u16);
    nearest_first(snapshot, import, from, signals)
        .into_iter()
        .map(|(id, imported)| {
            let verdict = verdict_over(snapshot, id, imported, signals);
            let count = if verdict == Verdict::Use {
                &mut used
            } else {
                &mut last
            };
            let position = *count;
            if id != &snapshot.cluster {
                *count = count.saturating_add(1);
            }
            RankedExporter {
                id,
                imported,
                position,
                verdict,
            }
        })
        .collect()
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

/// The exporters, the own cluster first, then by nearness.
///
/// RTT counts in steps of [`RTT_STEP`] from the nearest other exporter, so that noise between two equally distant clusters does not
/// reorder them. A cluster without a measured RTT comes after those with one.
pub(crate) fn nearest_first<'a>(
    snapshot: &Snapshot,
    import: &'a Import,
    from: &Locality,
    signals: &Signals,
) -> Vec<(&'a ClusterId, &'a ImportedCluster)> {
    let home = home_region(snapshot, from);
    let grains = |id: &ClusterId| signals.link(id).rtt.map(rtt_grains);
    let others = import.clusters.keys().filter(|id| **id != snapshot.cluster);
    let nearest = others.filter_map(grains).min().unwrap_or(0);
    let far = |id: &ClusterId| {
        let rtt = grains(id).map(|rtt| rtt.saturating_sub(nearest) / GRAINS_PER_STEP);
        let same_region = !home.is_empty()
            && snapshot
                .clusters
                .get(id)
                .is_some_and(|view| view.locality.region == home);
        (id != &snapshot.cluster, rtt.is_none(), rtt, !same_region)
    };
    let mut exporters: Vec<(&ClusterId, &ImportedCluster)> = import.clusters.iter().collect();
    // The sort is stable and the map ordered: equals stay in the order of their ids.
    exporters.sort_by_key(|(id, _)| far(id));
    exporters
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
