//! Divides the flows among clusters.
//!
//! Equally near clusters form a group, and share its flows by weight times healthy endpoints. Each group has one *capacity*: the
//! share of the flows that it can take. Flows fill the groups in the order of preference.
//!
//! Readiness, ejection, a failback and a ramp can lower a capacity, but never below the group's share of all healthy endpoints. So
//! all flows find a place. For example, five of 20 local pods are ready, and a standby has one. The local pods could take half of
//! the flows, but they keep five sixths.
//!
//! A drain then moves a part of a cluster's flows to where they would go without that cluster.

use super::spill::{divide, part};
use super::{Rank, SHARE_ALL};
use crate::model::capacity::Ramp;
use crate::model::steering::{ALL_PERCENT, DEFAULT_WEIGHT};

/// What one cluster offers. The last ranks, which mix clusters, count as one cluster each.
#[derive(Debug, Clone, Copy)]
pub(super) struct Offer {
    /// [`Rank::Cluster`] for the own one.
    pub(super) rank: Rank,
    /// Its place in the order of preference. Equally near clusters have the same one.
    pub(super) group: u16,
    /// The share of its flows that its healthy endpoints can take.
    pub(super) capacity: u32,
    pub(super) healthy: usize,
    pub(super) weight: u16,
    /// Set if it is cheaper than others, and its flows wait for its pods.
    pub(super) ramp: Option<Ramp>,
    pub(super) accepted_percent: u8,
    /// The progress of its gradual failback, if one runs.
    pub(super) returned_percent: Option<u8>,
}

/// The share of each offer. They add up to [`SHARE_ALL`] unless no offer has a capacity. `needed` is the number of endpoints that
/// usually serve all flows.
pub(super) fn shares(offers: &[Offer], needed: Option<usize>) -> Vec<u32> {
    let usable = offers.iter().filter(|offer| offer.capacity > 0);
    let best = usable.map(|offer| class(offer.rank)).min();
    let serves = |offer: &Offer| offer.capacity > 0 && Some(class(offer.rank)) == best;
    let mut shares = fill(offers, serves, needed, SHARE_ALL);
    let takes_more = |offer: &Offer| serves(offer) && offer.accepted_percent == ALL_PERCENT;
    if !offers.iter().any(takes_more) {
        return shares;
    }
    for (share, offer) in shares.iter_mut().zip(offers) {
        *share = *share * u32::from(offer.accepted_percent) / u32::from(ALL_PERCENT);
    }
    let moved = SHARE_ALL - shares.iter().sum::<u32>();
    for (share, more) in shares.iter_mut().zip(fill(offers, takes_more, needed, moved)) {
        *share += more;
    }
    shares
}

/// Flows spill over only among ranks of one class. A later class gets flows only when the earlier ones have no endpoint.
fn class(rank: Rank) -> u8 {
    match rank {
        Rank::Node | Rank::Zone | Rank::Region | Rank::Cluster | Rank::Remote(_) => 0,
        Rank::Drained(_) => 1,
        Rank::LastResort(_) => 2,
        Rank::Terminating => 3,
        Rank::Unhealthy => 4,
    }
}

/// Divides `load` among the offers that `serves` selects.
fn fill(offers: &[Offer], serves: impl Fn(&Offer) -> bool, needed: Option<usize>, load: u32) -> Vec<u32> {
    let mut order: Vec<usize> = (0..offers.len()).filter(|at| serves(&offers[*at])).collect();
    order.sort_by_key(|at| offers[*at].group);
    let size_of = |some: &[usize]| some.iter().map(|at| offers[*at].size()).sum::<usize>();

    let mut shares = vec![0; offers.len()];
    let mut left = load;
    let mut groups = order
        .chunk_by(|a, b| offers[*a].group == offers[*b].group)
        .peekable();

    while let Some(group) = groups.next() {
        let size = size_of(group);
        let by_size = part(size, size_of(&order), SHARE_ALL.into());
        let of_each = group.iter().map(|at| offers[*at].capacity_from(by_size));
        let of_load = |share: u32| share * load / SHARE_ALL;
        let mut capacity = of_load(of_each.max().unwrap_or(0).min(ramp_share(offers, group, &order)));

        // Flows that fail over must not overload the next group. So each of its endpoints takes only as many of them as an
        // endpoint of the first group usually serves.
        if let Some(needed) = needed
            && offers[group[0]].group > 0
        {
            capacity = capacity.min(part(size, needed * usize::from(DEFAULT_WEIGHT), SHARE_ALL.into()));
        }

        let is_last = groups.peek().is_none();
        let taken = if is_last {
            left
        } else {
            capacity.max(of_load(by_size)).min(left)
        };
        left -= taken;

        let parts: Vec<u32> = group
            .iter()
            .map(|at| part(offers[*at].size(), size, SHARE_ALL.into()))
            .collect();
        for (at, share) in group.iter().zip(divide(taken, &parts)) {
            shares[*at] = share;
        }
    }
    shares
}

