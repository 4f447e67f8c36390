//! Divides the pods of drained, lost and failing clusters among the clusters that get their calls.
//!
//! Brokers, agents and commands all use this, so there are only whole numbers here.

use std::collections::BTreeMap;

use super::outlook::{declared_ports, share_a_caller};
use crate::model::capacity::{Capacity, Constraint, REPLICAS_MAX};
use crate::model::endpoint::Readiness;
use crate::model::export::Export;
use crate::model::lease::Lease;
use crate::model::name::ClusterId;
use crate::model::policy::follows_drains;
use crate::model::snapshot::ClusterView;
use crate::model::steering::{ALL_PERCENT, Steering};

/// One export, and what happens to its calls.
#[derive(Debug, Clone, Copy)]
pub struct Site<'a> {
    /// The export.
    pub export: &'a Export,
    /// An agent knows its own better than the export says.
    pub capacity: Option<Capacity>,
    /// The settings of its cluster, as far as they apply to it.
    pub steering: Steering,
    /// The share of its calls that go elsewhere, or soon will.
    pub leaving_percent: u8,
    /// Without a lease, its agent may be unable to add pods.
    pub has_lease: bool,
}

/// All exports of one service.
#[derive(Debug)]
pub struct Exporters<'a, F> {
    /// In the order of their clusters.
    pub sites: Vec<Site<'a>>,
    members: &'a [&'a ClusterView],
    may_import: F,
}

/// The pods that the moved calls of one service need.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cover {
    /// For each receiver that must grow: its usual pods plus its part.
    pub wanted: BTreeMap<ClusterId, u32>,
    /// For each cluster that loses calls: its pods for which no receiver has room.
    pub missing: BTreeMap<ClusterId, u32>,
}

impl Site<'_> {
    /// The pods that its own calls need.
    #[must_use]
    pub fn usual(&self) -> u32 {
        self.capacity
            .map_or_else(|| self.export.ready_replicas(), |capacity| capacity.usual)
            .max(self.unmeasured_failures())
    }

    /// Whether it can take the calls of others.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        self.has_lease && self.leaving_percent == 0
    }

    /// See [`Capacity::is_failing`].
    #[must_use]
    pub fn is_failing(&self) -> bool {
        self.capacity.is_some_and(|capacity| capacity.is_failing) || self.unmeasured_failures() > 0
    }

    /// Its pods, if none is ready and its agent cannot read the workload.
    fn unmeasured_failures(&self) -> u32 {
        let is_measured = self
            .capacity
            .is_some_and(|one| one.constraint != Constraint::Setup);
        if is_measured || self.export.ready_replicas() > 0 {
            return 0;
        }

        let slices = &self.export.slices;
        let of_one_family = slices.iter().filter(|slice| slice.family == slices[0].family);
        let unready = of_one_family
            .flat_map(|slice| &slice.endpoints)
            .filter(|pod| pod.readiness == Readiness::NotReady);
        unready.take(REPLICAS_MAX as usize).count() as u32
    }

    /// The pods that others must add for it.
    fn demand(&self) -> u32 {
        let failed = if self.is_failing() {
            self.usual().saturating_sub(self.export.ready_replicas())
        } else {
            0
        };
        failed.max(pods_for(self.leaving_percent, self.usual()))
    }
}

impl<'a, F: Fn(&ClusterId, &ClusterId) -> bool> Exporters<'a, F> {
    /// The exports as `members` show them. They do not show where a running drain ends, so it counts in full. `may_import` takes an
    /// exporter and an importer.
    pub fn new(members: &'a [&'a ClusterView], exports: &[&'a Export], may_import: F) -> Self {
        let site = |export: &&'a Export| {
            let view = members.iter().find(|view| view.id == export.cluster)?;
            let steering = if follows_drains(&export.spec) {
                view.steering
            } else {
                view.steering.undrained()
            };

            Some(Site {
                export,
                capacity: export.capacity,
                steering,
                leaving_percent: match steering.step {
                    Some(_) => ALL_PERCENT,
                    None => ALL_PERCENT.saturating_sub(steering.accepted_percent),
                },
                has_lease: view.lease != Lease::Lost,
            })
        };

