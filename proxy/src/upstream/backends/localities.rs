//! Sorts backends by the regions and zones that a policy names.

use std::collections::BTreeMap;

use tombolo_clusterset::select::{Candidate, Plan, Rank, SHARE_ALL, Tier};
use tombolo_clusterset::{ClusterId, Locality, Snapshot};
use tombolo_traffic::locality::Localities;

use super::Backends;

/// The place of a caller, and the region of each cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Map {
    caller: Locality,
    regions: BTreeMap<ClusterId, String>,
}

impl Map {
    /// The map of the clusters in `plan`.
    pub(crate) fn new(snapshot: &Snapshot, plan: &Plan, caller: &Locality) -> Self {
        let mut regions = BTreeMap::new();
        for Candidate { cluster, .. } in plan.candidates() {
            if let Some(known) = snapshot
                .clusters
                .get(cluster)
                .filter(|_| !regions.contains_key(cluster))
            {
                regions.insert(cluster.clone(), known.locality.region.clone());
            }
        }
        Self {
            caller: caller.clone(),
            regions,
        }
    }

    fn locate(&self, candidate: &Candidate) -> (Locality, Candidate) {
        let place = Locality {
            region: self.regions.get(&candidate.cluster).cloned().unwrap_or_default(),
            zone: candidate.endpoint.zone.clone(),
            node: String::new(),
        };
        (place, candidate.clone())
    }
}

impl Backends {
    /// Sorts the backends by the locality `rules`. Unhealthy endpoints stay last. Returns None if no rule applies to this caller.
    pub(crate) fn arranged(&self, rules: &Localities) -> Option<Self> {
        let map = self.map.as_ref().filter(|map| rules.concern(&map.caller))?;
        let groups = |tiers: &[&Tier]| {
            let candidates = tiers.iter().flat_map(|tier| &tier.candidates);
            rules.groups(&map.caller, candidates.map(|one| map.locate(one)).collect())
        };
        let (healthy, troubled): (Vec<_>, Vec<_>) = self
            .plan
            .tiers
            .iter()
            .partition(|tier| tier.rank < Rank::LastResort(0));
        let mut tiers = Vec::new();
        for (group, position) in groups(&healthy).into_iter().zip(0..) {
            let is_own = group.endpoints.iter().all(|one| one.cluster == self.cluster);
            tiers.push(Tier {
                rank: if is_own {
                    Rank::Cluster
                } else {
                    Rank::Remote(position)
                },
                // Weights add up to 100.
                share: group.weight * (SHARE_ALL / 100),
                candidates: group.endpoints,
            });
        }
        for tier in troubled {
            tiers.extend(groups(&[tier]).into_iter().map(|group| Tier {
                rank: tier.rank,
                share: 0,
                candidates: group.endpoints,
            }));
        }
        Some(Self {
            plan: Plan {
                tiers,
                left_out: Vec::new(),
            },
            // The platform would choose among all endpoints.
            platform: self
                .platform
                .clone()
                .filter(|_| !matches!(rules, Localities::Distribute(_))),
            ..self.clone()
        })
    }
}
