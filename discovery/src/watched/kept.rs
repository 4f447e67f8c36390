//! The restrictions that this agent keeps, because a restore from a back-up has taken them from the brokers.
//!
//! They apply in addition to those of the brokers. Each one ends when the brokers report that an operator has set or cleared it.
//!
//! The agent cannot tell whether a grant was for one exporter or for all. So a decision about either one ends it.

mod message;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use tombolo_clusterset::model::foreign::ForeignDomain;
use tombolo_clusterset::model::policy::Restriction;
use tombolo_clusterset::model::snapshot::Version;
use tombolo_clusterset::{ClusterId, Namespace, ServiceKey};

use super::ClustersetState;

type Clusters = BTreeSet<ClusterId>;

/// The value of a confining label, by member. A restore can lose labels too.
type LabelValues = BTreeMap<ClusterId, String>;

/// What the brokers say about their last restore.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LastRestore {
    /// The version of the state in the back-up, if the brokers know it.
    pub backup: Option<Version>,
    /// The restrictions that operators have set or cleared since.
    pub settled: BTreeSet<Restriction>,
}

/// The restrictions that outlast a restore.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeptRestrictions {
    grants: BTreeMap<(ServiceKey, ClusterId), Clusters>,
    reservations: BTreeMap<Namespace, Clusters>,
    confinements: BTreeMap<Namespace, LabelValues>,
    removed_members: Clusters,
    removed_domains: BTreeSet<ForeignDomain>,
}

impl KeptRestrictions {
    /// What to keep when the full state `next` replaces `earlier`.
    #[must_use]
    pub(super) fn after(earlier: &ClustersetState, next: &ClustersetState) -> Self {
        let mut kept = earlier.kept.clone();
        let is_restored = (1..next.incarnation).contains(&earlier.incarnation);

        if is_restored {
            let backup = next.last_restore.backup;
            match backup.filter(|backup| backup.incarnation == earlier.incarnation) {
                // The back-up has all that this agent knew.
                Some(backup) if backup.revision >= earlier.revision => {}
                Some(_) => {
                    kept.add_settings(earlier, next);
                    kept.add_removals(earlier, next);
                }
                // The back-up may have members that this agent has never seen. They were not removed.
                None => kept.add_settings(earlier, next),
            }
        }

        kept.release(next);
        kept
    }

    fn add_settings(&mut self, earlier: &ClustersetState, restored: &ClustersetState) {
        for (namespace, holders) in &earlier.grants.reserved {
            narrow(&mut self.reservations, namespace, holders);
        }

        let confined = earlier.grants.confined.iter();
        let confinements: BTreeMap<_, _> = confined
            .map(|(namespace, label)| (namespace, label_values(earlier, label)))
            .collect();

        for (export, importers) in &earlier.grants.by_export {
            let (key, exporter) = export;
            // Brokers derive such a grant from the confinement, so it must end with that.
            let is_derived = confinements
                .get(&key.namespace)
                .is_some_and(|values| peers_of(exporter, values).is_subset(importers));

            if !is_derived && is_wider(restored.grants.by_export.get(export), importers) {
                narrow(&mut self.grants, export, importers);
            }
        }

        for (namespace, values) in confinements {
            self.confinements.entry(namespace.clone()).or_insert(values);
        }
    }

    fn add_removals(&mut self, earlier: &ClustersetState, restored: &ClustersetState) {
        let members = restored.members.keys();
        self.removed_members
            .extend(members.filter(|id| !earlier.members.contains_key(*id)).cloned());

        let domains = restored.trust.foreign.keys();
        self.removed_domains.extend(
            domains
                .filter(|name| !earlier.trust.foreign.contains_key(*name))
                .cloned(),
        );
    }

    /// Ends what operators have settled, and what the brokers enforce themselves. Returns whether anything has ended.
    ///
    /// Only an operator ends a kept grant, because a member can add and remove the brokers' grants with its exports.
    pub(super) fn release(&mut self, state: &ClustersetState) -> bool {
        let count = self.len();
        let is_open = |restriction| !state.last_restore.settled.contains(&restriction);

        self.grants.retain(|(key, exporter), _| {
            is_open(Restriction::Grant(key.clone(), exporter.clone()))
                && is_open(Restriction::ServiceGrant(key.clone()))
        });
        self.reservations.retain(|namespace, holders| {
            is_open(Restriction::Reservation(namespace.clone()))
                && is_wider(state.grants.reserved.get(namespace), holders)
        });
        self.confinements.retain(|namespace, values| {
            is_open(Restriction::Confinement(namespace.clone())) && !is_confined_by(state, namespace, values)
        });
        self.removed_members
            .retain(|id| is_open(Restriction::MemberRemoval(id.clone())) && state.members.contains_key(id));
        self.removed_domains.retain(|name| {
            is_open(Restriction::DomainRemoval(name.clone())) && state.trust.foreign.contains_key(name)
        });

        self.len() != count
    }

