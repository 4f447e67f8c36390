//! The result of a drill, as text and JSON.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use tombolo_clusterset::operations::drill::history::{Outcome, RecordedResult};
use tombolo_clusterset::operations::drill::{
    BUCKET, DrillVerdict, Sample, SampleResult, judge, judge_http_fault, judge_real_calls,
};
use tombolo_clusterset::{Drill, DrillKind};
use tombolo_proxy::drill::plan::Schedule;
use tombolo_wire::v1;

use super::description::what_fails;
use super::dns_watch::{DnsObservation, relative_to_report};
use super::fault_result::FaultResult;
use super::names::Names;
use super::observe::Observations;
use super::real_calls::RealCallsResult;
use super::standby::{self, Standby};
use super::{plan, proof};
use crate::commands::refusals;
use crate::output::{Tone, paint};

/// The result. JSON kind `drill`. Times are relative to the start of the traffic.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct DrillResult {
    pub(super) id: u64,
    #[serde(rename = "drill_kind")]
    pub(super) kind: &'static str,
    pub(super) target: String,
    pub(super) from: String,
    /// `namespace/name`.
    pub(super) service: String,
    /// Whether real processes were killed.
    pub(super) real: bool,
    /// `GET PATH` or `TCP connect`.
    pub(super) request: String,
    pub(super) rate_per_second: u32,
    /// `passed`, `failed` or `inconclusive`.
    pub(super) verdict: &'static str,
    /// Why the drill did not pass; empty if it passed.
    pub(super) why: String,
    /// Why a drill that has passed is recorded as `unproven`; null otherwise.
    no_proof: Option<&'static str>,
    pub(super) requests_total: u64,
    /// Requests that were in flight when the failure started, and failed.
    pub(super) requests_interrupted: u64,
    /// All other failed requests.
    pub(super) requests_failed: u64,
    /// Time from the failure to the first success at another cluster; null if there was none or the drill is
    /// inconclusive.
    pub(super) failover_ms: Option<f64>,
    /// Time from the end of the failure to the first success at the target; null if there was none or the
    /// drill is inconclusive.
    pub(super) failback_ms: Option<f64>,
    /// Duration of the slowest request that was in flight during the failure.
    pub(super) slowest_ms: Option<f64>,
    /// DNS answers that still contained the target more than a second after the failure; null for a headless
    /// service whose DNS server could not be queried.
    pub(super) stale_dns_answers: Option<u64>,
    /// Number of sampled DNS answers; null if none were sampled. A clusterset IP needs no samples, because it
    /// does not change.
    pub(super) dns_answers: Option<u64>,
    /// Share of the baseline requests served by the target, 0 to 1.
    pub(super) target_share_baseline: f64,
    /// Start of the failure.
    pub(super) injected_ms: f64,
    /// End of the failure.
    pub(super) restored_ms: f64,
    /// Width of a bar in the timeline.
    pub(super) bucket_ms: u64,
    pub(super) timeline: Vec<Bar>,
    /// Number of failed requests by reason.
    pub(super) failures: BTreeMap<String, u64>,
    /// The steps of the drill, in order.
    pub(super) steps: Vec<Step>,
    /// Null for other kinds than `http-fault`.
    pub(super) http_fault: Option<FaultResult>,
    /// The calls of real clients; null for `http-fault`. All other figures are about the drill's own calls.
    pub(super) real_calls: Option<RealCallsResult>,
    /// The pods that Tombolo had to add in other clusters.
    pub(super) standby: Vec<Standby>,
    /// The warnings about clusters that have refused calls at their limit.
    refusals: Vec<String>,
    /// What the verdict covers.
    pub(super) names: Option<Names>,
}

/// The requests that ended within one bar of the timeline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Bar {
    pub(super) at_ms: u64,
    /// Number of served requests by cluster.
    pub(super) served: BTreeMap<String, u32>,
    pub(super) failed: u32,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct Step {
    pub(super) at_ms: f64,
    pub(super) what: String,
}

