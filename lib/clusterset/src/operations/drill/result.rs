//! Evaluates a drill from the samples of its traffic. The result depends only on the samples, so anyone who has them can verify
//! it.

mod http_fault;

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Drill, Processes};
use crate::model::call_result::CallClass;
use crate::model::name::ClusterId;
use crate::model::share::Share;
use crate::operations::evidence::{self, Count, CountedCall, Tally};

pub use http_fault::judge_http_fault;

/// Time span of one bucket of the timeline.
pub const BUCKET: Duration = Duration::from_millis(100);

/// Maximum number of buckets in the timeline: enough for the longest drill and a minute of late answers.
const BUCKETS_MAX: u64 = (super::DRILL_MAX.as_secs() + 60) * 10;

/// DNS answers that still list the failed cluster count as stale from this time after the failure. By then, new flows must have
/// failed over.
const STALE_AFTER: Duration = Duration::from_secs(1);

/// Maximum delay until the failure is active at every gateway. It varies because each gateway times the drill from when it
/// received it.
const FAILURE_START_SLACK: Duration = Duration::from_millis(250);

/// How a request ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SampleResult {
    /// An endpoint of this cluster answered.
    Served {
        /// The cluster of the endpoint.
        cluster: ClusterId,
    },
    /// The request failed for the client.
    Failed {
        /// The error of the client.
        reason: String,
    },
}

/// One request: a new connection with a single exchange.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sample {
    /// Start, microseconds from the start of the drill.
    pub started_us: u64,
    /// End, microseconds from the start of the drill.
    pub ended_us: u64,
    /// How it ended.
    pub outcome: SampleResult,
}

impl Sample {
    fn failed(&self) -> bool {
        matches!(self.outcome, SampleResult::Failed { .. })
    }

    /// The status with which a server has refused the request.
    fn status(&self) -> Option<u16> {
        match &self.outcome {
            SampleResult::Failed { reason } => reason.strip_prefix("HTTP status ")?.get(..3)?.parse().ok(),
            SampleResult::Served { .. } => None,
        }
    }

    /// Whether the request has failed without an answer.
    fn is_lost(&self) -> bool {
        self.failed() && self.status().is_none()
    }

    fn served_by(&self) -> Option<&ClusterId> {
        match &self.outcome {
            SampleResult::Served { cluster } => Some(cluster),
            SampleResult::Failed { .. } => None,
        }
    }
}

/// A DNS answer for the service of the drill. The queries are sent during the traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DnsSample {
    /// Time of the answer, microseconds from the start of the drill.
    pub at_us: u64,
    /// Whether it listed an endpoint of the target.
    pub names_target: bool,
}

/// The result of the drill.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DrillVerdict {
    /// The service survived the failure.
    Passed,
    /// Requests failed that were not in flight when the failure began, or no other cluster took over.
    Failed {
        /// The reason.
        why: String,
    },
    /// The samples are not sufficient for a result.
    Inconclusive {
        /// What is missing, and what to do.
        why: String,
    },
}

/// One bucket of the timeline. It counts the requests that ended in its time span.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Bucket {
    /// Number of served requests by cluster.
    pub served: BTreeMap<ClusterId, u32>,
    /// Number of failed requests.
    pub failed: u32,
}

/// The evaluation of a drill.
#[derive(Debug, Clone, PartialEq)]
pub struct DrillResult {
    /// Number of requests.
    pub requests_total: u64,
    /// Number of requests that were in flight when the failure began, and failed.
    pub requests_interrupted: u64,
    /// Number of all other failed requests; must be 0.
    pub requests_failed: u64,
    /// Milliseconds from the start of the failure to the first success at another cluster. It is the failover time if the target
    /// served the whole baseline. If the target only served a part of it, it is a lower bound, and `slowest_ms` is the upper one.
    /// None if there was no such success or the drill is inconclusive.
    pub failover_ms: Option<f64>,
    /// Milliseconds from the end of the failure to the first success at the target. None if there was none or the drill is
    /// inconclusive.
    pub failback_ms: Option<f64>,
    /// Maximum duration in milliseconds of a request that was in flight during the failure: the worst delay for a client.
    pub slowest_ms: Option<f64>,
    /// Number of DNS answers that listed the target more than a second after the start of its failure.
    pub stale_dns_answers: u64,
    /// Share of the baseline's requests that the target served, 0 to 1.
    pub served_by_target_share_baseline: f64,
    /// Milliseconds from the start of the drill to the end of the traffic, if it ended before the failure was over. None
    /// otherwise.
    pub cut_short_ms: Option<f64>,
    /// The verdict.
    pub verdict: DrillVerdict,
    /// Buckets of [`BUCKET`] each, from the start of the drill.
    pub timeline: Vec<Bucket>,
}