/// The highest share that its ramp allows `group`, which is a part of `all`.
fn ramp_share(offers: &[Offer], group: &[usize], all: &[usize]) -> u32 {
    let healthy = |some: &[usize]| some.iter().map(|at| offers[*at].healthy).sum();
    match group.iter().filter_map(|at| offers[*at].ramp).min() {
        Some(ramp) => part(
            healthy(group),
            healthy(all),
            u64::from(SHARE_ALL / 100 * ramp.percent()),
        ),
        None => SHARE_ALL,
    }
}

impl Offer {
    fn size(&self) -> usize {
        self.healthy * usize::from(self.weight)
    }

    /// Its capacity. A gradual failback begins at the share `start`.
    fn capacity_from(&self, start: u32) -> u32 {
        let percent = self.returned_percent.unwrap_or(ALL_PERCENT);
        let grown = start + (SHARE_ALL - start) * u32::from(percent) / u32::from(ALL_PERCENT);
        self.capacity.min(grown)
    }
}

#[cfg(test)]
mod tests {
    use super::super::spill::capacity;
    use super::*;
    use Rank::{Cluster, Drained, LastResort, Remote, Terminating};

    /// Offers in the order of preference, each with its healthy endpoints and all of them.
    fn offers(clusters: &[(Rank, usize, usize)]) -> Vec<Offer> {
        let offer = |(&(rank, healthy, total), group)| Offer {
            rank,
            group,
            capacity: capacity(healthy, total),
            healthy,
            weight: DEFAULT_WEIGHT,
            ramp: None,
            accepted_percent: ALL_PERCENT,
            returned_percent: None,
        };
        clusters.iter().zip(0..).map(offer).collect()
    }

    #[test]
    fn the_flows_of_a_cheaper_cluster_follow_its_pods() {
        for (cheap, dear, ramp, expected) in [
            (1, 6, None, SHARE_ALL),
            (1, 6, Some(Ramp::Growing), 2_000),
            (5, 2, Some(Ramp::Growing), SHARE_ALL),
            (6, 2, Some(Ramp::Full), 7_500),
            (6, 0, Some(Ramp::Full), SHARE_ALL),
        ] {
            let mut offers = offers(&[(Rank::Remote(0), cheap, cheap), (Rank::Cluster, dear, dear)]);
            offers[0].ramp = ramp;

            assert_eq!(shares(&offers, Some(cheap)), [expected, SHARE_ALL - expected]);
        }
    }

    #[track_caller]
    fn check(clusters: &[(Rank, usize, usize)], expected: &[u32]) {
        assert_eq!(shares(&offers(clusters), None), expected);
    }

    #[test]
    fn spill_is_envoys() {
        check(&[], &[]);
        check(&[(Cluster, 1, 1)], &[10_000]);
        check(&[(Cluster, 0, 1)], &[0]);
        // 72 % health × 1.4 is just over 1.
        check(&[(Cluster, 72, 100), (Remote(0), 10, 10)], &[10_000, 0]);
        check(&[(Cluster, 71, 100), (Remote(0), 10, 10)], &[9_940, 60]);
        check(&[(Cluster, 50, 100), (Remote(0), 100, 100)], &[7_000, 3_000]);
        check(
            &[(Cluster, 25, 100), (Remote(0), 25, 100), (Remote(1), 100, 100)],
            &[3_500, 3_500, 3_000],
        );
        check(&[(Cluster, 1, 100), (Remote(0), 99, 100)], &[140, 9_860]);
        check(&[(Cluster, 0, 100), (Remote(0), 1, 1)], &[0, 10_000]);
        // Not enough in sight: everyone takes its part.
        check(&[(Cluster, 25, 100), (Remote(0), 25, 100)], &[5_000, 5_000]);
        check(&[(Cluster, 1, 10)], &[10_000]);
        check(
            &[(Cluster, 10, 30), (Remote(0), 10, 30), (Remote(1), 5, 90)],
            &[4_666, 4_666, 668],
        );
    }

