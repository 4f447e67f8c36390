//! Exports: admission, precedence, limits.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use prost::Message as _;
use tombolo_clusterset::{ClusterId, Export, ExportRecord, ServiceKey};
use tombolo_wire::v1;

use super::{Entry, EntryKey, Refusal, State, Verdict};
use crate::command::Reply;
use crate::endpoint_history::EndpointHistory;
use crate::limits::{ENDPOINTS_MAX, EXPORT_MAX_BYTES, EXPORTS_MAX_BYTES, SERVICES_MAX};

/// A stored export with its encoding for watchers. It is encoded once, when the first watcher needs it.
#[derive(Debug, Clone)]
pub struct StoredExport {
    /// The export and its precedence.
    pub record: ExportRecord,
    /// How its endpoints have changed lately.
    pub history: EndpointHistory,
    /// Encoded size of the export alone.
    bytes: usize,
    encoded: OnceLock<Bytes>,
}

impl StoredExport {
    fn new(record: ExportRecord, bytes: usize, history: EndpointHistory) -> Self {
        Self {
            record,
            history,
            bytes,
            encoded: OnceLock::new(),
        }
    }

    /// The encoded `v1::Entry`.
    #[must_use]
    pub fn encoded(&self) -> Bytes {
        let encode = || {
            let entry = Some(v1::entry::Entry::Export((&self.record).into()));
            v1::Entry { entry }.encode_to_vec().into()
        };
        self.encoded.get_or_init(encode).clone()
    }
}

impl From<ExportRecord> for StoredExport {
    fn from(record: ExportRecord) -> Self {
        let bytes = v1::Export::from(&record.export).encoded_len();
        Self::new(record, bytes, EndpointHistory::default())
    }
}

impl Deref for StoredExport {
    type Target = ExportRecord;
    fn deref(&self) -> &ExportRecord {
        &self.record
    }
}

impl PartialEq for StoredExport {
    fn eq(&self, other: &Self) -> bool {
        self.record == other.record
    }
}

impl State {
    /// The export of service `key` by `cluster`.
    #[must_use]
    pub fn export(&self, key: &ServiceKey, cluster: &ClusterId) -> Option<&Arc<StoredExport>> {
        self.exports.get(key)?.get(cluster)
    }

    /// All exports of all clusters.
    pub fn all_exports(&self) -> impl Iterator<Item = &Arc<StoredExport>> {
        self.exports.values().flat_map(|by_cluster| by_cluster.values())
    }

    /// Total encoded size of all exports, bytes.
    #[must_use]
    pub(crate) fn count_bytes(&self) -> usize {
        self.all_exports().map(|offered| offered.bytes).sum()
    }

    /// Number of endpoints in all exports.
    #[must_use]
    pub(crate) fn count_endpoints(&self) -> usize {
        self.all_exports()
            .map(|record| endpoints_of(&record.export))
            .sum()
    }
}

