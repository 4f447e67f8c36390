//! Decides whether moving the calls to a service has harmed them, for each caller and for all together.
//!
//! That takes three findings: the calls got worse, they did so in their new place, and their origin is not
//! worse still.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use super::harm::{SERVER_TOLERANCE, caller_harm, harm, is_worse, is_worse_place};
use super::{CALLS_MIN, CallerCount, Count, Tally};
use crate::model::call_result::CallClass;
use crate::model::name::{ClusterId, ServiceKey};
use crate::model::share::Share;

/// With fewer calls at the origin, an earlier step shows its state better.
const ORIGIN_CALLS_MIN: u64 = 20;

/// A caller that always succeeded is suspect after this many calls without a success.
const SUSPECT_CALLS: u64 = 2;

/// How much worse calls may get.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budgets {
    /// The added share of unsuccessful calls.
    pub errors: Share,
    /// The added latency, beyond the added round trips. None: as much as the baseline, and at least 250 ms.
    pub latency: Option<Duration>,
}

/// Calls that leave a cluster, or return to it.
#[derive(Debug, Clone, Copy)]
pub struct Move<'a> {
    /// The cluster of the drain or drill.
    pub target: &'a ClusterId,
    /// Whether the calls leave it.
    pub leaves_target: bool,
    /// The calls before the move.
    pub baseline: &'a Tally,
    /// Those of the previous step, which may be the baseline.
    pub previous: &'a Tally,
    /// Those that are judged.
    pub current: &'a Tally,
    /// The limits.
    pub budgets: Budgets,
}

/// The calls of one caller, or of all.
struct Comparison {
    before: Count,
    now: Count,
    /// The part of `now` that the origin has served.
    stayed: Count,
    /// The rest, with the calls that reached no endpoint.
    moved: Count,
    /// The newest calls that show the state of the origin.
    origin: Count,
}

impl Move<'_> {
    /// Why the outcomes of one caller of `service` are worse.
    #[must_use]
    pub fn harm_to_caller(&self, service: &ServiceKey) -> Option<String> {
        let budget = self.budgets.errors;

        self.callers(service).find_map(|(caller, calls)| {
            // A route may move the calls to one path, and keep those to another. The moved calls then differ from the baseline
            // although nothing is wrong. So a small difference counts only if it shows in all calls of the caller too.
            let is_clear = is_worse(&calls.before, &calls.now, budget.steps())
                || is_worse(&calls.before, &calls.moved, SERVER_TOLERANCE);
            if !is_clear {
                return None;
            }

            let subject = format!("moved calls to {service} from {caller}");
            caller_harm(&subject, &calls.before, &calls.moved, budget)
        })
    }

    /// Why the outcomes of all its callers together are worse. This covers those without their own count.
    #[must_use]
    pub fn harm_to_service(&self, service: &ServiceKey) -> Option<String> {
        let budget = self.budgets.errors;
        let reason = harm(service, self.baseline, self.current, budget)?;
        let calls = self.all_callers(service);

        let servers = self.current.servers.get(service).into_iter().flatten();
        let receivers = servers.filter(|(cluster, _)| (*cluster != self.target) == self.leaves_target);
        let is_to_blame = receivers
            .map(|(_, count)| count)
            .chain([&calls.moved])
            .any(|count| is_worse(&calls.before, count, budget.steps()));

        (is_to_blame && !calls.has_worse_origin()).then_some(reason)
    }

    /// Why one caller of `service` waits too long.
    #[must_use]
    pub fn slowness(&self, service: &ServiceKey) -> Option<String> {
        self.callers(service).find_map(|(caller, calls)| {
            let before = calls.before.latency;
            let moved = calls.moved.latency;
            let stayed = calls.stayed.latency;
            let allowance_ms = moved.allowance_ms(before, self.budgets.latency);

            let is_slower = moved.exceeds(before, allowance_ms) && calls.now.latency.exceeds(before, 0);
            let is_slow_everywhere = stayed.calls >= CALLS_MIN && !moved.exceeds(stayed, allowance_ms);
            if !is_slower || is_slow_everywhere {
                return None;
            }

            Some(format!(
                "{} moved calls to {service} from {caller} took {} ms on average, against {} ms before; \
                 --latency-budget and the added round trips allow {allowance_ms} ms more",
                moved.calls,
                moved.mean_ms()?,
                before.mean_ms()?
            ))
        })
    }

    /// Whether the origin loses most calls to `service`, and the new place does better.
    #[must_use]
    pub fn is_rescue(&self, service: &ServiceKey) -> bool {
        let calls = self.all_callers(service);
        calls.origin.lost() > calls.origin.calls / 2
            && calls.moved.calls >= CALLS_MIN
            && calls.has_worse_origin()
    }

    /// Whether a caller of `service` has lost all its moved calls, however few.
    #[must_use]
    pub fn has_suspect_caller(&self, service: &ServiceKey) -> bool {
        self.callers(service).any(|(_, calls)| {
            calls.before.unsuccessful() == 0
                && calls.moved.calls >= SUSPECT_CALLS
                && calls.moved.of(CallClass::Success) == 0
        })
    }

    /// The callers that have a baseline, and that a rollback would not harm.
    fn callers(&self, service: &ServiceKey) -> impl Iterator<Item = (&Arc<str>, Comparison)> {
        self.current.callers_of(service).filter_map(|(caller, _)| {
            let key = (service.clone(), Arc::clone(caller));
            let calls = self.compare(|tally| tally.callers.get(&key).copied().unwrap_or_default());

            (calls.before.calls > 0 && !calls.has_worse_origin()).then_some((caller, calls))
        })
    }

    fn all_callers(&self, service: &ServiceKey) -> Comparison {
        self.compare(|tally| {
            let mut sum = CallerCount::default();
            for (cluster, count) in tally.servers.get(service).into_iter().flatten() {
                sum.count(Some(cluster), self.target, *count);
            }

            let all = tally.services.get(service).copied().unwrap_or_default();
            sum.unplaced = all.without(sum.all());
            sum
        })
    }

    fn compare(&self, select: impl Fn(&Tally) -> CallerCount) -> Comparison {
        let [baseline, previous, current] = [self.baseline, self.previous, self.current].map(select);
        let at_origin = |count: &CallerCount| {
            if self.leaves_target {
                count.at_target
            } else {
                count.elsewhere
            }
        };

        let stayed = at_origin(&current);
        let recent = [stayed, at_origin(&previous)]
            .into_iter()
            .find(|count| count.calls >= ORIGIN_CALLS_MIN);

        Comparison {
            before: baseline.all(),
            now: current.all(),
            stayed,
            moved: current.all().without(stayed),
            origin: recent.unwrap_or_else(|| at_origin(&baseline)),
        }
    }
}

impl Comparison {
    fn has_worse_origin(&self) -> bool {
        is_worse_place(&self.origin, &self.moved)
    }
}
