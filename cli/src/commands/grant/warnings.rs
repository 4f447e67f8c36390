//! What an operator should know about a grant or a reservation. Pure.

use std::collections::BTreeSet;

use tombolo_clusterset::{ClusterId, Namespace, ServiceKey};

use crate::operator::BrokerRecords;

/// A warning for each of `clusters` that is no member. It may join later, so this is no error.
pub(super) fn unknown_clusters<'c>(
    records: &BrokerRecords,
    clusters: impl IntoIterator<Item = &'c ClusterId>,
) -> Vec<String> {
    let unknown = clusters
        .into_iter()
        .filter(|cluster| !records.members.contains_key(*cluster));
    unknown
        .map(|cluster| format!("there is no cluster {cluster} among the members; see `tombolo get clusters`"))
        .collect()
}

/// A warning if a member does not export `service`.
pub(super) fn unknown_export(
    records: &BrokerRecords,
    service: &ServiceKey,
    exporter: &ClusterId,
) -> Option<String> {
    let is_known = records.exports.contains_key(&(service.clone(), exporter.clone()));

    (records.members.contains_key(exporter) && !is_known)
        .then(|| format!("{exporter} does not export {service}; see `tombolo get exports`"))
}

/// Checks a grant for all exporters. Warns if `service` has no export, or if another rule still blocks one of the `importers`.
pub(super) fn narrower_exports(
    records: &BrokerRecords,
    service: &ServiceKey,
    importers: Option<&BTreeSet<ClusterId>>,
) -> Vec<String> {
    let exports = records.exports.keys().filter(|(key, _)| key == service);
    let exporters = Vec::from_iter(exports.map(|(_, exporter)| exporter));
    if exporters.is_empty() {
        return vec![format!("no cluster exports {service}; see `tombolo get exports`")];
    }

    let is_narrower = |exporter: &&ClusterId| {
        let mut wanted = records
            .members
            .keys()
            .filter(|id| importers.is_none_or(|all| all.contains(*id)));
        wanted.any(|id| !records.grants.may_import(service, exporter, id))
    };
    exporters
        .into_iter()
        .filter(is_narrower)
        .map(|exporter| format!("a confinement or a grant of {exporter} restricts its export further; see `tombolo grant list`"))
        .collect()
}

/// The label by which a confinement keeps the member `importer` from the services of `exporter` in `namespace`.
pub(super) fn confining_label<'r>(
    records: &'r BrokerRecords,
    namespace: &Namespace,
    exporter: &ClusterId,
    importer: &ClusterId,
) -> Option<&'r String> {
    let label = records.grants.confined.get(namespace)?;
    let own = records.members.get(exporter)?.view.labels.get(label);
    let other = records.members.get(importer)?.view.labels.get(label);

    (exporter != importer && (own.is_none() || own != other)).then_some(label)
}

/// The exports that go if only `clusters` may export from `namespace`.
pub(super) fn removed_exports(
    records: &BrokerRecords,
    namespace: &Namespace,
    clusters: &[ClusterId],
) -> Vec<String> {
    let exports = records.exports.keys();
    let removed = exports.filter(|(key, by)| key.namespace == *namespace && !clusters.contains(by));
    removed.map(|(key, by)| format!("{key} of {by}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::get::fixtures::{id, key, west};

    fn records() -> BrokerRecords {
        let observed = west();
        BrokerRecords::from_agent(&observed.snapshot, &observed.inspect.records)
    }

    #[test]
    fn misspelt_names_are_found() {
        let records = records();
        let misspelt = ServiceKey::parse("shop/chekout").expect("valid");

        assert_eq!(unknown_clusters(&records, &[id("east"), id("esat")]).len(), 1);
        assert_eq!(unknown_export(&records, &key(), &id("east")), None);
        assert!(unknown_export(&records, &misspelt, &id("east")).is_some());
        assert!(
            removed_exports(&records, &key().namespace, &[id("esat")])
                .contains(&"shop/checkout of east".to_owned())
        );
    }

    #[test]
    fn a_confinement_separates_clusters_without_the_same_label() {
        let mut records = records();
        let pair = [id("east"), id("west")];
        let is_confined = |records: &BrokerRecords| {
            confining_label(records, &key().namespace, &pair[0], &pair[1]).is_some()
        };
        assert!(!is_confined(&records));

        records.grants.confined.insert(key().namespace, "area".into());
        assert!(is_confined(&records));

        for member in records.members.values_mut() {
            member.view.labels.insert("area".into(), "eu".into());
        }
        assert!(!is_confined(&records));
    }
}
