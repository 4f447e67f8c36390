//! The calls of real clients during a drill.

use std::time::Duration;

use serde::Serialize;
use tokio::time::{Instant, sleep};
use tombolo_clusterset::operations::drill::{DrillCalls, FAILOVER_TIME};
use tombolo_clusterset::{ClusterId, Drill, Lease, shortened_list};

use crate::commands::counts::{BLINDNESS, Counts, evidence};
use crate::operator::BrokerConnector;
use crate::operator::callers::Callers;
use crate::operator::view::View;

/// How long the last counts may take after the last call has become overdue.
const REPORT_DELAY: Duration = Duration::from_secs(5);

const POLL_EVERY: Duration = Duration::from_millis(200);

/// Most clusters in one line.
const NAMED_MAX: usize = 10;

/// The sum of all members.
#[derive(Debug, Clone)]
pub(super) struct RealCalls {
    pub(super) calls: DrillCalls,
    /// The operator's limit for them.
    pub(super) latency_budget: Option<Duration>,
    /// Whether callers in the target can reach its pods without a proxy. Such calls are neither moved nor counted.
    pub(super) has_kube_proxy: bool,
    /// Members whose counts are missing or incomplete.
    unheard: Vec<ClusterId>,
    /// Why no broker has answered.
    failure: Option<String>,
}

/// The same for the result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct RealCallsResult {
    /// Those that ended before the failure.
    baseline: Counts,
    /// Those that ran when it began, or began in its first second. They do not fail a drill.
    transition: Counts,
    /// Those that began later, while it lasted.
    pub(super) failure: Counts,
    /// Connections to the target that were reset. They do not fail a drill.
    resets: u64,
    /// Members whose counts are missing or incomplete.
    unheard: Vec<String>,
    /// Names and values for the text and the HTML report.
    #[serde(skip)]
    pub(super) figures: Vec<(&'static str, String)>,
    /// What the verdict rests on, and what is unknown.
    pub(super) notes: Vec<String>,
}

/// Waits for the counts of the members that were alive at the start. None for a kind that its own requests judge.
pub(super) async fn gather(connector: &BrokerConnector, view: &View, drill: &Drill) -> Option<RealCalls> {
    if drill.kind.properties().is_in_sidecars {
        return None;
    }

    let members = &view.records.members;
    let is_alive = |id: &ClusterId| {
        members
            .get(id)
            .is_some_and(|member| member.view.lease != Lease::Lost)
    };
    let deadline = Instant::now() + drill.patience().saturating_sub(drill.recovery) + REPORT_DELAY;

    loop {
        let real = RealCalls::of(
            drill,
            members.keys(),
            &Callers::ask(connector, Some(drill.id)).await,
        );
        if !real.unheard.iter().any(is_alive) || Instant::now() >= deadline {
            return Some(real);
        }
        sleep(POLL_EVERY).await;
    }
}