/// Evaluates `drill` from its samples, which may be in any order. [`judge_http_fault`] evaluates those that inject faults.
#[must_use]
pub fn judge(drill: &Drill, samples: &[Sample], dns: &[DnsSample]) -> DrillResult {
    let phases = Phases::of(drill, samples);
    let failures = samples.iter().filter(|sample| sample.failed());
    let (interrupted, failed): (Vec<&Sample>, Vec<&Sample>) =
        failures.partition(|sample| phases.may_interrupt(sample));
    let baseline = Baseline::of(drill, &phases, samples);
    let failover = failover_time(drill, &phases, samples);
    let verdict = verdict(drill, &phases, samples, &baseline, &failed, failover);
    let conclusive = !matches!(verdict, DrillVerdict::Inconclusive { .. });
    let figure = |us: Option<u64>| us.filter(|_| conclusive).map(milliseconds);
    DrillResult {
        requests_total: count(samples.len()),
        requests_interrupted: count(interrupted.len()),
        requests_failed: count(failed.len()),
        failover_ms: figure(failover),
        failback_ms: figure(failback_time(drill, &phases, samples)),
        slowest_ms: slowest(&phases, samples).map(milliseconds),
        stale_dns_answers: count(dns.iter().filter(|answer| phases.is_stale(answer)).count()),
        served_by_target_share_baseline: baseline.share(),
        cut_short_ms: phases.stopped_early.map(milliseconds),
        verdict,
        timeline: timeline(samples),
    }
}

/// Times of a drill in microseconds from its start.
struct Phases {
    failure_start: u64,
    /// How much earlier or later the target may reset connections, because it begins the failure by its own clock.
    reset_slack: u64,
    /// Stopping a drill ends the failure and the traffic together, so the failure is over when the traffic ends.
    failure_end: u64,
    /// Start of the last request, if the traffic ended before the planned end of the failure.
    stopped_early: Option<u64>,
}

impl Phases {
    fn of(drill: &Drill, samples: &[Sample]) -> Self {
        let planned = micros(drill.baseline + drill.duration);
        let stopped_early = stopped_early(samples, planned);
        let resets = drill.kind.properties().stops_service;
        Self {
            failure_start: micros(drill.baseline),
            reset_slack: if resets { micros(FAILURE_START_SLACK) } else { 0 },
            failure_end: stopped_early.unwrap_or(planned),
            stopped_early,
        }
    }

    /// Whether the request may have been in flight when the failure began.
    fn may_interrupt(&self, sample: &Sample) -> bool {
        sample.started_us < self.failure_start + self.reset_slack
            && sample.ended_us + self.reset_slack >= self.failure_start
    }

    fn is_stale(&self, answer: &DnsSample) -> bool {
        answer.names_target
            && (self.failure_start + micros(STALE_AFTER)..self.failure_end).contains(&answer.at_us)
    }
}

/// The start of the last request, if further ones were due before `failure_end`. Requests are sent at regular intervals. A small
/// difference is allowed: without a recovery phase the traffic ends with the failure, and both are timed by different clocks.
fn stopped_early(samples: &[Sample], failure_end: u64) -> Option<u64> {
    let starts = || samples.iter().map(|sample| sample.started_us);
    let first = starts().min().unwrap_or_default();
    let last = starts().max().unwrap_or_default();
    let interval = (last - first) / count(samples.len()).saturating_sub(1).max(1);
    let next = last.saturating_add(interval);
    (next.saturating_add(micros(FAILURE_START_SLACK)) < failure_end).then_some(last)
}

