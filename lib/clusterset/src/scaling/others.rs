//! What only the past shows about the exports of other clusters: which have vanished, and which are starting.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::workload::START_MAX;
use crate::export::{Export, ExportRecord};
use crate::name::ClusterId;

/// For so long, the pods of a vanished export are covered like lost pods. The usual rules then decide whether the floor returns.
const COVER_FOR: Duration = Duration::from_secs(300);

/// Finds exports that have vanished without a drain, as at `leave` or `evict`.
#[derive(Debug, Default)]
pub(super) struct Departures {
    exports: usize,
    pods: u32,
    part: Option<(u32, Instant)>,
}

impl Departures {
    /// Takes the other `exports` and their usual `pods`. Returns the part of this cluster; all that remain get the same.
    pub(super) fn observe(
        &mut self,
        exports: usize,
        pods: u32,
        is_covering: bool,
        now: Instant,
    ) -> Option<u32> {
        if exports < self.exports && pods < self.pods && !is_covering {
            self.part = Some(((self.pods - pods).div_ceil(exports as u32 + 1), now + COVER_FOR));
        }
        self.part
            .take_if(|(_, until)| now >= *until || exports > self.exports);
        self.exports = exports;
        self.pods = pods;

        self.part.map(|(pods, _)| pods)
    }
}

/// From when the pods of each export count. An export without a capacity does not say whether its unready pods have failed.
#[derive(Debug, Default)]
pub(super) struct FirstStarts(BTreeMap<ClusterId, Instant>);

impl FirstStarts {
    /// The `others` without those whose first pods still have time to get ready.
    pub(super) fn started<'a>(&mut self, others: &'a [Arc<ExportRecord>], now: Instant) -> Vec<&'a Export> {
        let before = std::mem::take(&mut self.0);
        let mut started = Vec::from_iter(others.iter().map(|record| &record.export));

        started.retain(|export| {
            let mut from = before.get(&export.cluster).copied().unwrap_or(now + START_MAX);
            if export.ready_replicas() > 0 {
                from = now;
            } else if export.slices.iter().all(|slice| slice.endpoints.is_empty()) {
                return true;
            }
            self.0.insert(export.cluster.clone(), from);
            export.capacity.is_some() || now >= from
        });
        started
    }
}
