//! Decides whether a step harms callers. Each service is judged alone, so that a busy one cannot hide a quiet one.
//!
//! Every broker must come to the same result, so there are only whole numbers here.

use super::{Count, Drain};
use crate::name::ServiceKey;
use crate::select::SHARE_ALL;
use crate::steering::ALL_PERCENT;

/// Fewer calls than this prove nothing.
const CALLS_MIN: u128 = 5;

/// A count may differ from its expected value by this many standard deviations. Chance exceeds that once in 700 tries.
const DEVIATIONS: u128 = 3;

/// The cluster may keep this much more than its share, in 0.01 %. A call goes back to it when another cluster is slow to connect.
const KEPT_TOLERANCE: u32 = 500;

/// Why the current step must be rolled back, as far as `services` show.
pub(super) fn harm<'a>(drain: &Drain, mut services: impl Iterator<Item = &'a ServiceKey>) -> Option<String> {
    let [baseline, .., current] = drain.tallies.as_slice() else {
        return None;
    };
    let (budget, accepted) = (drain.schedule.error_budget, drain.accepted_percent());
    services.find_map(|service| {
        let now = *current.services.get(service)?;
        let before = baseline.services.get(service).copied().unwrap_or_default();
        if has_too_many_failures(before, now, budget.steps()) {
            return Some(format!(
                "{} of {} calls to {service} failed, against {} of {} before; the error budget is {budget}",
                now.failures, now.calls, before.failures, before.calls
            ));
        }
        let must_move = drain.lowers_share() && !drain.staying.contains(service);
        (must_move && keeps_too_many(now, accepted, budget.steps().max(KEPT_TOLERANCE))).then(|| {
            format!(
                "the other clusters do not take the calls to {service}: {} served {} of {}, although it accepts {accepted} %. \
                 They refuse or delay connections (see `tombolo explain {service}`), or a route asks for endpoints that they lack (see `tombolo explain request`)",
                drain.cluster, now.kept, now.calls
            )
        })
    })
}

fn has_too_many_failures(before: Count, now: Count, budget: u32) -> bool {
    let (calls, failures) = (u128::from(now.calls), u128::from(now.failures));
    let baseline_calls = u128::from(before.calls.max(1));
    let expected = calls * u128::from(before.failures) / baseline_calls;
    // Both the baseline and this step are samples.
    let variance = expected.saturating_add(expected.saturating_mul(calls) / baseline_calls);
    let allowed = expected.saturating_add(DEVIATIONS * variance.isqrt() + part(calls, budget));
    failures >= CALLS_MIN && failures > allowed
}

/// Callers go back to the drained cluster when the others refuse connections. No call fails then, but the drain has no effect.
fn keeps_too_many(now: Count, accepted_percent: u8, tolerance: u32) -> bool {
    let (calls, accepted, all) = (
        u128::from(now.calls),
        u128::from(accepted_percent),
        u128::from(ALL_PERCENT),
    );
    let deviation = (calls * accepted * all.saturating_sub(accepted)).isqrt() / all;
    let allowed = calls * accepted / all + part(calls, tolerance) + DEVIATIONS * deviation;
    u128::from(now.kept) >= allowed + CALLS_MIN
}

/// `steps` times 0.01 % of `calls`.
fn part(calls: u128, steps: u32) -> u128 {
    calls * u128::from(steps) / u128::from(SHARE_ALL)
}
