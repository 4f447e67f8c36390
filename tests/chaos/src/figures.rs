//! Computes the figures of a story from its records.
//!
//! The terms are the same as for drills: `requests_interrupted` were in flight during a failure and failed.
//! `requests_failed` are all other requests that failed for a client. A client never retries, and its timeout is longer
//! than failure detection takes.
//!
//! A sidecar keeps connections, and sends requests into them until it notices the failure. Such a request is *stranded*: it
//! waits for the reset of its connection, or for the end of the failure.

use serde::{Deserialize, Serialize};
use tombolo_clusterset::LossPolicy;
use tombolo_clusterset::peers::reachability::Verdict;

use crate::clock::{ms, percentile};
use crate::cluster_observer::{Change, StateChange};
use crate::clusterset::HEADLESS;
use crate::load::{Kind, Owners, Record, Sample};
use crate::propagation::{Expected, ExportChange};
use crate::story::Affected;

/// A DNS answer is stale if it has an endpoint of a cluster that was withdrawn longer ago than this.
const STALE_AFTER_US: u64 = 1_000_000;

/// Lost datagrams count for a failure if they were sent within this time after it.
const OUTAGE_US: u64 = 5_000_000;

/// A request can be stranded if it begins within this time after a failure, and then waits twice as long.
const DETECTION_US: u64 = 1_000_000;

/// Number of reported failure reasons.
const REASONS_MAX: usize = 8;

/// An event of a story.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// When it began.
    pub at_us: u64,
    /// When it was complete. Loading firewall rules and killing processes takes time.
    pub done_us: u64,
    /// The kind of event.
    pub effect: Effect,
    /// A description.
    pub what: String,
}

/// The kind of event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Effect {
    /// A failure begins. Requests in flight may fail.
    Fails,
    /// The failure ends.
    Heals,
    /// Another event for the report.
    Notes,
}

/// A time in which exports do not count, because the story interrupted the control plane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Exempt {
    /// Start of the time.
    pub from_us: u64,
    /// End of the time.
    pub until_us: u64,
    /// Only exports from and to this node are exempt. None: all.
    pub node: Option<&'static str>,
}

/// All records of a story.
#[derive(Debug)]
pub struct Evidence<'a> {
    /// The record of the clients.
    pub record: &'a Record,
    /// The events in order.
    pub events: &'a [Event],
    /// State changes in the cluster of the clients.
    pub state_changes: &'a [StateChange],
    /// Propagation of exports.
    pub propagation: &'a [ExportChange],
    /// Times in which exports do not count.
    pub exempt: &'a [Exempt],
    /// The cluster of each address.
    pub owners: &'a Owners,
    /// What the failure affects.
    pub affected: Affected,
    /// The end of the story.
    pub end_us: u64,
}

/// Percentiles of a time, milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Times {
    /// Number of values.
    pub count: usize,
    /// The median.
    pub p50_ms: f64,
    /// The 99th percentile. With fewer than 100 values, the longest.
    pub p99_ms: f64,
    /// The longest.
    pub max_ms: f64,
}

impl Times {
    /// The percentiles of `us`. None if it is empty.
    #[must_use]
    pub fn of(us: Vec<u64>) -> Option<Self> {
        let last = *us.iter().max()?;
        Some(Self {
            count: us.len(),
            p50_ms: ms(percentile(&us, 50)),
            p99_ms: ms(percentile(&us, 99)),
            max_ms: ms(last),
        })
    }
}

/// The figures of a story.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Figures {
    /// HTTP requests and TCP flows.
    pub requests_total: usize,
    /// Failed requests that were in flight at a failure.
    pub requests_interrupted: usize,
    /// The most stranded requests of one failure. They count neither as failed, nor for the failover time.
    pub requests_stranded: usize,
    /// All other failed requests.
    pub requests_failed: usize,
    /// Reasons of the failures, the most frequent first.
    pub failures: Vec<(String, usize)>,
    /// Duration of successful requests.
    pub request: Option<Times>,
    /// Time from the failure to the answer, for requests that started after the failure and before the first answer
    /// from another cluster or path. None if the story has no such failure, or no request was served.
    pub failover: Option<Times>,
    /// Share of the requests before the first failure that the failing cluster served, 0 to 1. None if no cluster
    /// fails.
    pub baseline_share: Option<f64>,
    /// Datagrams sent.
    pub datagrams_total: usize,
    /// Unanswered datagrams that were in flight at a failure or sent within 5 s after it. Clients do not repeat
    /// datagrams.
    pub datagrams_lost_to_failures: usize,
    /// All other unanswered datagrams.
    pub datagrams_lost: usize,
    /// Longest time from a failure to the last datagram that was lost because of it.
    pub datagram_outage_ms: Option<f64>,
    /// DNS queries for services that must always resolve.
    pub dns_asked: usize,
    /// DNS queries without an address in the answer.
    pub dns_failed: usize,
    /// DNS answers with an endpoint of a cluster that was withdrawn more than a second before.
    pub dns_stale: usize,
    /// Number of withdrawals of clusters, counted for each loss policy.
    pub withdrawals: usize,
    /// New exports: time from the manifest to a DNS answer in another cluster.
    pub propagation: Option<Times>,
    /// New exports that never became visible, without an exemption.
    pub propagation_unseen: usize,
    /// Removed exports: time from the removal of the manifest to NXDOMAIN in another cluster.
    pub withdrawal: Option<Times>,
}

