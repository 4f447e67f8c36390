//! The watch event for an entry: its current value, or its deletion.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use tombolo_clusterset::{ClusterId, ServiceKey};
use tombolo_wire::v1;
use tombolo_wire::v1::entry::Entry;
use tombolo_wire::v1::entry_key::Key;
use tombolo_wire::v1::watch_event::Event;

use crate::state::{EntryKey, Member, State, StoredExport, Trust};
use crate::watch_log::{CatchUp, WatchLog};

/// Current value of an entry. It is cheap to create, so that it can be read under a lock. Call [`Self::event`] after
/// the lock is released.
#[derive(Debug, Clone)]
pub enum EntryValue {
    /// An export. It may be large, so all watchers share it.
    Export(Arc<StoredExport>),
    /// Any other entry.
    Other(Box<Entry>),
    /// The entry does not exist.
    Deleted(Key),
}

impl EntryValue {
    /// The current value of `key` for the member `watcher`, or for an operator. None if that does not get the entry.
    #[must_use]
    pub fn of(state: &State, key: &EntryKey, watcher: Option<&ClusterId>) -> Option<Self> {
        Some(match key {
            EntryKey::Export(service, cluster) => match state.export(service, cluster) {
                Some(offered) => Self::Export(Arc::clone(offered)),
                None => Self::Deleted(Key::Export(export_key(service, cluster))),
            },
            EntryKey::Member(cluster) => match state.members.get(cluster) {
                Some(member) => Self::other(member_entry(member)),
                None => Self::Deleted(Key::Member(cluster.to_string())),
            },
            EntryKey::Grant(service, exporter) if watcher != Some(exporter) => {
                Self::grant(service, exporter, state.importers(service, exporter))
            }
            EntryKey::Grant(service, _) | EntryKey::ServiceGrant(service) => {
                let own = watcher?;
                Self::grant(service, own, state.own_importers(service, own))
            }
            EntryKey::Reservation(namespace) => match state.grants.reserved.get(namespace) {
                Some(clusters) => Self::other(Entry::Reservation(v1::Reservation {
                    namespace: namespace.to_string(),
                    clusters: clusters.iter().map(ToString::to_string).collect(),
                })),
                None => Self::Deleted(Key::Reservation(namespace.to_string())),
            },
            EntryKey::Confinement(namespace) => match state.confined.get(namespace) {
                Some(label) => Self::other(Entry::Confinement(v1::Confinement {
                    namespace: namespace.to_string(),
                    label: label.clone(),
                })),
                None => Self::Deleted(Key::Confinement(namespace.to_string())),
            },
            EntryKey::Trust => {
                Self::other(Entry::Trust(state.trust.as_ref().map(bundle).unwrap_or_default()))
            }
            EntryKey::Drill(id) => match state
                .drills
                .running
                .as_ref()
                .filter(|running| running.drill.id == *id)
            {
                Some(running) => Self::other(Entry::Drill(v1::Drill {
                    started_unix_ms: running.started_ms(),
                    ..(&running.drill).into()
                })),
                None => Self::Deleted(Key::Drill(id.0)),
            },
            EntryKey::Brokers => Self::other(Entry::Brokers(v1::Brokers {
                addresses: broker_addresses(state),
                names: broker_names(state),
                removed: state.brokers.retired.iter().copied().collect(),
                restored_from: state.last_restore.backup.map(Into::into),
                settled: state.last_restore.settled.iter().map(Into::into).collect(),
            })),
        })
    }

    fn grant(service: &ServiceKey, exporter: &ClusterId, importers: Option<BTreeSet<ClusterId>>) -> Self {
        match importers {
            Some(importers) => Self::other(Entry::Grant(v1::Grant {
                key: Some(service.into()),
                exporter: exporter.to_string(),
                importers: importers.iter().map(ToString::to_string).collect(),
            })),
            None => Self::Deleted(Key::Grant(export_key(service, exporter))),
        }
    }

    fn other(entry: Entry) -> Self {
        Self::Other(Box::new(entry))
    }

    /// Like [`Self::event`]. A watcher that has got the revision `base` in this stream may get only the changed endpoints.
    #[must_use]
    pub fn event_since(self, base: Option<u64>, revision: u64) -> Event {
        if let (Self::Export(stored), Some(base)) = (&self, base)
            && let Some(changes) = stored
                .history
                .since(base, export_key(&stored.export.key, &stored.export.cluster))
        {
            return Event::Endpoints(changes);
        }

        self.event(revision)
    }

