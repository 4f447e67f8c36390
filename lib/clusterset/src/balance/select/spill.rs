//! How much of the load each tier takes: Envoy's priority levels with the overprovisioning factor 1.4.
//!
//! A tier keeps its whole load while healthy / total × 1.4 ≥ 1. Below that, it passes the missing part to the next tier. Ejected
//! endpoints count in the total.

use super::SHARE_ALL;

/// Envoy's default overprovisioning factor, times [`SHARE_ALL`]: a tier at 72 % health still takes all of its load.
const OVERPROVISIONED: u64 = 14_000;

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
