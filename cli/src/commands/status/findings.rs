//! Finds the problems and warnings of `tombolo status`. Pure functions over the collected data.

use std::collections::BTreeMap;

use tombolo_clusterset::{ClusterId, Lease, shortened_list};
use tombolo_wire::v1;

use super::{Broker, Group, ProcessInfo, advertised, outdated, pods, services};
use crate::finding::{Finding, reported};
use crate::operator::view::{BrokerFailure, From, View, now_unix_ms};
use crate::output::format_duration;

/// An intermediate certificate is valid for 30 days and renewed after 15. Less than 7 days left means that
/// renewals have failed for a week.
pub(crate) const CERTIFICATE_WARN_MS: u64 = 7 * 24 * 3_600_000;

/// Maximum number of clusters listed in one finding. Further ones are only counted.
const NAMED_MAX: usize = 5;

pub(super) fn of(
    view: &View,
    replies: &[v1::GroupStatusReply],
    group: Option<&Group>,
    brokers: &[Broker],
    rotation: Option<&v1::RotateRootReply>,
    processes: Option<&[ProcessInfo]>,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    findings.extend(broker_findings(view, group, brokers));
    findings.extend(
        group
            .into_iter()
            .flat_map(|group| super::brokers::findings(group, replies)),
    );
    findings.extend(member_findings(view));
    findings.extend(group.into_iter().flat_map(|group| unheard_members(view, group)));
    findings.extend(link_findings(view));
    findings.extend(agent_findings(view, replies));
    findings.extend(service_findings(view));
    findings.extend(member_problems(view, replies));
    findings.extend(outdated::findings(replies));
    let members = Vec::from_iter(view.records.members.values().map(|member| &member.view));
    findings.extend(outdated::without_platform(&members));
    findings.extend(unencrypted_networks(view));
    if let Some(rotation) = rotation.filter(|rotation| rotation.stage != "steady") {
        let message = match rotation.lagging.as_slice() {
            [] => format!(
                "its rotation is at stage '{}', and all members have finished it",
                rotation.stage
            ),
            lagging => format!(
                "its rotation is at stage '{}', waiting for {}",
                rotation.stage,
                lagging.join(", ")
            ),
        };
        findings.push(Finding::warning(
            "the root",
            message,
            "continue with `tombolo ca rotate`",
        ));
    }
    let processes = processes.unwrap_or_default().iter();
    for process in processes.filter(|process| process.pid == 0) {
        let about = match process.role.as_str() {
            // The name of a broker contains its role.
            "broker" => process.cluster.clone(),
            role => format!("{role} of {}", process.cluster),
        };
        findings.push(Finding::warning(
            about,
            "is not running",
            "`tombolo up` restarts it; see its log in the data directory",
        ));
    }
    for unreadable in &view.records.unreadable {
        let advice = "use a tombolo of the same version as the brokers";
        findings.push(Finding::warning(
            "the view",
            format!("contains an entry that this version cannot read ({unreadable})"),
            advice,
        ));
    }
    // Problems first. The sort is stable.
    findings.sort_by_key(|finding| finding.severity);
    findings
}

fn broker_findings(view: &View, group: Option<&Group>, brokers: &[Broker]) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(BrokerFailure { reason, has_asked }) = &view.broker_failure {
        if !has_asked {
            let advice = "set TOMBOLO_IDENTITY to the folder of an operator";
            return vec![Finding::problem(
                "the brokers",
                format!("were not asked: {reason}"),
                advice,
            )];
        }

        let age = view.source.age_ms.map_or_else(
            || "of unknown age".to_owned(),
            |age| format!("{} old", format_duration(age)),
        );
        let advice = "existing services keep working, but changes are not shared; start the brokers";
        findings.push(Finding::problem(
            "the brokers",
            format!("no broker answers, and this view is {age}: {reason}"),
            advice,
        ));
        return findings;
    }
    if !view.source.fresh && group.is_some_and(|group| group.quorum) {
        findings.push(Finding::warning(
            "this view",
            format!(
                "may be outdated, because {} lags behind the other brokers",
                view.source.by
            ),
            "name another broker with --broker",
        ));
    } else if !view.source.fresh {
        let advice = "start the missing brokers; changes are blocked until there is a quorum";
        findings.push(Finding::problem(
            "the brokers",
            "they have no quorum, and this view may be outdated",
            advice,
        ));
    } else if group.is_some_and(|group| group.leader.is_none()) {
        findings.push(Finding::problem(
            "the brokers",
            "they have no leader",
            "run this command again in a second; if it stays so, see the brokers' logs",
        ));
    }
    for broker in brokers.iter().filter(|broker| !broker.reachable) {
        let advice = "start it, or remove it with `tombolo broker remove`. If it has moved, run `tombolo install broker` again, or `tombolo broker set-address`";
        findings.push(Finding::warning(
            format!("broker {}", broker.id),
            format!(
                "does not answer at {}",
                broker.dns_name.as_ref().unwrap_or(&broker.api)
            ),
            advice,
        ));
    }
    findings
}

