//! The next step for one pod, and the reports to the cluster. Pure.
//!
//! **Problem.** A pod joins and leaves the mesh while it runs, and its callers learn of that late. No call may fail, and no failure
//! may open a pod.
//!
//! **Rule.** The proxy starts before the rules redirect to it. The rules go only after callers have learnt that the pod leaves. A new
//! pod starts with its proxy, or waits. Only a newer decision of the cluster removes protection; a refusal or an older list never does.
//!
//! **Example.** A namespace gets the label. For each pod, the steps are `StartProxy`, `Redirect` and then `Supervise`. The label is
//! removed. The proxy admits plain callers for 10 s, and `StopRedirecting` and `CleanUp` follow.

#[cfg(test)]
mod simulation;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tombolo_capture::{Exclusions, KernelSupport};
use tombolo_clusterset::mesh::node_mode::{NodePod, NodePods, PodReport, ProxyStatus};
use tombolo_clusterset::mesh::{
    EXCLUDE_INBOUND_PORTS, EXCLUDE_OUTBOUND_PORTS, EXCLUDE_OUTBOUND_RANGES, PodSetting, SIDECAR_LABEL,
};

/// What the rules of a pod do.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Rules {
    #[default]
    Absent,
    Redirecting,
    /// They only translate the connections of retired proxies.
    Passing,
}

/// How far a proxy has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Starting,
    Ready,
    Serving,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Facts {
    pub(super) leads: bool,
    pub(super) is_requested: bool,
    pub(super) is_refused: bool,
    /// Whether callers have had the time to learn that the pod leaves.
    pub(super) callers_know: bool,
    pub(super) rules: Rules,
    /// None without a proxy. Retired ones do not count.
    pub(super) proxy: Option<Phase>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Wait,
    StartProxy,
    /// Write the rules, and let the proxy replace that of the previous agent.
    Redirect,
    /// Check memory, exclusions and plain connections.
    Supervise,
    StopRedirecting,
    /// Give the ports up, and remove the rules once no connection needs them.
    CleanUp,
    /// Give the ports up for the agent that is in charge.
    Yield,
}

/// A refusal only keeps a pod from joining. A pod that has joined never loses its protection by one.
pub(super) fn next_step(facts: Facts) -> Step {
    let redirects = facts.rules == Rules::Redirecting;

    match facts.proxy {
        Some(Phase::Serving) if !facts.leads => Step::Wait,
        _ if !facts.leads => Step::Yield,
        _ if redirects && !facts.is_requested && facts.callers_know => Step::StopRedirecting,
        _ if !redirects && (!facts.is_requested || facts.is_refused) => Step::CleanUp,
        None => Step::StartProxy,
        Some(Phase::Starting) => Step::Wait,
        Some(Phase::Ready) => Step::Redirect,
        Some(Phase::Serving) => Step::Supervise,
    }
}

/// Whether the applications of a new pod may start without a proxy. One that asks for the mesh but cannot join must wait.
pub(super) fn starts_without_proxy(facts: Facts) -> bool {
    next_step(facts) == Step::CleanUp && !facts.is_requested
}

/// What the task of a pod tells the rest of the agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PodState {
    pub(super) report: PodReport,
    /// The proxy is starting, so the recorded status stays for now.
    pub(super) is_undecided: bool,
    /// Connections are redirected, but no proxy of this agent takes them.
    pub(super) lacks_proxy: bool,
    /// Connections would break if this agent ended.
    pub(super) needs_agent: bool,
}

/// Whether the pod needs a task, if it has none yet.
pub(super) fn needs_task(pod: &NodePod) -> bool {
    !pod.ips.is_empty() && (pod.has_init_container || pod.is_requested && pod.refusal.is_none())
}

/// The reports for the pods whose recorded status or label is wrong.
pub(super) fn due_reports(pods: &NodePods, outcomes: &BTreeMap<u64, PodState>) -> Vec<PodReport> {
    let report = |pod: &NodePod| {
        let status = match outcomes.values().find(|outcome| outcome.report.uid == pod.uid) {
            Some(outcome) if outcome.is_undecided => return None,
            Some(outcome) => outcome.report.status.clone(),
            None if pod.is_requested => Some(ProxyStatus::NotJoined {
                reason: pod.refusal.clone()?,
            }),
            None => None,
        };

        let label = pod.labels.get(SIDECAR_LABEL).map(String::as_str);
        let is_recorded =
            status == pod.status && status.as_ref().is_none_or(|status| status.label() == label);
        (!is_recorded).then(|| PodReport {
            uid: pod.uid.clone(),
            status,
        })
    };

    pods.values().filter_map(report).collect()
}

