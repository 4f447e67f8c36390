//! Evaluates a drill that injects faults into HTTP requests.

use super::{
    Baseline, Drill, DrillResult, DrillVerdict, Phases, Sample, count, micros, milliseconds, slowest,
    timeline,
};
use crate::operations::drill::{FaultTally, HttpFault, TALLY_MIN};

/// Evaluates a drill with `fault`. `tally` is that of the sidecar that sent the requests; None if it injected nothing. `ended_us` is
/// when the error budget ended the faults, microseconds from the start of the drill.
#[must_use]
pub fn judge_http_fault(
    drill: &Drill,
    fault: &HttpFault,
    samples: &[Sample],
    tally: Option<FaultTally>,
    ended_us: Option<u64>,
) -> DrillResult {
    let mut phases = Phases::of(drill, samples);
    phases.failure_end = ended_us.unwrap_or(phases.failure_end);
    let baseline = Baseline::of(drill, &phases, samples);
    DrillResult {
        requests_total: count(samples.len()),
        requests_interrupted: 0,
        requests_failed: count(samples.iter().filter(|sample| sample.failed()).count()),
        failover_ms: None,
        failback_ms: None,
        slowest_ms: slowest(&phases, samples).map(milliseconds),
        stale_dns_answers: 0,
        served_by_target_share_baseline: baseline.share(),
        cut_short_ms: phases.stopped_early.map(milliseconds),
        verdict: verdict(
            drill,
            fault,
            &phases,
            &baseline,
            tally.unwrap_or_default(),
            ended_us,
        ),
        timeline: timeline(samples),
    }
}

fn verdict(
    drill: &Drill,
    fault: &HttpFault,
    phases: &Phases,
    baseline: &Baseline,
    tally: FaultTally,
    ended_us: Option<u64>,
) -> DrillVerdict {
    let inconclusive = |why: String| DrillVerdict::Inconclusive { why };
    if let Some(why) = baseline.why_unanswered() {
        return inconclusive(why);
    }
    if baseline.total == 0 {
        return inconclusive(
            "no request ended before the faults began; use a longer baseline or a higher rate".to_owned(),
        );
    }
    if baseline.failed > 0 {
        return inconclusive(format!(
            "{} requests failed before the faults began, so the result is not meaningful; repair the service first",
            baseline.failed
        ));
    }
    let FaultTally { requests, failed, .. } = tally;
    if let Some(ended_us) = ended_us {
        return DrillVerdict::Failed {
            why: format!(
                "{failed} of {requests} requests failed for their callers, more than the error budget of {} allows; \
                 the faults ended after {:.1} s",
                fault.error_budget,
                milliseconds(ended_us.saturating_sub(micros(drill.baseline))) / 1000.0
            ),
        };
    }
    if let Some(ended) = phases.stopped_early {
        return inconclusive(format!(
            "the traffic ended after {:.1} s, but the faults were planned to last until {:.1} s: the drill was stopped, or \
             the agent or the sidecar of {} restarted; run the drill again",
            milliseconds(ended) / 1000.0,
            (drill.baseline + drill.duration).as_secs_f64(),
            drill.from
        ));
    }
    if tally.with_error + tally.delayed == 0 {
        return inconclusive(format!(
            "none of {requests} requests got a fault; use a larger share, a longer duration or a higher rate"
        ));
    }
    if failed > 0 && requests < TALLY_MIN {
        return inconclusive(format!(
            "{failed} of {requests} requests failed for their callers, and the error budget needs at least {TALLY_MIN} requests; \
             use a longer duration or a higher rate"
        ));
    }
    DrillVerdict::Passed
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::fixtures::{id, key};
    use crate::model::share::Share;
    use crate::operations::drill::{DrillId, DrillKind, SampleResult};

    /// Ten requests per second for 4 s. Those in `failed` fail.
    fn samples(failed: std::ops::Range<u64>) -> Vec<Sample> {
        let sample = |number: u64| Sample {
            started_us: number * 100_000,
            ended_us: number * 100_000 + 5_000,
            outcome: if failed.contains(&number) {
                SampleResult::Failed {
                    reason: "HTTP status 503".to_owned(),
                }
            } else {
                SampleResult::Served { cluster: id("eks") }
            },
        };
        (0..40).map(sample).collect()
    }

    fn judged(samples: &[Sample], tally: FaultTally, ended_us: Option<u64>) -> DrillResult {
        let fault = HttpFault {
            status: Some(503),
            delay: Duration::ZERO,
            share: Share::of_steps(2_000).unwrap(),
            error_budget: Share::of_steps(100).unwrap(),
        };
        let second = Duration::from_secs(1);
        let drill = Drill {
            id: DrillId(1),
            kind: DrillKind::HttpFault(fault),
            target: id("aks"),
            from: id("aks"),
            service: key("shop/checkout"),
            port: None,
            http_get: Some("/".to_owned()),
            rate_per_second: 10,
            baseline: second,
            duration: 2 * second,
            recovery: second,
            real: false,
        };
        judge_http_fault(&drill, &fault, samples, Some(tally), ended_us)
    }

    #[test]
    fn the_error_budget_decides() {
        let tally = |requests, with_error, failed| FaultTally {
            requests,
            with_error,
            hidden: with_error - failed,
            failed,
            delayed: 0,
        };
        let passed = judged(&samples(0..0), tally(200, 40, 0), None);
        assert_eq!(
            (passed.verdict, passed.requests_failed),
            (DrillVerdict::Passed, 0)
        );
        let within = judged(&samples(15..16), tally(200, 40, 1), None);
        assert_eq!(
            (within.verdict, within.requests_failed),
            (DrillVerdict::Passed, 1)
        );

        let DrillVerdict::Failed { why } = judged(&samples(10..12), tally(12, 2, 2), Some(1_200_000)).verdict
        else {
            panic!("the budget was used up")
        };
        assert!(
            why.starts_with("2 of 12 requests failed") && why.ends_with("the faults ended after 0.2 s"),
            "{why}"
        );
        for (samples, tally, reason) in [
            (samples(2..4), tally(200, 40, 0), "2 requests failed before"),
            (
                samples(0..0),
                tally(200, 0, 0),
                "none of 200 requests got a fault",
            ),
            (samples(12..13), tally(20, 4, 1), "needs at least 100 requests"),
            (
                samples(0..0)[..15].to_vec(),
                tally(5, 1, 0),
                "the traffic ended after 1.4 s",
            ),
            (Vec::new(), tally(0, 0, 0), "no request ended before"),
        ] {
            let verdict = judged(&samples, tally, None).verdict;
            let DrillVerdict::Inconclusive { why } = &verdict else {
                panic!("{reason}: {verdict:?}")
            };
            assert!(why.contains(reason), "{why}");
        }
    }
}