    /// The watch event for this value. `revision` is the revision of the state that it was read from.
    #[must_use]
    pub fn event(self, revision: u64) -> Event {
        match self {
            Self::Export(offered) => Event::Apply(v1::WatchApply {
                entry: offered.encoded(),
                revision,
            }),
            Self::Other(entry) => Event::Apply(v1::WatchApply::new(*entry, revision)),
            Self::Deleted(key) => Event::Delete(v1::WatchDelete {
                key: Some(v1::EntryKey { key: Some(key) }),
                revision,
            }),
        }
    }
}

/// The entry that watchers get for a member.
#[must_use]
pub fn member_entry(member: &Member) -> Entry {
    Entry::Member(v1::Member {
        view: Some((&member.view).into()),
        joined_revision: member.joined,
        trust_acked: member.trust_acked,
        publish_epoch: member.publish_epoch,
    })
}

pub(crate) fn export_key(service: &ServiceKey, cluster: &ClusterId) -> v1::ExportKey {
    v1::ExportKey {
        service: Some(service.into()),
        cluster: cluster.to_string(),
    }
}

/// The changes that a watcher at `revision` does not have yet. A new stream always gets the running drill, which clients
/// do not cache. It also gets the members with a platform, which a cache of 0.7 lacks.
#[must_use]
pub fn missed_changes(state: &State, changes: &WatchLog, revision: u64, is_new_stream: bool) -> CatchUp {
    let mut missed = changes.since(revision, state.applied);
    if let (CatchUp::Changes(keys), true) = (&mut missed, is_new_stream) {
        let running = state.drills.running.iter();
        keys.extend(running.map(|running| EntryKey::Drill(running.drill.id)));

        let stated = state
            .members
            .values()
            .filter(|member| member.view.platform.is_some());
        keys.extend(stated.map(|member| EntryKey::Member(member.view.id.clone())));
    }
    missed
}

/// Keys of all entries that a watcher keeps a copy of.
#[must_use]
pub fn all_keys(state: &State) -> BTreeSet<EntryKey> {
    let members = state.members.keys().cloned().map(EntryKey::Member);
    let exports = state
        .all_exports()
        .map(|r| EntryKey::Export(r.export.key.clone(), r.export.cluster.clone()));
    let grants = state
        .grants
        .by_export
        .keys()
        .cloned()
        .map(|(key, by)| EntryKey::Grant(key, by));
    let derived = state.grant_keys(|key| state.derives_grants(key));
    let confinements = state.confined.keys().cloned().map(EntryKey::Confinement);
    let reservations = state.grants.reserved.keys().cloned().map(EntryKey::Reservation);
    let drill = state
        .drills
        .running
        .iter()
        .map(|running| EntryKey::Drill(running.drill.id));
    let singles = [EntryKey::Trust, EntryKey::Brokers]
        .into_iter()
        .filter(|_| state.incarnation != 0);
    members
        .chain(exports)
        .chain(grants)
        .chain(derived)
        .chain(confinements)
        .chain(reservations)
        .chain(drill)
        .chain(singles)
        .collect()
}

/// The trust bundle for members.
#[must_use]
pub fn bundle(trust: &Trust) -> v1::TrustBundle {
    let foreign = trust
        .external
        .domains
        .iter()
        .map(|(domain, record)| v1::ForeignBundle {
            domain: domain.to_string(),
            roots: record.roots.clone(),
        });
    v1::TrustBundle {
        trust_domain: trust.trust_domain.to_string(),
        roots: trust
            .roots()
            .iter()
            .map(|root| root.certificate.clone())
            .collect(),
        denied: trust
            .denied
            .iter()
            .map(|denied| denied.key)
            .chain(trust.revoked_root)
            .map(|key| Bytes::copy_from_slice(key.as_bytes()))
            .collect(),
        revision: trust.revision,
        foreign: foreign.collect(),
    }
}

/// "name:port" of all brokers with a DNS name.
fn broker_names(state: &State) -> Vec<String> {
    let named = state.brokers.active.iter().filter_map(|(id, addresses)| {
        let name = state.brokers.names.get(id)?;
        Some(format!("{name}:{}", addresses.api.port()))
    });
    named.collect()
}

/// API addresses of all active brokers.
#[must_use]
pub fn broker_addresses(state: &State) -> Vec<String> {
    state
        .brokers
        .active
        .values()
        .map(|addresses| addresses.api.to_string())
        .collect()
}
