//! Adds up the calls that gateway and sidecars have moved, for `status`, `explain`, the alert and the failback.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use tokio::sync::watch;
use tokio::time::sleep;
use tombolo_clusterset::balance::moves::{
    Cause, MOVES_MAX, Move, MovedCalls, RecentCalls, dead_warning_start, further_warning, refusal_warning,
    warning_start,
};
use tombolo_clusterset::model::policy::FAILBACK_ANNOTATION;
use tombolo_clusterset::model::remote_calls::{REMOTE_CALLS_ANNOTATION, cap_advice};
use tombolo_clusterset::{ClusterId, ServiceKey};

use crate::platform::ClusterProblem;

/// A move is over if no caller has reported it for so long.
const KEPT: Duration = Duration::from_secs(15);

/// Each change of a warning goes to the brokers. Callers report as often.
const PUBLISH_EVERY: Duration = Duration::from_secs(3);

/// The most warnings about single moves. A slow link concerns every service behind it.
const WARNINGS_MAX: usize = 7;

/// A cluster that serves less of the moved calls may be overloaded.
const SERVED_PERCENT_MIN: u64 = 80;

/// The current moves. Clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct MoveReports(watch::Sender<BTreeMap<Move, Count>>);

#[derive(Debug, Default)]
struct Count {
    calls: u64,
    /// The sum of the reports before the last publication, unless there was none.
    published: MovedCalls,
    /// The sum of the reports since then.
    arrived: Option<MovedCalls>,
    /// Since the last report.
    age: Duration,
}

impl MoveReports {
    pub(super) fn add(&self, report: Vec<(Move, MovedCalls)>) {
        self.0.send_modify(|counts| {
            for (moved, calls) in report {
                if counts.len() < MOVES_MAX || counts.contains_key(&moved) {
                    let count = counts.entry(moved).or_default();
                    count.calls = count.calls.saturating_add(calls.new);
                    *count.arrived.get_or_insert_default() += calls;
                    count.age = Duration::ZERO;
                }
            }
        });
    }

    /// Publishes the notable moves and their warnings, for as long as the agent runs.
    pub(super) async fn run(
        self,
        moves: watch::Sender<BTreeSet<Move>>,
        problems: watch::Sender<Vec<ClusterProblem>>,
    ) {
        let mut reports = self.0.subscribe();

        while reports.wait_for(|counts| !counts.is_empty()).await.is_ok() {
            let (notable, warnings) = self.next_publication();
            moves.send_if_modified(|known| std::mem::replace(known, notable) != *known);
            problems.send_if_modified(|known| std::mem::replace(known, warnings) != *known);

            sleep(PUBLISH_EVERY).await;
        }
    }

    fn next_publication(&self) -> (BTreeSet<Move>, Vec<ClusterProblem>) {
        self.0.send_modify(|counts| {
            counts.retain(|_, count| {
                count.published = count.arrived.take().unwrap_or(count.published);
                count.age += PUBLISH_EVERY;
                count.age <= KEPT
            });
        });

        let counts = self.0.borrow();
        let mut notable: Vec<_> = counts
            .iter()
            .filter(|(_, count)| count.published.are_notable())
            .collect();
        // A quiet caller adds nothing to the moves of a busy one.
        let left: BTreeSet<_> = notable
            .iter()
            .filter(|(moved, _)| moved.cause == Cause::Overflow)
            .map(|(moved, _)| (&moved.service, &moved.from))
            .collect();
        notable.retain(|(moved, _)| {
            moved.cause != Cause::Dead || !left.contains(&(&moved.service, &moved.from))
        });
        notable.sort_by_key(|(moved, count)| urgency(moved, count));
        let notable = || notable.iter().copied();

        // The brokers keep only the first warnings, so the summary of the last ones comes first.
        let further: BTreeSet<&ServiceKey> = notable()
            .skip(WARNINGS_MAX)
            .map(|(moved, _)| &moved.service)
            .collect();
        let summary = (!further.is_empty()).then(|| ClusterProblem {
            message: further_warning(further.into_iter()),
            advice: "see the metric `tombolo_agent_overflow_calls_total`".to_owned(),
            is_warning: true,
        });
        let single = notable()
            .take(WARNINGS_MAX)
            .map(|(moved, count)| warning(moved, count));

        (
            notable().map(|(moved, _)| moved.clone()).collect(),
            summary.into_iter().chain(single).collect(),
        )
    }
}

