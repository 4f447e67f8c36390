//! The union of the ports (KEP-1645, "Constraints and Conflict Resolution"). Ports are merged by name first, where the empty name
//! is treated like any other, and then by protocol and number. If two ports collide, the one of the older export is kept.
//!
//! A cluster serves a merged port only if its own Service exposes the same protocol and number, under any name. The slices use
//! the merged name.

use std::collections::{BTreeMap, BTreeSet};

use super::sentence::{Claim, NAMED_MAX, disagreement, join_sentences};
use crate::listed::shortened_list;
use crate::model::endpoint::Protocol;
use crate::model::export::{ExportRecord, MAX_PORTS, ServicePort};
use crate::model::name::ClusterId;

/// The merged ports, and a message if the exports' ports differ.
pub(super) struct Union {
    pub(super) ports: Vec<ServicePort>,
    pub(super) conflict: Option<String>,
}

/// Protocol and number, which identify a port of a Service.
type PortNumber = (Protocol, u16);

fn number(port: &ServicePort) -> PortNumber {
    (port.protocol, port.port)
}

/// The union of the ports of `records`, which must be sorted by precedence.
pub(super) fn union(records: &[&ExportRecord]) -> Union {
    let all = records.iter().flat_map(|record| &record.export.spec.ports);
    let mut names = BTreeSet::new();
    let mut numbers = BTreeSet::new();
    // This takes two passes: a port that is dropped because of its number still blocks its name for later exports.
    let by_name: Vec<&ServicePort> = all.filter(|port| names.insert(&port.name)).collect();
    let mut ports: Vec<ServicePort> = by_name
        .into_iter()
        .filter(|port| numbers.insert(number(port)))
        .cloned()
        .collect();
    let left_out = ports.len().saturating_sub(MAX_PORTS);
    ports.truncate(MAX_PORTS);
    Union {
        conflict: conflict(records, &ports, left_out),
        ports,
    }
}

/// The merged ports that `record`'s cluster serves, each with its name in that cluster's own slices.
pub(super) fn served_by(merged: &[ServicePort], record: &ExportRecord) -> Vec<(ServicePort, String)> {
    let own: BTreeMap<PortNumber, &ServicePort> = record
        .export
        .spec
        .ports
        .iter()
        .rev()
        .map(|port| (number(port), port))
        .collect();
    merged
        .iter()
        .filter_map(|port| Some((port.clone(), own.get(&number(port))?.name.clone())))
        .collect()
}

fn conflict(records: &[&ExportRecord], merged: &[ServicePort], left_out: usize) -> Option<String> {
    let too_many = (left_out > 0)
        .then(|| format!("ports above the limit of {MAX_PORTS} are left out, youngest first: {left_out}"));
    let name_clashes = grouped(
        records,
        |port| port.name.clone(),
        |port| number_text(number(port)),
    )
    .into_iter()
    .filter_map(|(name, claims)| describe(records, &label(&name), claims));
    // Both clusters serve this port, under the name that the older export uses.
    let number_clashes = grouped(records, number, |port| format!("'{}'", port.name))
        .into_iter()
        .filter_map(|(number, claims)| {
            describe(records, &format!("name of port {}", number_text(number)), claims)
        });
    let app_protocols = grouped(
        records,
        |port| (port.name.clone(), number(port)),
        |port| super::or_unset(&port.app_protocol),
    )
    .into_iter()
    .filter_map(|((name, number), claims)| {
        let subject = format!("appProtocol of {} ({})", label(&name), number_text(number));
        describe(records, &subject, claims)
    });
    let sentences: Vec<String> = too_many
        .into_iter()
        .chain(name_clashes)
        .chain(number_clashes)
        .chain(app_protocols)
        .chain(missing_ports(records, merged))
        .collect();
    (!sentences.is_empty()).then(|| join_sentences(&sentences))
}

/// Messages about merged ports that some clusters do not expose under any number or name.
fn missing_ports(records: &[&ExportRecord], merged: &[ServicePort]) -> Vec<String> {
    let mut by_number = BTreeSet::new();
    let mut by_name = BTreeSet::new();
    for record in records {
        for port in &record.export.spec.ports {
            by_number.insert((number(port), &record.export.cluster));
            by_name.insert((port.name.as_str(), &record.export.cluster));
        }
    }
    merged
        .iter()
        .filter_map(|port| {
            let all = records.iter().map(|record| &record.export.cluster);
            let (holders, others): (Vec<&ClusterId>, Vec<&ClusterId>) =
                all.partition(|cluster| by_number.contains(&(number(port), *cluster)));
            let clashes = |cluster: &&ClusterId| by_name.contains(&(port.name.as_str(), *cluster));
            let lacking: Vec<&ClusterId> = others.into_iter().filter(|cluster| !clashes(cluster)).collect();
            let what = format!("{} ({})", label(&port.name), number_text(number(port)));
            (!lacking.is_empty()).then(|| {
                format!(
                    "{what} is exposed by {} but not by {}",
                    shortened_list(&holders, NAMED_MAX),
                    shortened_list(&lacking, NAMED_MAX)
                )
            })
        })
        .collect()
}

/// Groups the ports by `key`, with the value that each cluster has for it. Keys are in order of first appearance, clusters in
/// order of precedence. Only the first port of a cluster counts for each key.
fn grouped<'a, K: Ord + Clone>(
    records: &[&'a ExportRecord],
    key: impl Fn(&ServicePort) -> K,
    value: impl Fn(&ServicePort) -> String,
) -> Vec<(K, Vec<Claim<'a>>)> {
    let mut places: BTreeMap<K, usize> = BTreeMap::new();
    let mut groups: Vec<(K, Vec<Claim<'a>>)> = Vec::new();
    for record in records {
        for port in &record.export.spec.ports {
            let key = key(port);
            let place = *places.entry(key.clone()).or_insert(groups.len());
            if place == groups.len() {
                groups.push((key, Vec::new()));
            }
            if let Some((_, claims)) = groups.get_mut(place)
                && claims
                    .last()
                    .is_none_or(|last| last.cluster != &record.export.cluster)
            {
                claims.push(Claim::new(&record.export.cluster, value(port)));
            }
        }
    }
    groups
}

fn describe(records: &[&ExportRecord], subject: &str, claims: Vec<Claim<'_>>) -> Option<String> {
    let oldest = records.first().map(|record| &record.export.cluster);
    let wins = claims.first().map(|claim| claim.cluster);
    disagreement(subject, wins == oldest, &claims)
}

fn label(name: &str) -> String {
    if name.is_empty() {
        "the unnamed port".to_owned()
    } else {
        format!("port '{name}'")
    }
}

fn number_text((protocol, port): PortNumber) -> String {
    format!("{port}/{protocol}")
}
