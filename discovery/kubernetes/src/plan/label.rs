//! Creates and deletes the ServiceExport that the label of a namespace asks for.

use tombolo_clusterset::Readiness;

use super::{Action, PlanInput, unix_ms};
use crate::cache::entries::CachedExport;

/// Helm creates a Service just before its workload, so the label exports it for a moment. Such an export is younger than this.
const NEW_EXPORT_MS: u64 = 30 * 1_000;

/// A user's Service, as far as its export depends on it.
#[derive(Debug, Clone, Copy)]
pub struct Owner<'a> {
    /// Its UID.
    pub uid: &'a str,
    /// Whether the label of its namespace asks for an export.
    pub needs_export: bool,
    /// Whether it would, but for the disk of the Service.
    pub is_held_by_disk: bool,
    /// Whether one of its own endpoints is ready.
    pub has_ready_endpoint: bool,
}

/// Without the Service, nothing is deleted here. Kubernetes deletes an export with its owner.
pub(super) fn export_write(input: &PlanInput<'_>) -> Option<Action> {
    let owner = input.owner.filter(|_| !input.leaving)?;
    let key = input.key.clone();

    match (owner.needs_export, input.export) {
        (true, None) => Some(Action::CreateExport {
            key,
            service_uid: owner.uid.to_owned(),
        }),
        (false, Some(export)) if owner.is_held_by_disk && may_be_needed(input, owner, export) => None,
        (false, Some(export)) if export.is_ours => Some(Action::DeleteExport {
            key,
            has_disk: owner.is_held_by_disk,
        }),
        _ => None,
    }
}

/// Whether other clusters may call the export of a Service with a disk, and have no other one that serves. A single export splits no
/// data.
fn may_be_needed(input: &PlanInput<'_>, owner: Owner<'_>, export: &CachedExport) -> bool {
    let age_ms = (export.manifest.created_ms).map(|created| unix_ms(input.now).saturating_sub(created));
    if is_premature(age_ms, owner.has_ready_endpoint) {
        return false;
    }

    let snapshot = &input.view.snapshot;
    let import = input.view.imports.get(input.key);
    let exports = import.into_iter().flat_map(|state| &state.import.clusters);
    let others = exports.filter(|(cluster, _)| **cluster != snapshot.cluster);
    let other_serves = others
        .flat_map(|(_, other)| &other.slices)
        .flat_map(|slice| &slice.endpoints)
        .any(|endpoint| endpoint.readiness == Readiness::Ready);

    !(snapshot.fresh && other_serves)
}

/// Whether the export is new and has no ready pod. The label has then probably created it before the workload existed.
fn is_premature(age_ms: Option<u64>, has_ready_endpoint: bool) -> bool {
    !has_ready_endpoint && age_ms.is_some_and(|age| age < NEW_EXPORT_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_export_outlives_the_restart_of_its_pod() {
        assert!(is_premature(Some(2_000), false));

        assert!(!is_premature(Some(2_000), true));
        assert!(!is_premature(Some(60_000), false));
        assert!(!is_premature(None, false));
    }
}
