//! Turns candidates into tiers with shares: first among clusters, then within the own one.

use std::collections::BTreeMap;

use super::clusters::{self, Offer};
use super::spill::{self, capacity};
use super::{Candidate, LeftOut, Plan, Preference, Rank, SHARE_ALL, Tier};
use crate::model::capacity::Ramp;
use crate::model::endpoint::{Endpoint, Protocol};
use crate::model::name::ClusterId;
use crate::model::steering::{ALL_PERCENT, Steering};

/// Candidates by rank, before the tiers get their shares.
#[derive(Debug)]
pub(crate) struct Pools {
    preference: Preference,
    /// The own cluster takes all flows while it has a healthy endpoint.
    is_local_first: bool,
    by_rank: BTreeMap<Rank, Pool>,
    /// [`Rank::Cluster`] means the caller's cluster.
    clusters: BTreeMap<Rank, Exporter>,
    /// See [`clusters::shares`].
    pub(super) needed_endpoints: Option<usize>,
    /// See [`super::Signals::ejections_spill`].
    pub(super) ejections_spill: bool,
    ejected: Vec<Candidate>,
}

/// What decides the share of a cluster, besides the health of its endpoints.
#[derive(Debug, Clone, Copy)]
pub(super) struct Exporter {
    /// See [`Offer::group`].
    pub(super) group: u16,
    /// Its highest share, if others can take the rest.
    pub(super) limit: u32,
    pub(super) steering: Steering,
    pub(super) ramp: Option<Ramp>,
    /// See [`Offer::returned_percent`].
    pub(super) returned_percent: Option<u8>,
}

/// Endpoints of one rank.
#[derive(Debug, Default)]
struct Pool {
    healthy: Vec<Candidate>,
    /// Healthy and ejected endpoints.
    total: usize,
}

impl Pools {
    pub(crate) fn new(preference: Preference, is_local_first: bool) -> Self {
        Self {
            preference,
            is_local_first,
            by_rank: BTreeMap::new(),
            clusters: BTreeMap::new(),
            needed_endpoints: None,
            ejections_spill: false,
            ejected: Vec::new(),
        }
    }

    pub(crate) fn add(&mut self, rank: Rank, candidate: Candidate, is_ejected: bool) {
        let pool = self.by_rank.entry(rank).or_default();
        pool.total += 1;
        if is_ejected {
            self.ejected.push(candidate);
        } else {
            pool.healthy.push(candidate);
        }
    }

    pub(super) fn describe(&mut self, cluster: Rank, exporter: Exporter) {
        self.clusters.insert(cluster, exporter);
    }

    pub(crate) fn into_plan(
        mut self,
        protocol: Protocol,
        mut left_out: Vec<(ClusterId, Option<Endpoint>, LeftOut)>,
    ) -> Plan {
        let shares = self.shares();
        let pools = self.by_rank.into_iter().zip(shares);
        let group = |rank| {
            let cluster = self.clusters.get(&rank)?;
            let is_whole =
                matches!(rank, Rank::Remote(_)) && cluster.steering.accepted_percent == ALL_PERCENT;
            is_whole.then_some(cluster.group)
        };
        let mut tiers: Vec<Tier> = pools
            .filter(|((_, pool), _)| !pool.healthy.is_empty())
            .map(|((rank, pool), share)| Tier {
                rank,
                candidates: pool.healthy,
                share,
                group: group(rank),
            })
            .collect();
        if protocol == Protocol::Udp && !tiers.is_empty() {
            // A UDP connect always succeeds at once, so a dead endpoint would win against a live one.
            let unhealthy =
                |candidate: Candidate| (candidate.cluster, Some(candidate.endpoint), LeftOut::Unhealthy);
            left_out.extend(self.ejected.drain(..).map(unhealthy));
        }
        if !self.ejected.is_empty() {
            tiers.push(Tier {
                rank: Rank::Unhealthy,
                candidates: self.ejected,
                share: if tiers.is_empty() { SHARE_ALL } else { 0 },
                group: None,
            });
        }
        Plan { tiers, left_out }
    }

    /// The share of each pool, in their order.
    fn shares(&self) -> Vec<u32> {
        let (own, others): (Vec<_>, Vec<_>) = self.by_rank.iter().partition(|(rank, _)| rank.is_own());
        let healthy: usize = own.iter().map(|(_, pool)| pool.healthy.len()).sum();
        let total: usize = own.iter().map(|(_, pool)| pool.total).sum();
        let mut own_cluster = self.offer(Rank::Cluster, healthy, total);
        if self.is_local_first && healthy > 0 {
            own_cluster.capacity = SHARE_ALL;
        }

        let others = others
            .into_iter()
            .map(|(rank, pool)| self.offer(*rank, pool.healthy.len(), pool.total));
        let offers: Vec<Offer> = [own_cluster].into_iter().chain(others).collect();
        let mut of_clusters = clusters::shares(&offers, self.needed_endpoints).into_iter();

        let within: Vec<u32> = own
            .into_iter()
            .map(|(rank, pool)| match (self.preference, rank) {
                (Preference::Near, Rank::Zone) => capacity(pool.healthy.len(), healthy),
                (Preference::Near, _) if !pool.healthy.is_empty() => SHARE_ALL,
                _ => capacity(pool.healthy.len(), pool.total),
            })
            .collect();
        let mut shares = spill::divide(of_clusters.next().unwrap_or(0), &within);
        shares.extend(of_clusters);
        shares
    }

    fn offer(&self, rank: Rank, healthy: usize, total: usize) -> Offer {
        let cluster = self.clusters.get(&rank).copied().unwrap_or(Exporter {
            group: 0,
            limit: SHARE_ALL,
            steering: Steering::default(),
            ramp: None,
            returned_percent: None,
        });
        let expected = if self.ejections_spill { total } else { healthy };

        Offer {
            rank,
            group: cluster.group,
            capacity: capacity(healthy, expected).min(cluster.limit),
            healthy,
            weight: cluster.steering.weight,
            ramp: cluster.ramp,
            accepted_percent: cluster.steering.accepted_percent,
            returned_percent: cluster.returned_percent,
        }
    }
}
