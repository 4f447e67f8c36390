//! The difference between two snapshots of one cluster. Streams send deltas after an initial full snapshot.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use imbl::ordmap::DiffItem;

use super::{ClusterView, Import, KnownAddress, LocalExport, PolicyObject, SharedMap, Snapshot, Version};
use crate::model::name::{ClusterId, ServiceKey};

/// A change of one entry of a map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change<K, V> {
    /// The entry was added or has this new value.
    Upsert(K, V),
    /// The entry was removed.
    Remove(K),
}

impl<K, V> Change<K, V> {
    /// The key of the entry.
    pub fn key(&self) -> &K {
        match self {
            Self::Upsert(key, _) | Self::Remove(key) => key,
        }
    }
}

/// The trust settings of a clusterset. They are sent as a whole, because they only change with a root rotation, an eviction or a foreign bundle.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Trust {
    /// [`Snapshot::trust_domain`].
    pub trust_domain: String,
    /// [`Snapshot::roots`].
    pub roots: Vec<Vec<u8>>,
    /// [`Snapshot::denied`].
    pub denied: Vec<[u8; 32]>,
    /// [`Snapshot::foreign`].
    pub foreign: crate::model::foreign::ForeignBundles,
}

/// The changes from one snapshot to the next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delta {
    /// The cluster whose view this is.
    pub cluster: ClusterId,
    /// The version that the delta can be applied to.
    pub from: Version,
    /// The version after the delta is applied.
    pub to: Version,
    /// New value of [`Snapshot::fresh`].
    pub fresh: bool,
    /// New value of [`Snapshot::confirmed_unix_ms`].
    pub confirmed_unix_ms: u64,
    /// The new trust settings, if they changed.
    pub trust: Option<Trust>,
    /// Changed members.
    pub clusters: Vec<Change<ClusterId, ClusterView>>,
    /// Changed imports.
    pub imports: Vec<Change<ServiceKey, Arc<Import>>>,
    /// Changed exports of this cluster.
    pub exports: Vec<Change<ServiceKey, Arc<LocalExport>>>,
    /// Changed Services of this cluster.
    pub services: Vec<Change<ServiceKey, Arc<Import>>>,
    /// Changed addresses.
    pub addresses: Vec<Change<IpAddr, Arc<KnownAddress>>>,
    /// Changed traffic policies.
    pub policies: Vec<Change<String, Arc<PolicyObject>>>,
}

impl Delta {
    /// Whether no entry changes. The version, freshness or time of confirmation may still change.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.trust.is_none()
            && self.clusters.is_empty()
            && self.imports.is_empty()
            && self.exports.is_empty()
            && self.services.is_empty()
            && self.addresses.is_empty()
            && self.policies.is_empty()
    }
}

/// A delta cannot be applied to this snapshot. The client has to request a full snapshot.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "a delta from version {from:?} of cluster '{of}' cannot be applied to version {have:?} of cluster '{cluster}'; \
     request the full snapshot"
)]
pub struct WrongBase {
    /// Cluster of the delta.
    pub of: ClusterId,
    /// Version the delta applies to.
    pub from: Version,
    /// Cluster of the snapshot.
    pub cluster: ClusterId,
    /// Version of the snapshot.
    pub have: Version,
}

/// The changes from `old` to `new`, two snapshots of the same cluster.
#[must_use]
pub fn diff(old: &Snapshot, new: &Snapshot) -> Delta {
    let trust = new.trust();
    Delta {
        cluster: new.cluster.clone(),
        from: old.version,
        to: new.version,
        fresh: new.fresh,
        confirmed_unix_ms: new.confirmed_unix_ms,
        trust: (trust != old.trust()).then_some(trust),
        clusters: changed_clusters(&old.clusters, &new.clusters),
        imports: changed_entries(&old.imports, &new.imports),
        exports: changed_entries(&old.exports, &new.exports),
        services: changed_entries(&old.services, &new.services),
        addresses: changed_entries(&old.addresses, &new.addresses),
        policies: changed_entries(&old.policies, &new.policies),
    }
}

/// The changes from `old` to `new`: first all removals, then the other changes, each in the order of the keys. Parts that both
/// maps share are skipped.
#[must_use]
pub fn changed_entries<K: Ord + Clone, V: Eq>(
    old: &SharedMap<K, V>,
    new: &SharedMap<K, V>,
) -> Vec<Change<K, Arc<V>>> {
    let mut removed = Vec::new();
    let mut changes = Vec::new();
    for difference in old.diff(new) {
        match difference {
            DiffItem::Remove(key, _) => removed.push(Change::Remove(key.clone())),
            DiffItem::Add(key, value)
            | DiffItem::Update {
                new: (key, value), ..
            } => {
                changes.push(Change::Upsert(key.clone(), Arc::clone(value)));
            }
        }
    }
    changes.splice(..0, removed);
    changes
}

/// Applies `delta` to `old`.
///
/// # Errors
/// [`WrongBase`] if the delta was made for another version or for another cluster.
pub fn apply(old: &Snapshot, delta: Delta) -> Result<Snapshot, WrongBase> {
    if old.version != delta.from || old.cluster != delta.cluster {
        return Err(WrongBase {
            of: delta.cluster,
            from: delta.from,
            cluster: old.cluster.clone(),
            have: old.version,
        });
    }
    let Trust {
        trust_domain,
        roots,
        denied,
        foreign,
    } = delta.trust.unwrap_or_else(|| old.trust());
    let mut clusters = old.clusters.clone();
    for change in delta.clusters {
        match change {
            Change::Upsert(id, view) => clusters.insert(id, view),
            Change::Remove(id) => clusters.remove(&id),
        };
    }
    Ok(Snapshot {
        version: delta.to,
        cluster: delta.cluster,
        fresh: delta.fresh,
        confirmed_unix_ms: delta.confirmed_unix_ms,
        clusters,
        imports: changed(&old.imports, delta.imports),
        exports: changed(&old.exports, delta.exports),
        services: changed(&old.services, delta.services),
        addresses: changed(&old.addresses, delta.addresses),
        policies: changed(&old.policies, delta.policies),
        roots,
        denied,
        foreign,
        trust_domain,
    })
}

/// Like [`changed_entries`], for the map of clusters, which is small and not persistent.
fn changed_clusters(
    old: &BTreeMap<ClusterId, ClusterView>,
    new: &BTreeMap<ClusterId, ClusterView>,
) -> Vec<Change<ClusterId, ClusterView>> {
    let removed = old.keys().filter(|id| !new.contains_key(*id));
    let upserted = new.iter().filter(|(id, view)| old.get(*id) != Some(view));
    removed
        .map(|id| Change::Remove(id.clone()))
        .chain(upserted.map(|(id, view)| Change::Upsert(id.clone(), view.clone())))
        .collect()
}

/// Applies `changes` to a copy of `old`. The copy shares all other entries.
fn changed<K: Ord + Clone, V>(old: &SharedMap<K, V>, changes: Vec<Change<K, Arc<V>>>) -> SharedMap<K, V> {
    let mut map = old.clone();
    for change in changes {
        match change {
            Change::Upsert(key, value) => map.insert(key, value),
            Change::Remove(key) => map.remove(&key),
        };
    }
    map
}

#[cfg(test)]
mod tests;
