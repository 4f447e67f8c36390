//! Recognises the ClusterProperties of release 0.1, which have no label of Tombolo.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::api::well_known::FIELD_MANAGER;

/// Whether an agent has written the spec, and no other field manager owns a part of it.
pub(super) fn is_written_only_by_agents(meta: &ObjectMeta) -> bool {
    let entries = meta.managed_fields.iter().flatten();
    let mut managers = entries
        .filter(|entry| {
            let fields = entry.fields_v1.as_ref();
            fields.is_some_and(|fields| !fields.0["f:spec"].is_null())
        })
        .map(|entry| entry.manager.as_deref())
        .peekable();

    managers.peek().is_some() && managers.all(|manager| manager == Some(FIELD_MANAGER))
}
