//! Reads and applies the [settings](tombolo_clusterset::model::settings) of the clusterset.
//!
//! Everything is checked before the first change, and watchers get all changes in one batch. So two clusters can get a new value of
//! the label that confines them, without a moment in which they differ.

use std::collections::{BTreeMap, BTreeSet};

use tombolo_clusterset::model::settings::{Setting, Settings};
use tombolo_clusterset::{ClusterId, ClusterView, Namespace};

use super::{DeclaredCluster, Entry, EntryKey, Refusal, State, Verdict};
use crate::command::Reply;
use crate::limits::{
    CONFINEMENTS_MAX, DECLARED_CLUSTERS_MAX, JOIN_HASHES_MAX, RESERVATIONS_MAX, SERVICE_GRANTS_MAX,
};

impl State {
    /// Every member and declared cluster, and the settings that differ from their defaults.
    #[must_use]
    pub fn settings(&self) -> Settings {
        let ids: BTreeSet<&ClusterId> = self.members.keys().chain(self.declared.keys()).collect();
        let of_cluster = |id: &ClusterId| {
            let mut cluster = self.declared.get(id).cloned().unwrap_or_default();
            if let Some(member) = self.members.get(id) {
                cluster.copy_from(&member.view);
            }
            [
                Setting::Labels(id.clone(), cluster.labels),
                Setting::Weight(id.clone(), cluster.weight),
                Setting::Cost(id.clone(), cluster.cost),
                Setting::JoinHash(id.clone(), cluster.join_hash),
            ]
        };

        let mut all = Vec::from_iter(ids.iter().copied().flat_map(of_cluster));
        all.retain(|setting| *setting != setting.with_default());
        all.extend(ids.into_iter().cloned().map(Setting::Cluster));

        for (namespace, clusters) in &self.grants.reserved {
            all.push(Setting::Exporters(namespace.clone(), Some(clusters.clone())));
        }
        for (namespace, label) in &self.confined {
            all.push(Setting::ConfineBy(namespace.clone(), Some(label.clone())));
        }
        for (service, clusters) in &self.service_grants {
            all.push(Setting::Importers(service.clone(), Some(clusters.clone())));
        }
        all.into_iter().collect()
    }

    /// Refuses `settings` if the state would exceed a limit with them.
    fn check_settings(&self, settings: &Settings) -> Result<(), Refusal> {
        let mut declared = BTreeSet::from_iter(self.declared.keys());
        let mut reserved = self.grants.reserved.len();
        let mut confined = self.confined.len();
        let mut granted = self.service_grants.len();
        let mut new_hashes = 0;

        for setting in settings.iter() {
            match setting {
                Setting::Cluster(id)
                | Setting::Labels(id, _)
                | Setting::Weight(id, _)
                | Setting::Cost(id, _) => {
                    declared.insert(id);
                }
                Setting::JoinHash(id, hash) => {
                    declared.insert(id);
                    new_hashes += usize::from(hash.is_some_and(|hash| self.is_join_hash_new(id, &hash)));
                }
                Setting::Exporters(namespace, Some(clusters)) if clusters.is_empty() => {
                    return Err(Refusal::EmptyReservation(namespace.clone()));
                }
                Setting::Exporters(namespace, clusters) => {
                    recount(
                        &mut reserved,
                        &self.grants.reserved,
                        namespace,
                        clusters.is_some(),
                    );
                }
                Setting::ConfineBy(namespace, label) => {
                    recount(&mut confined, &self.confined, namespace, label.is_some());
                }
                Setting::Importers(service, clusters) => {
                    recount(&mut granted, &self.service_grants, service, clusters.is_some());
                }
            }
        }

        let limits = [
            (
                declared.len() > DECLARED_CLUSTERS_MAX,
                Refusal::TooManyDeclaredClusters,
            ),
            (
                new_hashes > JOIN_HASHES_MAX.saturating_sub(self.join_hashes.len()),
                Refusal::TooManyJoinHashes,
            ),
            (reserved > RESERVATIONS_MAX, Refusal::TooManyReservations),
            (confined > CONFINEMENTS_MAX, Refusal::TooManyConfinements),
            (granted > SERVICE_GRANTS_MAX, Refusal::TooManyServiceGrants),
        ];
        let exceeded = limits.into_iter().find(|(is_exceeded, _)| *is_exceeded);
        exceeded.map_or(Ok(()), |(_, refusal)| Err(refusal))
    }
}

