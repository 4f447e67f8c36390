//! Collects the stream of events into snapshots, and converts their version and trust.

use std::net::IpAddr;
use std::sync::Arc;

use tombolo_clusterset::model::snapshot::{
    Change, ClusterView, Delta, EndpointChanges, Import, KnownAddress, LocalExport, PolicyObject, SharedMap,
    Snapshot, Trust, Version, apply,
};
use tombolo_clusterset::{ClusterId, EndpointSlice, Namespace, ServiceKey};

use super::{InvalidField, addresses, cluster_id, required, stored, text};
use crate::v1;

impl From<v1::Version> for Version {
    fn from(version: v1::Version) -> Self {
        Self {
            incarnation: version.incarnation,
            revision: version.revision,
            local: version.local,
        }
    }
}

impl From<Version> for v1::Version {
    fn from(version: Version) -> Self {
        Self {
            incarnation: version.incarnation,
            revision: version.revision,
            local: version.local,
        }
    }
}

/// The message for the trust settings of a snapshot at `revision`.
#[must_use]
pub(crate) fn trust_bundle(trust: &Trust, revision: u64) -> v1::TrustBundle {
    v1::TrustBundle {
        trust_domain: trust.trust_domain.clone(),
        roots: trust.roots.iter().map(|root| root.clone().into()).collect(),
        denied: trust.denied.iter().map(|denied| denied.to_vec().into()).collect(),
        foreign: super::foreign::encode(&trust.foreign),
        revision,
    }
}

/// The message for the version and freshness of a snapshot.
#[must_use]
pub fn meta_of(snapshot: &Snapshot) -> v1::SnapshotMeta {
    v1::SnapshotMeta {
        version: Some(snapshot.version.into()),
        cluster: snapshot.cluster.to_string(),
        fresh: snapshot.fresh,
        confirmed_unix_ms: snapshot.confirmed_unix_ms,
        proven: Vec::new(),
        needs: 0,
        outages: Vec::new(),
    }
}

/// Collects the events of a snapshot stream. It returns a complete [`Snapshot`] at `InitDone` and at each `Commit`, so that
/// clients never see a partial change.
#[derive(Debug)]
pub struct SnapshotBatch {
    base: Arc<Snapshot>,
    /// The changes of the current batch.
    pending: Pending,
    in_init: bool,
}

#[derive(Debug, Default)]
struct Pending {
    trust: Option<Trust>,
    clusters: Vec<Change<ClusterId, ClusterView>>,
    imports: Vec<Change<ServiceKey, Arc<Import>>>,
    exports: Vec<Change<ServiceKey, Arc<LocalExport>>>,
    services: Vec<Change<ServiceKey, Arc<Import>>>,
    addresses: Vec<Change<IpAddr, Arc<KnownAddress>>>,
    policies: Vec<Change<String, Arc<PolicyObject>>>,
}

impl SnapshotBatch {
    /// Creates the state for a new stream of `cluster`'s snapshot.
    #[must_use]
    pub fn new(cluster: ClusterId) -> Self {
        Self {
            base: Arc::new(Snapshot::empty(cluster)),
            pending: Pending::default(),
            in_init: false,
        }
    }

