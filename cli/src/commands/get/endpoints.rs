//! `get endpoints`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::Serialize;
use tombolo_clusterset::model::steering::ALL_PERCENT;
use tombolo_clusterset::peers::reachability::verdict;
use tombolo_clusterset::{ClusterId, ExportRecord, Readiness, ServiceKey, ServicePort};

use super::text_or_dash;
use crate::operator::BrokerRecords;
use crate::operator::local::ObservedCluster;
use crate::output::{Tone, paint, table};

/// One port of an endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct EndpointItem {
    /// `namespace/name`.
    pub(crate) service: String,
    /// The cluster of the endpoint.
    pub(crate) cluster: String,
    /// Address in the network of that cluster.
    pub(crate) address: IpAddr,
    pub(crate) port: u16,
    /// `TCP`, `UDP` or `SCTP`.
    pub(crate) protocol: &'static str,
    /// Empty when unknown.
    pub(crate) zone: String,
    /// Empty when unknown.
    pub(crate) node: String,
    /// Host name of the pod; null if it has none.
    pub(crate) hostname: Option<String>,
    /// `ready`, `terminating` or `not ready`.
    pub(crate) readiness: &'static str,
    /// The part of its usual calls that its cluster accepts. Below 100 during a drain.
    pub(crate) accepted_percent: u8,
    /// How each cluster treats the endpoint: `local`, `use`, `last resort`, `withdrawn` or `not imported`. A port
    /// that the Service does not have is not imported.
    pub(crate) verdicts: BTreeMap<String, &'static str>,
}

const NOT_IMPORTED: &str = "not imported";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Endpoints {
    pub(crate) items: Vec<EndpointItem>,
}

impl Endpoints {
    /// All endpoints in `records`, with the verdicts of the `observed` clusters.
    pub(crate) fn of(records: &BrokerRecords, observed: &[&ObservedCluster]) -> Self {
        let mut items = Vec::new();
        for ((key, cluster), record) in &records.exports {
            let verdicts: BTreeMap<String, &'static str> = observed
                .iter()
                .map(|one| (one.cluster.to_string(), verdict_of(one, key, cluster)))
                .collect();
            let member = records.members.get(cluster);
            let accepted_percent = member.map_or(ALL_PERCENT, |member| member.view.steering.accepted_percent);
            items.extend(of_record(record, accepted_percent, &verdicts));
        }
        Self { items }
    }

    pub(crate) fn table(&self) -> String {
        let rows = self.items.iter().map(|item| {
            [
                item.service.clone(),
                item.cluster.clone(),
                item.address.to_string(),
                format!("{}/{}", item.port, item.protocol),
                text_or_dash(&item.zone),
                item.hostname.clone().unwrap_or_else(|| "-".to_owned()),
                readiness_cell(item.readiness),
                verdict_cell(&item.verdicts) + &drain_note(item.accepted_percent),
            ]
        });
        table(
            [
                "SERVICE",
                "CLUSTER",
                "ADDRESS",
                "PORT",
                "ZONE",
                "HOST NAME",
                "READINESS",
                "VERDICT",
            ],
            rows,
        )
    }
}

fn of_record(
    record: &ExportRecord,
    accepted_percent: u8,
    verdicts: &BTreeMap<String, &'static str>,
) -> Vec<EndpointItem> {
    let mut items = Vec::new();
    for slice in &record.export.slices {
        for port in &slice.ports {
            let is_of_service = |own: &ServicePort| own.name == port.name && own.protocol == port.protocol;
            let verdicts = match record.export.spec.ports.iter().any(is_of_service) {
                true => verdicts.clone(),
                false => verdicts
                    .keys()
                    .map(|cluster| (cluster.clone(), NOT_IMPORTED))
                    .collect(),
            };
            for endpoint in &slice.endpoints {
                items.push(EndpointItem {
                    service: record.export.key.to_string(),
                    cluster: record.export.cluster.to_string(),
                    address: endpoint.address,
                    port: port.port,
                    protocol: port.protocol.as_str(),
                    zone: endpoint.zone.clone(),
                    node: endpoint.node.clone(),
                    hostname: endpoint.hostname.as_ref().map(ToString::to_string),
                    readiness: readiness_word(endpoint.readiness),
                    accepted_percent,
                    verdicts: verdicts.clone(),
                });
            }
        }
    }
    items
}

