//! The events of a snapshot stream for single entries.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use tombolo_clusterset::model::snapshot::{
    Change, Delta, EndpointChanges, KnownAddress, LocalExport, PolicyObject,
};
use tombolo_clusterset::{Import, ServiceKey, Snapshot};

use crate::convert::{address_lists, endpoint_changes, trust_bundle};
use crate::v1;
use crate::v1::snapshot_entry::Entry;
use crate::v1::snapshot_event::Event;
use crate::v1::snapshot_key::Key;

impl From<Event> for v1::SnapshotEvent {
    fn from(event: Event) -> Self {
        Self { event: Some(event) }
    }
}

fn apply(entry: Entry) -> v1::SnapshotEvent {
    Event::Apply(v1::SnapshotEntry { entry: Some(entry) }).into()
}

fn delete(key: Key) -> v1::SnapshotEvent {
    Event::Delete(v1::SnapshotKey { key: Some(key) }).into()
}

/// The events for what every client gets: trust settings, members and known addresses.
pub fn common_events(delta: &Delta) -> Vec<v1::SnapshotEvent> {
    let revision = delta.to.revision;
    let trust = delta
        .trust
        .iter()
        .map(|trust| apply(Entry::Trust(trust_bundle(trust, revision))));
    let clusters = delta.clusters.iter().map(|change| match change {
        Change::Upsert(_, view) => apply(Entry::Cluster(view.into())),
        Change::Remove(id) => delete(Key::Cluster(id.to_string())),
    });
    trust
        .chain(clusters)
        .chain(address_events(&delta.addresses))
        .collect()
}

fn address_events(changes: &[Change<IpAddr, Arc<KnownAddress>>]) -> Vec<v1::SnapshotEvent> {
    let mut gone = Vec::new();
    let mut known = Vec::new();
    for change in changes {
        match change {
            Change::Upsert(address, meaning) => known.push((address, meaning)),
            Change::Remove(address) => gone.push(*address),
        }
    }
    let gone = address_lists(gone).into_iter();
    let gone = gone.map(|list| delete(Key::Addresses(list)));
    gone.chain(known_address_events(known)).collect()
}

/// The events that add or change these addresses.
pub(super) fn known_address_events<'a>(
    known: impl IntoIterator<Item = (&'a IpAddr, &'a Arc<KnownAddress>)>,
) -> impl Iterator<Item = v1::SnapshotEvent> {
    let mut by_meaning: BTreeMap<&KnownAddress, Vec<&IpAddr>> = BTreeMap::new();
    for (address, meaning) in known {
        by_meaning.entry(meaning).or_default().push(address);
    }
    by_meaning.into_iter().flat_map(|(meaning, addresses)| {
        let lists = address_lists(addresses.into_iter().copied());
        lists.into_iter().map(|addresses| {
            apply(Entry::Addresses(v1::KnownAddresses {
                namespace: meaning.namespace.to_string(),
                has_sidecar: meaning.has_sidecar,
                addresses: Some(addresses),
            }))
        })
    })
}

/// The events for changed traffic policies.
pub fn policy_events(delta: &Delta) -> impl Iterator<Item = v1::SnapshotEvent> + '_ {
    delta.policies.iter().map(policy_event)
}

/// The event for one of them.
#[must_use]
pub fn policy_event(change: &Change<String, Arc<PolicyObject>>) -> v1::SnapshotEvent {
    match change {
        Change::Upsert(key, policy) => apply(Entry::Policy(v1::PolicyObject {
            key: key.clone(),
            created_ms: policy.created_ms,
            document: policy.document.clone(),
        })),
        Change::Remove(key) => delete(Key::Policy(key.clone())),
    }
}

/// The event for an import.
pub(super) fn import_event(change: &Change<ServiceKey, Arc<Import>>) -> v1::SnapshotEvent {
    match change {
        Change::Upsert(_, import) => apply(Entry::Import(import.as_ref().into())),
        Change::Remove(key) => delete(Key::Import(key.into())),
    }
}

/// The event for an export of this cluster.
pub(super) fn export_event(change: &Change<ServiceKey, Arc<LocalExport>>) -> v1::SnapshotEvent {
    match change {
        Change::Upsert(_, export) => apply(Entry::Export(export.as_ref().into())),
        Change::Remove(key) => delete(Key::Export(key.into())),
    }
}

/// The event for a Service of this cluster.
pub(super) fn service_event(change: &Change<ServiceKey, Arc<Import>>) -> v1::SnapshotEvent {
    match change {
        Change::Upsert(_, service) => apply(Entry::Service(service.as_ref().into())),
        Change::Remove(key) => delete(Key::Service(key.into())),
    }
}

/// The events that change all entries called `key`: import, export and Service. Clients that have the entries of `old` get only the
/// changed endpoints where nothing else is different.
#[must_use]
pub fn events_of_service(old: Option<&Snapshot>, new: &Snapshot, key: &ServiceKey) -> Vec<v1::SnapshotEvent> {
    let import = change(
        old.and_then(|old| old.imports.get(key)),
        new.imports.get(key),
        Key::Import(key.into()),
        |import| Entry::Import(import.into()),
        EndpointChanges::of_import,
    );
    let export = change(
        old.and_then(|old| old.exports.get(key)),
        new.exports.get(key),
        Key::Export(key.into()),
        |export| Entry::Export(export.into()),
        |old, export| EndpointChanges::of_export(&new.cluster, old, export),
    );
    let service = change(
        old.and_then(|old| old.services.get(key)),
        new.services.get(key),
        Key::Service(key.into()),
        |service| Entry::Service(service.into()),
        EndpointChanges::of_import,
    );
    [import, export, service].into_iter().flatten().collect()
}

/// The event that changes one entry. None if it is the same.
fn change<V: Eq>(
    old: Option<&Arc<V>>,
    new: Option<&Arc<V>>,
    key: Key,
    whole: impl Fn(&V) -> Entry,
    endpoints: impl Fn(&V, &V) -> Option<EndpointChanges>,
) -> Option<v1::SnapshotEvent> {
    let Some(new) = new else {
        return old.map(|_| delete(key));
    };
    if old.is_some_and(|old| Arc::ptr_eq(old, new) || old == new) {
        return None;
    }
    let endpoints = old.and_then(|old| endpoints(old, new));
    Some(apply(match endpoints {
        Some(changes) => Entry::Endpoints(endpoint_changes(key, &changes)),
        None => whole(new),
    }))
}