    /// Whether nothing is kept.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn len(&self) -> usize {
        self.grants.len()
            + self.reservations.len()
            + self.confinements.len()
            + self.removed_members.len()
            + self.removed_domains.len()
    }

    /// The clusters that may use the export of `key` by `exporter`. None: all.
    pub(super) fn importers(&self, key: &ServiceKey, exporter: &ClusterId) -> Option<Clusters> {
        if self.is_empty() {
            return None;
        }

        let granted = self.grants.get(&(key.clone(), exporter.clone())).cloned();
        let confined = self.confinements.get(&key.namespace);
        common(granted, confined.map(|values| peers_of(exporter, values)))
    }

    /// Whether the exports of `cluster` from `namespace` count.
    #[must_use]
    pub fn may_export(&self, namespace: &Namespace, cluster: &ClusterId) -> bool {
        let holders = self.reservations.get(namespace);
        !self.has_removed(cluster) && holders.is_none_or(|holders| holders.contains(cluster))
    }

    /// Whether `cluster` is a member only because of the restore.
    #[must_use]
    pub fn has_removed(&self, cluster: &ClusterId) -> bool {
        self.removed_members.contains(cluster)
    }

    /// Whether the brokers trust `domain` only because of the restore.
    #[must_use]
    pub fn distrusts(&self, domain: &ForeignDomain) -> bool {
        self.removed_domains.contains(domain)
    }

    /// Names the restrictions that the brokers' `state` lacks now.
    #[must_use]
    pub fn missing_in(&self, state: &ClustersetState) -> Vec<String> {
        let members = self
            .removed_members
            .iter()
            .map(|id| format!("the removal of {id}"));
        let domains = self
            .removed_domains
            .iter()
            .map(|name| format!("the removal of the trust domain {name}"));
        let confinements = self
            .confinements
            .keys()
            .map(|name| format!("the confinement of {name}"));
        let reservations = self
            .reservations
            .keys()
            .map(|name| format!("the reservation of {name}"));
        let grants = self
            .grants
            .iter()
            .filter(|(export, importers)| is_wider(state.grants.by_export.get(*export), importers))
            .map(|((key, exporter), _)| format!("the grant of {key} in {exporter}"));

        members
            .chain(domains)
            .chain(confinements)
            .chain(reservations)
            .chain(grants)
            .collect()
    }
}

/// The clusters that both restrictions allow. None: all.
pub(super) fn common(one: Option<Clusters>, other: Option<Clusters>) -> Option<Clusters> {
    match (one, other) {
        (Some(one), Some(other)) => Some(&one & &other),
        (one, other) => one.or(other),
    }
}

/// Adds a restriction to `kept`, which may have one from an earlier restore.
fn narrow<K: Ord + Clone>(kept: &mut BTreeMap<K, Clusters>, key: &K, allowed: &Clusters) {
    kept.entry(key.clone())
        .and_modify(|known| known.retain(|id| allowed.contains(id)))
        .or_insert_with(|| allowed.clone());
}

/// Whether the brokers allow a cluster that `allowed` lacks.
fn is_wider(of_brokers: Option<&Clusters>, allowed: &Clusters) -> bool {
    of_brokers.is_none_or(|clusters| !clusters.is_subset(allowed))
}

/// Whether the brokers confine `namespace`, and give no member another value than in `values`.
fn is_confined_by(state: &ClustersetState, namespace: &Namespace, values: &LabelValues) -> bool {
    state.grants.confined.get(namespace).is_some_and(|label| {
        let current = label_values(state, label);
        current.iter().all(|(id, value)| values.get(id) == Some(value))
    })
}

fn label_values(state: &ClustersetState, label: &str) -> LabelValues {
    let members = state.members.iter();
    members
        .filter_map(|(id, member)| Some((id.clone(), member.labels.get(label)?.clone())))
        .collect()
}

/// The other clusters with the value of `cluster`.
fn peers_of(cluster: &ClusterId, values: &LabelValues) -> Clusters {
    let own = values.get(cluster);
    let peers = values
        .iter()
        .filter(|(id, value)| *id != cluster && Some(*value) == own);
    peers.map(|(id, _)| id.clone()).collect()
}