fn verdict_of(observed: &ObservedCluster, key: &ServiceKey, cluster: &ClusterId) -> &'static str {
    let snapshot = &observed.snapshot;
    if &observed.cluster == cluster {
        return "local";
    }
    let Some(lease) = snapshot.lease(cluster) else {
        return NOT_IMPORTED;
    };
    let Some(imported) = snapshot
        .imports
        .get(key)
        .and_then(|import| import.clusters.get(cluster))
    else {
        return NOT_IMPORTED;
    };
    verdict(lease, observed.signals().link(cluster), imported.loss_policy).as_str()
}

pub(crate) fn readiness_word(readiness: Readiness) -> &'static str {
    match readiness {
        Readiness::Ready => "ready",
        Readiness::Terminating => "terminating",
        Readiness::NotReady => "not ready",
    }
}

fn readiness_cell(readiness: &str) -> String {
    paint(
        if readiness == "ready" {
            Tone::Good
        } else {
            Tone::Warn
        },
        readiness,
    )
}

/// One verdict if all other clusters agree, otherwise one per cluster.
fn verdict_cell(verdicts: &BTreeMap<String, &'static str>) -> String {
    let others: Vec<(&String, &str)> = verdicts
        .iter()
        .filter(|(_, verdict)| **verdict != "local")
        .map(|(id, verdict)| (id, *verdict))
        .collect();
    match others.as_slice() {
        [] if verdicts.is_empty() => "-".to_owned(),
        [] => "local".to_owned(),
        [(_, first), rest @ ..] if rest.iter().all(|(_, verdict)| verdict == first) => verdict_word(first),
        _ => others
            .iter()
            .map(|(id, verdict)| format!("{id}: {verdict}"))
            .collect::<Vec<_>>()
            .join(", "),
    }
}

fn drain_note(accepted_percent: u8) -> String {
    match accepted_percent {
        ALL_PERCENT.. => String::new(),
        0 => paint(Tone::Warn, " (drained)"),
        percent => paint(Tone::Warn, &format!(" (drained to {percent} %)")),
    }
}

fn verdict_word(verdict: &str) -> String {
    let tone = match verdict {
        "use" => Tone::Good,
        "withdrawn" => Tone::Bad,
        _ => Tone::Warn,
    };
    paint(tone, verdict)
}

#[cfg(test)]
mod tests {
    use super::super::fixtures;
    use super::*;

    #[test]
    fn table_has_one_row_per_endpoint_and_port() {
        let observed = fixtures::west();
        let records = BrokerRecords::from_agent(&observed.snapshot, &observed.inspect.records);
        assert_eq!(
            Endpoints::of(&records, &[&observed]).table(),
            "SERVICE        CLUSTER  ADDRESS     PORT      ZONE  HOST NAME  READINESS  VERDICT\n\
             shop/checkout  east     127.12.1.1  8080/TCP  -     -          ready      use\n\
             shop/checkout  west     127.11.1.1  8080/TCP  eu-1  -          ready      local\n\
             shop/checkout  west     127.11.1.2  8080/TCP  eu-1  -          not ready  local"
        );
    }

    #[test]
    fn port_that_the_service_does_not_have_is_not_imported() {
        let observed = fixtures::west();
        let mut records = BrokerRecords::from_agent(&observed.snapshot, &observed.inspect.records);
        for record in records.exports.values_mut() {
            record.export.slices[0].ports[0].name.clear();
        }
        let items = Endpoints::of(&records, &[&observed]).items;
        assert!(!items.is_empty());
        assert!(
            items.iter().all(|item| item.verdicts["west"] == NOT_IMPORTED),
            "{items:?}"
        );
    }

    #[test]
    fn differing_verdicts_are_listed_per_cluster() {
        let table = [
            (vec![], "-"),
            (vec![("west", "local")], "local"),
            (vec![("west", "local"), ("east", "use"), ("north", "use")], "use"),
            (
                vec![("east", "use"), ("north", "last resort")],
                "east: use, north: last resort",
            ),
        ];
        for (verdicts, expected) in table {
            let verdicts = verdicts
                .into_iter()
                .map(|(id, verdict)| (id.to_owned(), verdict))
                .collect();
            assert_eq!(verdict_cell(&verdicts), expected);
        }
    }

    #[test]
    fn endpoints_of_a_drained_cluster_say_so() {
        let observed = fixtures::west();
        let mut records = BrokerRecords::from_agent(&observed.snapshot, &observed.inspect.records);

        for (percent, expected) in [(0, "use (drained)\n"), (50, "use (drained to 50 %)\n")] {
            records
                .members
                .get_mut("east")
                .expect("a member")
                .view
                .steering
                .accepted_percent = percent;
            let table = Endpoints::of(&records, &[&observed]).table();
            assert!(table.contains(expected) && table.ends_with("local"), "{table}");
        }
    }
}
