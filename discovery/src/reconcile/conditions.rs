//! Conditions of ServiceExports and ServiceImports.

use std::collections::BTreeSet;
use std::sync::Arc;

use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::model::conditions::{Condition, ExportValidity, Publication, of_export};
use tombolo_wire::v1;

use super::Reconciler;
use crate::platform::ExportState;

impl Reconciler {
    /// The conditions of every ServiceExport.
    #[must_use]
    pub fn export_statuses(&self) -> Vec<v1::ExportStatus> {
        let exported = self.exports.validity.iter();
        exported
            .map(|(key, exported)| status(key, &self.conditions(key, exported)))
            .collect()
    }

    /// The conditions of every import.
    #[must_use]
    pub fn import_statuses(&self) -> Vec<v1::ExportStatus> {
        let imports = self.imports.imports();
        imports
            .map(|(key, state)| status(key, &state.conditions))
            .collect()
    }

    /// Updates the states of the exports in `keys`. None updates all.
    pub(super) fn refresh_export_states(&mut self, keys: Option<&BTreeSet<ServiceKey>>) {
        let all: BTreeSet<ServiceKey>;
        let keys = match keys {
            Some(keys) => keys,
            None => {
                let known = self.exports.validity.keys().chain(self.export_states.keys());
                all = known.cloned().collect();
                &all
            }
        };
        for key in keys {
            let Some(exported) = self.exports.validity.get(key) else {
                self.export_states.remove(key);
                continue;
            };
            let state = ExportState {
                conditions: self.conditions(key, exported),
            };
            if self.export_states.get(key).is_none_or(|old| **old != state) {
                self.export_states.insert(key.clone(), Arc::new(state));
            }
        }
    }

    fn conditions(&self, key: &ServiceKey, exported: &ExportValidity) -> [Condition; 3] {
        of_export(exported, &self.publication_of(key), self.imports.conflicts(key))
    }

    /// Whether the brokers have the current declaration of `key`. Its endpoints do not matter for the conditions.
    fn publication_of(&self, key: &ServiceKey) -> Publication {
        if let Some(refusal) = self.refused.get(key) {
            return Publication::Refused(refusal.reason.clone());
        }
        match (self.exports.exports.get(key), self.admitted(key)) {
            (Some(offered), Some(record)) if offered.uid == record.export.uid => {
                if offered.spec == record.export.spec {
                    Publication::Published
                } else {
                    Publication::Outdated
                }
            }
            _ => Publication::Pending,
        }
    }
}

fn status(key: &ServiceKey, conditions: &[Condition]) -> v1::ExportStatus {
    v1::ExportStatus {
        key: Some(key.into()),
        conditions: conditions.iter().map(Into::into).collect(),
    }
}
