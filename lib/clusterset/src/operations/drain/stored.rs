//! The judge of 0.3. A replay of its log must end each drain as that release did.

use crate::balance::select::SHARE_ALL;
use crate::model::name::ServiceKey;
use crate::model::share::Share;
use crate::operations::evidence::{CALLS_MIN, Tally};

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
