//! Settings and labels of clusters, and namespaces that are confined to clusters with the same label.
//!
//! Watchers get a confinement, and a grant for all exporters, as ordinary grants. So members need only one rule. These grants
//! are derived and never stored.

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
        let is_granted =
            |importers: &BTreeSet<ClusterId>| exporter == importer || importers.contains(importer);

        self.grants.may_import(key, exporter, importer)
            && self.service_grants.get(key).is_none_or(is_granted)
            && self.confined.get(&key.namespace).is_none_or(shares)
    }

    /// The grant that watchers get. None: all clusters may import, or there is neither an export nor a grant for this exporter.
    #[must_use]
    pub fn importers(&self, key: &ServiceKey, exporter: &ClusterId) -> Option<BTreeSet<ClusterId>> {
        let explicit = self.grants.by_export.get(&(key.clone(), exporter.clone()));
        if explicit.is_none() && self.export(key, exporter).is_none() {
            return None;
        }

        if self.confined.contains_key(&key.namespace) {
            let others = self.members.keys().filter(|id| *id != exporter);
            return Some(
                others
                    .filter(|id| self.may_import(key, exporter, id))
                    .cloned()
                    .collect(),
            );
        }
        match (explicit, self.service_grants.get(key)) {
            (Some(of_exporter), Some(of_service)) => Some(of_exporter & of_service),
            (of_exporter, of_service) => of_exporter.or(of_service).cloned(),
        }
    }

    /// The grant that `exporter` itself gets. A grant for all exporters reaches it before it exports the service. Otherwise its gateway
    /// would admit every cluster until the brokers have the export.
    #[must_use]
    pub fn own_importers(&self, key: &ServiceKey, exporter: &ClusterId) -> Option<BTreeSet<ClusterId>> {
        self.importers(key, exporter).or_else(|| {
            let importers = self.service_grants.get(key)?;
            let is_confined = self.confined.contains_key(&key.namespace);
            Some(if is_confined {
                BTreeSet::new()
            } else {
                importers.clone()
            })
        })
    }

    /// The keys of all grants, stored and derived, of the services that `is_selected` selects.
    pub(crate) fn grant_keys(&self, is_selected: impl Fn(&ServiceKey) -> bool) -> Vec<EntryKey> {
        let exported = self
            .all_exports()
            .map(|stored| (&stored.export.key, &stored.export.cluster));
        let explicit = self.grants.by_export.keys().map(|(key, by)| (key, by));
        let of_exporters = exported.chain(explicit).filter(|(key, _)| is_selected(key));
        let of_services = self.service_grants.keys().filter(|key| is_selected(key));

        of_exporters
            .map(|(key, by)| EntryKey::Grant(key.clone(), by.clone()))
            .chain(of_services.cloned().map(EntryKey::ServiceGrant))
            .collect()
    }

    /// Whether each export of `key` has a derived grant.
    pub(crate) fn derives_grants(&self, key: &ServiceKey) -> bool {
        self.confined.contains_key(&key.namespace) || self.service_grants.contains_key(key)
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
            .extend(self.state.grant_keys(|key| key.namespace == namespace));
        self.changed.insert(EntryKey::Confinement(namespace));
        Ok(Reply::Done)
    }

    /// Sends the grants of all confined namespaces again.
    pub(super) fn derive_grants(&mut self) {
        let state = &*self.state;
        self.changed
            .extend(state.grant_keys(|key| state.confined.contains_key(&key.namespace)));
    }

    /// An export has appeared or vanished. Its derived grant does so in the same batch.
    pub(super) fn derive_grant(&mut self, key: &ServiceKey, exporter: &ClusterId) {
        if self.state.derives_grants(key) {
            self.changed
                .insert(EntryKey::Grant(key.clone(), exporter.clone()));
        }
    }
}