    #[test]
    fn a_remote_endpoint_gets_no_more_spill_than_a_local_one_keeps() {
        check(&[(Cluster, 5, 20), (Remote(0), 1, 1)], &[8_333, 1_667]);

        let offers = offers(&[(Cluster, 5, 20), (Remote(0), 1, 1), (Remote(1), 20, 20)]);
        assert_eq!(shares(&offers, Some(20)), [3_500, 500, 6_000]);
    }

    #[test]
    fn a_failback_begins_with_the_share_of_the_endpoints() {
        let mut offers = offers(&[(Cluster, 1, 1), (Remote(0), 9, 9)]);

        for (percent, expected) in [(0, 1_000), (50, 5_500), (100, 10_000)] {
            offers[0].returned_percent = Some(percent);
            assert_eq!(shares(&offers, None)[0], expected);
        }
    }

    #[test]
    fn last_resorts_take_no_spill() {
        check(&[(Cluster, 1, 10), (LastResort(0), 5, 5)], &[10_000, 0]);
        check(&[(Drained(0), 5, 5), (Remote(0), 1, 10)], &[0, 10_000]);
        check(&[(Drained(0), 1, 5), (LastResort(0), 5, 5)], &[10_000, 0]);
        check(
            &[(Remote(0), 0, 10), (LastResort(0), 5, 5), (Terminating, 1, 1)],
            &[0, 10_000, 0],
        );
        check(&[(LastResort(0), 1, 2), (LastResort(1), 5, 5)], &[7_000, 3_000]);
        check(&[(Terminating, 1, 1)], &[10_000]);
    }

    #[test]
    fn equally_near_clusters_share_by_weight_and_endpoints() {
        let mut offers = offers(&[
            (Cluster, 0, 2),
            (Remote(0), 2, 2),
            (Remote(1), 6, 6),
            (Remote(2), 9, 9),
        ]);
        offers[2].group = offers[1].group;
        assert_eq!(shares(&offers, None), [0, 2_500, 7_500, 0]);
        offers[1].weight = 300;
        assert_eq!(shares(&offers, None), [0, 5_000, 5_000, 0]);
    }

    #[test]
    fn failover_does_not_overload_the_nearest_cluster() {
        let of = |own, near, far| {
            let offers = offers(&[(Cluster, own, 20), (Remote(0), near, near), (Remote(1), far, far)]);
            shares(&offers, Some(20))
        };
        assert_eq!(of(20, 5, 30), [10_000, 0, 0]);
        assert_eq!(of(0, 20, 30), [0, 10_000, 0]);
        assert_eq!(of(0, 5, 30), [0, 2_500, 7_500]);
        assert_eq!(of(0, 2, 6), [0, 2_500, 7_500]);
        // The flows of six endpoints leave, and the nearest cluster has three.
        assert_eq!(of(10, 3, 30), [7_000, 1_500, 1_500]);
    }

    #[test]
    fn a_draining_cluster_keeps_its_part_of_what_it_usually_gets() {
        let mut own = offers(&[(Cluster, 3, 3), (Remote(0), 3, 3), (Remote(1), 3, 3)]);
        own[0].accepted_percent = 90;
        assert_eq!(shares(&own, None), [9_000, 1_000, 0]);

        let mut equal = offers(&[(Remote(0), 3, 3), (Remote(1), 3, 3)]);
        (equal[1].group, equal[1].accepted_percent) = (0, 50);
        assert_eq!(shares(&equal, None), [7_500, 2_500]);

        let mut alone = offers(&[(Cluster, 3, 3), (Remote(0), 0, 3), (LastResort(0), 3, 3)]);
        alone[0].accepted_percent = 10;
        assert_eq!(shares(&alone, None), [10_000, 0, 0]);
    }
}
