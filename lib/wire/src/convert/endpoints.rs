//! Conversions of changed endpoints.

use tombolo_clusterset::EndpointSlice;
use tombolo_clusterset::model::snapshot::{EndpointChanges, SliceChange};

use super::{
    InvalidField, MAX_ENDPOINTS, MAX_SLICES, address, address_bytes, check_count, cluster_id, required, text,
};
use crate::v1;
use crate::v1::slice_change::Change;

impl TryFrom<&v1::EndpointChanges> for EndpointChanges {
    type Error = InvalidField;
    fn try_from(changes: &v1::EndpointChanges) -> Result<Self, InvalidField> {
        // Each slice can be replaced by another one.
        check_count("slices", changes.slices.len(), 2 * MAX_SLICES)?;
        let slices = changes.slices.iter().map(SliceChange::try_from);
        Ok(Self {
            cluster: cluster_id("cluster", &changes.cluster)?,
            slices: slices.collect::<Result<_, _>>()?,
        })
    }
}

impl TryFrom<&v1::SliceChange> for SliceChange {
    type Error = InvalidField;
    fn try_from(change: &v1::SliceChange) -> Result<Self, InvalidField> {
        Ok(match required("slices.change", change.change.as_ref())? {
            Change::Whole(slice) => Self::Whole(EndpointSlice::try_from(slice)?),
            Change::Removed(name) => Self::Removed(text("slices.removed", name)?),
            Change::Endpoints(endpoints) => {
                check_count("slices.changed", endpoints.changed.len(), MAX_ENDPOINTS)?;
                check_count("slices.removed", endpoints.removed.len(), MAX_ENDPOINTS)?;
                let changed = endpoints.changed.iter().map(TryInto::try_into);
                let removed = endpoints.removed.iter();
                let removed = removed.map(|bytes| address("slices.removed", bytes));
                Self::Endpoints {
                    slice: text("slices.slice", &endpoints.slice)?,
                    changed: changed.collect::<Result<_, _>>()?,
                    removed: removed.collect::<Result<_, _>>()?,
                }
            }
        })
    }
}

/// The message for changed endpoints of the entry `of`.
pub(crate) fn endpoint_changes(of: v1::snapshot_key::Key, changes: &EndpointChanges) -> v1::EndpointChanges {
    v1::EndpointChanges {
        of: Some(v1::SnapshotKey { key: Some(of) }),
        cluster: changes.cluster.to_string(),
        slices: changes.slices.iter().map(Into::into).collect(),
    }
}

impl From<&SliceChange> for v1::SliceChange {
    fn from(change: &SliceChange) -> Self {
        let change = match change {
            SliceChange::Whole(slice) => Change::Whole(slice.into()),
            SliceChange::Removed(name) => Change::Removed(name.clone()),
            SliceChange::Endpoints {
                slice,
                changed,
                removed,
            } => Change::Endpoints(v1::ChangedEndpoints {
                slice: slice.clone(),
                changed: changed.iter().map(Into::into).collect(),
                removed: removed.iter().map(|address| address_bytes(*address)).collect(),
            }),
        };
        Self { change: Some(change) }
    }
}
