//! Judges a drill by the calls of real clients. Drains have the same judge.

use std::time::Duration;

use super::{DrillId, DrillVerdict};
use crate::model::name::ClusterId;
use crate::model::share::Share;
use crate::operations::evidence::{Budgets, Move, Tally, harm};

/// The real calls of one drill.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DrillCalls {
    /// The drill.
    pub drill: DrillId,
    /// Those that ended before the failure.
    pub baseline: Tally,
    /// Those that ran when it began, or began within the failover time.
    pub transition: Tally,
    /// Those that began later, while it lasted.
    pub failure: Tally,
    /// Connections to the target that were reset while it lasted.
    pub resets: u64,
}

impl DrillCalls {
    /// No calls yet.
    #[must_use]
    pub fn new(drill: DrillId) -> Self {
        Self {
            drill,
            baseline: Tally::default(),
            transition: Tally::default(),
            failure: Tally::default(),
            resets: 0,
        }
    }

    /// Adds the calls of `other`, if they are of the same drill.
    pub fn add(&mut self, other: &Self) {
        if other.drill == self.drill {
            self.baseline.add(&other.baseline);
            self.transition.add(&other.transition);
            self.failure.add(&other.failure);
            self.resets = self.resets.saturating_add(other.resets);
        }
    }
}

/// The verdict with the real calls. `own` is the verdict about the drill's own calls.
#[must_use]
pub fn judge_real_calls(
    own: DrillVerdict,
    calls: &DrillCalls,
    target: &ClusterId,
    latency_budget: Option<Duration>,
) -> DrillVerdict {
    let failover = Move {
        target,
        leaves_target: true,
        baseline: &calls.baseline,
        previous: &calls.baseline,
        current: &calls.failure,
        budgets: Budgets {
            errors: Share::ONE_PERCENT,
            latency: latency_budget,
        },
    };
    let mut doubt = None;

    for (service, now) in &calls.failure.services {
        let reason = harm(service, &calls.baseline, &calls.failure, Share::ONE_PERCENT)
            .or_else(|| failover.harm_to_caller(service))
            .or_else(|| failover.slowness(service));
        let Some(reason) = reason else {
            continue;
        };

        // One-way messages get no answer anywhere. After a reset, the new calls are those of a pool, which had answers before.
        let is_new = !calls.baseline.services.contains_key(service) && calls.resets == 0;
        if !is_new || now.unsuccessful() > now.unanswered {
            let why = format!("real calls got worse: {reason}");
            return DrillVerdict::Failed { why };
        }
        doubt = Some(format!(
            "real calls to {service} got no answer, but the baseline had none to compare; choose a longer --baseline"
        ));
    }

    match (own, doubt) {
        (DrillVerdict::Passed, Some(why)) => DrillVerdict::Inconclusive { why },
        (own, _) => own,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{id, key};
    use crate::model::call_result::CallClass;
    use crate::operations::evidence::{Count, CountedCall, Tally};

    fn tally(outcome: CallClass) -> Tally {
        let mut tally = Tally::default();
        for _ in 0..20 {
            tally.count(CountedCall {
                service: Some(&key("shop/web")),
                served_by: None,
                is_request: true,
                count: Count::one(outcome),
            });
        }
        tally
    }

    #[test]
    fn only_calls_after_the_failover_time_fail_a_drill() {
        let mut calls = DrillCalls {
            drill: DrillId(1),
            baseline: tally(CallClass::Success),
            transition: tally(CallClass::Failure),
            failure: tally(CallClass::Success),
            resets: 7,
        };
        assert_eq!(
            judge_real_calls(DrillVerdict::Passed, &calls, &id("west"), None),
            DrillVerdict::Passed
        );

        calls.failure = tally(CallClass::Denial);
        let verdict = judge_real_calls(DrillVerdict::Passed, &calls, &id("west"), None);
        assert!(matches!(verdict, DrillVerdict::Failed { why } if why.contains("were denied")));
    }

    #[test]
    fn silence_without_a_baseline_fails_a_drill_only_after_a_reset() {
        let mut calls = DrillCalls {
            failure: tally(CallClass::Silence),
            ..DrillCalls::new(DrillId(1))
        };
        let verdict = judge_real_calls(DrillVerdict::Passed, &calls, &id("west"), None);
        assert!(matches!(verdict, DrillVerdict::Inconclusive { why } if why.contains("--baseline")));

        calls.resets = 1;
        let verdict = judge_real_calls(DrillVerdict::Passed, &calls, &id("west"), None);
        assert!(matches!(verdict, DrillVerdict::Failed { .. }));
    }
}