impl Figures {
    /// The figures of `evidence`.
    #[must_use]
    pub fn of(evidence: &Evidence<'_>) -> Self {
        let failures = Failure::all(evidence.events);
        let requests = || evidence.record.samples.iter().filter(|sample| is_request(sample));
        let is_stranded = |sample: &Sample| failures.iter().any(|failure| failure.stranded(sample));
        let stranded = |failure: &Failure| requests().filter(|sample| failure.stranded(sample)).count();
        let failed: Vec<&Sample> = requests()
            .filter(|sample| sample.failed() && !is_stranded(sample))
            .collect();
        let interrupted = failed
            .iter()
            .filter(|sample| failures.iter().any(|failure| failure.interrupted(sample)))
            .count();
        let served = requests().filter(|sample| !sample.failed() && sample.kind != Kind::Flow);
        let datagrams = Datagrams::of(evidence.record, &failures);
        let windows = withdrawn(evidence.state_changes, evidence.end_us);
        let (appeared, vanished) = export_changes(evidence);
        Self {
            requests_total: requests().count(),
            requests_interrupted: interrupted,
            requests_stranded: failures.iter().map(stranded).max().unwrap_or_default(),
            requests_failed: failed.len() - interrupted,
            failures: reasons(&failed),
            request: Times::of(served.map(|sample| sample.ended_us - sample.started_us).collect()),
            failover: failover(evidence.record, &failures, evidence.affected),
            baseline_share: baseline_share(evidence.record, &failures, evidence.affected),
            datagrams_total: datagrams.total,
            datagrams_lost_to_failures: datagrams.to_failures,
            datagrams_lost: datagrams.otherwise,
            datagram_outage_ms: datagrams.outage_us.map(ms),
            dns_asked: evidence.record.names.len(),
            dns_failed: evidence
                .record
                .names
                .iter()
                .filter(|answer| answer.addresses.is_empty())
                .count(),
            dns_stale: stale(evidence.record, evidence.owners, &windows),
            withdrawals: windows.len(),
            propagation: Times::of(appeared.iter().filter_map(|export| export.took_us()).collect()),
            propagation_unseen: appeared
                .iter()
                .filter(|export| export.took_us().is_none())
                .count(),
            withdrawal: Times::of(vanished.iter().filter_map(|export| export.took_us()).collect()),
        }
    }
}

fn is_request(sample: &Sample) -> bool {
    sample.kind != Kind::Datagram
}

/// A failure, from its start until it was complete.
#[derive(Debug, Clone, Copy)]
struct Failure {
    at_us: u64,
    done_us: u64,
    /// When the next failure began.
    next_us: u64,
}

impl Failure {
    fn all(events: &[Event]) -> Vec<Self> {
        let failures: Vec<&Event> = events
            .iter()
            .filter(|event| event.effect == Effect::Fails)
            .collect();
        let next = |at: u64| failures.iter().map(|event| event.at_us).find(|next| *next > at);
        failures
            .iter()
            .map(|event| Self {
                at_us: event.at_us,
                done_us: event.done_us,
                next_us: next(event.at_us).unwrap_or(u64::MAX),
            })
            .collect()
    }

    fn interrupted(&self, sample: &Sample) -> bool {
        sample.in_flight_within(self.at_us, self.done_us)
    }

    fn stranded(&self, sample: &Sample) -> bool {
        sample.kind == Kind::Sidecar
            && (self.at_us..self.done_us + DETECTION_US).contains(&sample.started_us)
            && sample.ended_us - sample.started_us > 2 * DETECTION_US
    }
}

/// The failover times, as described at [`Figures::failover`]. They are computed separately for calls through the
/// gateway and the sidecar.
fn failover(record: &Record, failures: &[Failure], affected: Affected) -> Option<Times> {
    let is_over_other_path = |sample: &&Sample| match affected {
        Affected::Nothing => false,
        Affected::Cluster(lost) => sample.served_by().is_some_and(|cluster| cluster != lost),
        Affected::Path => !sample.failed(),
    };
    let mut took = Vec::new();
    for failure @ Failure { at_us, next_us, .. } in failures {
        for kind in [Kind::Gateway, Kind::Sidecar] {
            let later = || {
                let of_kind = record.samples.iter().filter(|sample| sample.kind == kind);
                of_kind.filter(|sample| (*at_us..*next_us).contains(&sample.started_us))
            };
            let Some(first) = later()
                .filter(is_over_other_path)
                .map(|sample| sample.ended_us)
                .min()
            else {
                continue;
            };
            let met = later()
                .filter(|sample| sample.started_us < first && !sample.failed() && !failure.stranded(sample));
            took.extend(met.map(|sample| sample.ended_us - at_us));
        }
    }
    Times::of(took)
}