impl DrillResult {
    pub(super) fn of(drill: &Drill, observations: &Observations) -> Self {
        let Observations {
            report,
            killed,
            dns,
            real_calls,
            standby,
            refusals,
            names,
            stopped_as,
            is_http: _,
        } = observations;
        let drill = match killed {
            Some(killed) => plan::with_failure_at_kill(drill, report.received_unix_us, killed.at_unix_us),
            None => drill.clone(),
        };
        let samples = plan::samples(report);
        let answers = match dns {
            DnsObservation::ProbeReport(answers) => {
                Some(relative_to_report(answers, report.received_unix_us))
            }
            DnsObservation::NotNeeded | DnsObservation::NotMeasured => None,
        };
        let http_fault = match &drill.kind {
            DrillKind::HttpFault(fault) => Some(FaultResult::of(fault, report.http_fault.as_ref())),
            _ => None,
        };
        let result = match &drill.kind {
            DrillKind::HttpFault(fault) => {
                let tally = report.http_fault.as_ref();
                let ended_us = tally.and_then(|tally| tally.ended_us);
                judge_http_fault(&drill, fault, &samples, tally.map(Into::into), ended_us)
            }
            _ => judge(&drill, &samples, answers.as_deref().unwrap_or_default()),
        };
        let budget_ended_ms = http_fault.as_ref().and_then(|fault| fault.ended_ms);
        let own = match report.error.as_str() {
            "" => result.verdict.clone(),
            error => DrillVerdict::Inconclusive {
                why: format!("{} could not send requests: {error}", drill.from),
            },
        };
        let has_real_calls = real_calls
            .as_ref()
            .is_some_and(|real| real.calls.failure.total.calls > 0);
        let own = match names.as_ref().and_then(|names| names.doubt) {
            Some(why) if own == DrillVerdict::Passed && !has_real_calls => {
                DrillVerdict::Inconclusive { why: why.to_owned() }
            }
            _ => own,
        };
        let judged = match real_calls {
            Some(real) => judge_real_calls(own, &real.calls, &drill.target, real.latency_budget),
            None => own,
        };
        let (verdict, why) = verdict_and_reason(match (stopped_as, &judged) {
            // The last counts may show what the command could not see when it stopped the drill.
            (Some(DrillVerdict::Inconclusive { .. }), DrillVerdict::Failed { .. }) | (None, _) => &judged,
            (Some(stopped_as), _) => stopped_as,
        });

        let ended = result
            .cut_short_ms
            .and_then(|ms| Duration::try_from_secs_f64(ms / 1_000.0).ok());
        let as_it_ran = Drill {
            duration: ended.map_or(drill.duration, |ended| ended.saturating_sub(drill.baseline)),
            ..drill.clone()
        };
        let conclusive = verdict != "inconclusive";
        let ms = |duration: Duration| duration.as_secs_f64() * 1000.0;
        let bucket_ms = u64::try_from(BUCKET.as_millis()).unwrap_or(u64::MAX);
        let bars = result.timeline.iter().zip(0u64..).map(|(bucket, at)| Bar {
            at_ms: at * bucket_ms,
            served: bucket
                .served
                .iter()
                .map(|(cluster, count)| (cluster.to_string(), *count))
                .collect(),
            failed: bucket.failed,
        });
        Self {
            id: drill.id.0,
            kind: drill.kind.as_str(),
            target: drill.target.to_string(),
            from: drill.from.to_string(),
            service: drill.service.to_string(),
            real: drill.real,
            request: drill
                .http_get
                .as_ref()
                .map_or_else(|| "TCP connect".to_owned(), |path| format!("GET {path}")),
            rate_per_second: rate_per_second(&drill, report),
            verdict,
            why,
            no_proof: proof::missing_evidence(&drill, observations).filter(|_| verdict == "passed"),
            requests_total: result.requests_total,
            requests_interrupted: result.requests_interrupted,
            requests_failed: result.requests_failed,
            failover_ms: result.failover_ms.filter(|_| conclusive),
            failback_ms: result.failback_ms.filter(|_| conclusive),
            slowest_ms: result.slowest_ms,
            stale_dns_answers: (*dns != DnsObservation::NotMeasured)
                .then(|| result.stale_dns_answers.max(report.stale_dns_answers)),
            dns_answers: answers.map(|answers| u64::try_from(answers.len()).unwrap_or(u64::MAX)),
            target_share_baseline: result.served_by_target_share_baseline,
            injected_ms: ms(drill.baseline),
            restored_ms: budget_ended_ms.unwrap_or_else(|| ms(drill.baseline + drill.duration)),
            bucket_ms,
            timeline: bars.collect(),
            failures: failures(&samples),
            steps: steps(&drill, observations, result.cut_short_ms, budget_ended_ms),
            http_fault,
            real_calls: real_calls.as_ref().map(|real| real.result(&as_it_ran)),
            standby: standby.clone(),
            refusals: refusals.sentences(),
            names: names.clone(),
        }
    }

