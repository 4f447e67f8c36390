//! Judges a drill by the calls of real clients. Drains have the same judge.

use super::{DrillVerdict, Share};
use crate::evidence::{DrillCalls, harm};

/// The verdict with the real calls. `own` is the verdict about the drill's own calls.
#[must_use]
pub fn judge_real_calls(own: DrillVerdict, calls: &DrillCalls) -> DrillVerdict {
    let mut services = calls.failure.services.keys();
    let worse =
        services.find_map(|service| harm(service, &calls.baseline, &calls.failure, Share::ONE_PERCENT));

    match worse {
        Some(reason) => DrillVerdict::Failed {
            why: format!("real calls got worse: {reason}"),
        },
        None => own,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drill::DrillId;
    use crate::evidence::{Count, CountedCall, Outcome, Tally};
    use crate::fixtures::key;

    fn tally(outcome: Outcome) -> Tally {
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
            baseline: tally(Outcome::Success),
            transition: tally(Outcome::Failure),
            failure: tally(Outcome::Success),
            resets: 7,
        };
        assert_eq!(
            judge_real_calls(DrillVerdict::Passed, &calls),
            DrillVerdict::Passed
        );

        calls.failure = tally(Outcome::Denial);
        let verdict = judge_real_calls(DrillVerdict::Passed, &calls);
        assert!(matches!(verdict, DrillVerdict::Failed { why } if why.contains("were denied")));
    }
}