/// As described at [`Figures::baseline_share`].
fn baseline_share(record: &Record, failures: &[Failure], affected: Affected) -> Option<f64> {
    let Affected::Cluster(lost) = affected else {
        return None;
    };
    let first = failures.first()?;
    let before: Vec<&Sample> = record
        .samples
        .iter()
        .filter(|sample| is_request(sample) && sample.ended_us < first.at_us)
        .collect();
    let by_it = before
        .iter()
        .filter(|sample| sample.served_by() == Some(lost))
        .count();
    (!before.is_empty()).then(|| by_it as f64 / before.len() as f64)
}

struct Datagrams {
    total: usize,
    to_failures: usize,
    otherwise: usize,
    outage_us: Option<u64>,
}

impl Datagrams {
    fn of(record: &Record, failures: &[Failure]) -> Self {
        let mut datagrams = Self {
            total: 0,
            to_failures: 0,
            otherwise: 0,
            outage_us: None,
        };
        for sample in record
            .samples
            .iter()
            .filter(|sample| sample.kind == Kind::Datagram)
        {
            datagrams.total += 1;
            if !sample.failed() {
                continue;
            }
            let cost = failures
                .iter()
                .filter(|failure| {
                    let outage = failure.at_us..failure.at_us + OUTAGE_US;
                    failure.interrupted(sample) || outage.contains(&sample.started_us)
                })
                .map(|failure| failure.at_us)
                .max();
            match cost {
                None => datagrams.otherwise += 1,
                Some(at) => {
                    datagrams.to_failures += 1;
                    let late = sample.started_us.saturating_sub(at);
                    datagrams.outage_us = datagrams.outage_us.max(Some(late));
                }
            }
        }
        datagrams
    }
}

/// A time in which a cluster was withdrawn for services of one policy.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Withdrawn {
    cluster: String,
    policy: LossPolicy,
    from_us: u64,
    until_us: u64,
}

fn withdrawn(state_changes: &[StateChange], end_us: u64) -> Vec<Withdrawn> {
    let mut windows: Vec<Withdrawn> = Vec::new();
    for observed in state_changes {
        let Change::Verdict(policy, verdict) = observed.change else {
            continue;
        };
        let open = windows.iter_mut().find(|window| {
            window.cluster == observed.cluster && window.policy == policy && window.until_us == end_us
        });
        match (verdict, open) {
            (Verdict::Withdraw, None) => windows.push(Withdrawn {
                cluster: observed.cluster.clone(),
                policy,
                from_us: observed.at_us,
                until_us: end_us,
            }),
            (Verdict::Use | Verdict::LastResort, Some(window)) => window.until_us = observed.at_us,
            _ => {}
        }
    }
    windows
}

fn stale(record: &Record, owners: &Owners, windows: &[Withdrawn]) -> usize {
    let is_stale = |service_name: &str, at_us: u64, cluster: &str| {
        windows.iter().any(|window| {
            window.cluster == cluster
                && HEADLESS.contains(&(service_name, window.policy.as_str()))
                && (window.from_us + STALE_AFTER_US..window.until_us).contains(&at_us)
        })
    };
    let answers = record.names.iter().filter(|answer| {
        let addresses = answer.addresses.iter();
        addresses
            .filter_map(|address| owners.get(address))
            .any(|owner| is_stale(answer.service, answer.at_us, owner))
    });
    answers.count()
}

/// The new and the removed exports, without exempt and inconclusive ones.
fn export_changes<'a>(evidence: &Evidence<'a>) -> (Vec<&'a ExportChange>, Vec<&'a ExportChange>) {
    let counts = |export: &&ExportChange| {
        let until = export.seen_us.unwrap_or(evidence.end_us);
        let exempt = evidence.exempt.iter().any(|exempt| {
            let ends_meet = export.at_us < exempt.until_us && until > exempt.from_us;
            let is_there = exempt
                .node
                .is_none_or(|node| [export.exporter.name, export.observer.name].contains(&node));
            ends_meet && is_there
        });
        !exempt && export.is_conclusive(evidence.end_us)
    };
    evidence
        .propagation
        .iter()
        .filter(counts)
        .partition(|export| export.expected == Expected::Appears)
}

fn reasons(failed: &[&Sample]) -> Vec<(String, usize)> {
    let mut counted = std::collections::BTreeMap::<String, usize>::new();
    for sample in failed {
        let reason = format!("{:?}: {:?}", sample.kind, sample.outcome);
        *counted.entry(reason.to_lowercase()).or_default() += 1;
    }
    let mut reasons: Vec<(String, usize)> = counted.into_iter().collect();
    reasons.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    reasons.truncate(REASONS_MAX);
    reasons
}

#[cfg(test)]
mod tests;
