//! `get exports`.

use std::collections::BTreeMap;

use serde::Serialize;
use tombolo_clusterset::model::conditions::{ExportValidity, Publication, of_export};
use tombolo_clusterset::model::merge::{MergeResult, merge};
use tombolo_clusterset::{ClusterId, ExportRecord, ServiceKey};

use super::imports::conditions;
use super::{ConditionItem, PortItem, condition_cell, messages, with_notes};
use crate::operator::BrokerRecords;
use crate::operator::local::ObservedCluster;
use crate::operator::view::View;
use crate::output::table;

/// A service exported by one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct ExportItem {
    /// `namespace/name`.
    pub(crate) service: String,
    /// The exporting cluster.
    pub(crate) cluster: String,
    /// `ClusterSetIP` or `Headless`; null until a broker has accepted the export.
    #[serde(rename = "type")]
    pub(crate) service_type: Option<&'static str>,
    pub(crate) ports: Vec<PortItem>,
    /// Number of endpoints, including those that are not ready.
    pub(crate) endpoints: usize,
    /// Callers prefer the lowest number; null until a broker has accepted the export.
    pub(crate) priority: Option<u8>,
    /// The cluster whose export wins if the exports of this service conflict; null until a broker has
    /// accepted one.
    pub(crate) winner: Option<String>,
    /// Creation time that decides conflicts, milliseconds since the Unix epoch; null until a broker has
    /// accepted the export.
    pub(crate) created_unix_ms: Option<u64>,
    /// Clusters that may import it, besides the exporter; null if all may.
    pub(crate) granted_to: Option<Vec<String>>,
    /// Conditions of `ServiceExport`: `Valid`, `Ready`, `Conflict`.
    pub(crate) conditions: Vec<ConditionItem>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Exports {
    pub(crate) items: Vec<ExportItem>,
}

impl Exports {
    /// The exports known to the cluster with the latest snapshot, with the conditions reported by their own
    /// agents.
    pub(crate) fn of(observed: &[ObservedCluster]) -> Self {
        let best = observed
            .iter()
            .max_by_key(|one| (one.snapshot.fresh, one.snapshot.version));
        let records = best
            .map(|best| BrokerRecords::from_agent(&best.snapshot, &best.inspect.records))
            .unwrap_or_default();
        Self::from(&records, observed)
    }

    pub(crate) fn of_view(view: &View) -> Self {
        Self::from(&view.records, &view.observed)
    }

    /// Combines the brokers' records with the exports reported by agents. Invalid exports are only known to
    /// their agent.
    fn from(records: &BrokerRecords, observed: &[ObservedCluster]) -> Self {
        let mut by_service: BTreeMap<&ServiceKey, Vec<&ExportRecord>> = BTreeMap::new();
        for ((key, _), record) in &records.exports {
            by_service.entry(key).or_default().push(record);
        }
        let merged: BTreeMap<&ServiceKey, MergeResult> = by_service
            .into_iter()
            .filter_map(|(key, records)| Some((key, merge(&records)?)))
            .collect();
        let mut items: BTreeMap<(ServiceKey, ClusterId), ExportItem> = BTreeMap::new();
        for ((key, cluster), record) in &records.exports {
            let merged = merged.get(key);
            let owner = observed.iter().find(|one| &one.cluster == cluster);
            let reported = owner
                .map(|one| conditions(&one.inspect.exports, key))
                .filter(|reported| !reported.is_empty());
            let granted = records.grants.by_export.get(&(key.clone(), cluster.clone()));
            let item = ExportItem {
                service: key.to_string(),
                cluster: cluster.to_string(),
                service_type: Some(record.export.spec.service_type.as_str()),
                ports: PortItem::all(&record.export.spec.ports),
                endpoints: record
                    .export
                    .slices
                    .iter()
                    .map(|slice| slice.endpoints.len())
                    .sum(),
                priority: Some(record.export.priority.number()),
                winner: merged.map(|merged| merged.winner.to_string()),
                created_unix_ms: Some(record.created_ms),
                granted_to: granted.map(|importers| importers.iter().map(ToString::to_string).collect()),
                conditions: reported.unwrap_or_else(|| {
                    let conflicts = merged
                        .map(|merged| merged.conflicts.as_slice())
                        .unwrap_or_default();
                    // A broker only holds published exports.
                    of_export(&ExportValidity::Service, &Publication::Published, conflicts)
                        .iter()
                        .map(Into::into)
                        .collect()
                }),
            };
            items.insert((key.clone(), cluster.clone()), item);
        }
        for (key, owner) in reported_exports(observed) {
            items
                .entry((key.clone(), owner.cluster.clone()))
                .or_insert_with(|| ExportItem {
                    service: key.to_string(),
                    cluster: owner.cluster.to_string(),
                    service_type: None,
                    ports: Vec::new(),
                    endpoints: 0,
                    priority: None,
                    winner: merged.get(&key).map(|merged| merged.winner.to_string()),
                    created_unix_ms: None,
                    granted_to: None,
                    conditions: conditions(&owner.inspect.exports, &key),
                });
        }
        Self {
            items: items.into_values().collect(),
        }
    }