impl Entry<'_> {
    /// Admits an export or refuses it. A refusal does not affect other exports of the same stream.
    pub(super) fn upsert(&mut self, epoch: u64, export: Export) -> Verdict {
        self.check_epoch(&export.cluster, epoch)?;
        let key = export.key.clone();
        let cluster = export.cluster.clone();
        if let Some(clusters) = self.state.grants.reserved.get(&key.namespace)
            && !clusters.contains(&cluster)
        {
            let reserved_for = clusters
                .iter()
                .map(ClusterId::as_str)
                .collect::<Vec<_>>()
                .join(", ");
            return Err(Refusal::Reserved {
                namespace: key.namespace.clone(),
                key,
                reserved_for,
            });
        }
        let known = self.state.export(&key, &cluster).cloned();
        // After a reconnect, most exports of a full state are unchanged.
        if known.as_ref().is_some_and(|known| known.export == export) {
            return Ok(Reply::Done);
        }
        let bytes = v1::Export::from(&export).encoded_len();
        if bytes > EXPORT_MAX_BYTES {
            return Err(Refusal::ExportTooLarge { key, bytes });
        }
        if !self.state.exports.contains_key(&key) && self.state.exports.len() >= SERVICES_MAX {
            return Err(Refusal::TooManyServices(key));
        }
        let replaced = known.as_ref().map_or(0, |known| endpoints_of(&known.export));
        let endpoints = self.state.endpoints - replaced + endpoints_of(&export);
        if endpoints > ENDPOINTS_MAX {
            return Err(Refusal::TooManyEndpoints { key, endpoints });
        }
        let all = self.state.bytes - known.as_ref().map_or(0, |known| known.bytes) + bytes;
        if all > EXPORTS_MAX_BYTES {
            return Err(Refusal::TooManyBytes { key, bytes: all });
        }
        if known.is_none() {
            self.derive_grant(&key, &cluster);
        }
        let history = match &known {
            Some(known) => known.history.next(&known.export, &export, self.index, bytes),
            None => EndpointHistory::starting_at(self.index),
        };

        // The first acceptance of a UID fixes its precedence. A re-created export has a new UID and gets a new
        // precedence.
        let (admitted, created_ms) = match known {
            Some(known) if known.export.uid == export.uid => (known.admitted, known.created_ms),
            _ => (self.index, export.claimed_created_ms.min(self.state.clock_ms)),
        };
        self.state.endpoints = endpoints;
        self.state.bytes = all;
        let record = ExportRecord {
            export,
            admitted,
            created_ms,
        };
        self.state.exports.entry(key.clone()).or_default().insert(
            cluster.clone(),
            Arc::new(StoredExport::new(record, bytes, history)),
        );
        self.changed.insert(EntryKey::Export(key, cluster));
        Ok(Reply::Done)
    }

    pub(super) fn delete(&mut self, cluster: &ClusterId, epoch: u64, key: &ServiceKey) -> Verdict {
        self.check_epoch(cluster, epoch)?;
        self.remove_export(key, cluster);
        Ok(Reply::Done)
    }

    /// Ends a full state: exports that are not in `keys` are removed.
    pub(super) fn retain(&mut self, cluster: &ClusterId, epoch: u64, keys: &BTreeSet<ServiceKey>) -> Verdict {
        self.check_epoch(cluster, epoch)?;
        self.remove_exports(|key, exporter| exporter == cluster && !keys.contains(key));
        Ok(Reply::Done)
    }

    /// Removes every export for which `matches` returns true, and returns how many.
    pub(super) fn remove_exports(&mut self, matches: impl Fn(&ServiceKey, &ClusterId) -> bool) -> u32 {
        let of_service = |(key, by_cluster): (&ServiceKey, &BTreeMap<ClusterId, _>)| {
            let removed = by_cluster.keys().filter(|cluster| matches(key, cluster));
            removed
                .map(|cluster| (key.clone(), cluster.clone()))
                .collect::<Vec<_>>()
        };
        let removed: Vec<_> = self.state.exports.iter().flat_map(of_service).collect();
        for (key, cluster) in &removed {
            self.remove_export(key, cluster);
        }
        u32::try_from(removed.len()).unwrap_or(u32::MAX)
    }

    pub(super) fn remove_export(&mut self, key: &ServiceKey, cluster: &ClusterId) {
        let Some(by_cluster) = self.state.exports.get_mut(key) else {
            return;
        };
        if let Some(removed) = by_cluster.remove(cluster) {
            self.state.endpoints -= endpoints_of(&removed.export);
            self.state.bytes -= removed.bytes;
            self.changed
                .insert(EntryKey::Export(key.clone(), cluster.clone()));
        }
        if by_cluster.is_empty() {
            self.state.exports.remove(key);
        }
        self.derive_grant(key, cluster);
    }
}

fn endpoints_of(export: &Export) -> usize {
    export.slices.iter().map(|slice| slice.endpoints.len()).sum()
}