    /// What the brokers keep of it.
    pub(super) fn recorded(&self, observations: &Observations) -> RecordedResult {
        let (outcome, why) = match (self.verdict, self.no_proof) {
            ("passed", None) => (Outcome::Passed, ""),
            ("passed", Some(why)) => (Outcome::Unproven, why),
            ("failed", _) => (Outcome::Failed, self.why.as_str()),
            _ => (Outcome::Inconclusive, self.why.as_str()),
        };
        let real = observations
            .real_calls
            .as_ref()
            .map(|real| real.calls.failure.total);
        let real = real.unwrap_or_default();

        RecordedResult {
            outcome,
            why: why.to_owned(),
            failover: self
                .failover_ms
                .and_then(|ms| Duration::try_from_secs_f64(ms / 1_000.0).ok()),
            real_calls: real.calls,
            real_failures: real.failures.saturating_add(real.unanswered),
        }
    }

    /// What follows the verdict in the text and the HTML report.
    pub(super) fn notes(&self) -> Vec<String> {
        let has_timeouts = self.verdict == "failed"
            && self
                .real_calls
                .as_ref()
                .is_some_and(|real| real.failure.has_timeouts());
        let mut notes = refusals::notes(&self.refusals, has_timeouts);

        notes.extend(self.no_proof.map(|why| format!("recorded as unproven: {why}")));
        notes.extend(self.names.iter().flat_map(|names| names.notes.clone()));
        notes
    }

    /// The result as text.
    pub(super) fn text(&self) -> String {
        let tone = match self.verdict {
            "passed" => Tone::Good,
            "failed" => Tone::Bad,
            _ => Tone::Warn,
        };
        let mut lines = vec![match self.why.as_str() {
            "" => paint(tone, self.verdict),
            why => format!("{}: {why}", paint(tone, self.verdict)),
        }];
        lines.extend(self.notes());
        let row = |(name, value): &(&str, String)| format!("  {name:24}{value}");

        if self.real_calls.is_some() {
            lines.push(format!("the drill's own calls ({}):", self.request));
        }
        lines.extend(self.figures().iter().map(row));
        lines.extend(
            self.failures
                .iter()
                .map(|(reason, count)| format!("  {count} failed: {reason}")),
        );

        if let Some(real) = &self.real_calls {
            lines.push("real calls:".to_owned());
            lines.extend(real.figures.iter().map(row));
            lines.extend(real.notes.iter().cloned());
        }
        lines.join("\n")
    }

    /// Names and values for the text and the HTML report.
    pub(super) fn figures(&self) -> Vec<(&'static str, String)> {
        let ms = |value: Option<f64>| value.map_or_else(|| "-".to_owned(), |value| format!("{value:.0} ms"));
        if let Some(fault) = &self.http_fault {
            let mut figures = vec![
                ("requests", self.requests_total.to_string()),
                ("failed", self.requests_failed.to_string()),
                ("slowest during failure", ms(self.slowest_ms)),
            ];
            figures.extend(fault.figures(self.injected_ms));
            return figures;
        }

        let mut figures = vec![
            ("requests", self.requests_total.to_string()),
            ("interrupted", self.requests_interrupted.to_string()),
            ("failed", self.requests_failed.to_string()),
            ("failover", ms(self.failover_ms)),
            ("failback", ms(self.failback_ms)),
            ("slowest during failure", ms(self.slowest_ms)),
            (
                "served by target before",
                format!("{:.0}%", self.target_share_baseline * 100.0),
            ),
            (
                "stale DNS answers",
                match (self.stale_dns_answers, self.dns_answers) {
                    (Some(stale), Some(all)) => format!("{stale} of {all}"),
                    (Some(stale), None) => {
                        format!("{stale} (clusterset IP; does not change during a failure)")
                    }
                    (None, _) => format!(
                        "not measured (the address of the DNS server of {} is unknown)",
                        self.from
                    ),
                },
            ),
        ];
        figures.extend(standby::summary(&self.standby).map(|text| ("standby pods", text)));
        figures
    }
}

