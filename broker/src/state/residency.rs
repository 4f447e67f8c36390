//! Settings and labels of clusters, and namespaces that are confined to clusters with the same label.
//!
//! Watchers get a confinement as ordinary grants, so members of earlier releases enforce it too. These grants are derived and never stored.

use std::collections::BTreeSet;

use tombolo_clusterset::model::steering::LABELS_MAX;
use tombolo_clusterset::{ClusterId, Namespace, ServiceKey};

use super::{Entry, EntryKey, Refusal, State, Verdict};
use crate::command::{ClusterChange, Reply};
use crate::limits::CONFINEMENTS_MAX;

impl State {
    /// Whether `importer` may use the export of `key` by `exporter`. A cluster without the label of a confined namespace may use none.
    #[must_use]
    pub fn may_import(&self, key: &ServiceKey, exporter: &ClusterId, importer: &ClusterId) -> bool {
        let shares = |name: &String| {
            let value = |cluster| self.members.get(cluster)?.view.labels.get(name);
            exporter == importer || value(exporter).is_some_and(|own| Some(own) == value(importer))
        };
        self.grants.may_import(key, exporter, importer)
            && self.confined.get(&key.namespace).is_none_or(shares)
    }

    /// The grant that watchers get. None: all clusters may import.
    #[must_use]
    pub fn importers(&self, key: &ServiceKey, exporter: &ClusterId) -> Option<BTreeSet<ClusterId>> {
        let explicit = self.grants.by_export.get(&(key.clone(), exporter.clone()));
        if !self.confined.contains_key(&key.namespace) {
            return explicit.cloned();
        }
        let others = self.members.keys().filter(|id| *id != exporter);
        let allowed = others.filter(|id| self.may_import(key, exporter, id));
        (explicit.is_some() || self.export(key, exporter).is_some()).then(|| allowed.cloned().collect())
    }

    /// The keys of the explicit grants and of all exports in the namespaces that `is_selected` selects.
    pub(crate) fn grant_keys(&self, is_selected: impl Fn(&Namespace) -> bool) -> Vec<EntryKey> {
        let exported = self
            .all_exports()
            .map(|stored| (&stored.export.key, &stored.export.cluster));
        let explicit = self.grants.by_export.keys().map(|(key, by)| (key, by));
        let selected = exported
            .chain(explicit)
            .filter(|(key, _)| is_selected(&key.namespace));
        selected
            .map(|(key, by)| EntryKey::Grant(key.clone(), by.clone()))
            .collect()
    }
}

impl Entry<'_> {
    pub(super) fn set_cluster(&mut self, cluster: ClusterId, change: ClusterChange) -> Verdict {
        let view = &mut self.member(&cluster)?.view;
        let before = view.clone();
        let mut labels = view.labels.clone();
        labels.retain(|name, _| !change.removed_labels.contains(name));
        labels.extend(change.labels);
        if labels.len() > LABELS_MAX {
            return Err(Refusal::TooManyLabels(cluster));
        }
        view.labels = labels;
        view.steering.weight = change.weight.unwrap_or(view.steering.weight);
        view.steering.cost = change.cost.unwrap_or(view.steering.cost);
        let has_changed = *view != before;
        let has_other_labels = view.labels != before.labels;
        self.changed
            .extend(has_changed.then_some(EntryKey::Member(cluster)));
        if has_other_labels {
            self.derive_grants();
        }
        Ok(Reply::Done)
    }

    /// None for `label` ends the confinement.
    pub(super) fn confine(&mut self, namespace: Namespace, label: Option<String>) -> Verdict {
        let State {
            members, confined, ..
        } = &mut *self.state;
        match label {
            Some(label)
                if !members
                    .values()
                    .any(|member| member.view.labels.contains_key(&label)) =>
            {
                return Err(Refusal::LabelUnused(label));
            }
            Some(_) if !confined.contains_key(&namespace) && confined.len() >= CONFINEMENTS_MAX => {
                return Err(Refusal::TooManyConfinements);
            }
            Some(label) => drop(confined.insert(namespace.clone(), label)),
            None => drop(confined.remove(&namespace)),
        }
        self.changed
            .extend(self.state.grant_keys(|one| *one == namespace));
        self.changed.insert(EntryKey::Confinement(namespace));
        Ok(Reply::Done)
    }

    /// Sends the grants of all confined namespaces again.
    pub(super) fn derive_grants(&mut self) {
        let state = &*self.state;
        self.changed
            .extend(state.grant_keys(|namespace| state.confined.contains_key(namespace)));
    }

    /// An export has appeared or vanished. Its derived grant does so in the same batch.
    pub(super) fn derive_grant(&mut self, key: &ServiceKey, exporter: &ClusterId) {
        if self.state.confined.contains_key(&key.namespace) {
            self.changed
                .insert(EntryKey::Grant(key.clone(), exporter.clone()));
        }
    }
}