    pub(crate) fn table(&self) -> String {
        // Without priorities, the last column is empty and has no title.
        let has_priorities = self.items.iter().any(|item| item.priority > Some(0));
        let priority = |item: &ExportItem| match item.priority {
            _ if !has_priorities => String::new(),
            Some(number) => number.to_string(),
            None => "-".to_owned(),
        };

        let rows = self.items.iter().map(|item| {
            [
                item.service.clone(),
                item.cluster.clone(),
                item.service_type.unwrap_or("-").to_owned(),
                PortItem::cell(&item.ports),
                item.endpoints.to_string(),
                item.winner.clone().unwrap_or_else(|| "-".to_owned()),
                condition_cell(&item.conditions, "Valid", "True"),
                condition_cell(&item.conditions, "Ready", "True"),
                condition_cell(&item.conditions, "Conflict", "False"),
                priority(item),
            ]
        });
        let head = [
            "SERVICE",
            "CLUSTER",
            "TYPE",
            "PORTS",
            "ENDPOINTS",
            "WINNER",
            "VALID",
            "READY",
            "CONFLICT",
            if has_priorities { "PRIORITY" } else { "" },
        ];
        with_notes(table(head, rows), self.notes())
    }

    /// What is wrong with the exports.
    pub(crate) fn notes(&self) -> Vec<String> {
        // All exporters of a service report a conflict with the same text, so print it once.
        let mut notes: Vec<String> = Vec::new();
        for item in &self.items {
            for note in messages(&item.service, &item.conditions) {
                if !notes.contains(&note) {
                    notes.push(note);
                }
            }
        }
        notes
    }
}

/// All exports for which an agent reports a status.
fn reported_exports(observed: &[ObservedCluster]) -> impl Iterator<Item = (ServiceKey, &ObservedCluster)> {
    observed.iter().flat_map(|one| {
        let keys = one
            .inspect
            .exports
            .iter()
            .filter_map(|status| status.key.as_ref());
        keys.filter_map(move |key| Some((ServiceKey::try_from(key).ok()?, one)))
    })
}

#[cfg(test)]
mod tests {
    use super::super::fixtures;
    use super::*;

    #[test]
    fn table_shows_conflicts_and_unpublished_exports() {
        let table = Exports::of(&[fixtures::west()]).table();
        assert_eq!(
            table,
            "SERVICE        CLUSTER  TYPE          PORTS     ENDPOINTS  WINNER  VALID            READY         CONFLICT\n\
             shop/checkout  east     ClusterSetIP  8080/TCP  1          west    True             True          True TypeConflict\n\
             shop/checkout  west     ClusterSetIP  8080/TCP  2          west    True             True          True TypeConflict\n\
             shop/ghost     west     -             -         0          -       False NoService  False Failed  False\n"
                .trim_end()
                .replace("east     ClusterSetIP", "east     Headless    ")
                + "\n\n"
                + "shop/checkout: Conflict True: "
                + fixtures::TYPE_CONFLICT
                + "\nshop/ghost: Valid False: no Service of this name\nshop/ghost: Ready False: see Valid"
        );
    }
}