fn verdict_and_reason(verdict: &DrillVerdict) -> (&'static str, String) {
    match verdict {
        DrillVerdict::Passed => ("passed", String::new()),
        DrillVerdict::Failed { why } => ("failed", why.clone()),
        DrillVerdict::Inconclusive { why } => ("inconclusive", why.clone()),
    }
}

fn failures(samples: &[Sample]) -> BTreeMap<String, u64> {
    let mut failures = BTreeMap::new();
    for sample in samples {
        if let SampleResult::Failed { reason } = &sample.outcome {
            *failures.entry(reason.clone()).or_default() += 1;
        }
    }
    failures
}

/// How many requests were sent each second. The sidecar of a pod can send fewer than the drill asks for.
fn rate_per_second(drill: &Drill, report: &v1::DrillReport) -> u32 {
    let planned = Schedule::of(drill).rate_per_second();
    let (Some(first), Some(last)) = (report.samples.first(), report.samples.last()) else {
        return planned;
    };
    let seconds = last.started_us.saturating_sub(first.started_us) as f64 / 1e6;
    if !drill.kind.properties().is_in_sidecars || seconds < 1.0 {
        return planned;
    }
    let sent = (report.samples.len() - 1) as f64 / seconds;
    planned.min(sent.round() as u32)
}

/// The steps up to the end of the traffic.
fn steps(
    drill: &Drill,
    observations: &Observations,
    cut_short_ms: Option<f64>,
    budget_ended_ms: Option<f64>,
) -> Vec<Step> {
    let ms = |duration: Duration| duration.as_secs_f64() * 1000.0;
    let traffic = format!(
        "{} sends {} requests per second to {}",
        drill.from,
        rate_per_second(drill, &observations.report),
        drill.service
    );
    let mut failure = what_fails(drill);
    if let Some(killed) = &observations.killed {
        let victims: Vec<String> = killed
            .processes
            .iter()
            .map(|process| format!("{} (pid {})", process.role, process.pid))
            .collect();
        failure = format!("{failure}: {}", victims.join(", "));
    }
    let back = match budget_ended_ms {
        Some(_) => "the error budget is used up, and the faults end",
        None if drill.real => "the killed processes restart",
        None => "the failure ends",
    };
    let mut steps = vec![
        Step {
            at_ms: 0.0,
            what: traffic,
        },
        Step {
            at_ms: ms(drill.baseline),
            what: failure,
        },
        Step {
            at_ms: budget_ended_ms.unwrap_or_else(|| ms(drill.baseline + drill.duration)),
            what: back.to_owned(),
        },
        Step {
            at_ms: ms(drill.total()),
            what: "the traffic ends".to_owned(),
        },
    ];
    if let Some(ended) = cut_short_ms {
        steps.retain(|step| step.at_ms <= ended);
        steps.push(Step {
            at_ms: ended,
            what: "the traffic ends early".to_owned(),
        });
    }
    steps
}

#[cfg(test)]
pub(super) mod tests {
    use tombolo_clusterset::DrillKind;

    use super::super::observe::KillRecord;
    use super::*;

    /// One request every 10 ms for 4 s. East serves until 1 s and after 3 s, and north in between. The first
    /// requests after the failure take 80 ms.
    pub(crate) fn observations(killed: Option<u64>) -> Observations {
        let sample = |at: u64| {
            let started_us = at * 10_000;
            let failing = (1_000_000..3_000_000).contains(&started_us);
            let late = if (1_000_000..1_080_000).contains(&started_us) {
                80_000
            } else {
                2_000
            };
            v1::DrillSample {
                started_us,
                ended_us: started_us + late,
                served_by: if failing { "north".into() } else { "east".into() },
                failure: String::new(),
            }
        };
        let report = v1::DrillReport {
            drill: 42,
            received_unix_us: 5_000_000,
            samples: (0..400).map(sample).collect(),
            ..v1::DrillReport::default()
        };
        let killed = killed.map(|at_unix_us| KillRecord {
            at_unix_us,
            processes: Vec::new(),
        });
        Observations {
            report,
            killed,
            dns: DnsObservation::NotNeeded,
            real_calls: None,
            standby: Vec::new(),
            refusals: Default::default(),
            names: None,
            stopped_as: None,
            is_http: false,
        }
    }

