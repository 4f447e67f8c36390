use super::*;
use crate::fixtures::{id, key};
use crate::operations::drill::{DrillId, DrillKind};
use proptest::prelude::*;

/// A drill with a baseline of ten seconds, a failure of ten, and a recovery of five.
fn drill(kind: DrillKind) -> Drill {
    Drill {
        id: DrillId(1),
        kind,
        target: id("eks"),
        from: id("aks"),
        service: key("shop/checkout"),
        port: None,
        http_get: None,
        rate_per_second: 10,
        baseline: Duration::from_secs(10),
        duration: Duration::from_secs(10),
        recovery: Duration::from_secs(5),
        real: false,
    }
}

/// A request with its start and end in milliseconds, served by cluster `by`; "" for a failed one.
fn sample(started_ms: u64, ended_ms: u64, by: &str) -> Sample {
    let outcome = match by {
        "" => SampleResult::Failed {
            reason: "refused".to_owned(),
        },
        by => SampleResult::Served { cluster: id(by) },
    };
    Sample {
        started_us: started_ms * 1000,
        ended_us: ended_ms * 1000,
        outcome,
    }
}

/// Ten requests per second. The target serves them before and after the failure, gke from 400 ms after its start. Requests that
/// start in between wait until then.
fn survived() -> Vec<Sample> {
    (0..250u64)
        .map(|n| match n * 100 {
            start @ 10_000..20_000 => sample(start, (start + 20).max(10_420), "gke"),
            start => sample(start, start + 20, "eks"),
        })
        .collect()
}

fn check(samples: Vec<Sample>, kind: DrillKind, expected: fn(&DrillVerdict) -> bool) -> DrillResult {
    let result = judge(&drill(kind), &samples, &[]);
    assert!(expected(&result.verdict), "{:?}", result.verdict);
    if matches!(result.verdict, DrillVerdict::Inconclusive { .. }) {
        assert_eq!(
            (result.failover_ms, result.failback_ms),
            (None, None),
            "missing figures are null and not 0"
        );
    }
    result
}

fn passed(verdict: &DrillVerdict) -> bool {
    *verdict == DrillVerdict::Passed
}

fn failed(verdict: &DrillVerdict) -> bool {
    matches!(verdict, DrillVerdict::Failed { .. })
}

fn inconclusive(verdict: &DrillVerdict) -> bool {
    matches!(verdict, DrillVerdict::Inconclusive { .. })
}

#[test]
fn drill_passes_when_another_cluster_takes_over() {
    let result = check(survived(), DrillKind::ClusterDown, passed);
    assert_eq!(
        (
            result.requests_total,
            result.requests_interrupted,
            result.requests_failed
        ),
        (250, 0, 0)
    );
    assert_eq!(result.failover_ms, Some(420.0));
    assert_eq!(result.failback_ms, Some(20.0));
    assert_eq!(result.slowest_ms, Some(420.0));
    assert!((result.served_by_target_share_baseline - 1.0).abs() < f64::EPSILON);
    assert_eq!(result.timeline.len(), 250);
    assert_eq!(result.timeline[0].served, BTreeMap::from([(id("eks"), 1)]));
    assert!(
        result.timeline[100..104]
            .iter()
            .all(|bucket| *bucket == Bucket::default()),
        "the timeline shows the gap"
    );
    assert_eq!(result.timeline[104].served, BTreeMap::from([(id("gke"), 5)]));
}

#[test]
fn only_failures_of_requests_in_flight_are_tolerated() {
    let mut samples = survived();
    samples.push(sample(9_990, 11_000, ""));
    let result = check(samples.clone(), DrillKind::ClusterDown, passed);
    assert_eq!((result.requests_interrupted, result.requests_failed), (1, 0));

    samples.push(sample(10_000, 11_000, ""));
    let result = check(samples, DrillKind::ClusterDown, failed);
    assert_eq!(
        (result.requests_interrupted, result.requests_failed),
        (1, 1),
        "a request that starts together with the failure is not in flight"
    );
    assert!(result.failover_ms.is_some(), "a failed drill has figures, too");
}

#[test]
fn request_in_flight_answered_by_another_cluster_counts_as_failover() {
    let mut samples = survived();
    samples.push(sample(9_990, 10_300, "gke"));
    assert_eq!(
        check(samples, DrillKind::ClusterDown, passed).failover_ms,
        Some(300.0)
    );
}

#[test]
fn drill_fails_when_no_cluster_takes_over() {
    let waited_out = |s: Sample| match s.started_us {
        10_000_000..20_000_000 => sample(s.started_us / 1000, 20_020, "eks"),
        _ => s,
    };
    let waited = survived()
        .into_iter()
        .map(waited_out)
        .chain([sample(9_990, 12_000, "")])
        .collect();
    let result = check(waited, DrillKind::ClusterDown, failed);
    assert_eq!((result.failover_ms, result.requests_interrupted), (None, 1));
}

