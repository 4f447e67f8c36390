//! `tombolo status`: the health of the clusterset. The exit code is 1 if there is a problem.

mod advertised;
mod brokers;
mod drains;
mod external;
pub(super) mod findings;
mod outdated;
mod pods;
pub(super) mod services;
mod standbys;
mod text;

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use futures_util::future::join_all;
use serde::Serialize;
use tokio::time::timeout;
use tombolo_clusterset::Drill;
use tombolo_clusterset::operations::drain::Drain;
use tombolo_daemon::address::HostPort;
use tombolo_dashboard::RiskItem;
use tombolo_wire::v1;
use tombolo_wire::v1::rotate_root_request::Step;

use super::get::{ClusterItem, Clusters, LinkItem, Links};
use super::survival::Survival;
use super::{proofs, risks};
use crate::args::{self, GlobalOptions};
use crate::finding::Finding;
use crate::layout::Layout;
use crate::local::control::{self, Answer, ProcessInfo, Request};
use crate::operator::applications;
use crate::operator::callers::Callers;
use crate::operator::drill_history::{self, Records};
use crate::operator::known_brokers::{address_of, remember};
use crate::operator::pods::query_each_context;
use crate::operator::stragglers::{self, Straggler};
use crate::operator::view::{self, Source, View};
use crate::operator::{BrokerConnector, status_error};
use crate::output::print;
use drains::Drains;
use text::text;

/// The whole status. JSON kind `status`.
#[derive(Debug, Clone, PartialEq, Serialize)]
struct Status {
    /// False if a finding is a problem.
    healthy: bool,
    source: Source,
    /// False if the command has no identity, or knows no broker.
    #[serde(skip)]
    has_asked_brokers: bool,
    /// Null if no broker answers.
    group: Option<Group>,
    /// Empty if no broker answers.
    brokers: Vec<Broker>,
    clusters: Vec<ClusterStatus>,
    /// The running drill; null if there is none.
    drill: Option<DrillItem>,
    #[serde(flatten)]
    drains: Drains,
    /// What the loss of each cluster would mean. It is advice. Null if no broker answers, because agents do not tell the grants.
    risks: Option<Vec<RiskItem>>,
    /// What happens to the callers of own names, in the clusters of `--context`.
    own_names: Survival,
    findings: Vec<Finding>,
    /// Processes started by `up` on this machine; null if `up` does not run here. `pid` is 0 while a process
    /// is stopped.
    processes: Option<Vec<ProcessInfo>>,
}

/// The broker group as reported by the leader, or else by the most up-to-date broker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct Group {
    trust_domain: String,
    incarnation: u64,
    term: u64,
    /// Id of the leader; null if there is none.
    leader: Option<u64>,
    /// Whether a quorum has acknowledged the leader within [`QUORUM_AGE_MAX_MS`].
    quorum: bool,
    millis_since_quorum_ack: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct Broker {
    id: u64,
    api: String,
    /// The DNS name of `api`; null if it has none.
    dns_name: Option<String>,
    peer: String,
    /// False while the broker catches up with the log.
    voter: bool,
    leader: bool,
    /// Whether the broker answered this command.
    reachable: bool,
    /// Number of log entries behind the leader; null if unknown.
    lag: Option<u64>,
}

/// A cluster and its links.
#[derive(Debug, Clone, PartialEq, Serialize)]
struct ClusterStatus {
    #[serde(flatten)]
    cluster: ClusterItem,
    links: Vec<LinkItem>,
    /// Whether its agent has answered. Brokers know nothing about links.
    links_checked: bool,
    /// Whether its agent was asked in vain. A finding says why.
    #[serde(skip)]
    is_unreachable: bool,
}

/// A drill. Also printed by `drill show`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct DrillItem {
    pub(super) id: u64,
    pub(super) kind: &'static str,
    pub(super) target: String,
    pub(super) from: String,
    pub(super) service: String,
    pub(super) real: bool,
    pub(super) baseline_ms: u64,
    pub(super) duration_ms: u64,
    pub(super) recovery_ms: u64,
}