    #[test]
    fn text_of_a_passed_drill() {
        let result = DrillResult::of(&plan::tests::drill(DrillKind::ClusterDown), &observations(None));
        assert_eq!(
            result.text(),
            "passed\n  requests                400\n  interrupted             0\n  failed                  0\n  \
             failover                80 ms\n  failback                2 ms\n  slowest during failure  80 ms\n  \
             served by target before 100%\n  \
             stale DNS answers       0 (clusterset IP; does not change during a failure)"
        );
    }

    #[test]
    fn real_calls_can_fail_a_drill_whose_own_calls_succeed() {
        use tombolo_clusterset::model::call_result::CallClass::{NotFound, Success};

        for (outcome, verdict, line) in [
            (
                Success,
                "passed",
                "50 calls, 0 failed; served by east 0 %, west 100 %",
            ),
            (
                NotFound,
                "failed",
                "50 calls, 0 failed, 50 got 404; served by east 0 %, west 100 %",
            ),
        ] {
            let observations = Observations {
                real_calls: Some(super::super::real_calls::tests::real_calls(
                    DrillKind::ClusterDown,
                    &["west"],
                    outcome,
                )),
                ..observations(None)
            };
            let result = DrillResult::of(&plan::tests::drill(DrillKind::ClusterDown), &observations);

            assert_eq!((result.verdict, result.requests_failed), (verdict, 0));
            assert!(result.text().contains(line), "{}", result.text());
        }
    }

    #[test]
    fn a_drill_without_evidence_about_the_own_name_is_inconclusive() {
        use crate::commands::survival::tests::shop;

        for (is_labelled, annotation, pods, http_get, verdict, note) in [
            (
                true,
                None,
                &["client"][..],
                None,
                "inconclusive",
                "its other callers, such as client",
            ),
            (
                true,
                None,
                &["client"],
                Some("/"),
                "passed",
                "its other callers, such as client",
            ),
            (true, None, &[], None, "inconclusive", "in other namespaces"),
            (
                true,
                Some("local"),
                &[],
                Some("/"),
                "inconclusive",
                "its annotation keeps it local",
            ),
            (false, None, &[], None, "passed", "It does not fail over"),
        ] {
            let drill = Drill {
                http_get: http_get.map(str::to_owned),
                ..plan::tests::drill(DrillKind::ServiceDown)
            };
            let application = shop(is_labelled, &[("checkout", "http", annotation, 2)]);
            let read = vec![(application, pods.iter().map(ToString::to_string).collect())];
            let observations = Observations {
                names: Some(Names::of(&drill, Some(Ok(read)))),
                ..observations(None)
            };

            let text = DrillResult::of(&drill, &observations).text();
            assert!(text.starts_with(verdict) && text.contains(note), "{text}");
        }
    }

    #[test]
    fn json_has_the_documented_fields() {
        let result = DrillResult::of(&plan::tests::drill(DrillKind::ClusterDown), &observations(None));
        let json = serde_json::to_value(&result).expect("json");
        for (field, expected) in [
            ("verdict", serde_json::json!("passed")),
            ("requests_total", serde_json::json!(400)),
            ("requests_interrupted", serde_json::json!(0)),
            ("requests_failed", serde_json::json!(0)),
            ("stale_dns_answers", serde_json::json!(0)),
            ("bucket_ms", serde_json::json!(100)),
            ("injected_ms", serde_json::json!(1000.0)),
            ("restored_ms", serde_json::json!(3000.0)),
            ("dns_answers", serde_json::Value::Null),
        ] {
            assert_eq!(json[field], expected, "{field}");
        }
        assert_eq!(
            json["timeline"][15],
            serde_json::json!({"at_ms": 1500, "served": {"north": 10}, "failed": 0})
        );
    }

