//! The last changes of an export's endpoints, so that watchers need not get the whole export.
//!
//! Each broker derives them while it applies the log. They are neither replicated nor stored.

use bytes::Bytes;
use prost::Message as _;
use tombolo_clusterset::Export;
use tombolo_clusterset::model::snapshot::{EndpointChanges, endpoints_digest};
use tombolo_wire::v1;

/// Most changes of one export. A watcher that has missed more gets the whole export.
const CHANGES_MAX: usize = 16;

/// Encoded changes with their revisions, oldest first.
#[derive(Debug, Clone, Default)]
pub struct EndpointHistory {
    /// All changes after this revision are here. It is 0 for an export from a snapshot, whose watchers begin after the snapshot.
    complete_after: u64,
    changes: Vec<(u64, Bytes)>,
    digest: u64,
}

impl EndpointHistory {
    /// The history of an export that is new at `revision`, or in which more than endpoints has changed.
    #[must_use]
    pub fn starting_at(revision: u64) -> Self {
        Self {
            complete_after: revision,
            ..Self::default()
        }
    }

    /// The history after `new` has replaced `old` at `revision`. It takes at most half of the `bytes` that `new` takes.
    #[must_use]
    pub fn next(&self, old: &Export, new: &Export, revision: u64, bytes: usize) -> Self {
        let Some(changes) = EndpointChanges::of_published(old, new) else {
            return Self::starting_at(revision);
        };
        let message = v1::EndpointChanges {
            of: None,
            cluster: changes.cluster.to_string(),
            slices: changes.slices.iter().map(Into::into).collect(),
        };

        let mut next = Self {
            digest: endpoints_digest(&new.slices),
            ..self.clone()
        };
        next.changes.push((revision, message.encode_to_vec().into()));

        while next.changes.len() > CHANGES_MAX || next.bytes() > bytes / 2 {
            (next.complete_after, _) = next.changes.remove(0);
        }
        next
    }

    /// What a watcher at `revision` lacks of the export `key`. None if it needs the whole export.
    #[must_use]
    pub fn since(&self, revision: u64, key: v1::ExportKey) -> Option<v1::WatchEndpoints> {
        let missed = self.changes.iter().filter(|(at, _)| *at > revision);
        let changes: Vec<Bytes> = missed.map(|(_, change)| change.clone()).collect();

        (revision >= self.complete_after && !changes.is_empty()).then_some(v1::WatchEndpoints {
            key: Some(key),
            changes,
            digest: self.digest,
        })
    }

    fn bytes(&self) -> usize {
        self.changes.iter().map(|(_, change)| change.len()).sum()
    }
}