/// The lowest value comes first: refusals, dead clusters without calls, and then the service that serves least in the cluster that
/// calls leave.
fn urgency(moved: &Move, count: &Count) -> (bool, bool, u64) {
    let success_percent = match count.published.recent {
        // A dead cluster gets few probes.
        Some(recent) => recent.from.percent().unwrap_or(0),
        None => u64::MAX,
    };

    (
        moved.cause != Cause::Refusal,
        moved.cause != Cause::Dead,
        success_percent,
    )
}

impl Collector for MoveReports {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut calls: BTreeMap<(&ServiceKey, &ClusterId, &ClusterId), u64> = BTreeMap::new();
        let mut success_percents = BTreeMap::new();

        let counts = self.0.borrow();
        for (moved, count) in counts
            .iter()
            .filter(|(moved, _)| matches!(moved.cause, Cause::Overflow | Cause::Ejection))
        {
            let Move {
                service, from, to, ..
            } = moved;
            *calls.entry((service, from, to)).or_default() += count.calls;

            let recent = count.published.recent.unwrap_or_default();
            for (cluster, successes) in [(from, recent.from), (to, recent.to)] {
                success_percents.extend(successes.percent().map(|percent| ((service, cluster), percent)));
            }
        }
        if calls.is_empty() {
            return Ok(());
        }

        let help = "Calls that have left a cluster which does not serve them.";
        let mut family =
            encoder.encode_descriptor("tombolo_agent_overflow_calls", help, None, MetricType::Counter)?;
        for ((service, from, to), calls) in calls {
            let [namespace, name] = labels_of(service);
            let labels = [namespace, name, ("from", from.as_str()), ("to", to.as_str())];
            ConstCounter::new(calls).encode(family.encode_family(&labels)?)?;
        }