/// Why the pod cannot join on this node.
pub(super) fn refusal(pod: &NodePod, support: KernelSupport) -> Option<String> {
    let excluded = match exclusions(&pod.exclusions) {
        Ok(exclusions) => exclusions.inbound_ports.0,
        Err(reason) => return Some(reason),
    };
    let mut tcp_probes = pod.probes.lines().filter_map(|line| line.parse::<u16>().ok());
    let is_captured = |port| !excluded.iter().any(|ports| ports.contains(&port));

    if support.without_socket_lookup.is_some() && tcp_probes.any(is_captured) {
        return Some("its tcpSocket probes would always succeed, because the kernel lacks nft_socket; give it a sidecar".to_owned());
    }
    pod.refusal.clone()
}

pub(super) fn exclusions(annotations: &BTreeMap<String, String>) -> Result<Exclusions, String> {
    let text = |setting: PodSetting| annotations.get(setting.annotation).map_or("", String::as_str);
    let invalid = |reason: String| format!("an annotation tombolo.io/exclude-* is invalid: {reason}");

    Ok(Exclusions {
        outbound_ports: text(EXCLUDE_OUTBOUND_PORTS).parse().map_err(invalid)?,
        outbound_ranges: text(EXCLUDE_OUTBOUND_RANGES).parse().map_err(invalid)?,
        inbound_ports: text(EXCLUDE_INBOUND_PORTS).parse().map_err(invalid)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: Facts = Facts {
        leads: true,
        is_requested: true,
        is_refused: false,
        callers_know: false,
        rules: Rules::Absent,
        proxy: None,
    };
    const JOINED: Facts = Facts {
        rules: Rules::Redirecting,
        proxy: Some(Phase::Serving),
        ..NEW
    };
    const LEAVING: Facts = Facts {
        is_requested: false,
        ..JOINED
    };

    #[test]
    fn rules_come_after_the_proxy_and_go_after_the_callers() {
        for (facts, expected) in [
            (NEW, Step::StartProxy),
            (
                Facts {
                    proxy: Some(Phase::Starting),
                    ..NEW
                },
                Step::Wait,
            ),
            (
                Facts {
                    proxy: Some(Phase::Ready),
                    ..NEW
                },
                Step::Redirect,
            ),
            (
                Facts {
                    is_refused: true,
                    ..NEW
                },
                Step::CleanUp,
            ),
            (Facts { leads: false, ..NEW }, Step::Yield),
            (
                Facts {
                    is_refused: true,
                    ..JOINED
                },
                Step::Supervise,
            ),
            (
                Facts {
                    leads: false,
                    ..JOINED
                },
                Step::Wait,
            ),
            (LEAVING, Step::Supervise),
            (
                Facts {
                    proxy: None,
                    ..LEAVING
                },
                Step::StartProxy,
            ),
            (
                Facts {
                    proxy: None,
                    callers_know: true,
                    ..LEAVING
                },
                Step::StopRedirecting,
            ),
        ] {
            assert_eq!(next_step(facts), expected, "{facts:?}");
        }
    }

    #[test]
    fn a_stale_status_is_removed_and_other_pods_are_left_alone() {
        let due = |pod: NodePod| due_reports(&[(String::new(), pod)].into(), &BTreeMap::new());
        let labelled = NodePod {
            labels: [(SIDECAR_LABEL.to_owned(), "0.8.0".to_owned())].into(),
            ..NodePod::default()
        };

        assert_eq!(due(labelled.clone()), []);
        assert_eq!(
            due(NodePod {
                status: Some(ProxyStatus::Leaving),
                ..labelled
            })[0]
                .status,
            None
        );
    }

    #[test]
    fn tcp_probes_need_a_kernel_that_looks_up_sockets() {
        let old = KernelSupport {
            without_socket_lookup: Some(nix::errno::Errno::ENOENT),
            ..KernelSupport::default()
        };
        let mut pod = NodePod {
            probes: "80 /ready\n5432".to_owned(),
            ..NodePod::default()
        };
        assert_eq!(refusal(&pod, KernelSupport::default()), None);
        assert!(refusal(&pod, old).unwrap().contains("nft_socket"));

        pod.exclusions
            .insert(EXCLUDE_INBOUND_PORTS.annotation.to_owned(), "5432".to_owned());
        assert_eq!(refusal(&pod, old), None);
    }
}
