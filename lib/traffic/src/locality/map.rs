//! Sorts the endpoints of a plan by the regions and zones that a policy names.

use std::collections::BTreeMap;

use tombolo_clusterset::balance::select::{Candidate, Plan, Rank, SHARE_ALL, Tier};
use tombolo_clusterset::model::steering::ALL_PERCENT;
use tombolo_clusterset::{ClusterId, Import, Locality, Snapshot};

use super::Localities;

/// The place of a caller, and the region of each cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Map {
    caller: Locality,
    cluster: ClusterId,
    regions: BTreeMap<ClusterId, String>,
    /// The share of each cluster that accepts only a part of its calls.
    accepted_percent: BTreeMap<ClusterId, u8>,
}

impl Map {
    /// The map of the clusters that serve `service`.
    #[must_use]
    pub fn new(snapshot: &Snapshot, service: &Import, caller: &Locality) -> Self {
        let region = |id: &ClusterId| Some((id.clone(), snapshot.clusters.get(id)?.locality.region.clone()));
        let shares = service.clusters.iter();
        let shares = shares.map(|(id, imported)| (id.clone(), imported.steering.accepted_percent));
        Self {
            caller: caller.clone(),
            cluster: snapshot.cluster.clone(),
            regions: service.clusters.keys().filter_map(region).collect(),
            accepted_percent: shares.filter(|(_, percent)| *percent < ALL_PERCENT).collect(),
        }
    }

    /// Sorts `plan` by the `rules`. Unhealthy endpoints stay last. None if no rule applies to this caller.
    #[must_use]
    pub fn arranged(&self, plan: &Plan, rules: &Localities) -> Option<Plan> {
        if !rules.concern(&self.caller) {
            return None;
        }
        let groups = |tiers: &[&Tier]| {
            let candidates = tiers.iter().flat_map(|tier| &tier.candidates);
            rules.groups(&self.caller, candidates.map(|one| self.locate(one)).collect())
        };
        let (healthy, troubled): (Vec<_>, Vec<_>) =
            plan.tiers.iter().partition(|tier| tier.rank < Rank::Drained(0));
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
                group: None,
            });
        }
        for (cluster, percent) in &self.accepted_percent {
            limit(&mut tiers, cluster, *percent);
        }
        for tier in troubled {
            tiers.extend(groups(&[tier]).into_iter().map(|group| Tier {
                rank: tier.rank,
                share: 0,
                candidates: group.endpoints,
                group: None,
            }));
        }
        Some(Plan {
            tiers,
            left_out: plan.left_out.clone(),
        })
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

/// Gives the endpoints of `cluster` tiers of their own, with `percent` of their share. The other tiers get the rest.
fn limit(tiers: &mut Vec<Tier>, cluster: &ClusterId, percent: u8) {
    let is_other = |one: &Candidate| one.cluster != *cluster;
    if !tiers.iter().flat_map(|tier| &tier.candidates).any(is_other) {
        return;
    }
    // Without weights, the first tier takes all.
    let sum = |tiers: &[Tier]| tiers.iter().map(|tier| tier.share).sum::<u32>();
    if sum(tiers) == 0 {
        tiers[0].share = SHARE_ALL;
    }
    let all = sum(tiers);
    let mut limited = Vec::new();
    for tier in tiers.iter_mut() {
        let candidates: Vec<Candidate> = tier.candidates.extract_if(.., |one| !is_other(one)).collect();
        let part = tier.share as usize * candidates.len() / (candidates.len() + tier.candidates.len());
        let part = u32::try_from(part).unwrap_or(tier.share);
        tier.share -= part;
        limited.extend((!candidates.is_empty()).then_some(Tier {
            rank: tier.rank,
            share: part * u32::from(percent) / u32::from(ALL_PERCENT),
            candidates,
            group: None,
        }));
    }
    tiers.retain(|tier| !tier.candidates.is_empty());
    let rest = all - sum(&limited);
    let before = sum(tiers);
    for tier in tiers.iter_mut() {
        tier.share = tier.share * rest / before.max(1);
    }
    tiers[0].share += rest - sum(tiers);
    tiers.extend(limited);
}
