//! Restrictions that this agent knew, and that the brokers lack since they were restored from a back-up.

use std::collections::BTreeSet;

use tombolo_clusterset::ClusterId;
use tombolo_clusterset::model::foreign::ForeignBundles;
use tombolo_clusterset::model::policy::Grants;

use crate::platform::ClusterProblem;
use crate::watched::ClustersetState;

/// The operator may want a restriction to stay away, so the warning ends after a day. Milliseconds.
const WARNING_MS: u64 = 24 * 60 * 60 * 1_000;

/// Most restrictions that the warning names. Brokers cut long messages.
const NAMED_MAX: usize = 8;

/// The restrictions before a restore, and which of them are still missing.
#[derive(Debug)]
pub(crate) struct LostRestrictions {
    grants: Grants,
    members: BTreeSet<ClusterId>,
    drained: BTreeSet<ClusterId>,
    domains: ForeignBundles,
    /// What is still lost, and when the warning ends. None before the restored state has arrived.
    lost: Option<(BTreeSet<String>, u64)>,
}

impl LostRestrictions {
    /// Remembers the last state before a restore.
    #[must_use]
    pub(crate) fn before(state: &ClustersetState) -> Self {
        let drained = state
            .members
            .values()
            .filter(|member| member.steering.is_drained());

        Self {
            grants: state.grants.clone(),
            members: state.members.keys().cloned().collect(),
            drained: drained.map(|member| member.id.clone()).collect(),
            domains: state.trust.foreign.clone(),
            lost: None,
        }
    }

    /// Compares with the restored `state`. None if there is nothing left to warn about. What was repeated once stays settled.
    pub(crate) fn warning(&mut self, state: &ClustersetState, now_unix_ms: u64) -> Option<ClusterProblem> {
        let missing = self.missing_in(state);
        let (lost, until_ms) = self
            .lost
            .get_or_insert_with(|| (missing.clone(), now_unix_ms.saturating_add(WARNING_MS)));

        lost.retain(|restriction| missing.contains(restriction));
        if lost.is_empty() || now_unix_ms >= *until_ms {
            return None;
        }

        let mut named: Vec<String> = lost.iter().take(NAMED_MAX).cloned().collect();
        if lost.len() > NAMED_MAX {
            named.push(format!("{} more", lost.len() - NAMED_MAX));
        }
        Some(ClusterProblem {
            message: format!("the restore of the brokers has undone {}", named.join(", ")),
            advice: "repeat what should still hold; this warning ends after a day".to_owned(),
            is_warning: true,
        })
    }

    fn missing_in(&self, state: &ClustersetState) -> BTreeSet<String> {
        let is_wider = |before: &BTreeSet<ClusterId>, now: Option<&BTreeSet<ClusterId>>| {
            now.is_none_or(|now| !now.is_subset(before))
        };
        let mut missing = BTreeSet::new();

        for (namespace, label) in &self.grants.confined {
            if state.grants.confined.get(namespace) != Some(label) {
                missing.insert(format!("the confinement of {namespace}"));
            }
        }
        for (namespace, holders) in &self.grants.reserved {
            if is_wider(holders, state.grants.reserved.get(namespace)) {
                missing.insert(format!("the reservation of {namespace}"));
            }
        }
        for ((key, exporter), importers) in &self.grants.by_export {
            // Brokers derive these grants from the confinement.
            let is_derived = self.grants.confined.contains_key(&key.namespace)
                && !state.grants.confined.contains_key(&key.namespace);

            if !is_derived && is_wider(importers, state.grants.importers(key, exporter).as_ref()) {
                missing.insert(format!("the grant of {key} in {exporter}"));
            }
        }
        for (id, member) in &state.members {
            if !self.members.contains(id) {
                missing.insert(format!("the removal of {id}"));
            } else if self.drained.contains(id) && !member.steering.is_drained() {
                missing.insert(format!("the drain of {id}"));
            }
        }
        for domain in state.trust.foreign.keys() {
            if !self.domains.contains_key(domain) {
                missing.insert(format!("the removal of the trust domain {domain}"));
            }
        }

        missing
    }
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::{Namespace, ServiceKey};

    use super::*;

    #[test]
    fn the_warning_names_what_is_lost_until_it_is_repeated_or_a_day_has_passed() {
        let west = ClusterId::parse("west").unwrap();
        let shop = Namespace::parse("shop").unwrap();
        let grant = |service: &str| (ServiceKey::parse(service).unwrap(), west.clone());

        let mut before = ClustersetState::default();
        before.grants.confined.insert(shop.clone(), "area".to_owned());
        before.grants.by_export.insert(grant("shop/web"), BTreeSet::new());
        before.grants.by_export.insert(grant("bank/api"), BTreeSet::new());

        let mut lost = LostRestrictions::before(&before);
        let mut restored = ClustersetState::default();
        let mut message =
            |state: &ClustersetState, now| lost.warning(state, now).map(|problem| problem.message);
        let undone = |what: &str| Some(format!("the restore of the brokers has undone {what}"));

        assert_eq!(
            message(&restored, 0),
            undone("the confinement of shop, the grant of bank/api in west")
        );

        restored.grants.confined.insert(shop, "area".to_owned());
        assert_eq!(message(&restored, 1), undone("the grant of bank/api in west"));

        restored.grants.confined.clear();
        assert_eq!(message(&restored, 2), undone("the grant of bank/api in west"));
        assert_eq!(message(&restored, WARNING_MS), None);
        assert_eq!(LostRestrictions::before(&before).warning(&before, 0), None);
    }
}