        let mut sites: Vec<Site<'a>> = exports.iter().filter_map(site).collect();
        sites.sort_by_key(|site| &site.export.cluster);
        Self {
            sites,
            members,
            may_import,
        }
    }

    /// The export of `cluster`.
    pub fn site(&self, cluster: &ClusterId) -> Option<&Site<'a>> {
        self.sites.iter().find(|site| site.export.cluster == *cluster)
    }

    /// Assumes that `cluster` loses this share of its calls.
    pub fn set_leaving(&mut self, cluster: &ClusterId, percent: u8) {
        if let Some(site) = self.sites.iter_mut().find(|site| site.export.cluster == *cluster) {
            site.leaving_percent = percent;
        }
    }

    /// The other exports that ports, grants and confinements allow for some caller of `source`.
    pub fn alternatives(&self, source: &Site<'a>) -> impl Iterator<Item = &Site<'a>> {
        let from = &source.export.cluster;
        let ports = declared_ports(source.export);

        self.sites.iter().filter(move |site| {
            site.export.cluster != *from
                && !declared_ports(site.export).is_disjoint(&ports)
                && share_a_caller(from, &site.export.cluster, self.members, &self.may_import)
        })
    }

    /// The alternatives that would get calls from `source`. The callers beside running pods use those already, unless
    /// `source` has a lower priority number.
    pub fn receivers(&self, source: &Site<'a>) -> impl Iterator<Item = &Site<'a>> {
        self.alternatives(source).filter(move |site| {
            let to = &site.export.cluster;
            let serves_own_callers = site.usual() > 0 && site.export.priority <= source.export.priority;
            let would_move = |exporter: &ClusterId, caller: &ClusterId| {
                (caller != to || !serves_own_callers) && (self.may_import)(exporter, caller)
            };

            site.is_serving() && share_a_caller(&source.export.cluster, to, self.members, would_move)
        })
    }

    /// Divides the pods. The receivers with the lowest priority number take what they can, and pass the rest on.
    pub fn cover(&self) -> Cover {
        let mut cover = Cover::default();

        for source in self.sites.iter().filter(|site| site.demand() > 0) {
            let receivers = self.receivers(source).filter(|site| !site.is_failing());
            let mut receivers: Vec<&Site<'_>> = receivers.collect();
            receivers.sort_by_key(|site| site.export.priority);

            let missing = receivers
                .chunk_by(|a, b| a.export.priority == b.export.priority)
                .fold(source.demand(), |pods, equals| cover.place(pods, equals));
            if missing > 0 {
                cover.missing.insert(source.export.cluster.clone(), missing);
            }
        }
        cover
    }
}

/// One receiver during a division.
struct Part<'a> {
    cluster: &'a ClusterId,
    weight: u32,
    limit: u32,
    before: u32,
    added: u32,
}

