use super::*;
use crate::fixtures::{id, key};
use crate::model::call_result::CallClass::{Failure, NotFound, Success};
use crate::operations::evidence::{CountedCall, Latency};

/// Caller, serving cluster, outcome, number of calls, and milliseconds. The cluster `far` is 200 ms away.
type Calls = (&'static str, &'static str, CallClass, u64, u64);

const HEALTHY: Calls = ("app", "west", Success, 500, 50);
const BROKEN: Calls = ("app", "west", Failure, 500, 1);
const MOVED: Calls = ("app", "east", Success, 500, 50);
const SLOW: Calls = ("app", "east", Success, 50, 500);

fn tally(calls: &[Calls]) -> Tally {
    let mut tally = Tally::default();

    for &(caller, cluster, outcome, number, ms) in calls {
        let mut count = Count::one(outcome);
        if outcome == Success {
            let round_trip = Duration::from_millis(if cluster == "far" { 200 } else { 0 });
            count.latency = Latency::one(Duration::from_millis(ms), round_trip);
        }

        let call = CountedCall {
            service: Some(&key("shop/web")),
            served_by: Some(&id(cluster)),
            is_request: true,
            count,
        };
        for _ in 0..number {
            tally.count(call);
            tally.count_caller(call, &caller.into(), &id("west"));
        }
    }
    tally
}

/// The verdict about the last of `steps` of a drain of west.
fn verdict(steps: &[&[Calls]], latency: Option<Duration>) -> String {
    let service = key("shop/web");
    let drain = Move {
        target: &id("west"),
        leaves_target: true,
        baseline: &tally(steps[0]),
        previous: &tally(steps[steps.len() - 2]),
        current: &tally(steps[steps.len() - 1]),
        budgets: Budgets {
            errors: Share::ONE_PERCENT,
            latency,
        },
    };

    drain
        .harm_to_service(&service)
        .or_else(|| drain.harm_to_caller(&service))
        .or_else(|| drain.slowness(&service))
        .unwrap_or_else(|| "no harm".to_owned())
}

#[track_caller]
fn check(steps: &[&[Calls]], expected: &str) {
    let found = verdict(steps, None);
    assert!(found.contains(expected), "{found}");
}

#[test]
fn calls_never_return_to_a_worse_place() {
    let some_missing = [MOVED, ("app", "east", NotFound, 50, 1)];

    check(&[&[HEALTHY], &some_missing], "got 404");
    check(&[&[BROKEN], &some_missing], "no harm");
    check(&[&[HEALTHY], &[BROKEN, MOVED], &some_missing], "no harm");
    check(&[&[HEALTHY, BROKEN], &[SLOW]], "no harm");
    check(
        &[&[HEALTHY, BROKEN], &[("app", "east", Failure, 100, 1)]],
        "failed",
    );
}

#[test]
fn trouble_at_the_origin_is_not_the_fault_of_the_move() {
    check(&[&[HEALTHY], &[BROKEN, MOVED]], "no harm");
    check(
        &[&[HEALTHY], &[("app", "west", Success, 50, 450), SLOW]],
        "no harm",
    );
}

#[test]
fn a_busy_caller_does_not_hide_a_quiet_one() {
    let before = [HEALTHY, ("cron", "west", Success, 6, 50)];
    check(
        &[&before, &[MOVED, ("cron", "east", Failure, 5, 1)]],
        "from cron failed",
    );
    check(
        &[&before, &[MOVED, ("cron", "east", Success, 5, 900)]],
        "from cron took 900 ms",
    );
}

#[test]
fn the_receivers_own_callers_are_compared_with_themselves() {
    let calls = [
        HEALTHY,
        ("crawler", "east", NotFound, 200, 1),
        ("reports", "east", Success, 200, 3_000),
    ];
    check(&[&calls, &calls], "no harm");
}

#[test]
fn latency_may_grow_by_the_budget_and_the_round_trips() {
    check(&[&[HEALTHY], &[SLOW]], "took 500 ms on average, against 50 ms");
    check(&[&[HEALTHY], &[("app", "far", Success, 50, 700)]], "no harm");
    check(
        &[&[HEALTHY], &[("app", "far", Success, 50, 1_000)]],
        "allow 850 ms",
    );

    let outlier = [
        ("app", "east", Success, 9, 50),
        ("app", "east", Success, 1, 9_000),
    ];
    check(&[&[HEALTHY], &outlier], "no harm");
    assert_eq!(
        verdict(&[&[HEALTHY], &[SLOW]], Some(Duration::from_secs(1))),
        "no harm"
    );
}