impl RealCalls {
    pub(super) fn of<'m>(
        drill: &Drill,
        members: impl Iterator<Item = &'m ClusterId>,
        callers: &Callers,
    ) -> Self {
        let mut real = Self {
            calls: DrillCalls::new(drill.id),
            latency_budget: None,
            has_kube_proxy: (callers.reports.iter())
                .any(|report| report.cluster == drill.target && report.has_kube_proxy),
            unheard: Vec::new(),
            failure: callers.failure.clone(),
        };

        for member in members.filter(|member| drill.judges_callers_in(member)) {
            let own = callers.reports.iter().filter(|report| report.cluster == *member);
            let own: Vec<_> = own
                .filter_map(|report| Some((report.callers.drill.as_ref()?, report.is_drill_complete)))
                .collect();

            own.iter().for_each(|(calls, _)| real.calls.add(calls));
            if own.is_empty() || own.iter().any(|(_, is_complete)| !is_complete) {
                real.unheard.push(member.clone());
            }
        }
        real
    }

    /// Whether all members have reported all their calls.
    pub(super) fn is_complete(&self) -> bool {
        self.unheard.is_empty()
    }

    pub(super) fn result(&self, drill: &Drill) -> RealCallsResult {
        let calls = &self.calls;
        let baseline = Counts::during(&calls.baseline, drill.baseline);
        let transition = Counts::of(&calls.transition);
        let failure = Counts::during(&calls.failure, drill.duration.saturating_sub(FAILOVER_TIME));

        let figures = vec![
            ("before the failure", baseline.line(&drill.target)),
            ("in its first second", transition.line(&drill.target)),
            ("after that", failure.line(&drill.target)),
            ("connections reset", calls.resets.to_string()),
        ];

        RealCallsResult {
            notes: self.notes(drill, &transition, &failure),
            resets: calls.resets,
            unheard: self.unheard.iter().map(ToString::to_string).collect(),
            figures,
            baseline,
            transition,
            failure,
        }
    }

    fn notes(&self, drill: &Drill, transition: &Counts, failure: &Counts) -> Vec<String> {
        let judged = match (failure.calls(), &drill.http_get) {
            (0, None) => "no real call began after the first second, and the drill's own calls only connect; --http-get judges answers".to_owned(),
            (0, Some(_)) => "no real call began after the first second, so the verdict rests on the drill's own calls".to_owned(),
            _ => evidence([failure].into_iter()),
        };
        let unknown = match &self.failure {
            Some(failure) => Some(format!("the real calls are unknown: {failure}")),
            None => (!self.unheard.is_empty()).then(|| {
                let clusters = shortened_list(&self.unheard, NAMED_MAX);
                format!("the real calls in {clusters} are unknown: an agent is away")
            }),
        };

        // A pool connects again at once, and then opens no further connection.
        let moved = (transition.connections > 0 && failure.connections == 0).then(|| {
            let connections = transition.connections;
            format!("{connections} real connections began in the first second; {BLINDNESS}")
        });

        [judged].into_iter().chain(moved).chain(unknown).collect()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use tombolo_clusterset::DrillKind;
    use tombolo_clusterset::model::call_result::CallClass;
    use tombolo_clusterset::operations::evidence::{Count, CountedCall};

    use super::super::plan::tests::drill;
    use super::*;
    use crate::commands::get::fixtures::{id, key};
    use crate::operator::callers::tests::report;

    /// East is the target. Each of `reporting` has 50 calls that succeed before the failure, and 50 with `outcome` during it.
    pub(crate) fn real_calls(kind: DrillKind, reporting: &[&str], outcome: CallClass) -> RealCalls {
        let drill = drill(kind);
        let mut calls = DrillCalls::new(drill.id);

        for (tally, server, outcome) in [
            (&mut calls.baseline, "east", CallClass::Success),
            (&mut calls.failure, "west", outcome),
        ] {
            for _ in 0..50 {
                tally.count(CountedCall {
                    service: Some(&key()),
                    served_by: Some(&id(server)),
                    is_request: true,
                    count: Count::one(outcome),
                });
            }
        }

        let mut callers = Callers::default();
        for cluster in reporting {
            let mut report = report(cluster);
            report.callers.drill = Some(calls.clone());
            report.is_drill_complete = true;
            callers.reports.push(report);
        }
        RealCalls::of(&drill, [id("east"), id("west")].iter(), &callers)
    }

    #[test]
    fn callers_in_a_cluster_that_is_cut_off_do_not_count() {
        for (kind, expected) in [(DrillKind::ClusterDown, 50), (DrillKind::ServiceDown, 100)] {
            let real = real_calls(kind, &["east", "west"], CallClass::Success);
            assert_eq!(real.calls.failure.total.calls, expected, "{kind:?}");
        }
    }

    #[test]
    fn missing_evidence_is_named() {
        let notes = real_calls(DrillKind::ClusterDown, &[], CallClass::Success)
            .result(&drill(DrillKind::ClusterDown))
            .notes;

        assert!(notes[0].contains("own calls only connect"), "{notes:?}");
        assert!(notes[1].contains("real calls in west are unknown"), "{notes:?}");
    }
}
