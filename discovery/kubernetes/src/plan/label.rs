//! Creates and deletes the ServiceExport that the label of a namespace asks for.

use super::{Action, PlanInput};

/// A user's Service, as far as its export depends on it.
#[derive(Debug, Clone, Copy)]
pub struct Owner<'a> {
    /// Its UID.
    pub uid: &'a str,
    /// Whether the label of its namespace asks for an export.
    pub needs_export: bool,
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
        (false, Some(export)) if export.is_ours => Some(Action::DeleteExport(key)),
        _ => None,
    }
}