impl Cover {
    /// Returns the `pods` that fit into none of the `receivers`. One that Tombolo does not scale counts only for the rest, and for
    /// as many pods as it has.
    fn place(&mut self, pods: u32, receivers: &[&Site<'_>]) -> u32 {
        let (scaled, fixed): (Vec<&Site<'_>>, Vec<_>) =
            receivers.iter().partition(|site| site.capacity.is_some());

        let rest = self.divide(pods, &scaled);
        rest.saturating_sub(fixed.iter().map(|site| site.usual()).sum())
    }

    /// Hands out `pods` by the sizes of the receivers, or by their limits if one has no pods. Returns those that fit nowhere.
    ///
    /// It is the method of Sainte-Laguë, in which more pods never make a part smaller. So the agents, which prepare for a whole
    /// drain, start all pods for which a partial drain waits.
    fn divide(&mut self, mut pods: u32, receivers: &[&Site<'_>]) -> u32 {
        let by_limits = receivers.iter().any(|site| site.usual() == 0);
        let parts = receivers.iter().filter_map(|site| {
            let Capacity { usual, limit, .. } = site.capacity?;
            let cluster = &site.export.cluster;
            Some(Part {
                cluster,
                weight: if by_limits { limit } else { usual },
                limit,
                before: self.wanted.get(cluster).copied().unwrap_or(usual),
                added: 0,
            })
        });
        let mut parts: Vec<Part<'_>> = parts.collect();

        let load = |one: &Part<'_>, other: &Part<'_>| u64::from(2 * one.added + 1) * u64::from(other.weight);
        while pods > 0 {
            let with_room = parts
                .iter_mut()
                .filter(|part| part.before + part.added < part.limit);
            let Some(next) = with_room.min_by(|a, b| load(a, b).cmp(&load(b, a))) else {
                break;
            };
            next.added += 1;
            pods -= 1;
        }

        for part in parts.iter().filter(|part| part.added > 0) {
            self.wanted.insert(part.cluster.clone(), part.before + part.added);
        }
        pods
    }
}

/// The pods for a share of the calls of `usual` pods.
pub(super) fn pods_for(percent: u8, usual: u32) -> u32 {
    (usual * u32::from(percent)).div_ceil(ALL_PERCENT.into())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::fixtures::{World, id, sized};

    /// The pods and the limit of a receiver.
    type Size = (u32, Option<u32>);

    /// The wanted pods of both receivers, and the missing ones.
    fn divide(pods: u32, receivers: [Size; 2]) -> [u32; 3] {
        divide_with_priorities(pods, receivers, [0, 0])
    }

    fn divide_with_priorities(pods: u32, [east, west]: [Size; 2], numbers: [u32; 2]) -> [u32; 3] {
        let world = World::new().member("east", "us").member("west", "us");
        let members: Vec<_> = world.snapshot.clusters.values().collect();
        let mut records = [
            sized("home", pods, None),
            sized("east", east.0, east.1),
            sized("west", west.0, west.1),
        ];
        for (record, number) in records[1..].iter_mut().zip(numbers) {
            record.export.priority = number.try_into().unwrap();
        }
        let mut exporters = Exporters::new(&members, &records.each_ref().map(|one| &one.export), |_, _| true);
        exporters.set_leaving(&id("home"), ALL_PERCENT);

        let Cover { wanted, missing } = exporters.cover();
        [wanted.get("east"), wanted.get("west"), missing.get("home")].map(|pods| pods.copied().unwrap_or(0))
    }

    #[test]
    fn pods_are_divided_by_size_and_up_to_the_limits() {
        for (receivers, expected) in [
            ([(2, Some(30)), (1, Some(30))], [10, 5, 0]),
            ([(2, Some(4)), (1, Some(30))], [4, 11, 0]),
            ([(0, Some(30)), (0, Some(10))], [9, 3, 0]),
            ([(2, Some(4)), (5, Some(3))], [4, 0, 10]),
            ([(1, Some(5)), (3, None)], [5, 0, 5]),
        ] {
            assert_eq!(divide(12, receivers), expected, "{receivers:?}");
        }
    }

    #[test]
    fn floors_rise_first_in_the_receivers_with_the_lowest_number() {
        for (receivers, expected) in [
            ([(2, Some(30)), (1, Some(30))], [0, 13, 0]),
            ([(2, Some(30)), (1, Some(5))], [10, 5, 0]),
            ([(2, Some(30)), (9, None)], [5, 0, 0]),
            ([(2, Some(4)), (1, Some(5))], [4, 5, 6]),
        ] {
            assert_eq!(
                divide_with_priorities(12, receivers, [2, 1]),
                expected,
                "{receivers:?}"
            );
        }
    }

    #[test]
    fn a_standby_grows_for_its_own_callers() {
        let world = World::new().member("east", "us");
        let members: Vec<_> = world.snapshot.clusters.values().collect();
        let primary = sized("home", 6, None).export;

        for (number, expected) in [("0", None), ("1", Some(7))] {
            let mut standby = sized("east", 1, Some(30)).export;
            standby.priority = number.parse().unwrap();
            let only_for_itself = |by: &ClusterId, to: &ClusterId| by == to || *by == id("home");
            let mut exporters = Exporters::new(&members, &[&primary, &standby], only_for_itself);
            exporters.set_leaving(&id("home"), ALL_PERCENT);

            assert_eq!(exporters.cover().wanted.get("east").copied(), expected);
        }
    }

    proptest! {
        #[test]
        fn more_pods_make_no_part_smaller(pods in 0..60_u32, sizes in [(0..9_u32, 1..40_u32), (0..9_u32, 1..40_u32)]) {
            let receivers = sizes.map(|(usual, limit)| (usual, Some(limit)));
            let mut parts = divide(pods, receivers).into_iter().zip(divide(pods + 1, receivers));
            prop_assert!(parts.all(|(before, after)| before <= after));
        }
    }
}