/// The requests that ended before the failure, except those that it may have reset.
#[derive(Default)]
struct Baseline {
    total: usize,
    by_target: usize,
    failed: usize,
    /// The failed requests that got no status.
    lost: usize,
    /// The error of the first request that began before the failure and got no status. It may have timed out only afterwards.
    first_loss: Option<String>,
}

impl Baseline {
    fn of(drill: &Drill, phases: &Phases, samples: &[Sample]) -> Self {
        let mut baseline = Self::default();

        let lost = samples
            .iter()
            .filter(|sample| sample.is_lost() && sample.started_us < phases.failure_start);
        if let Some(SampleResult::Failed { reason }) = lost
            .min_by_key(|sample| sample.started_us)
            .map(|sample| &sample.outcome)
        {
            baseline.first_loss = Some(reason.clone());
        }

        for sample in samples
            .iter()
            .filter(|sample| sample.ended_us < phases.failure_start)
            .filter(|sample| !(sample.is_lost() && phases.may_interrupt(sample)))
        {
            baseline.total += 1;
            baseline.failed += usize::from(sample.failed());
            baseline.lost += usize::from(sample.is_lost());
            baseline.by_target += usize::from(sample.served_by() == Some(&drill.target));
        }
        baseline
    }

    /// Why the service cannot be drilled, if most requests got no answer even before the failure.
    fn why_unanswered(&self) -> Option<String> {
        let reason = self.first_loss.as_ref().filter(|_| 2 * self.lost >= self.total)?;
        Some(format!(
            "the requests of the baseline got no answer, so the service has failed before the drill; repair it first. The first \
             error: {reason}"
        ))
    }

    fn share(&self) -> f64 {
        if self.total == 0 {
            0.0
        } else {
            self.by_target as f64 / self.total as f64
        }
    }
}

fn verdict(
    drill: &Drill,
    phases: &Phases,
    samples: &[Sample],
    baseline: &Baseline,
    failed: &[&Sample],
    failover: Option<u64>,
) -> DrillVerdict {
    let inconclusive = |why: String| DrillVerdict::Inconclusive { why };
    let Drill {
        target, from, kind, ..
    } = drill;
    if let Some(why) = baseline.why_unanswered() {
        return inconclusive(why);
    }
    if baseline.total == 0 {
        return inconclusive(
            "no request ended before the failure; use a longer baseline or a higher rate".to_owned(),
        );
    }
    if 2 * baseline.by_target < baseline.total {
        return inconclusive(format!(
            "{target} served {} of the baseline's {} requests, fewer than half, so its failure has little effect; \
             `tombolo explain` shows whether {from} can use it",
            baseline.by_target, baseline.total
        ));
    }
    let during: Vec<&Sample> = samples
        .iter()
        .filter(|sample| sample.ended_us >= phases.failure_start && sample.started_us < phases.failure_end)
        .collect();
    if during.is_empty() && phases.stopped_early.is_none() {
        return inconclusive(
            "no request was in flight during the failure, because the traffic had stopped".to_owned(),
        );
    }
    let failure_active = phases.failure_start + micros(FAILURE_START_SLACK);
    let served_by_target = during
        .iter()
        .filter(|sample| sample.started_us >= failure_active && sample.ended_us < phases.failure_end)
        .filter(|sample| sample.served_by() == Some(target))
        .count();
    if makes_cluster_unreachable(drill) && served_by_target > 0 {
        return inconclusive(format!(
            "{target} served {served_by_target} requests during the failure, so {} was not effective; see `tombolo status`",
            kind.as_str()
        ));
    }
    let after: Vec<&&Sample> = failed
        .iter()
        .filter(|sample| sample.is_lost() && sample.ended_us >= phases.failure_start)
        .collect();
    if let Some(SampleResult::Failed { reason }) = after.first().map(|sample| &sample.outcome) {
        return DrillVerdict::Failed {
            why: format!(
                "{} requests failed that were not in flight when the failure began; the first error: {reason}",
                after.len()
            ),
        };
    }
    let before = tally(
        drill,
        samples
            .iter()
            .filter(|sample| sample.ended_us < phases.failure_start),
    );
    let now = tally(drill, during.iter().copied());
    if let Some(why) = evidence::harm(&drill.service, &before, &now, Share::ONE_PERCENT) {
        return DrillVerdict::Failed { why };
    }
    if let Some(ended) = phases.stopped_early {
        return inconclusive(format!(
            "the traffic ended after {:.1} s, but the failure was planned to last until {:.1} s: the drill was stopped, or \
             the agent of {from} restarted; run the drill again",
            milliseconds(ended) / 1000.0,
            (drill.baseline + drill.duration).as_secs_f64()
        ));
    }
    if baseline.lost > 0 {
        return inconclusive(format!(
            "{} requests failed before the drill's failure began, so the result is not meaningful; repair the service first",
            baseline.lost
        ));
    }
    match failover {
        Some(_) => DrillVerdict::Passed,
        None => DrillVerdict::Failed {
            why: format!("no other cluster served a request after {target} failed"),
        },
    }
}

