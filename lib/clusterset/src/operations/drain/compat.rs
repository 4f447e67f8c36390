//! What drains need in a group with a broker of an earlier release, so that all brokers agree.

use crate::balance::select::SHARE_ALL;
use crate::model::name::ServiceKey;
use crate::model::share::Share;
use crate::operations::evidence::{CALLS_MIN, Count, Latency, Tally};

/// A count may differ from its expected value by this many standard deviations.
const DEVIATIONS: u128 = 3;

/// Why the calls to `service` are worse than before, by their failures alone, as in release 0.3.
pub(super) fn harm(service: &ServiceKey, before: &Tally, now: &Tally, budget: Share) -> Option<String> {
    let now = now.services.get(service)?;
    let before = before.services.get(service).copied().unwrap_or_default();

    let calls = u128::from(now.calls);
    let baseline_calls = u128::from(before.calls.max(1));
    let expected = calls * u128::from(before.failures) / baseline_calls;
    // Both the baseline and this step are samples.
    let variance = expected.saturating_add(expected.saturating_mul(calls) / baseline_calls);
    let budgeted = calls * u128::from(budget.steps()) / u128::from(SHARE_ALL);
    let allowed = expected.saturating_add(DEVIATIONS * variance.isqrt() + budgeted);

    (now.failures >= CALLS_MIN && u128::from(now.failures) > allowed).then(|| {
        format!(
            "{} of {} calls to {service} failed, against {} of {} before; the error budget is {budget}",
            now.failures, now.calls, before.failures, before.calls
        )
    })
}

/// Removes the counts that release 0.3 does not know.
pub fn reduce(tally: &mut Tally) {
    tally.servers.clear();

    for count in tally.services.values_mut().chain([&mut tally.total]) {
        *count = Count {
            calls: count.calls,
            failures: count.failures,
            kept: count.kept,
            ..Count::default()
        };
    }
}

/// Removes the counts that release 0.4 does not know.
pub fn remove_callers_and_latency(tally: &mut Tally) {
    tally.callers.clear();

    let servers = tally
        .servers
        .values_mut()
        .flat_map(|servers| servers.values_mut());
    for count in servers
        .chain(tally.services.values_mut())
        .chain([&mut tally.total])
    {
        count.latency = Latency::default();
    }
}
