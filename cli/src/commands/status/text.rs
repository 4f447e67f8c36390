//! The status as text.

use tombolo_clusterset::model::steering::ALL_PERCENT;
use tombolo_clusterset::shortened_list;

use super::drains::DrainedItem;
use super::{ClusterStatus, Status};
use crate::commands::get::{ClusterItem, lease_cell, state_cell, text_or_dash};
use crate::commands::remainder::Remainder;
use crate::commands::risks;
use crate::finding::Finding;
use crate::operator::view::{From, Source};
use crate::output::{Tone, format_duration, paint, table};

/// Most clusters that the line about unchecked links names.
const UNCHECKED_SHOWN: usize = 5;

pub(super) fn text(status: &Status) -> String {
    let mut blocks = Vec::new();
    blocks.push(match &status.group {
        Some(group) => {
            let leader = group
                .leader
                .map_or_else(|| paint(Tone::Bad, "no leader"), |id| format!("leader {id}"));
            let head = format!(
                "{} {}: {leader}, term {}, incarnation {}",
                paint(Tone::Bold, "CLUSTERSET"),
                group.trust_domain,
                group.term,
                group.incarnation
            );
            let rows = status.brokers.iter().map(|broker| {
                let role = match (broker.leader, broker.voter) {
                    (true, _) => "leader",
                    (false, true) => "voter",
                    (false, false) => "learner",
                };
                let answers = if broker.reachable {
                    paint(Tone::Good, "yes")
                } else {
                    paint(Tone::Bad, "no")
                };
                let lag = broker.lag.map_or_else(|| "-".to_owned(), |lag| lag.to_string());
                [
                    broker.id.to_string(),
                    match (&broker.dns_name, broker.api.rsplit_once(':')) {
                        (Some(name), Some((_, port))) => format!("{name}:{port}"),
                        _ => broker.api.clone(),
                    },
                    role.to_owned(),
                    lag,
                    answers,
                ]
            });
            format!(
                "{head}\n{}",
                table(["BROKER", "API", "ROLE", "LAG", "ANSWERS"], rows)
            )
        }
        None => match status.source {
            Source {
                from: From::Agent,
                ref by,
                age_ms,
                ..
            } => {
                let age = age_ms.map_or_else(
                    || "never confirmed".to_owned(),
                    |age| format!("{} old", format_duration(age)),
                );
                let cause = if status.has_asked_brokers {
                    "no broker answers"
                } else {
                    "not asked"
                };
                format!(
                    "{}: {cause}; showing the view of the agent of {by}, {age}",
                    paint(Tone::Bad, "BROKERS")
                )
            }
            _ => paint(Tone::Warn, "BROKERS: group status unknown"),
        },
    });
    blocks.push(format!(
        "{}\n{}",
        paint(Tone::Bold, "CLUSTERS"),
        clusters_table(&status.clusters)
    ));
    blocks.extend(unchecked_links(&status.clusters));
    blocks.extend(status.risks.as_deref().and_then(risks::text));
    blocks.extend(status.own_names.text());
    let drained = &status.drains.drained;
    let drains: Vec<String> = status
        .clusters
        .iter()
        .filter_map(|status| drain_line(&status.cluster, drained))
        .chain(
            status
                .drains
                .drain_waits
                .iter()
                .map(|wait| format!("  waiting: {wait}")),
        )
        .chain(status.drains.roll_back_line())
        .collect();
    blocks.extend((!drains.is_empty()).then(|| drains.join("\n")));
    if let Some(drill) = &status.drill {
        blocks.push(format!(
            "{}: {} of {} on {} from {}; stop it with `tombolo drill stop`",
            paint(Tone::Warn, "DRILL"),
            drill.kind,
            drill.target,
            drill.service,
            drill.from
        ));
    }
    blocks.push(if status.findings.is_empty() {
        paint(Tone::Good, "no problems found")
    } else {
        status
            .findings
            .iter()
            .map(Finding::line)
            .collect::<Vec<_>>()
            .join("\n")
    });
    blocks.join("\n\n")
}

fn drain_line(cluster: &ClusterItem, drained: &[DrainedItem]) -> Option<String> {
    let id = &cluster.id;
    let percent = cluster.accepted_percent;
    let remainder = drained
        .iter()
        .find(|item| item.cluster == *id)
        .map(|item| &item.remainder);
    let state = match (cluster.drain_running, remainder, percent) {
        (true, ..) => format!("{id} accepts {percent} % of its calls, and more steps follow"),
        (false, Some(remainder), _) => remainder.headline(id),
        (false, None, ALL_PERCENT) => return None,
        (false, None, _) => format!("{id} accepts {percent} % of its calls"),
    };

    let head = format!(
        "{}: {state}; `tombolo undrain {id}` brings the calls back",
        paint(Tone::Warn, "DRAIN")
    );
    let rows = remainder.into_iter().flat_map(Remainder::lines);
    Some([head].into_iter().chain(rows).collect::<Vec<_>>().join("\n"))
}

fn unchecked_links(clusters: &[ClusterStatus]) -> Option<String> {
    let unchecked = clusters
        .iter()
        .filter(|status| !status.links_checked && !status.is_unreachable);
    let ids: Vec<&str> = unchecked.map(|status| status.cluster.id.as_str()).collect();
    (clusters.len() > 1 && !ids.is_empty()).then(|| {
        let ids = shortened_list(&ids, UNCHECKED_SHOWN);
        format!("links were not checked in {ids}; name each Kubernetes cluster with --context")
    })
}

fn clusters_table(clusters: &[ClusterStatus]) -> String {
    let rows = clusters.iter().map(|status| {
        let links: Vec<String> = status
            .links
            .iter()
            .map(|link| {
                let rtt = link.rtt_ms.map_or_else(String::new, |rtt| format!(" {rtt:.1}ms"));
                format!("{} {}{rtt}", link.to, state_cell(link.state))
            })
            .collect();
        let cluster = &status.cluster;
        [
            cluster.id.clone(),
            text_or_dash(&cluster.region),
            cluster.network.clone(),
            lease_cell(cluster.lease),
            text_or_dash(&links.join(", ")),
        ]
    });
    table(["ID", "REGION", "NETWORK", "LEASE", "LINKS"], rows)
}