        let help = "The success rate of the recent calls in a cluster that calls leave or move to.";
        let mut family = encoder.encode_descriptor(
            "tombolo_agent_overflow_success_ratio",
            help,
            None,
            MetricType::Gauge,
        )?;
        for ((service, cluster), percent) in success_percents {
            let [namespace, name] = labels_of(service);
            let labels = [namespace, name, ("destination_cluster", cluster.as_str())];
            ConstGauge::new(percent as f64 / 100.0).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}

fn labels_of(service: &ServiceKey) -> [(&'static str, &str); 2] {
    [
        ("destination_service_namespace", service.namespace.as_str()),
        ("destination_service_name", service.name.as_str()),
    ]
}

fn warning(moved: &Move, count: &Count) -> ClusterProblem {
    let Move {
        service,
        from,
        to,
        cause,
    } = moved;
    let (reason, advice) = match cause {
        Cause::OpenConnections => {
            return ClusterProblem {
                message: format!(
                    "open connections to {service} stay in {to}, although {from} serves new ones"
                ),
                advice: format!(
                    "to close them, add `{FAILBACK_ANNOTATION}: 30s` to `exportedAnnotations` of the ServiceExport; \
                     if each cluster has its own data, their clients then switch stores again"
                ),
                is_warning: true,
            };
        }
        Cause::Refusal => {
            let percent = count.published.recent.and_then(|recent| recent.percent_refused());
            return ClusterProblem {
                message: refusal_warning(moved, percent.unwrap_or_default()),
                advice: format!(
                    "add pods in {from}, or raise `{REMOTE_CALLS_ANNOTATION}` of its ServiceExport if they have room"
                ),
                is_warning: true,
            };
        }
        Cause::Dead => {
            return ClusterProblem {
                message: format!(
                    "{} {from}, and a caller sends it almost none now",
                    dead_warning_start(service)
                ),
                advice: "check its pods first: services that call it may fail only because of it".to_owned(),
                is_warning: true,
            };
        }
        Cause::Overflow => ("has failed calls", "check its pods and its link"),
        Cause::Ejection => (
            "has ejected pods",
            "check its pods, and the outlier detection of the service",
        ),
        Cause::Unreachable => (
            "has pods that its gateway cannot reach",
            "let NetworkPolicies admit Tombolo's pods, or a failback cannot be gradual",
        ),
    };

    let recent = count.published.recent;
    let figures = recent
        .and_then(|recent| figures(moved, recent))
        .unwrap_or_default();
    let advice = match recent.and_then(|recent| recent.to.percent()) {
        Some(served) if served < SERVED_PERCENT_MIN => format!("{advice}; {}", cap_advice(to)),
        _ => advice.to_owned(),
    };
    ClusterProblem {
        message: format!(
            "{} {to} ({} so far), because {from} {reason}{figures}",
            warning_start(service),
            count.calls
        ),
        advice,
        is_warning: true,
    }
}

/// None before a call has ended in the cluster that gets them.
fn figures(moved: &Move, recent: RecentCalls) -> Option<String> {
    let Move { from, to, .. } = moved;
    let (share, success) = recent.percent_at_receiver().zip(recent.to.percent())?;
    let at_origin = match recent.from.percent() {
        Some(percent) => format!("{percent}% in {from}"),
        None => format!("{from} got none"),
    };

    Some(format!(
        ". {to} got {share}% of the recent calls. {success}% have succeeded there, and {at_origin}"
    ))
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::balance::moves::{Successes, is_warning_about};
    use tombolo_test_support::fixtures::{cluster, key};
    use tombolo_wire::convert::{moves_report, reported_moves};

    use super::*;

    fn warnings_after(recent: Option<RecentCalls>) -> Vec<String> {
        let moved = Move {
            service: key("shop/web"),
            from: cluster("east"),
            to: cluster("west"),
            cause: Cause::Overflow,
        };
        let reports = MoveReports::default();
        reports.add(vec![(moved, MovedCalls { new: 7, recent })]);

        reports
            .next_publication()
            .1
            .into_iter()
            .map(|warning| warning.message)
            .collect()
    }

    fn recent(moved: u64) -> RecentCalls {
        RecentCalls {
            all: 100,
            moved,
            from: Successes {
                calls: 100 - moved,
                succeeded: 1,
            },
            to: Successes {
                calls: moved,
                succeeded: moved,
            },
        }
    }

    #[test]
    fn a_warning_says_where_calls_were_served() {
        let start = "calls to shop/web move to west (7 so far), because east has failed calls";
        let figures = "west got 96% of the recent calls. 100% have succeeded there, and 25% in east";

        assert_eq!(warnings_after(Some(recent(96))), [format!("{start}. {figures}")]);
        assert_eq!(warnings_after(None), [start], "the report has no figures");
    }

    #[test]
    fn a_standby_that_fails_the_moved_calls_is_advised_a_cap() {
        let moved = Move {
            service: key("shop/web"),
            from: cluster("east"),
            to: cluster("west"),
            cause: Cause::Overflow,
        };
        let advises_cap = |succeeded| {
            let to = Successes {
                calls: 100,
                succeeded,
            };
            let published = MovedCalls {
                new: 1,
                recent: Some(RecentCalls { to, ..recent(100) }),
            };
            warning(
                &moved,
                &Count {
                    published,
                    ..Count::default()
                },
            )
            .advice
            .contains(REMOTE_CALLS_ANNOTATION)
        };

        assert_eq!([100, 80, 30].map(advises_cap), [false, false, true]);
    }

    #[test]
    fn open_connections_are_named_with_their_remedy() {
        let kept = Move {
            service: key("shop/db"),
            from: cluster("east"),
            to: cluster("west"),
            cause: Cause::OpenConnections,
        };
        let sent = moves_report([(&kept, &MovedCalls { new: 1, recent: None })].into_iter());
        assert_eq!(sent.moves, [], "it is no failover");

        let reports = MoveReports::default();
        reports.add(reported_moves(&sent).unwrap());
        let warning = reports.next_publication().1.remove(0);
        assert_eq!(
            warning.message,
            "open connections to shop/db stay in west, although east serves new ones"
        );
        assert!(warning.advice.contains("tombolo.io/failback"));
    }

    #[test]
    fn a_refusal_is_named_by_the_receiver_and_by_the_caller() {
        let table = [
            (
                "west",
                "west refuses 60% of other clusters' calls to shop/web at its limit",
            ),
            (
                "east",
                "west refuses 60% of east's calls to shop/web at its limit",
            ),
        ];

        for (sender, expected) in table {
            let refusal = Move {
                service: key("shop/web"),
                from: cluster("west"),
                to: cluster(sender),
                cause: Cause::Refusal,
            };
            let calls = MovedCalls {
                new: 60,
                recent: Some(recent(60)),
            };
            let sent = moves_report([(&refusal, &calls)].into_iter());
            assert_eq!(sent.moves, [], "it is no failover");

            let reports = MoveReports::default();
            reports.add(reported_moves(&sent).unwrap());
            let warning = reports.next_publication().1.remove(0);
            assert_eq!(warning.message, expected);
            assert!(is_warning_about(expected, "shop/web") && !is_warning_about(expected, "shop/we"));
        }
    }

    #[test]
    fn every_service_whose_calls_move_is_named() {
        let names: Vec<String> = (0..20).map(|number| format!("shop/s{number}")).collect();
        let moved = |name: &String| Move {
            service: key(name),
            from: cluster("east"),
            to: cluster("west"),
            cause: Cause::Overflow,
        };
        let reports = MoveReports::default();
        reports.add(
            names
                .iter()
                .map(|name| (moved(name), MovedCalls::default()))
                .collect(),
        );

        let warnings = reports.next_publication().1;
        let is_named = |name: &str| {
            warnings
                .iter()
                .any(|warning| is_warning_about(&warning.message, name))
        };
        assert_eq!(warnings.len(), WARNINGS_MAX + 1);
        assert!(names.iter().all(|name| is_named(name)) && !is_named("shop/s"));
    }

    #[test]
    fn the_last_service_of_a_hanging_chain_comes_first() {
        let leaving = Move {
            service: key("shop/a"),
            from: cluster("east"),
            to: cluster("west"),
            cause: Cause::Overflow,
        };
        let dead = |name| Move {
            service: key(name),
            to: cluster("east"),
            cause: Cause::Dead,
            ..leaving.clone()
        };
        let moved = MovedCalls {
            new: 90,
            recent: Some(recent(90)),
        };
        let none = MovedCalls::default();
        let sent = moves_report(
            [
                (&leaving, &moved),
                (&dead("shop/a"), &none),
                (&dead("shop/z"), &none),
            ]
            .into_iter(),
        );
        assert_eq!(sent.moves.len(), 1, "the others are no failover");

        let reports = MoveReports::default();
        reports.add(reported_moves(&sent).unwrap());
        let warnings = reports.next_publication().1;

        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(is_warning_about(&warnings[0].message, "shop/z"), "{warnings:?}");
        assert!(is_warning_about(&warnings[1].message, "shop/a"), "{warnings:?}");
    }

    #[test]
    fn the_service_that_serves_least_comes_first() {
        let reports = MoveReports::default();
        for (name, succeeded) in [("shop/a", 9), ("shop/b", 5), ("shop/c", 0)] {
            let moved = Move {
                service: key(name),
                from: cluster("east"),
                to: cluster("west"),
                cause: Cause::Overflow,
            };
            let from = Successes { calls: 10, succeeded };
            let recent = Some(RecentCalls { from, ..recent(90) });
            reports.add(vec![(moved, MovedCalls { new: 1, recent })]);
        }

        let warnings = reports.next_publication().1;
        assert!(is_warning_about(&warnings[0].message, "shop/c"), "{warnings:?}");
        assert!(is_warning_about(&warnings[2].message, "shop/a"), "{warnings:?}");
    }

    #[test]
    fn probes_cause_no_warning() {
        assert_eq!(warnings_after(Some(recent(4))), [""; 0]);
    }
}
