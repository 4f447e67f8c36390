//! Which exports of other clusters count. One that has vanished still does for a while, and one that is starting does not yet.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::workload::START_MAX;
use crate::model::export::{Export, ExportRecord};
use crate::model::name::ClusterId;

/// An export that vanishes, as at `leave` or `evict`, is covered like a lost one for so long.
const VANISHED_FOR: Duration = Duration::from_secs(300);

/// The exports of one service in other clusters.
#[derive(Debug, Default)]
pub(super) struct Others(BTreeMap<ClusterId, Entry>);

#[derive(Debug)]
struct Entry {
    record: Arc<ExportRecord>,
    at: Instant,
    /// From when its unready pods count as failed. An export without a capacity does not say that itself.
    fails_from: Instant,
}

impl Others {
    /// Takes the current `records`, and returns the exports that count.
    pub(super) fn observe(&mut self, records: &[Arc<ExportRecord>], now: Instant) -> Vec<&Export> {
        for record in records.iter().cloned() {
            let export = &record.export;
            let has_pods = export.slices.iter().any(|slice| !slice.endpoints.is_empty());
            let fails_from = match self.0.get(&export.cluster) {
                _ if export.ready_replicas() > 0 => now,
                Some(seen) if has_pods => seen.fails_from,
                _ => now + START_MAX,
            };
            self.0.insert(
                export.cluster.clone(),
                Entry {
                    record,
                    at: now,
                    fails_from,
                },
            );
        }

        self.0.retain(|_, seen| now < seen.at + VANISHED_FOR);
        let counts = |seen: &&Entry| seen.record.export.capacity.is_some() || now >= seen.fails_from;
        Vec::from_iter(self.0.values().filter(counts).map(|seen| &seen.record.export))
    }
}