impl Entry<'_> {
    /// Each pass over all exports comes once at the end. Otherwise a large file would take quadratic time. A setting that keeps its
    /// value causes no work for members.
    pub(super) fn apply_settings(&mut self, settings: &Settings) -> Verdict {
        self.state.check_settings(settings)?;
        let mut confined = BTreeSet::<Namespace>::new();
        let mut has_reservations = false;
        let mut has_labels = false;

        for setting in settings.iter() {
            match setting.clone() {
                Setting::Cluster(id) => self.change_cluster(id, |_| {}),
                Setting::Labels(id, labels) => self.change_cluster(id, |cluster| {
                    has_labels |= cluster.labels != labels;
                    cluster.labels = labels;
                }),
                Setting::Weight(id, weight) => self.change_cluster(id, |cluster| cluster.weight = weight),
                Setting::Cost(id, cost) => self.change_cluster(id, |cluster| cluster.cost = cost),
                Setting::JoinHash(id, hash) => self.set_join_hash(&id, hash),
                Setting::Exporters(namespace, clusters) => {
                    if set(&mut self.state.grants.reserved, &namespace, clusters) {
                        has_reservations = true;
                        self.changed.insert(EntryKey::Reservation(namespace));
                    }
                }
                Setting::ConfineBy(namespace, label) => {
                    if set(&mut self.state.confined, &namespace, label) {
                        confined.insert(namespace.clone());
                        self.changed.insert(EntryKey::Confinement(namespace));
                    }
                }
                Setting::Importers(service, clusters) => {
                    if set(&mut self.state.service_grants, &service, clusters) {
                        self.changed.insert(EntryKey::ServiceGrant(service));
                    }
                }
            }
        }

        if has_reservations {
            self.enforce_reservations();
        }

        let state = &*self.state;
        let affected = state.grant_keys(|key| {
            confined.contains(&key.namespace)
                || (has_labels && state.confined.contains_key(&key.namespace))
                || self.changed.contains(&EntryKey::ServiceGrant(key.clone()))
        });
        self.changed.extend(affected);
        Ok(Reply::Done)
    }

    fn change_cluster(&mut self, id: ClusterId, change: impl FnOnce(&mut DeclaredCluster)) {
        let declared = self.state.declared.entry(id.clone()).or_default();
        let Some(member) = self.state.members.get_mut(&id) else {
            return change(declared);
        };

        declared.copy_from(&member.view);
        change(declared);

        let mut view = ClusterView {
            labels: declared.labels.clone(),
            ..member.view.clone()
        };
        view.steering.weight = declared.weight;
        view.steering.cost = declared.cost;
        if view != member.view {
            member.view = view;
            self.changed.insert(EntryKey::Member(id));
        }
    }
}

/// Adjusts the number of entries of `map` for a setting that adds or removes `key`.
fn recount<K: Ord, V>(count: &mut usize, map: &BTreeMap<K, V>, key: &K, is_present: bool) {
    *count = *count + usize::from(is_present) - usize::from(map.contains_key(key));
}

/// Sets or removes `key`. Returns whether `map` has changed.
fn set<K: Ord + Clone, V: PartialEq>(map: &mut BTreeMap<K, V>, key: &K, value: Option<V>) -> bool {
    if map.get(key) == value.as_ref() {
        return false;
    }

    match value {
        Some(value) => map.insert(key.clone(), value),
        None => map.remove(key),
    };
    true
}