    #[test]
    fn stale_dns_answers_are_reported_only_if_sampled() {
        let at = |at_unix_us, names_target| super::super::dns_watch::DnsAnswer {
            at_unix_us,
            names_target,
        };
        // The report starts at 5 s, and the failure one second later.
        let sampled = DnsObservation::ProbeReport(vec![
            at(6_500_000, true),
            at(7_500_000, true),
            at(7_600_000, false),
        ]);
        let not_measured = "not measured (the address of the DNS server of west is unknown)";
        for (dns, stale, all, expected) in [
            (
                DnsObservation::NotNeeded,
                Some(0),
                None,
                "0 (clusterset IP; does not change during a failure)",
            ),
            (DnsObservation::NotMeasured, None, None, not_measured),
            (sampled, Some(1), Some(3), "1 of 3"),
        ] {
            let observations = Observations {
                dns,
                ..observations(None)
            };
            let result = DrillResult::of(&plan::tests::drill(DrillKind::ClusterDown), &observations);
            assert_eq!(
                (result.stale_dns_answers, result.dns_answers),
                (stale, all),
                "{expected}"
            );
            assert_eq!(
                result.figures().last().map(|(_, value)| value.as_str()),
                Some(expected)
            );
        }
    }

    #[test]
    fn stopped_drill_has_only_the_steps_that_happened() {
        let mut observations = observations(None);
        observations.report.samples.truncate(200);
        let result = DrillResult::of(&plan::tests::drill(DrillKind::ClusterDown), &observations);
        assert_eq!(result.verdict, "inconclusive", "{}", result.why);
        let steps: Vec<(f64, &str)> = result
            .steps
            .iter()
            .map(|step| (step.at_ms, step.what.as_str()))
            .collect();
        assert_eq!(
            steps,
            [
                (0.0, "west sends 100 requests per second to shop/checkout"),
                (1000.0, "east drops all packets; connections are not closed"),
                (1990.0, "the traffic ends early"),
            ]
        );
    }

    #[test]
    fn real_drill_is_measured_from_the_kill() {
        let baseline = std::time::Duration::from_millis(700);
        let drill = Drill {
            real: true,
            baseline,
            ..plan::tests::drill(DrillKind::ClusterDown)
        };
        let result = DrillResult::of(&drill, &observations(Some(6_000_000)));
        assert_eq!((result.injected_ms, result.restored_ms), (1000.0, 3000.0));
        assert_eq!(result.verdict, "passed", "{}", result.why);
    }

    #[test]
    fn result_of_an_http_fault_shows_what_the_budget_did() {
        let mut observations = observations(None);
        let failed = &mut observations.report.samples[120];
        failed.served_by.clear();
        failed.failure = "HTTP status 503".into();
        let tally = v1::HttpFaultTally {
            requests: 200,
            delayed: 40,
            with_error: 40,
            hidden: 39,
            failed: 1,
            ended_us: None,
        };
        observations.report.http_fault = Some(tally);
        let drill = plan::tests::drill(plan::tests::http_fault());
        let result = DrillResult::of(&drill, &observations);
        assert_eq!(
            result.text(),
            "passed\n  requests                400\n  failed                  1\n  slowest during failure  80 ms\n  \
             delayed by the drill    40\n  errors injected         40\n  hidden by retries       39\n  \
             error budget            1 %: not used up\n  1 failed: HTTP status 503"
        );
        observations.report.http_fault = Some(v1::HttpFaultTally {
            failed: 3,
            ended_us: Some(1_500_000),
            ..tally
        });
        let ended = DrillResult::of(&drill, &observations);
        assert_eq!(
            (ended.verdict, ended.restored_ms),
            ("failed", 1_500.0),
            "{}",
            ended.why
        );
        assert_eq!(
            ended.steps[2],
            Step {
                at_ms: 1_500.0,
                what: "the error budget is used up, and the faults end".to_owned()
            }
        );
        let json = serde_json::to_value(&ended).expect("json");
        assert_eq!(
            json["http_fault"],
            serde_json::json!({
                "status": 503, "delay_ms": 100, "share": 0.2, "error_budget": 0.01, "requests": 200, "delayed": 40,
                "with_error": 40, "hidden": 39, "failed": 3, "ended_ms": 1500.0
            })
        );
    }

    #[test]
    fn drill_is_inconclusive_if_the_gateway_cannot_send() {
        let mut observations = observations(None);
        observations.report.error = "no such port".into();
        let result = DrillResult::of(&plan::tests::drill(DrillKind::ClusterDown), &observations);
        assert_eq!((result.verdict, result.failover_ms), ("inconclusive", None));
        assert_eq!(result.why, "west could not send requests: no such port");
    }
}
