//! How much of the load each tier takes: Envoy's priority levels with the overprovisioning factor 1.4.
//!
//! A tier keeps its whole load while healthy / total × 1.4 ≥ 1. Below that, it passes the missing part to the next tier. Ejected
//! endpoints count in the total.

use super::{Rank, SHARE_ALL};

/// Envoy's default overprovisioning factor, times [`SHARE_ALL`]: a tier at 72 % health still takes all of its load.
const OVERPROVISIONED: u64 = 14_000;

/// The load of each rank, given with its [`capacity`] and best first. Adds up to [`SHARE_ALL`] unless no rank has a capacity.
pub(super) fn by_rank(ranks: &[(Rank, u32)]) -> Vec<u32> {
    // Ranks are sorted by class, so all better classes stand in front.
    let best = ranks.iter().find(|(_, capacity)| *capacity > 0);
    let best = best.map(|(rank, _)| class(*rank));
    let in_best = |(rank, capacity): &(Rank, u32)| if Some(class(*rank)) == best { *capacity } else { 0 };
    divide(SHARE_ALL, &ranks.iter().map(in_best).collect::<Vec<u32>>())
}

/// Spill stays inside a class: last resorts and terminating endpoints serve when nothing better is left at all.
fn class(rank: Rank) -> u8 {
    match rank {
        Rank::Node | Rank::Zone | Rank::Region | Rank::Cluster | Rank::Remote(_) => 0,
        Rank::LastResort(_) => 1,
        Rank::Terminating => 2,
        Rank::Unhealthy => 3,
    }
}

/// The part of the load of `total` endpoints that `healthy` ones can take, at most [`SHARE_ALL`].
pub(super) fn capacity(healthy: usize, total: usize) -> u32 {
    part(healthy, total, OVERPROVISIONED)
}

/// `factor` × `some` / `all`, at most [`SHARE_ALL`]. It is 0 only if `some` is.
pub(super) fn part(some: usize, all: usize, factor: u64) -> u32 {
    let wide = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
    let part = wide(some).saturating_mul(factor) / wide(all.max(1));
    u32::try_from(part)
        .unwrap_or(SHARE_ALL)
        .clamp(u32::from(some > 0), SHARE_ALL)
}

/// Divides `load` among tiers. Each takes what it can of what the better ones left; when all together cannot take everything, each
/// takes its part (Envoy's normalised total health).
pub(super) fn divide(load: u32, capacities: &[u32]) -> Vec<u32> {
    let sum: u64 = capacities.iter().map(|capacity| u64::from(*capacity)).sum();
    let whole = sum.clamp(1, u64::from(SHARE_ALL));
    let scale = |capacity: u32| u32::try_from(u64::from(capacity) * u64::from(load) / whole).unwrap_or(load);
    let mut left = load;
    let mut shares: Vec<u32> = capacities
        .iter()
        .map(|capacity| {
            let share = scale(*capacity).min(left);
            left -= share;
            share
        })
        .collect();
    // What integer division lost goes to the best tier that can take any.
    if let Some((best, _)) = shares
        .iter_mut()
        .zip(capacities)
        .find(|(_, capacity)| **capacity > 0)
    {
        *best += left;
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(tiers: &[(Rank, usize, usize)], expected: &[u32]) {
        let capacities = tiers
            .iter()
            .map(|&(rank, healthy, total)| (rank, capacity(healthy, total)));
        assert_eq!(by_rank(&capacities.collect::<Vec<_>>()), expected, "{tiers:?}");
    }

    #[test]
    fn spill_is_envoys() {
        use Rank::{Cluster, Region, Remote, Zone};
        check(&[], &[]);
        check(&[(Zone, 1, 1)], &[10_000]);
        check(&[(Zone, 0, 1)], &[0]);
        check(&[(Zone, 10, 10), (Region, 10, 10)], &[10_000, 0]);
        // 72 % health × 1.4 is just over 1.
        check(&[(Zone, 72, 100), (Remote(0), 10, 10)], &[10_000, 0]);
        check(&[(Zone, 71, 100), (Remote(0), 10, 10)], &[9_940, 60]);
        check(&[(Zone, 50, 100), (Remote(0), 10, 10)], &[7_000, 3_000]);
        check(
            &[(Zone, 25, 100), (Cluster, 25, 100), (Remote(0), 10, 10)],
            &[3_500, 3_500, 3_000],
        );
        check(&[(Zone, 1, 100), (Remote(0), 99, 100)], &[140, 9_860]);
        check(&[(Zone, 0, 100), (Remote(0), 1, 1)], &[0, 10_000]);
        // Not enough in sight: everyone takes its part.
        check(&[(Zone, 25, 100), (Remote(0), 25, 100)], &[5_000, 5_000]);
        check(&[(Zone, 1, 10)], &[10_000]);
        check(
            &[(Zone, 20, 100), (Region, 10, 100), (Cluster, 10, 100)],
            &[5_000, 2_500, 2_500],
        );
        check(
            &[(Zone, 10, 30), (Region, 10, 30), (Cluster, 5, 90)],
            &[4_666, 4_666, 668],
        );
    }

    #[test]
    fn last_resorts_take_no_spill() {
        use Rank::{LastResort, Remote, Terminating, Zone};
        check(&[(Zone, 1, 10), (LastResort(0), 5, 5)], &[10_000, 0]);
        check(
            &[(Remote(0), 0, 10), (LastResort(0), 5, 5), (Terminating, 1, 1)],
            &[0, 10_000, 0],
        );
        check(&[(LastResort(0), 1, 2), (LastResort(1), 5, 5)], &[7_000, 3_000]);
        check(&[(Terminating, 1, 1)], &[10_000]);
    }
}
