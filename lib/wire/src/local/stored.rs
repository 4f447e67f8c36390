//! Snapshots as bytes, for processes that must start without an agent: length-prefixed events from `init` to `init_done`.

use std::sync::Arc;

use prost::Message;
use tombolo_clusterset::model::snapshot::Interest;
use tombolo_clusterset::{ClusterId, Snapshot};

use super::snapshots::each_event;
use crate::convert::{InvalidField, SnapshotBatch, compat};
use crate::v1;

/// Encodes `snapshot` with everything in it. Each value appears once.
#[must_use]
pub fn encode_snapshot(snapshot: &Snapshot) -> Vec<u8> {
    let everything = Interest {
        policies: true,
        cluster_services: true,
        ..Interest::default()
    };
    let mut bytes = Vec::new();
    each_event(snapshot, &everything, |mut event| {
        compat::remove_typed_fields(&mut event);
        bytes.extend(event.encode_length_delimited_to_vec());
    });
    bytes
}

/// Decodes the snapshot of `cluster`. None if a part is missing. Entries that this build does not accept are passed to `reject`.
#[must_use]
pub fn decode_snapshot(
    cluster: ClusterId,
    mut bytes: &[u8],
    reject: impl Fn(InvalidField),
) -> Option<Arc<Snapshot>> {
    let mut batch = SnapshotBatch::new(cluster);
    loop {
        let event = v1::SnapshotEvent::decode_length_delimited(&mut bytes).ok()?;
        if let Some(snapshot) = batch.take(&event, &reject).ok()? {
            return Some(snapshot);
        }
    }
}