#[test]
fn drill_that_was_stopped_early_is_inconclusive() {
    let until = |end_ms: u64| {
        let mut samples = survived();
        samples.retain(|s| s.started_us < end_ms * 1000);
        samples
    };
    let stopped = check(until(15_000), DrillKind::ClusterDown, inconclusive);
    assert_eq!(stopped.cut_short_ms, Some(14_900.0));
    let DrillVerdict::Inconclusive { why } = stopped.verdict else {
        unreachable!()
    };
    assert!(
        why.starts_with("the traffic ended after 14.9 s, but the failure was planned to last until 20.0 s"),
        "{why}"
    );
    let whole = check(until(20_000), DrillKind::ClusterDown, passed);
    assert_eq!(
        whole.cut_short_ms, None,
        "without a recovery phase, traffic and failure end together"
    );

    // A request that is in flight when the drill is stopped reaches the recovered target. This does not mean that the failure was
    // not effective.
    let mut soon = until(10_600);
    soon.push(sample(10_300, 10_650, "eks"));
    let DrillVerdict::Inconclusive { why } = check(soon, DrillKind::ClusterDown, inconclusive).verdict else {
        unreachable!()
    };
    assert!(why.starts_with("the traffic ended after 10.5 s"), "{why}");

    let mut broken = until(15_000);
    broken.push(sample(12_000, 12_020, ""));
    check(broken, DrillKind::ClusterDown, failed);
}

#[test]
fn drill_without_sufficient_samples_is_inconclusive() {
    let none = Vec::new();
    check(none, DrillKind::ClusterDown, inconclusive);

    let elsewhere = |every: u64| {
        let replaced = move |s: Sample| match s.started_us {
            us if us < 10_000_000 && (us / 100_000) % every != 0 => Sample {
                outcome: sample(0, 0, "gke").outcome,
                ..s
            },
            _ => s,
        };
        survived().into_iter().map(replaced).collect::<Vec<_>>()
    };
    check(elsewhere(3), DrillKind::ClusterDown, inconclusive);
    let half = check(elsewhere(2), DrillKind::ClusterDown, passed);
    assert!((half.served_by_target_share_baseline - 0.5).abs() < f64::EPSILON);

    let stopped = survived()
        .into_iter()
        .filter(|s| s.started_us < 9_900_000)
        .collect();
    check(stopped, DrillKind::ClusterDown, inconclusive);

    let mut uncut = survived();
    uncut.push(sample(15_000, 15_020, "eks"));
    check(uncut.clone(), DrillKind::ClusterDown, inconclusive);
    check(uncut, DrillKind::BrokerLeaderKill, passed);

    let mut unhealthy = survived();
    unhealthy.push(sample(1_000, 1_020, ""));
    let result = check(unhealthy, DrillKind::ClusterDown, inconclusive);
    assert_eq!(result.requests_failed, 1, "the failure is still counted");
}

#[test]
fn broker_drill_passes_when_the_target_continues_to_serve() {
    let samples = (0..250u64)
        .map(|n| sample(n * 100, n * 100 + 20, "eks"))
        .collect();
    assert_eq!(
        check(samples, DrillKind::BrokerLeaderKill, passed).failover_ms,
        Some(20.0)
    );
}

#[test]
fn dns_answers_are_stale_one_second_after_the_failure_begins() {
    let answer = |at_ms: u64, names_target| DnsSample {
        at_us: at_ms * 1000,
        names_target,
    };
    let dns = [
        answer(5_000, true),
        answer(10_900, true),
        answer(11_000, true),
        answer(12_000, false),
        answer(21_000, true),
    ];
    assert_eq!(
        judge(&drill(DrillKind::ClusterDown), &survived(), &dns).stale_dns_answers,
        1
    );
}

/// A change to the samples of [`survived`].
#[derive(Debug, Clone)]
enum Damage {
    /// A request that is in flight when the failure begins fails.
    Interrupted,
    /// This request takes longer by this many milliseconds.
    Slow(usize, u64),
    /// This request fails.
    Failed(usize),
    /// The traffic ends after this number of requests.
    Ends(usize),
}

fn damage() -> impl Strategy<Value = Damage> {
    prop_oneof![
        Just(Damage::Interrupted),
        (0..250usize, 0..3_000u64).prop_map(|(at, more)| Damage::Slow(at, more)),
        (0..250usize).prop_map(Damage::Failed),
        // With 196 requests the traffic ends earlier than the allowed difference; with 200 it lasts until the end of the failure.
        prop_oneof![100..=196usize, 200..250usize].prop_map(Damage::Ends),
    ]
}