/// The answered requests among `samples`. Their statuses are judged like those of real calls, because some services always fail a few.
fn tally<'s>(drill: &Drill, samples: impl Iterator<Item = &'s Sample>) -> Tally {
    let mut tally = Tally::default();
    for sample in samples.filter(|sample| !sample.is_lost()) {
        tally.count(CountedCall {
            service: Some(&drill.service),
            served_by: None,
            is_request: true,
            count: Count::one(CallClass::of_response(sample.status().unwrap_or(200), None)),
        });
    }
    tally
}

/// Whether the whole target cluster is unreachable for `from`, so that only another cluster can serve.
fn makes_cluster_unreachable(drill: &Drill) -> bool {
    // After the kill of one process, another one of the cluster, or the restarted one, may still serve.
    let kills_one = drill.real && matches!(drill.kind.properties().kills, Some(Processes::Role(_)));
    drill.kind.moves_calls() && !kills_one
}

/// Microseconds from the start of the failure to the first success that shows a failover, of a request that was in flight at that
/// time or started later.
fn failover_time(drill: &Drill, phases: &Phases, samples: &[Sample]) -> Option<u64> {
    let is_unreachable = makes_cluster_unreachable(drill);
    samples
        .iter()
        .filter(|sample| sample.ended_us >= phases.failure_start && sample.started_us < phases.failure_end)
        .filter(|sample| match sample.served_by() {
            Some(cluster) if cluster == &drill.target => {
                !is_unreachable && sample.started_us >= phases.failure_start
            }
            Some(_) => true,
            None => false,
        })
        .map(|sample| sample.ended_us - phases.failure_start)
        .min()
}

/// Microseconds from the end of the failure to the first success at the target, of a request that started after the failure.
fn failback_time(drill: &Drill, phases: &Phases, samples: &[Sample]) -> Option<u64> {
    samples
        .iter()
        .filter(|sample| sample.started_us >= phases.failure_end && sample.served_by() == Some(&drill.target))
        .map(|sample| sample.ended_us.saturating_sub(phases.failure_end))
        .min()
}

fn slowest(phases: &Phases, samples: &[Sample]) -> Option<u64> {
    samples
        .iter()
        .filter(|sample| sample.ended_us >= phases.failure_start && sample.started_us < phases.failure_end)
        .map(|sample| sample.ended_us.saturating_sub(sample.started_us))
        .max()
}

fn timeline(samples: &[Sample]) -> Vec<Bucket> {
    let bucket_us = micros(BUCKET);
    let mut timeline: Vec<Bucket> = Vec::new();
    for sample in samples {
        let at = (sample.ended_us / bucket_us).min(BUCKETS_MAX - 1);
        let at = usize::try_from(at).unwrap_or(usize::MAX);
        if timeline.len() <= at {
            timeline.resize_with(at + 1, Bucket::default);
        }
        if let Some(bucket) = timeline.get_mut(at) {
            match sample.served_by() {
                Some(cluster) => *bucket.served.entry(cluster.clone()).or_default() += 1,
                None => bucket.failed += 1,
            }
        }
    }
    timeline
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

fn count(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}

fn milliseconds(us: u64) -> f64 {
    us as f64 / 1000.0
}

#[cfg(test)]
mod tests;
