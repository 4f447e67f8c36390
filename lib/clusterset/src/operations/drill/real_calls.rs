//! Judges a drill by the calls of real clients. Drains have the same judge.

use std::time::Duration;

use super::{Drill, DrillId, DrillVerdict};
use crate::model::name::ClusterId;
use crate::model::share::Share;
use crate::operations::evidence::{Budgets, CallerCount, Count, Move, Tally, harm};

/// [`harm_so_far`] expects so many times the usual running calls. The baseline misses its slowest calls, and moved calls go further.
const RUNNING_FACTOR: u64 = 2;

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

        // One-way messages get no answer anywhere, and lookups get 404. After a reset, the new calls are those of a pool, which had
        // answers before.
        let is_new = !calls.baseline.services.contains_key(service) && calls.resets == 0;
        if !is_new || now.unsuccessful() > now.unanswered.saturating_add(now.not_found) {
            let why = format!("real calls got worse: {reason}");
            return DrillVerdict::Failed { why };
        }
        let outcome = if now.not_found > 0 { "404" } else { "no answer" };
        doubt = Some(format!(
            "real calls to {service} got {outcome}, but the baseline had none to compare; choose a longer --baseline"
        ));
    }

    match (own, doubt) {
        (DrillVerdict::Passed, Some(why)) => DrillVerdict::Inconclusive { why },
        (own, _) => own,
    }
}

/// The verdict with which the failure of a running `drill` must end now.
///
/// Errors often return sooner than answers, so the first counts of a healthy service look bad. The calls that probably still run
/// therefore count as successes. For example, a service gets 100 calls a second and needs a second for each. Then 200 are added.
#[must_use]
pub fn harm_so_far(
    drill: &Drill,
    calls: &DrillCalls,
    latency_budget: Option<Duration>,
) -> Option<DrillVerdict> {
    let baseline_ms = u64::try_from(drill.baseline.as_millis()).unwrap_or(u64::MAX);
    let add_running = |now: &mut Count, before: Option<Count>| {
        let before = before.unwrap_or_default();
        let busy_ms = before.calls.saturating_mul(before.latency.mean_ms().unwrap_or(0));
        let running = busy_ms.saturating_mul(RUNNING_FACTOR) / baseline_ms.max(1);
        now.calls = now.calls.saturating_add(running);
    };

    let mut hopeful = calls.clone();
    let Tally {
        services,
        servers,
        callers,
        ..
    } = &mut hopeful.failure;
    for (service, all) in services {
        let each = servers
            .get_mut(service)
            .into_iter()
            .flat_map(|each| each.values_mut());
        for count in each.chain([all]) {
            add_running(count, calls.baseline.services.get(service).copied());
        }
    }
    for (caller, count) in callers {
        let before = calls.baseline.callers.get(caller);
        add_running(&mut count.elsewhere, before.map(CallerCount::all));
    }

    let harm_in = |calls| {
        let verdict = judge_real_calls(DrillVerdict::Passed, calls, &drill.target, latency_budget);
        (verdict != DrillVerdict::Passed).then_some(verdict)
    };
    harm_in(&hopeful).and_then(|_| harm_in(calls))
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::super::{DrillKind, Phase};
    use super::*;
    use crate::fixtures::{drill, id, key};
    use crate::model::call_result::CallClass;
    use crate::operations::evidence::{CountedCall, Latency};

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

    /// Some of the calls fail at once, and the others take a while.
    #[derive(Debug, Clone, Copy)]
    struct Service {
        rate: u32,
        latency_ms: u64,
        /// The share of errors before the failure, and during it.
        errors: [f64; 2],
    }

    /// How long a failure of 20 s has lasted when it is stopped, and whether its calls would have failed the drill at its end.
    fn run(service: Service, seed: u64) -> (Option<Duration>, bool) {
        let drill = Drill {
            baseline: Duration::from_secs(3),
            duration: Duration::from_secs(20),
            ..drill(DrillKind::ServiceDown, "shop/web", "east")
        };
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut ends = Vec::from_iter((0..23 * service.rate).map(|number| {
            let began = Duration::from_secs(number.into()) / service.rate;
            let fails = rng.random_bool(service.errors[usize::from(began >= drill.baseline)]);
            let wait = Duration::from_millis(if fails { 1 } else { service.latency_ms });
            (began + wait, wait, fails)
        }));
        ends.sort();

        let mut calls = DrillCalls::new(drill.id);
        let mut next_look = drill.baseline;
        let mut stopped = None;
        for (ended, wait, fails) in ends {
            if ended >= next_look {
                next_look += Duration::from_millis(500);
                stopped = stopped.or(harm_so_far(&drill, &calls, None).map(|_| ended - drill.baseline));
            }

            let (tally, server) = match drill.phase_of(ended - wait, ended) {
                Some(Phase::Baseline) => (&mut calls.baseline, id("east")),
                Some(Phase::Failure) => (&mut calls.failure, id("west")),
                Some(Phase::Transition) | None => continue,
            };
            let success = Count {
                latency: Latency::one(wait, Duration::ZERO),
                ..Count::one(CallClass::Success)
            };
            let call = CountedCall {
                service: Some(&drill.service),
                served_by: Some(&server),
                is_request: true,
                count: if fails {
                    Count::one(CallClass::Failure)
                } else {
                    success
                },
            };
            tally.count(call);
            tally.count_caller(call, &"shop/client".into(), &drill.target);
        }

        let verdict = judge_real_calls(DrillVerdict::Passed, &calls, &drill.target, None);
        (stopped, verdict != DrillVerdict::Passed)
    }

    fn services(errors: [f64; 2]) -> impl Iterator<Item = Service> {
        let sizes = [(20, 10), (20, 700), (200, 10), (200, 700)];
        sizes.into_iter().map(move |(rate, latency_ms)| Service {
            rate,
            latency_ms,
            errors,
        })
    }

    #[test]
    fn judging_all_the_time_stops_no_healthy_drill_that_would_pass() {
        for service in [0.02, 0.3].into_iter().flat_map(|share| services([share; 2])) {
            for seed in 0..10 {
                let (stopped, has_failed) = run(service, seed);
                assert!(
                    stopped.is_none() || has_failed,
                    "{service:?}, seed {seed}: {stopped:?}"
                );
            }
        }
    }

    #[test]
    fn a_broken_standby_is_noticed_within_three_seconds() {
        for service in services([0.02, 1.0]) {
            let (stopped, _) = run(service, 1);
            assert!(
                stopped.is_some_and(|after| after < Duration::from_secs(3)),
                "{service:?}: {stopped:?}"
            );
        }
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
    fn lookups_of_a_caller_that_starts_late_prove_no_fault() {
        let calls = DrillCalls {
            failure: tally(CallClass::NotFound),
            ..DrillCalls::new(DrillId(1))
        };

        let verdict = judge_real_calls(DrillVerdict::Passed, &calls, &id("west"), None);
        assert!(matches!(verdict, DrillVerdict::Inconclusive { why } if why.contains("404")));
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
