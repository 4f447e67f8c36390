//! What still arrives at a drained cluster, for `drain` and `status`. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;
use tombolo_clusterset::operations::drain::{ARRIVALS_WINDOW, Arrivals, Reason};
use tombolo_clusterset::{ClusterId, ServiceKey, shortened_list};

use crate::operator::callers::{AgentReport, Callers};
use crate::output::quantity;

/// Reports above this age are ignored. Agents report twice a second.
const CURRENT_FOR: Duration = Duration::from_secs(3);

/// Most rows and names in the text. JSON has all of them.
const NAMED_MAX: usize = 10;

/// What a command knows about one drained cluster.
#[derive(Debug)]
pub(super) struct Question<'a> {
    pub(super) cluster: &'a ClusterId,
    /// All members. Each may have callers.
    pub(super) members: Vec<&'a ClusterId>,
    /// The services that an operator has left there with `--force`.
    pub(super) forced: &'a BTreeSet<ServiceKey>,
    /// Whether only agents count that have learnt of `--close-after`.
    pub(super) is_closing: bool,
}

/// The calls that a drained cluster still gets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(super) struct Remainder {
    pub(super) arrivals: Vec<ArrivalItem>,
    /// Members whose callers are unknown.
    pub(super) unheard: Vec<String>,
    /// Sidecars of this machine that have lost their agent.
    pub(super) unheard_sidecars: Vec<String>,
    /// Members in which kube-proxy can route connections that Tombolo does not see.
    pub(super) with_kube_proxy: Vec<String>,
    /// Why no broker has answered; else null.
    failure: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct ArrivalItem {
    pub(super) service: String,
    /// The calling clusters.
    from: Vec<String>,
    /// New calls in the last 10 s.
    calls: u64,
    /// Open connections, and requests that last.
    open: u64,
    reason: &'static str,
    /// Whether a user has asked for these calls.
    #[serde(rename = "exception")]
    pub(super) is_exception: bool,
    #[serde(skip)]
    cause: Reason,
}

impl Remainder {
    pub(super) fn of(question: &Question<'_>, callers: &Callers) -> Self {
        let covers = |report: &&AgentReport| {
            let is_closing = report.drained.get(question.cluster);
            report.age < CURRENT_FOR
                && is_closing.is_some_and(|is_closing| *is_closing || !question.is_closing)
        };
        let reports: Vec<&AgentReport> = callers.reports.iter().filter(covers).collect();

        let is_unheard = |member: &&&ClusterId| reports.iter().all(|report| report.cluster != ***member);
        let with_kube_proxy = reports.iter().filter(|report| report.has_kube_proxy);
        let with_kube_proxy: BTreeSet<String> =
            with_kube_proxy.map(|report| report.cluster.to_string()).collect();

        Self {
            arrivals: arrivals(question, &reports),
            unheard: question
                .members
                .iter()
                .filter(is_unheard)
                .map(ToString::to_string)
                .collect(),
            unheard_sidecars: Vec::new(),
            with_kube_proxy: with_kube_proxy.into_iter().collect(),
            failure: callers.failure.clone(),
        }
    }

    /// Whether all members have reported, and nothing arrives but the exceptions.
    pub(super) fn is_empty(&self) -> bool {
        self.has_heard_all() && !self.has_unwanted()
    }

    fn has_heard_all(&self) -> bool {
        self.unheard.is_empty() && self.unheard_sidecars.is_empty()
    }

    /// Whether the calls fail that replace ended connections.
    pub(super) fn has_unserved(&self) -> bool {
        self.arrivals
            .iter()
            .any(|arrival| arrival.cause == Reason::Unserved && arrival.calls > 0)
    }

    pub(super) fn has_unwanted(&self) -> bool {
        self.arrivals.iter().any(|arrival| !arrival.is_exception)
    }

    /// Whether `--close-after` would end something.
    pub(super) fn has_closable(&self) -> bool {
        self.arrivals
            .iter()
            .any(|arrival| arrival.cause == Reason::OpenConnection)
    }

    /// The state of the cluster in a few words.
    pub(super) fn headline(&self, cluster: &str) -> String {
        match (self.has_unwanted(), self.has_heard_all()) {
            _ if self.has_unserved() => {
                format!("{cluster} accepts 0 % of its calls, but some fail elsewhere")
            }
            (true, _) => format!("{cluster} accepts 0 % of its calls, but some still arrive"),
            (false, false) => format!("{cluster} accepts 0 % of its calls, but some may still arrive"),
            (false, true) => format!("{cluster} is drained"),
        }
    }

    /// One line for each service and reason, and one about the callers that are unknown.
    pub(super) fn lines(&self) -> Vec<String> {
        let mut lines: Vec<String> = self
            .arrivals
            .iter()
            .take(NAMED_MAX)
            .map(ArrivalItem::line)
            .collect();

        let hidden = self.arrivals.len().saturating_sub(NAMED_MAX);
        lines.extend((hidden > 0).then(|| format!("  and {hidden} more; `-o json` has all")));

        if !self.unheard_sidecars.is_empty() {
            lines.push(format!(
                "  no report of the {}: it has lost its agent, so it does not follow the drain",
                shortened_list(&self.unheard_sidecars, NAMED_MAX)
            ));
        }
        match &self.failure {
            Some(failure) => lines.push(format!("  the callers are unknown: {failure}")),
            None if self.unheard.is_empty() => {}
            None => lines.push(format!(
                "  no report of {} yet: its agent is late or away, so its callers may not follow the drain",
                shortened_list(&self.unheard, NAMED_MAX)
            )),
        }
        lines
    }

