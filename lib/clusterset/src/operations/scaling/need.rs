//! How many pods of one service the state of the clusterset calls for in this cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use super::losses::Losses;
use super::request::{Request, RequestError};
use crate::model::capacity::{Capacity, Ramp};
use crate::model::export::{Export, ExportRecord};
use crate::model::name::ClusterId;
use crate::model::policy::prefers_cheapest;
use crate::model::snapshot::{ClusterView, Import, Snapshot};
use crate::model::steering::{ALL_PERCENT, Cost, Steering};
use crate::operations::drain::{Exporters, Site};
use crate::operations::drill::Drill;

/// An export of this cluster that asks for scaling.
#[derive(Debug, Clone)]
pub struct ScaledService {
    /// Its annotations.
    pub request: Result<Request, RequestError>,
    /// The export, with its current endpoints.
    pub own: Arc<Export>,
    /// The exports of the other clusters.
    pub others: Vec<Arc<ExportRecord>>,
    /// The clusters that may call each restricted export.
    pub importers: BTreeMap<ClusterId, BTreeSet<ClusterId>>,
}

/// The clusterset at one moment.
#[derive(Debug, Clone, Copy)]
pub struct Situation<'a> {
    /// The members.
    pub snapshot: &'a Snapshot,
    /// Those that are unreachable.
    pub losses: &'a Losses,
    /// The drill that keeps a service down now.
    pub stopping: Option<&'a Drill>,
    /// The moment.
    pub now: Instant,
}

/// What the clusterset asks of one workload.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct PodDemand {
    /// The pods for a drain or a failure. 0: there is none that concerns it.
    pub(super) cover: u32,
    /// The pods with which the cheapest cluster begins. With only a few, rounding would keep the autoscalers from moving any.
    pub(super) for_price: u32,
    /// Whether a drain or a failure moves calls of the service anywhere.
    pub(super) is_disturbed: bool,
    /// The share of its own calls that go elsewhere.
    pub(super) leaving_percent: u8,
    /// Whether `cover` may be too low. A cluster may turn out to be lost, or one without a capacity has removed its idle pods.
    pub(super) is_uncertain: bool,
    /// The usual pods of all clusters that could take its calls.
    pub(super) usual_elsewhere: u32,
    /// Those of them that are ready.
    pub(super) ready_elsewhere: u32,
}

impl ScaledService {
    /// The need of a workload with `usual` pods that may grow to `limit`.
    ///
    /// A cluster whose nodes are full still asks for its whole part, because its node autoscaler adds nodes only for pending pods.
    pub(super) fn need(
        &self,
        others: &[&Export],
        usual: u32,
        limit: u32,
        situation: &Situation<'_>,
    ) -> PodDemand {
        let here = &self.own.cluster;
        let views = &situation.snapshot.clusters;
        let has_vanished =
            |id: &ClusterId| id != here && self.others.iter().all(|one| one.export.cluster != *id);
        let evicted = others
            .iter()
            .filter(|export| !views.contains_key(&export.cluster));
        let evicted = Vec::from_iter(evicted.filter_map(|export| {
            Some(ClusterView {
                id: export.cluster.clone(),
                ..views.get(here)?.clone()
            })
        }));
        let members: Vec<&ClusterView> = views.values().chain(&evicted).collect();
        let exports = [others, &[&*self.own]].concat();
        let mut exporters = Exporters::new(&members, &exports, |by, to| self.may_import(by, to));

        for site in &mut exporters.sites {
            if situation.has_lost(site.export) || has_vanished(&site.export.cluster) {
                site.leaving_percent = ALL_PERCENT;
            }
            if site.export.cluster == *here {
                site.capacity = Some(Capacity {
                    usual,
                    limit,
                    ..Capacity::default()
                });
                site.has_lease = true;
            }
        }
        let Some(own) = exporters.site(here).copied() else {
            return PodDemand::default();
        };
        let mut others: Vec<Site<'_>> = exporters.alternatives(&own).copied().collect();
        others.retain(|site| !has_vanished(&site.export.cluster));

        // A drained cluster is the last resort.
        let is_out = |site: &Site<'_>| site.leaving_percent > 0 || site.is_failing();
        if others.iter().all(is_out) {
            exporters.set_leaving(here, 0);
        }

        // During its own drain it keeps the pods for a rollback, and during an undrain it gets them back.
        let for_return = own.steering.step.map(|_| usual);
        let for_others = exporters.cover().wanted.get(here).copied();

        let is_uncertain = |site: &Site<'_>| {
            let may_be_lost = !is_out(site) && situation.losses.is_unreachable(&site.export.cluster);
            may_be_lost || (site.leaving_percent == ALL_PERCENT && site.capacity.is_none())
        };

        PodDemand {
            cover: for_return.max(for_others).unwrap_or(0).min(limit),
            for_price: for_price(&own, &others).min(limit),
            is_disturbed: is_out(&own) || others.iter().any(is_out),
            leaving_percent: own.leaving_percent,
            is_uncertain: others.iter().any(is_uncertain),
            usual_elsewhere: others.iter().map(Site::usual).sum(),
            ready_elsewhere: others.iter().map(usual_and_ready).sum(),
        }
    }

    fn may_import(&self, exporter: &ClusterId, importer: &ClusterId) -> bool {
        exporter == importer
            || self
                .importers
                .get(exporter)
                .is_none_or(|all| all.contains(importer))
    }
}

impl Situation<'_> {
    fn has_lost(&self, export: &Export) -> bool {
        self.losses.is_lost(&export.cluster, self.now)
            || self
                .stopping
                .is_some_and(|drill| drill.service == export.key && drill.target == export.cluster)
    }
}

fn usual_and_ready(site: &Site<'_>) -> u32 {
    site.usual().min(site.export.ready_replicas())
}

/// The cheapest cluster has as many pods as the dearer ones together. Costs count only among those with the lowest priority number.
fn for_price(own: &Site<'_>, others: &[Site<'_>]) -> u32 {
    let priority = own.export.priority;
    let serving = || {
        others
            .iter()
            .filter(|site| site.leaving_percent == 0 && site.export.priority <= priority)
    };
    let is_cheapest =
        serving().all(|site| site.export.priority == priority && cost(site.steering) >= cost(own.steering));
    if !prefers_cheapest(&own.export.spec) || !own.is_serving() || !is_cheapest {
        return 0;
    }

    let dearer = serving().filter(|site| cost(site.steering) > cost(own.steering));
    let pods = dearer.map(usual_and_ready);
    pods.reduce(u32::saturating_add).map_or(0, |pods| pods.max(1))
}

/// The ramp of each cluster in `import` that Tombolo scales, and that is cheaper than another one of its priority.
#[must_use]
pub fn ramps(import: &Import, records: &[&ExportRecord]) -> BTreeMap<ClusterId, Ramp> {
    if !prefers_cheapest(&import.spec) {
        return BTreeMap::new();
    }

    let ramp = |ExportRecord { export, .. }: &ExportRecord| {
        let own = import.clusters.get(&export.cluster)?;
        let mut equals = import
            .clusters
            .values()
            .filter(|one| one.priority == own.priority);
        let is_cheaper = equals.any(|one| cost(one.steering) > cost(own.steering));
        if !is_cheaper {
            return None;
        }

        let capacity = export.capacity?;
        Some((
            export.cluster.clone(),
            Ramp::of(capacity, export.ready_replicas()),
        ))
    };
    records.iter().copied().filter_map(ramp).collect()
}

fn cost(steering: Steering) -> Cost {
    steering.cost.unwrap_or(Cost(u64::MAX))
}
