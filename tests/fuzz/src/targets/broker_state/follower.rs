//! A watcher that only learns which keys have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tombolo_broker::command::BrokerAddresses;
use tombolo_broker::state::{EntryKey, Member, State, StoredExport, Trust};
use tombolo_clusterset::model::policy::Grants;
use tombolo_clusterset::{ClusterId, ClusterView, Drill, ServiceKey};

/// A copy of the state that watchers see. It is updated from the changed keys only.
#[derive(Debug, Default)]
pub(super) struct Follower {
    members: BTreeMap<ClusterId, ObservedMember>,
    exports: BTreeMap<(ServiceKey, ClusterId), Arc<StoredExport>>,
    grants: Grants,
    service_grants: BTreeMap<ServiceKey, BTreeSet<ClusterId>>,
    trust: Option<Trust>,
    drill: Option<Drill>,
    brokers: BTreeMap<u64, BrokerAddresses>,
}

/// The observed state of a member: view, join index, trust revision and epoch.
type ObservedMember = (ClusterView, u64, u64, u64);

impl Follower {
    pub(super) fn take(&mut self, changed: &[EntryKey], state: &State) {
        for key in changed {
            match key {
                EntryKey::Member(cluster) => {
                    set(
                        &mut self.members,
                        cluster.clone(),
                        state.members.get(cluster).map(observed),
                    );
                }
                EntryKey::Export(service, cluster) => {
                    let record = state.export(service, cluster).map(Arc::clone);
                    set(&mut self.exports, (service.clone(), cluster.clone()), record);
                }
                EntryKey::Grant(service, cluster) => {
                    let key = (service.clone(), cluster.clone());
                    let grant = state.grants.by_export.get(&key).cloned();
                    set(&mut self.grants.by_export, key, grant);
                }
                EntryKey::ServiceGrant(service) => {
                    let importers = state.service_grants.get(service).cloned();
                    set(&mut self.service_grants, service.clone(), importers);
                }
                EntryKey::Reservation(namespace) => {
                    let holders = state.grants.reserved.get(namespace).cloned();
                    set(&mut self.grants.reserved, namespace.clone(), holders);
                }
                EntryKey::Confinement(namespace) => {
                    let label = state.grants.confined.get(namespace).cloned();
                    set(&mut self.grants.confined, namespace.clone(), label);
                }
                EntryKey::Trust => self.trust.clone_from(&state.trust),
                EntryKey::Drill(_) => self.drill = drill(state),
                EntryKey::Brokers => self.brokers.clone_from(&state.brokers.active),
            }
        }
    }

    pub(super) fn assert_equals(&self, state: &State) {
        let members = state
            .members
            .iter()
            .map(|(id, member)| (id.clone(), observed(member)));
        assert!(members.eq(self.members.clone()), "members");
        let exports = state
            .all_exports()
            .map(|record| (&record.export.key, &record.export.cluster, record));
        let copies = self
            .exports
            .iter()
            .map(|((key, cluster), record)| (key, cluster, record));
        assert!(exports.eq(copies), "exports");
        assert!(self.grants == state.grants, "grants");
        assert!(
            self.service_grants == state.service_grants,
            "grants for all exporters"
        );
        assert!(self.trust == state.trust, "trust");
        assert!(self.drill == drill(state), "drill");
        assert!(self.brokers == state.brokers.active, "brokers");
    }
}

fn observed(member: &Member) -> ObservedMember {
    (
        member.view.clone(),
        member.joined,
        member.trust_acked,
        member.publish_epoch,
    )
}

fn drill(state: &State) -> Option<Drill> {
    state.drills.running.as_ref().map(|running| running.drill.clone())
}

fn set<K: Ord, V>(copies: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => copies.insert(key, value),
        None => copies.remove(&key),
    };
}