/// The members whose agent has not reached these brokers since it joined, or since their restore. Such a lease never expires.
fn unheard_members(view: &View, group: &Group) -> Vec<Finding> {
    if !group.quorum || view.broker_failure.is_some() {
        return Vec::new();
    }

    let members = view.records.members.values().map(|member| &member.view);
    let unheard = members.filter(|member| member.lease == Lease::Unknown);
    let finding = |id: &str| match group.incarnation {
        ..=1 => Finding::warning(id, "its agent has not reached a broker yet", "check that it runs"),
        _ => Finding::problem(
            id,
            "its agent has not reached the restored brokers",
            "if their addresses are new, pass them with `tombolo join --context CONTEXT --also-broker HOST:PORT`, or as `brokers` under `[agent]` in cluster.toml",
        ),
    };
    unheard.map(|member| finding(member.id.as_str())).collect()
}

fn member_findings(view: &View) -> Vec<Finding> {
    let lost = view
        .records
        .members
        .values()
        .filter(|member| member.view.lease == Lease::Lost);
    let advice = "check that its agent runs and can reach a broker";
    let mut findings: Vec<Finding> = lost
        .map(|member| Finding::problem(member.view.id.as_str(), "its lease has expired", advice))
        .collect();
    let members = view.records.members.values().map(|member| &member.view);
    let outbound_only: Vec<&ClusterId> = members
        .filter(|view| view.gateways.is_empty() && view.network_gateways.is_empty())
        .map(|view| &view.id)
        .collect();
    if outbound_only.len() > 1 {
        findings.push(Finding::warning(
            shortened_list(&outbound_only, NAMED_MAX),
            "cannot reach each other, because their gateways accept no connections",
            "make at least one gateway reachable: in Kubernetes check the Service tombolo-gateway, elsewhere set `gateway.advertise`",
        ));
    }
    let members: Vec<_> = view.records.members.values().map(|member| &member.view).collect();
    findings.extend(advertised::findings(&members));
    findings.extend(unreachable(&view.unreachable));
    findings
}

/// Clusters in which no agent answers, each with the reason.
pub(super) fn unreachable(clusters: &[(String, String)]) -> Vec<Finding> {
    let finding = |(name, reason): &(String, String)| {
        Finding::problem(name, reason, "check that its agent runs and can be reached")
    };
    clusters.iter().map(finding).collect()
}

fn link_findings(view: &View) -> Vec<Finding> {
    let mut findings = pods::without_common_transport(&view.observed);
    for observed in &view.observed {
        if observed.links.is_empty() && observed.snapshot.clusters.len() > 1 {
            let advice = "start it, or check its log; until then, this cluster cannot reach other clusters";
            findings.push(Finding::problem(
                observed.cluster.as_str(),
                "its gateway does not answer",
                advice,
            ));
        }
        findings.extend(pods::failing(observed));
        findings.extend(pods::links(observed));
    }
    findings
}