/// Applies `damages` to [`survived`]. Also returns whether the drill must still pass.
fn damaged(damages: &[Damage]) -> (Vec<Sample>, bool) {
    let mut samples = survived();
    let mut fails = Vec::new();
    let mut sent = samples.len();
    for damage in damages {
        match *damage {
            Damage::Interrupted => samples.push(sample(9_950, 11_000, "")),
            Damage::Slow(at, more) => samples[at].ended_us += more * 1000,
            Damage::Failed(at) => fails.push(at),
            Damage::Ends(after) => sent = sent.min(after),
        }
    }
    for at in &fails {
        samples[*at].outcome = sample(0, 0, "").outcome;
    }
    let in_flight = |at: usize| at < 100 && samples[at].ended_us >= 10_000_000;
    let survives = sent >= 200 && fails.iter().all(|at| *at >= sent || in_flight(*at));
    samples.retain(|sample| sample.started_us < sent as u64 * 100_000);
    (samples, survives)
}

/// Removes the text of the verdict, which depends on the order of the samples.
fn without_text(result: DrillResult) -> DrillResult {
    let verdict = match result.verdict {
        DrillVerdict::Passed => DrillVerdict::Passed,
        DrillVerdict::Failed { .. } => DrillVerdict::Failed { why: String::new() },
        DrillVerdict::Inconclusive { .. } => DrillVerdict::Inconclusive { why: String::new() },
    };
    DrillResult { verdict, ..result }
}

proptest! {
    #[test]
    fn requests_are_counted_once_in_any_order(
        raw in prop::collection::vec((0..26_000u64, 0..5_000u64, 0..3usize), 0..80),
    ) {
        let mut samples: Vec<Sample> =
            raw.into_iter().map(|(start, took, by)| sample(start, start + took, ["", "eks", "gke"][by])).collect();
        let result = judge(&drill(DrillKind::LinkCut), &samples, &[]);
        let failures = samples.iter().filter(|sample| sample.failed()).count() as u64;
        prop_assert_eq!(result.requests_total, samples.len() as u64);
        prop_assert_eq!(result.requests_interrupted + result.requests_failed, failures);
        let drawn: u64 = result.timeline.iter().map(|b| u64::from(b.failed) + b.served.values().map(|n| u64::from(*n)).sum::<u64>()).sum();
        prop_assert_eq!(drawn, result.requests_total);
        samples.reverse();
        let again = judge(&drill(DrillKind::LinkCut), &samples, &[]);
        prop_assert_eq!(without_text(again), without_text(result));
    }

    #[test]
    fn drill_passes_unless_a_request_fails_or_the_traffic_ends_early(damages in prop::collection::vec(damage(), 0..4)) {
        let (mut samples, survives) = damaged(&damages);
        let result = judge(&drill(DrillKind::LinkCut), &samples, &[]);
        prop_assert_eq!(result.verdict == DrillVerdict::Passed, survives, "{:?}", result.verdict);
        if survives {
            prop_assert!(result.failover_ms.is_some() && result.requests_failed == 0);
        }
        samples.reverse();
        let again = judge(&drill(DrillKind::LinkCut), &samples, &[]);
        prop_assert_eq!(without_text(again), without_text(result));
    }
}

#[test]
fn statuses_fail_a_drill_only_if_they_get_worse() {
    let with_errors = |every: usize, from: usize| {
        let mut samples = survived();
        for sample in samples.iter_mut().skip(from).step_by(every) {
            sample.outcome = SampleResult::Failed {
                reason: "HTTP status 503".to_owned(),
            };
        }
        samples
    };

    check(with_errors(50, 0), DrillKind::ServiceDown, passed);
    check(with_errors(3, 110), DrillKind::ServiceDown, failed);
}

#[test]
fn a_baseline_that_times_out_is_named_as_the_cause() {
    // The timeout is shorter than the baseline, or longer.
    for timeout_ms in [5_000, 12_000] {
        let timed_out = |at: u64| Sample {
            outcome: SampleResult::Failed {
                reason: "no answer in time".to_owned(),
            },
            ..sample(100 * at, 100 * at + timeout_ms, "")
        };

        let result = check(
            (0..250).map(timed_out).collect(),
            DrillKind::ClusterDown,
            inconclusive,
        );
        assert!(
            matches!(&result.verdict, DrillVerdict::Inconclusive { why } if why.ends_with("no answer in time")),
            "{:?}",
            result.verdict
        );
    }
}

#[test]
fn a_reset_by_a_target_whose_failure_begins_early_is_no_failure_of_the_baseline() {
    let with_loss = |ended_ms: u64| {
        let mut samples = survived();
        samples.push(sample(ended_ms - 20, ended_ms, ""));
        samples
    };

    let result = check(with_loss(9_970), DrillKind::ServiceDown, passed);
    assert_eq!((result.requests_interrupted, result.requests_failed), (1, 0));
    assert_eq!(result.served_by_target_share_baseline, 1.0);

    // No target begins that early, and a cut resets nothing.
    check(with_loss(9_700), DrillKind::ServiceDown, inconclusive);
    check(with_loss(9_970), DrillKind::ClusterDown, inconclusive);
}