impl DrillItem {
    pub(super) fn of(drill: &Drill) -> Self {
        let ms = |phase: Duration| u64::try_from(phase.as_millis()).unwrap_or(u64::MAX);
        Self {
            id: drill.id.0,
            kind: drill.kind.as_str(),
            target: drill.target.to_string(),
            from: drill.from.to_string(),
            service: drill.service.to_string(),
            real: drill.real,
            baseline_ms: ms(drill.baseline),
            duration_ms: ms(drill.duration),
            recovery_ms: ms(drill.recovery),
        }
    }
}

/// A leader without an acknowledgement of a quorum for this long may have been replaced already.
const QUORUM_AGE_MAX_MS: u64 = 5_000;

/// A broker that does not answer in this time counts as unreachable.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn run(target: &GlobalOptions, clusters: &args::Clusters) -> Result<ExitCode> {
    let (status, applications) = tokio::join!(
        gather(target, clusters),
        applications::in_contexts(clusters, None)
    );
    let mut status = status?;
    status.own_names = Survival::of(&applications);
    status.findings.extend(status.own_names.finding());

    print(target.output, "status", &status, text)?;
    Ok(if status.healthy {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

async fn gather(target: &GlobalOptions, clusters: &args::Clusters) -> Result<Status> {
    let of_brokers = async {
        let groups = groups(target).await;
        let callers = callers(target, &groups).await;
        (groups, callers)
    };
    let (view, (groups, callers), rotation, processes, external) = tokio::join!(
        View::gather_with(target, clusters),
        of_brokers,
        rotation(target),
        processes(target),
        external::findings(target)
    );
    let mut view = view?;
    view.query_listeners().await;
    let (failed_drills, last_drains, sidecars, dns_servers) = tokio::join!(
        failed_drills(target, &groups, &view),
        last_drains(target, &groups, &view),
        stragglers::sidecars(&view.observed),
        stragglers::dns_servers(&view.observed)
    );
    let as_finding = |one: Straggler| Finding::problem(one.name, one.failure, "see its log, or restart it");
    let mut external = external;
    external.extend(sidecars.into_iter().chain(dns_servers).map(as_finding));

    let mut status = Status::of(&view, &groups, rotation.as_ref(), processes);
    status.drains = Drains::of(&view.records, &callers, &last_drains);
    status.healthy &= !external.iter().any(Finding::is_problem);
    status.findings.extend(external);
    status.findings.extend(failed_drills);
    status.findings.sort_by_key(|finding| finding.severity);
    Ok(status)
}

/// The findings about Kubernetes clusters, for `check`. Without an operator's identity, it asks only their pods.
pub(super) async fn findings_in(target: &GlobalOptions, clusters: &args::Clusters) -> Vec<Finding> {
    if target.is_remote() {
        return match gather(target, clusters).await {
            Ok(status) => status.findings,
            Err(error) => vec![Finding::problem(
                "the clusterset",
                format!("{error:#}"),
                "see `tombolo status`",
            )],
        };
    }

    let (observed, unreachable) = query_each_context(clusters).await;
    let mut findings = findings::unreachable(&unreachable);
    if let Some(view) = View::of_agents(observed) {
        findings.extend(findings::of(&view, &[], None, &[], None, None));
    }
    findings
}

/// A connector that also knows the brokers which only `groups` name.
pub(super) fn all_brokers(
    target: &GlobalOptions,
    groups: &[v1::GroupStatusReply],
) -> Result<BrokerConnector> {
    let mut connector = BrokerConnector::from_target(target)?;
    let mut others: BTreeSet<_> = groups.iter().flat_map(api_addresses).collect();

    others.retain(|api| !connector.brokers.contains(api));
    connector.brokers.extend(others);
    Ok(connector)
}

/// The last drain of each cluster that is drained, or being drained. Without an answer, the calls that `--force` has left there show
/// as unwanted.
async fn last_drains(target: &GlobalOptions, groups: &[v1::GroupStatusReply], view: &View) -> Vec<Drain> {
    if groups.is_empty() {
        return Vec::new();
    }
    let members = view.records.members.values().map(|member| &member.view);
    let drained = members.filter(|member| member.steering.is_drained() || member.steering.step.is_some());

    let asked = drained.map(|member| async {
        let request = v1::DrainRequest {
            cluster: member.id.to_string(),
        };
        let last = async {
            let mut client = all_brokers(target, groups).ok()?.connect().await.ok()?;
            client.drain_status(request).await.ok()?.into_inner().drain
        };

        Drain::try_from(&timeout(QUERY_TIMEOUT, last).await.ok()??).ok()
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// There are none without a quorum, which another finding reports.
async fn failed_drills(target: &GlobalOptions, groups: &[v1::GroupStatusReply], view: &View) -> Vec<Finding> {
    if groups.is_empty() || !view.source.fresh {
        return Vec::new();
    }
    let read = async {
        let mut client = BrokerConnector::from_target(target)?.connect().await?;
        drill_history::read(&mut client, Records::Decisive).await
    };

    match timeout(QUERY_TIMEOUT, read).await {
        Ok(Ok(records)) => proofs::findings(&view.records, &records, view::now_unix_ms()),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

async fn callers(target: &GlobalOptions, groups: &[v1::GroupStatusReply]) -> Callers {
    match all_brokers(target, groups) {
        Ok(connector) if !groups.is_empty() => Callers::ask(&connector, None).await,
        Ok(_) | Err(_) => Callers {
            failure: Some("no broker answers".to_owned()),
            ..Callers::default()
        },
    }
}

/// The group status from every broker that answers. Also asks brokers that are known only from the replies of
/// others, so that the result does not depend on which broker `--broker` names.
pub(super) async fn groups(target: &GlobalOptions) -> Vec<v1::GroupStatusReply> {
    let Ok(connector) = BrokerConnector::from_target(target) else {
        return Vec::new();
    };
    let known: BTreeSet<HostPort> = connector.brokers.iter().cloned().collect();
    let mut replies = query_brokers(&known, &connector).await;

    let mentioned: BTreeSet<HostPort> = replies.iter().flat_map(api_addresses).collect();
    let others = mentioned.difference(&known).cloned().collect();
    replies.extend(query_brokers(&others, &connector).await);

    // A broker answers both at its IP address and at its name.
    let mut answered = BTreeSet::new();
    replies.retain(|reply| answered.insert(reply.answered_by));
    replies
}

/// The ids of all brokers in the group, and whether each one answers. Empty if none does.
pub(super) async fn brokers(target: &GlobalOptions) -> BTreeMap<u64, bool> {
    let (_, brokers) = group(&groups(target).await);
    brokers
        .into_iter()
        .map(|broker| (broker.id, broker.reachable))
        .collect()
}

pub(super) async fn query_brokers(
    brokers: &BTreeSet<HostPort>,
    connector: &BrokerConnector,
) -> Vec<v1::GroupStatusReply> {
    let answers = brokers.iter().map(|broker| async {
        timeout(QUERY_TIMEOUT, group_status(&connector.for_broker(broker.clone())))
            .await
            .ok()?
            .ok()
    });
    join_all(answers).await.into_iter().flatten().collect()
}

/// API addresses of all brokers in `reply`. A name may resolve only for members, so the IP address follows it.
fn api_addresses(reply: &v1::GroupStatusReply) -> impl Iterator<Item = HostPort> {
    let ips = reply
        .brokers
        .iter()
        .filter_map(|broker| broker.api_address.parse().ok());
    reply
        .brokers
        .iter()
        .filter_map(address_of)
        .chain(ips.map(HostPort::Ip))
}

/// The group status from one broker. The operator's folder remembers its brokers.
pub(super) async fn group_status(connector: &BrokerConnector) -> Result<v1::GroupStatusReply> {
    let mut client = connector.connect().await?;
    let reply = client.group_status(v1::GroupStatusRequest {}).await;
    let reply = reply.map_err(|status| status_error(&status))?.into_inner();

    remember(&connector.identity, &reply);
    Ok(reply)
}

async fn rotation(target: &GlobalOptions) -> Option<v1::RotateRootReply> {
    let connector = BrokerConnector::from_target(target).ok()?;
    let request_status = async {
        let mut client = connector.connect().await.ok()?;
        let request = v1::RotateRootRequest {
            step: Step::Status.into(),
            force: false,
        };
        Some(client.rotate_root(request).await.ok()?.into_inner())
    };
    timeout(QUERY_TIMEOUT, request_status).await.ok().flatten()
}

async fn processes(target: &GlobalOptions) -> Option<Vec<ProcessInfo>> {
    let layout = Layout::new(&target.data_dir);
    match control::ask(&layout.root, &Request::Status).await {
        Ok(Answer::Status { processes, .. }) => Some(processes),
        Ok(_) | Err(_) => None,
    }
}

impl Status {
    fn of(
        view: &View,
        groups: &[v1::GroupStatusReply],
        rotation: Option<&v1::RotateRootReply>,
        processes: Option<Vec<ProcessInfo>>,
    ) -> Self {
        let links = Links::of(&view.observed).items;
        let clusters: Vec<ClusterStatus> = Clusters::of_view(view)
            .items
            .into_iter()
            .map(|cluster| {
                let own = links
                    .iter()
                    .filter(|link| link.from == cluster.id)
                    .cloned()
                    .collect();
                ClusterStatus {
                    links_checked: view.observed.iter().any(|one| one.cluster.as_str() == cluster.id),
                    is_unreachable: view.unreachable.iter().any(|(name, _)| *name == cluster.id),
                    cluster,
                    links: own,
                }
            })
            .collect();
        let (group, brokers) = group(groups);
        let findings = findings::of(
            view,
            groups,
            group.as_ref(),
            &brokers,
            rotation,
            processes.as_deref(),
        );
        Self {
            healthy: !findings.iter().any(Finding::is_problem),
            source: view.source.clone(),
            has_asked_brokers: view
                .broker_failure
                .as_ref()
                .is_none_or(|failure| failure.has_asked),
            group,
            brokers,
            clusters,
            drill: view.records.drill.as_ref().map(DrillItem::of),
            drains: Drains::default(),
            risks: (view.source.from == view::From::Broker).then(|| risks::of(&view.records)),
            own_names: Survival::default(),
            findings,
            processes,
        }
    }
}

/// Combines the replies. The leader's reply is preferred, because only the leader knows the lag of the
/// others.
fn group(replies: &[v1::GroupStatusReply]) -> (Option<Group>, Vec<Broker>) {
    let leads = |reply: &v1::GroupStatusReply| reply.leader != 0 && reply.leader == reply.answered_by;
    let has_quorum =
        |reply: &v1::GroupStatusReply| leads(reply) && reply.millis_since_quorum_ack <= QUORUM_AGE_MAX_MS;
    // A broker that is cut off can have the highest term.
    let freshness =
        |reply: &&v1::GroupStatusReply| (has_quorum(reply), reply.term, leads(reply), reply.applied);
    let Some(best) = replies.iter().max_by_key(freshness) else {
        return (None, Vec::new());
    };
    let by_leader = leads(best);
    let group = Group {
        trust_domain: best.trust_domain.clone(),
        incarnation: best.incarnation,
        term: best.term,
        leader: (best.leader != 0).then_some(best.leader),
        quorum: has_quorum(best),
        millis_since_quorum_ack: best.millis_since_quorum_ack,
    };
    let newest = best
        .brokers
        .iter()
        .map(|broker| broker.matched_log_index)
        .max()
        .unwrap_or(0)
        .max(best.applied);
    let broker = |broker: &v1::BrokerStatus| Broker {
        id: broker.id,
        api: broker.api_address.clone(),
        dns_name: Some(broker.dns_name.clone()).filter(|name| !name.is_empty()),
        peer: broker.peer_address.clone(),
        voter: broker.voter,
        leader: broker.id == best.leader,
        reachable: replies.iter().any(|reply| reply.answered_by == broker.id),
        lag: match (by_leader, broker.matched_log_index) {
            (true, _) if broker.id == best.leader => Some(0),
            (true, matched) if matched != 0 => Some(newest.saturating_sub(matched)),
            _ => None,
        },
    };
    (Some(group), best.brokers.iter().map(broker).collect())
}

#[cfg(test)]
mod tests {
    use super::super::get::fixtures;
    use super::*;
    use crate::operator::BrokerRecords;
    use crate::operator::view::{BrokerFailure, From};

    fn view() -> View {
        let observed = fixtures::west();
        View {
            source: Source {
                from: From::Broker,
                by: "127.10.0.1:7400".into(),
                age_ms: Some(0),
                fresh: true,
            },
            broker_failure: None,
            records: BrokerRecords::from_agent(&observed.snapshot, &observed.inspect.records),
            observed: vec![observed],
            unreachable: Vec::new(),
            addresses: std::collections::BTreeMap::new(),
        }
    }

    pub(super) fn reply(answered_by: u64, leader: u64) -> v1::GroupStatusReply {
        let broker = |id: u64, matched_log_index| v1::BrokerStatus {
            id,
            api_address: format!("127.10.0.{id}:7400"),
            peer_address: format!("127.10.0.{id}:7401"),
            dns_name: String::new(),
            voter: id < 3,
            leader: id == leader,
            matched_log_index,
        };
        v1::GroupStatusReply {
            voters: Vec::new(),
            answered_by,
            term: 4,
            applied: 100,
            incarnation: 1,
            trust_domain: "demo-0123".into(),
            brokers: vec![broker(1, 100), broker(2, 98), broker(3, 0)],
            leader,
            millis_since_quorum_ack: 10,
            unix_ms: 0,
            removed: Vec::new(),
            problems: Vec::new(),
            stores_priorities: true,
            members_without_priorities: Vec::new(),
            health: None,
        }
    }

    #[test]
    fn reply_of_the_leader_is_preferred() {
        let (group, brokers) = group(&[reply(2, 1), reply(1, 1)]);
        let group = group.expect("a group");
        assert_eq!((group.leader, group.quorum, group.term), (Some(1), true, 4));
        let actual: Vec<_> = brokers
            .iter()
            .map(|b| (b.id, b.leader, b.voter, b.reachable, b.lag))
            .collect();
        assert_eq!(
            actual,
            [
                (1, true, true, true, Some(0)),
                (2, false, true, true, Some(2)),
                (3, false, false, false, None)
            ]
        );
        let (group, _) = super::group(&[reply(2, 0)]);
        assert_eq!(
            group.map(|group| (group.leader, group.quorum)),
            Some((None, false))
        );
    }

    #[test]
    fn text_has_brokers_clusters_and_findings() {
        let text = text(&Status::of(
            &view(),
            &[reply(1, 1), reply(2, 1), reply(3, 1)],
            None,
            None,
        ));
        assert_eq!(
            text,
            "CLUSTERSET demo-0123: leader 1, term 4, incarnation 1\n\
             BROKER  API              ROLE     LAG  ANSWERS\n\
             1       127.10.0.1:7400  leader   0    yes\n\
             2       127.10.0.2:7400  voter    2    yes\n\
             3       127.10.0.3:7400  learner  -    yes\n\
             \n\
             CLUSTERS\n\
             ID    REGION  NETWORK  LEASE  LINKS\n\
             east  us      east     lost   -\n\
             west  eu      west     alive  east up 1.5ms\n\
             \n\
             links were not checked in east; name each Kubernetes cluster with --context\n\
             \n\
             WHAT IF A CLUSTER FAILS?\n\
             CLUSTER  SERVICE        WOULD HAVE\n\
             west     shop/checkout  no other place: the other exporters are lost, drained, or without a ready endpoint for port 8080/TCP\n\
             \n\
             problem: east: its lease has expired; check that its agent runs and can reach a broker\n\
             problem: export shop/ghost in west: no Service of this name; see `tombolo get exports` and `tombolo get imports`\n\
             warning: import shop/checkout in west: the range is exhausted; see `tombolo get exports` and `tombolo get imports`"
        );
    }

    #[test]
    fn unreachable_brokers_are_a_finding_with_the_reason() {
        let mut view = view();
        view.source.from = From::Agent;

        for (has_asked, expected) in [
            (true, "no broker answers, and this view is 0ms old: the cause"),
            (false, "were not asked: the cause"),
        ] {
            let reason = "the cause".to_owned();
            view.broker_failure = Some(BrokerFailure { reason, has_asked });
            let status = Status::of(&view, &[], None, None);
            assert_eq!(status.findings[0].message, expected);
            assert_eq!(text(&status).contains("no broker answers"), has_asked);
        }
    }

    #[test]
    fn cluster_whose_dns_does_not_forward_is_a_problem() {
        let mut view = view();
        view.observed.clear();
        for member in view.records.members.values_mut() {
            member.view.lease = tombolo_clusterset::Lease::Alive;
        }
        let healthy = Status::of(&view, &[reply(1, 1), reply(2, 1), reply(3, 1)], None, None);
        assert!(healthy.healthy, "{:?}", healthy.findings);
        let lost = v1::ClusterProblem {
            message: "its pods cannot resolve clusterset.local: NXDOMAIN".into(),
            advice: "run `tombolo join`".into(),
            is_warning: false,
        };
        let mut follower = reply(2, 1);
        follower.problems.push(v1::MemberProblems {
            cluster: "west".into(),
            problems: vec![lost],
        });
        let status = Status::of(&view, &[reply(1, 1), follower, reply(3, 1)], None, None);
        assert!(!status.healthy);
        assert!(
            text(&status).ends_with(
                "problem: west: its pods cannot resolve clusterset.local: NXDOMAIN; run `tombolo join`"
            ),
            "{}",
            text(&status)
        );
    }

    #[test]
    fn brokers_and_members_that_are_too_old_are_problems() {
        let mut replies = [reply(1, 1), reply(2, 1)];
        replies[0].members_without_priorities = vec!["east".into()];
        replies[1].members_without_priorities = vec!["east".into()];
        replies[1].stores_priorities = false;

        let findings = Status::of(&view(), &replies, None, None).findings;
        let named: Vec<_> = findings
            .iter()
            .filter(|finding| finding.is_problem() && finding.message.contains("older than 0.7"))
            .map(|finding| finding.about.as_str())
            .collect();
        assert_eq!(named, ["broker 2", "east"]);
    }

    #[test]
    fn the_network_is_not_blamed_while_a_broker_is_too_old() {
        let mut view = view();
        std::sync::Arc::make_mut(&mut view.observed[0].snapshot).fresh = false;
        let mut replies = [reply(1, 1), reply(2, 1)];
        let printed = |replies: &[_]| text(&Status::of(&view, replies, None, None));
        assert!(printed(&replies).contains("last snapshot; check the network"));

        replies[1].stores_priorities = false;
        assert!(printed(&replies).contains("last snapshot; upgrade broker 2 first"));
    }

    #[test]
    fn links_that_were_not_checked_are_named() {
        let mut view = view();
        let printed = |view: &View| text(&Status::of(view, &[reply(1, 1)], None, None));
        assert!(
            printed(&view).contains("links were not checked in east;"),
            "{}",
            printed(&view)
        );
        view.observed.clear();
        assert!(printed(&view).contains("links were not checked in east, west;"));

        view.unreachable
            .push(("east".into(), "its API server does not answer".into()));
        assert!(
            printed(&view).contains("links were not checked in west;"),
            "east was named"
        );
    }

    #[test]
    fn json_has_the_documented_fields() {
        let processes = vec![ProcessInfo {
            role: "dns".into(),
            cluster: "west".into(),
            pid: 7,
        }];
        let status = Status::of(&view(), &[reply(1, 1)], None, Some(processes));
        let json = serde_json::to_value(&status).expect("json");
        assert_eq!(json["healthy"], false);
        assert_eq!(json["source"]["from"], "broker");
        assert_eq!(json["group"]["leader"], 1);
        assert_eq!(json["brokers"][0]["leader"], true);
        assert_eq!(json["clusters"][1]["id"], "west");
        assert_eq!(json["clusters"][1]["links"][0]["state"], "up");
        assert_eq!(
            json["processes"],
            serde_json::json!([{"role": "dns", "cluster": "west", "pid": 7}])
        );
        assert!(json["drill"].is_null());
    }
}