    /// Processes the next event. Returns the new snapshot if the event ends a batch. An invalid entry is ignored and passed to
    /// `reject`, and the previous entry is kept. Only a previous export of this cluster is removed, because it may grant access
    /// that has been revoked.
    ///
    /// # Errors
    /// [`InvalidField`] if the event violates the protocol or the trust settings are invalid. The stream must then be reopened.
    pub fn take(
        &mut self,
        event: &v1::SnapshotEvent,
        reject: impl FnOnce(InvalidField),
    ) -> Result<Option<Arc<Snapshot>>, InvalidField> {
        use v1::snapshot_entry::Entry;
        use v1::snapshot_event::Event;
        match required("event", event.event.as_ref())? {
            Event::Init(_) => {
                self.base = Arc::new(Snapshot::empty(self.base.cluster.clone()));
                self.pending = Pending::default();
                self.in_init = true;
                Ok(None)
            }
            Event::Apply(entry) => {
                let entry = required("entry", entry.entry.as_ref())?;
                match (self.pending.upsert(entry, &self.base), entry) {
                    // Ignoring this entry could keep an evicted cluster trusted, or keep endpoints that are gone.
                    (Err(invalid), Entry::Trust(_) | Entry::Endpoints(_)) => return Err(invalid),
                    (Err(invalid), Entry::Export(export)) => {
                        let key = export.key.as_ref().and_then(|key| ServiceKey::try_from(key).ok());
                        self.pending.exports.extend(key.map(Change::Remove));
                        reject(invalid);
                    }
                    (taken, _) => taken.unwrap_or_else(reject),
                }
                Ok(None)
            }
            Event::Delete(key) => self.pending.remove(key).map(|()| None),
            Event::InitDone(meta) => {
                self.in_init = false;
                self.commit(meta).map(Some)
            }
            Event::Commit(_) if self.in_init => {
                Err(InvalidField::new("commit", "was received before init_done"))
            }
            Event::Commit(meta) => self.commit(meta).map(Some),
        }
    }

    fn commit(&mut self, meta: &v1::SnapshotMeta) -> Result<Arc<Snapshot>, InvalidField> {
        let version = required("version", meta.version.as_ref())?;
        let Pending {
            trust,
            clusters,
            imports,
            exports,
            services,
            addresses,
            policies,
        } = std::mem::take(&mut self.pending);
        let delta = Delta {
            cluster: cluster_id("cluster", &meta.cluster)?,
            from: self.base.version,
            to: (*version).into(),
            fresh: meta.fresh,
            confirmed_unix_ms: meta.confirmed_unix_ms,
            trust,
            clusters,
            imports,
            exports,
            services,
            addresses,
            policies,
        };
        let next =
            apply(&self.base, delta).map_err(|error| InvalidField::new("cluster", error.to_string()))?;
        self.base = Arc::new(next);
        Ok(Arc::clone(&self.base))
    }
}

impl Pending {
    fn upsert(&mut self, entry: &v1::snapshot_entry::Entry, base: &Snapshot) -> Result<(), InvalidField> {
        use v1::snapshot_entry::Entry;
        match entry {
            Entry::Cluster(view) => {
                let view = ClusterView::try_from(view).map_err(|invalid| invalid.within("cluster"))?;
                self.clusters.push(Change::Upsert(view.id.clone(), view));
            }
            Entry::Import(import) => {
                let import = Import::try_from(import).map_err(|invalid| invalid.within("import"))?;
                self.imports
                    .push(Change::Upsert(import.key.clone(), Arc::new(import)));
            }
            Entry::Export(export) => {
                let export = LocalExport::try_from(export).map_err(|invalid| invalid.within("export"))?;
                self.exports
                    .push(Change::Upsert(export.key.clone(), Arc::new(export)));
            }
            Entry::Service(service) => {
                let service = stored::parse_service(service).map_err(|invalid| invalid.within("service"))?;
                self.services
                    .push(Change::Upsert(service.key.clone(), Arc::new(service)));
            }
            Entry::Trust(trust) => {
                let denied = trust.denied.iter().map(|denied| {
                    <[u8; 32]>::try_from(denied.as_ref()).map_err(|_| {
                        InvalidField::new(
                            "trust.denied",
                            format!("{} bytes are not a SHA-256 hash", denied.len()),
                        )
                    })
                });
                self.trust = Some(Trust {
                    denied: denied.collect::<Result<_, _>>()?,
                    foreign: super::foreign::decode(&trust.foreign)?,
                    roots: trust.roots.iter().map(|root| root.to_vec()).collect(),
                    trust_domain: text("trust.trust_domain", &trust.trust_domain)?,
                });
            }
            Entry::Policy(policy) => {
                let object = PolicyObject {
                    created_ms: policy.created_ms,
                    document: policy.document.clone(),
                };
                self.policies
                    .push(Change::Upsert(text("policy.key", &policy.key)?, Arc::new(object)));
            }
            Entry::Addresses(known) => {
                let value = Arc::new(KnownAddress {
                    namespace: Namespace::parse(&known.namespace).map_err(InvalidField::name("namespace"))?,
                    has_sidecar: known.has_sidecar,
                });
                let addresses =
                    addresses(known.addresses.as_ref().unwrap_or(&Default::default()))?.into_iter();
                self.addresses
                    .extend(addresses.map(|address| Change::Upsert(address, Arc::clone(&value))));
            }
            Entry::Endpoints(changes) => self.change_endpoints(changes, base)?,
        }
        Ok(())
    }