    /// What Tombolo cannot see or close.
    pub(super) fn blind_spots(&self) -> Option<String> {
        (!self.with_kube_proxy.is_empty()).then(|| {
            format!(
                "Tombolo cannot see or close: connections in {} that only kube-proxy has routed, to a pod of the same network; \
                 calls to cluster.local that no sidecar moves; calls of sidecars that have lost `mesh` (`tombolo check --context` names them)",
                shortened_list(&self.with_kube_proxy, NAMED_MAX)
            )
        })
    }
}

fn arrivals(question: &Question<'_>, reports: &[&AgentReport]) -> Vec<ArrivalItem> {
    let mut sum = Arrivals::default();
    let mut sources: BTreeMap<_, BTreeSet<String>> = BTreeMap::new();

    for report in reports {
        let own = report.callers.arrivals.iter();
        for (arrival, volume) in own.filter(|(arrival, _)| arrival.cluster == *question.cluster) {
            sum.add(arrival.clone(), *volume);
            sources
                .entry(arrival)
                .or_default()
                .insert(report.cluster.to_string());
        }
    }

    let items = sum.iter().map(|(arrival, volume)| ArrivalItem {
        service: arrival.service.to_string(),
        from: sources.get(arrival).into_iter().flatten().cloned().collect(),
        calls: volume.calls,
        open: volume.open,
        reason: arrival.reason.as_str(),
        is_exception: arrival.reason.is_exception()
            || (arrival.reason == Reason::NoOtherPlace && question.forced.contains(&arrival.service)),
        cause: arrival.reason,
    });
    items.collect()
}

impl ArrivalItem {
    fn line(&self) -> String {
        let calls = quantity(self.calls, "call");
        let calls = format!("{calls} in the last {} s", ARRIVALS_WINDOW.as_secs());
        let open = quantity(self.open, "open connection");
        let volume = match (self.calls, self.open) {
            (0, _) => open,
            (_, 0) => calls,
            _ => format!("{calls}, {open}"),
        };

        let from = shortened_list(&self.from, NAMED_MAX);
        if self.cause == Reason::Unserved && self.calls == 0 {
            return format!("  {} from {from}: connections have just ended", self.service);
        }
        format!("  {} from {from}: {volume}; {}", self.service, self.cause.text())
    }
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::operations::drain::{Arrival, Volume};

    use super::*;
    use crate::commands::get::fixtures::{id, key};
    use crate::operator::callers::tests::report;

    fn sending(cluster: &str, reason: Option<Reason>) -> AgentReport {
        let mut report = report(cluster);
        report.drained.insert(id("west"), false);

        if let Some(reason) = reason {
            let arrival = Arrival {
                reason,
                cluster: id("west"),
                service: key(),
            };
            report.callers.arrivals.add(arrival, Volume { calls: 0, open: 3 });
        }
        report
    }

    fn remainder(reports: [AgentReport; 2], forced: &[ServiceKey], is_closing: bool) -> Remainder {
        let members = [id("east"), id("west")];
        let question = Question {
            cluster: &members[1],
            members: members.iter().collect(),
            forced: &forced.iter().cloned().collect(),
            is_closing,
        };
        let callers = Callers {
            reports: reports.into(),
            ..Callers::default()
        };

        Remainder::of(&question, &callers)
    }

    #[test]
    fn a_cluster_is_empty_if_only_exceptions_arrive() {
        for (reason, forced, is_empty) in [
            (None, vec![], true),
            (Some(Reason::Route), vec![], true),
            (Some(Reason::NoOtherPlace), vec![key()], true),
            (Some(Reason::NoOtherPlace), vec![], false),
            (Some(Reason::OpenConnection), vec![key()], false),
        ] {
            let remainder = remainder([sending("east", reason), sending("west", None)], &forced, false);
            assert_eq!(remainder.is_empty(), is_empty, "{reason:?}");
            assert_eq!(remainder.headline("west") == "west is drained", is_empty);
        }
    }

    #[test]
    fn the_connections_of_all_clusters_are_added_up() {
        let reports = ["east", "west"].map(|cluster| sending(cluster, Some(Reason::OpenConnection)));

        assert_eq!(
            remainder(reports, &[], false).lines(),
            ["  shop/checkout from east, west: 6 open connections; they began before the drain"]
        );
    }

    #[test]
    fn a_member_without_a_current_report_is_named() {
        let old = AgentReport {
            age: CURRENT_FOR,
            ..sending("east", None)
        };
        for east in [old, report("east")] {
            assert_eq!(
                remainder([east, sending("west", None)], &[], false).unheard,
                ["east"]
            );
        }

        let reports = ["east", "west"].map(|cluster| sending(cluster, None));
        assert_eq!(remainder(reports, &[], true).unheard, ["east", "west"]);
    }
}
