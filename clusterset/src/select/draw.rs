//! Picks the endpoints for one flow from a finished plan.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::IpAddr;

use super::{Candidate, Plan, Rank, SHARE_ALL, Tier};
use crate::affinity;
use crate::name::ClusterId;

/// The conditions of one flow.
#[derive(Debug, Clone, Copy)]
pub struct Draw<'a> {
    /// The cluster in which the flow is balanced.
    pub cluster: &'a ClusterId,
    /// Most endpoints of `cluster` to return.
    pub own_max: usize,
    /// The client, for services with `sessionAffinity: ClientIP`. It gets the same order for as long as the plan stays the same.
    pub client: Option<IpAddr>,
}

/// The endpoints to try for one flow, in order. The first tier is drawn by the shares; the other tiers follow, best first. Every
/// other cluster appears once, because its gateway chooses the endpoint.
///
/// The cost depends on the number of endpoints returned and on the number of tiers, not on the size of the service. Session
/// affinity looks at every endpoint.
#[must_use]
pub fn draw<'a>(plan: &'a Plan, flow: Draw<'_>, rng: &mut impl rand::Rng) -> Vec<&'a Candidate> {
    let point = match flow.client {
        Some(client) => affinity::position(client, SHARE_ALL),
        None => rng.random_range(0..SHARE_ALL),
    };
    let first = tier_at(plan, point);
    let others = plan.tiers.iter().enumerate().filter(|(at, _)| *at != first);
    let tiers = plan
        .tiers
        .get(first)
        .into_iter()
        .chain(others.map(|(_, tier)| tier));
    let (mut own, mut clusters, mut drawn) = (0, BTreeSet::new(), Vec::new());
    for tier in tiers {
        let needed = match tier.rank {
            Rank::Node | Rank::Zone | Rank::Region | Rank::Cluster => flow.own_max - own,
            Rank::Remote(_) | Rank::LastResort(_) => 1,
            // These tiers can hold endpoints of several clusters.
            Rank::Terminating | Rank::Unhealthy => tier.candidates.len(),
        };
        for candidate in in_order(tier, needed, flow.client, rng) {
            let is_wanted = if candidate.cluster == *flow.cluster {
                own += 1;
                own <= flow.own_max
            } else {
                clusters.insert(&candidate.cluster)
            };
            if is_wanted {
                drawn.push(candidate);
            }
        }
        own = own.min(flow.own_max);
    }
    drawn
}

/// The index of the tier whose share covers `point`.
fn tier_at(plan: &Plan, point: u32) -> usize {
    let mut covered = 0;
    let covers = |tier: &Tier| {
        covered += tier.share;
        point < covered
    };
    plan.tiers.iter().position(covers).unwrap_or(0)
}

/// At most `needed` candidates of `tier`: in random order, or for a `client` by their score for it.
fn in_order<'a>(
    tier: &'a Tier,
    needed: usize,
    client: Option<IpAddr>,
    rng: &mut impl rand::Rng,
) -> Vec<&'a Candidate> {
    let all = &tier.candidates;
    let needed = needed.min(all.len());
    let Some(client) = client else {
        let drawn = rand::seq::index::sample(rng, all.len(), needed);
        return drawn.into_iter().filter_map(|at| all.get(at)).collect();
    };
    let mut ordered: Vec<&Candidate> = all.iter().collect();
    ordered.sort_by_cached_key(|candidate| {
        let Candidate {
            cluster,
            endpoint,
            port,
        } = candidate;
        Reverse(affinity::score(client, cluster.as_str(), endpoint.address, *port))
    });
    ordered.truncate(needed);
    ordered
}