    fn remove(&mut self, key: &v1::SnapshotKey) -> Result<(), InvalidField> {
        use v1::snapshot_key::Key;
        match required("key", key.key.as_ref())? {
            Key::Cluster(id) => self.clusters.push(Change::Remove(cluster_id("cluster", id)?)),
            Key::Import(key) => self.imports.push(Change::Remove(ServiceKey::try_from(key)?)),
            Key::Export(key) => self.exports.push(Change::Remove(ServiceKey::try_from(key)?)),
            Key::Service(key) => self.services.push(Change::Remove(ServiceKey::try_from(key)?)),
            Key::Policy(key) => self.policies.push(Change::Remove(text("policy", key)?)),
            Key::Addresses(list) => {
                let addresses = addresses(list)?.into_iter();
                self.addresses.extend(addresses.map(Change::Remove));
            }
        }
        Ok(())
    }

    /// Changes endpoints of an entry that this batch or `base` has.
    fn change_endpoints(
        &mut self,
        message: &v1::EndpointChanges,
        base: &Snapshot,
    ) -> Result<(), InvalidField> {
        use v1::snapshot_key::Key;
        let changes = EndpointChanges::try_from(message)?;
        let of = message.of.as_ref().and_then(|of| of.key.as_ref());
        let unknown = || InvalidField::new("endpoints.of", "is no entry of the snapshot");
        let changed = |old: Option<Arc<Import>>| {
            let mut new = Arc::unwrap_or_clone(old.ok_or_else(unknown)?);
            let cluster = new.clusters.get_mut(&changes.cluster).ok_or_else(unknown)?;
            cluster.slices = apply_to(&changes, &cluster.slices)?;
            Ok(Change::Upsert(new.key.clone(), Arc::new(new)))
        };
        match required("endpoints.of", of)? {
            Key::Import(key) => {
                let old = newest(&self.imports, &base.imports, &ServiceKey::try_from(key)?);
                self.imports.push(changed(old)?);
            }
            Key::Service(key) => {
                let old = newest(&self.services, &base.services, &ServiceKey::try_from(key)?);
                self.services.push(changed(old)?);
            }
            Key::Export(key) => {
                let old = newest(&self.exports, &base.exports, &ServiceKey::try_from(key)?);
                let mut new = Arc::unwrap_or_clone(old.ok_or_else(unknown)?);
                new.slices = apply_to(&changes, &new.slices)?;
                self.exports.push(Change::Upsert(new.key.clone(), Arc::new(new)));
            }
            Key::Cluster(_) | Key::Policy(_) | Key::Addresses(_) => return Err(unknown()),
        }
        Ok(())
    }
}

/// The value of `key` after `changes` of `base`.
fn newest<V>(
    changes: &[Change<ServiceKey, Arc<V>>],
    base: &SharedMap<ServiceKey, V>,
    key: &ServiceKey,
) -> Option<Arc<V>> {
    match changes.iter().rev().find(|change| change.key() == key) {
        Some(Change::Upsert(_, value)) => Some(Arc::clone(value)),
        Some(Change::Remove(_)) => None,
        None => base.get(key).cloned(),
    }
}

fn apply_to(changes: &EndpointChanges, old: &[EndpointSlice]) -> Result<Vec<EndpointSlice>, InvalidField> {
    let applied = changes.apply(old);
    applied.map_err(|error| InvalidField::new("endpoints.slices", error.to_string()))
}