fn agent_findings(view: &View, replies: &[v1::GroupStatusReply]) -> Vec<Finding> {
    // An agent leaves a broker that refuses its changes.
    let remedy = match outdated::brokers(replies).first() {
        Some(id) => format!("upgrade broker {id} first"),
        None => "check the network between the agent and the brokers".to_owned(),
    };

    let mut findings = Vec::new();
    let now = now_unix_ms();
    for observed in &view.observed {
        let about = observed.cluster.as_str();
        let inspect = &observed.inspect;
        // If no broker answers this command either, that is reported above.
        if !observed.snapshot.fresh && view.source.from == From::Broker {
            findings.push(if shares_a_root(view.records.trust.as_ref(), &observed.snapshot.roots) {
                Finding::problem(
                    about,
                    "its agent cannot reach a broker and uses its last snapshot",
                    remedy.as_str(),
                )
            } else {
                Finding::problem(
                    about,
                    "its agent trusts no root of the brokers, and uses its last snapshot",
                    "if the brokers were restored, use a back-up from after the last `tombolo ca rotate`; otherwise run `tombolo leave --evicted` for the cluster, and join it with a new token",
                )
            });
        }
        findings.extend(services::unused_manifests(observed));
        match inspect.intermediate_not_after_unix_ms {
            0 => {}
            end if end <= now => findings.push(Finding::problem(
                about,
                "its certificate has expired",
                "join it again: `tombolo token create`, then `tombolo join --replace`; for a Kubernetes cluster, run `tombolo evict` and `tombolo leave --context … --evicted` first",
            )),
            end if end - now < CERTIFICATE_WARN_MS => findings.push(Finding::warning(
                about,
                format!("its certificate expires in {}", format_duration(end - now)),
                "its agent renews it when it can reach a broker",
            )),
            _ => {}
        }
    }
    findings
}

/// True if the roots of one side are unknown.
fn shares_a_root(brokers: Option<&tombolo_wire::v1::TrustBundle>, agent: &[Vec<u8>]) -> bool {
    let is_trusted = |root: &[u8]| agent.iter().any(|own| own == root);
    agent.is_empty() || brokers.is_none_or(|trust| trust.roots.iter().any(|root| is_trusted(root)))
}

fn service_findings(view: &View) -> Vec<Finding> {
    let mut findings = services::unserved_exports(&view.records, None);
    findings.extend(super::standbys::small_standbys(&view.records));
    findings.extend(services::ineffective_annotations(&view.records, None));
    for observed in &view.observed {
        let cluster = observed.cluster.as_str();
        findings.extend(services::conditions(observed, None));
        findings.extend(services::failed_listeners(cluster, &observed.failed_listeners));
        findings.extend(services::refusing_ports(&view.records, observed, None));
        for (role, reason) in &observed.unknown_listeners {
            let message = format!("does not say which ports it serves: {reason}");
            findings.push(Finding::warning(
                format!("{role} of {cluster}"),
                message,
                "start it, or see its log",
            ));
        }
    }
    findings
}

/// What agents have reported to the brokers, and to this command if they run here.
fn member_problems(view: &View, replies: &[v1::GroupStatusReply]) -> Vec<Finding> {
    let local = view
        .observed
        .iter()
        .flat_map(|observed| reported(observed.cluster.as_str(), &observed.inspect.problems));
    let remote = replies
        .iter()
        .flat_map(|reply| &reply.problems)
        .flat_map(|member| reported(&member.cluster, &member.problems));
    let mut findings: Vec<Finding> = Vec::new();
    for finding in local.chain(remote) {
        if !findings.contains(&finding) {
            findings.push(finding);
        }
    }
    findings
}

/// Clusters that share a network send traffic unencrypted, unless both ends have a sidecar. This is a
/// deliberate choice, so it is only a warning.
fn unencrypted_networks(view: &View) -> Vec<Finding> {
    let members = view
        .records
        .members
        .values()
        .map(|member| (member.view.network.as_str(), member.view.id.as_str()));
    unencrypted(members)
}

/// One warning for each network with several clusters.
pub(crate) fn unencrypted<'a>(members: impl Iterator<Item = (&'a str, &'a str)>) -> Vec<Finding> {
    let mut networks: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (network, cluster) in members {
        networks.entry(network).or_default().push(cluster);
    }
    let shared = networks.into_iter().filter(|(_, clusters)| clusters.len() > 1);
    let finding = |(network, clusters): (&str, Vec<&str>)| {
        let message = format!(
            "{} share this network; without sidecars, traffic between them is not encrypted",
            clusters.join(", ")
        );
        let advice = "give each cluster its own network, or give the workloads sidecars";
        Finding::warning(format!("network {network}"), message, advice)
    };
    shared.map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shared_networks_are_reported_as_unencrypted() {
        let members = [("flat", "a"), ("flat", "b"), ("own", "c")];
        let lines: Vec<String> = unencrypted(members.into_iter())
            .iter()
            .map(Finding::line)
            .collect();
        assert_eq!(
            lines,
            [
                "warning: network flat: a, b share this network; without sidecars, traffic between them is not encrypted; give each cluster its own network, or give the workloads sidecars"
            ]
        );
    }
}
