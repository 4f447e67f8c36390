//! Picks the endpoints for one flow from a finished plan.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use rand::RngExt;

use super::{Candidate, Rank, SHARE_ALL, Tier};
use crate::balance::affinity;
use crate::model::name::ClusterId;

/// An endpoint in a tier.
pub trait Located {
    /// Its cluster, address and port.
    fn location(&self) -> (&ClusterId, IpAddr, u16);

    /// Of several endpoints, the one with the highest score gets `client`.
    fn score(&self, client: IpAddr) -> u64 {
        let (cluster, address, port) = self.location();
        affinity::score(client, cluster.as_str(), address, port)
    }
}

impl Located for Candidate {
    fn location(&self) -> (&ClusterId, IpAddr, u16) {
        (&self.cluster, self.endpoint.address, self.port)
    }
}

impl<T: Located> Located for Arc<T> {
    fn location(&self) -> (&ClusterId, IpAddr, u16) {
        T::location(self)
    }
}

/// The conditions of one flow.
#[derive(Debug, Clone, Copy)]
pub struct Draw<'a> {
    /// The cluster in which the flow is balanced.
    pub cluster: &'a ClusterId,
    /// Most endpoints of `cluster` to return.
    pub own_max: usize,
    /// Most endpoints of each other cluster. One is enough if its gateway chooses the endpoint.
    pub remote_max: usize,
    /// The client, for services with `sessionAffinity: ClientIP`. It gets the same order for as long as the plan stays the same.
    pub client: Option<IpAddr>,
}

/// The endpoints to try for one flow, in order. The first tier is drawn by the shares; the other tiers follow, best first.
///
/// The cost depends on the number of endpoints returned and on the number of tiers, not on the size of the service. Session
/// affinity looks at every endpoint.
#[must_use]
pub fn draw<'a, C: Located>(tiers: &'a [Tier<C>], flow: Draw<'_>, rng: &mut impl rand::Rng) -> Vec<&'a C> {
    let first = first_tier(tiers, flow.client, rng);
    let others = tiers.iter().enumerate().filter(|(at, _)| *at != first);
    let mut counts = BTreeMap::new();
    let mut drawn = Vec::new();
    for tier in (tiers.get(first).into_iter()).chain(others.map(|(_, tier)| tier)) {
        let needed = match tier.rank {
            Rank::Node | Rank::Zone | Rank::Region | Rank::Cluster => {
                flow.own_max - counts.get(flow.cluster).unwrap_or(&0)
            }
            Rank::Remote(_) | Rank::LastResort(_) => flow.remote_max,
            Rank::Drained(_) => flow.own_max.max(flow.remote_max),
            // These tiers can hold endpoints of several clusters.
            Rank::Terminating | Rank::Unhealthy => tier.candidates.len(),
        };
        for candidate in in_order(tier, needed, flow.client, rng) {
            let (cluster, ..) = candidate.location();
            let most = if cluster == flow.cluster {
                flow.own_max
            } else {
                flow.remote_max
            };
            let count = counts.entry(cluster).or_default();
            if *count < most {
                *count += 1;
                drawn.push(candidate);
            }
        }
    }
    drawn
}

/// The index of the tier that gets a flow, drawn by the shares. A `client` with session affinity always gets the same one.
pub(crate) fn first_tier<C>(tiers: &[Tier<C>], client: Option<IpAddr>, rng: &mut impl rand::Rng) -> usize {
    // The tiers of a subset have only a part of all shares.
    let sum: u32 = tiers.iter().map(|tier| tier.share).sum();
    let point = match client {
        _ if tiers.len() < 2 || sum == 0 => return 0,
        Some(client) => affinity::position(client, SHARE_ALL) % sum,
        None => rng.random_range(0..sum),
    };
    let mut covered = 0;
    let covers = |tier: &Tier<C>| {
        covered += tier.share;
        point < covered
    };
    tiers.iter().position(covers).unwrap_or(0)
}

/// At most `needed` candidates of `tier`: in random order, or for a `client` by their score for it.
fn in_order<'a, C: Located>(
    tier: &'a Tier<C>,
    needed: usize,
    client: Option<IpAddr>,
    rng: &mut impl rand::Rng,
) -> Vec<&'a C> {
    let all = &tier.candidates;
    let needed = needed.min(all.len());
    let Some(client) = client else {
        let drawn = rand::seq::index::sample(rng, all.len(), needed);
        return drawn.into_iter().filter_map(|at| all.get(at)).collect();
    };
    let mut ordered: Vec<&C> = all.iter().collect();
    ordered.sort_by_cached_key(|candidate| Reverse(candidate.score(client)));
    ordered.truncate(needed);
    ordered
}
