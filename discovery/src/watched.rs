//! The state of the clusterset, as received from the brokers: members, exports, grants, trust and drills.
//!
//! [`WatchState::handle_event`] processes the events of the watch stream in order. Readers see only complete batches: a full state
//! replaces the previous one at InitDone, deltas apply at Progress. An incomplete batch of a broken stream is dropped.

mod kept;
mod stream;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use prost::Message as _;
use tombolo_clusterset::model::foreign::ForeignBundles;
use tombolo_clusterset::model::policy::Grants;
use tombolo_clusterset::model::snapshot::{EndpointChanges, endpoints_digest};
use tombolo_clusterset::operations::drill::{Drill, DrillId};
use tombolo_clusterset::{ClusterId, ClusterView, ExportRecord, Namespace, ServiceKey};
use tombolo_wire::convert::{self, InvalidField};
use tombolo_wire::v1;

pub use self::kept::{KeptRestrictions, LastRestore};
pub use self::stream::{BatchStatus, MAX_BATCH, WatchError, WatchState};

/// Most clusters in one list. The design limit is 250; the rest is room for clusters that left within one batch.
const MAX_CLUSTERS_NAMED: usize = 1_000;

/// The trust bundle from the brokers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Trust {
    /// Trust domain.
    pub trust_domain: String,
    /// Root certificates, DER, oldest first.
    pub roots: Vec<Vec<u8>>,
    /// SHA-256 of the public key of each denied intermediate.
    pub denied: Vec<[u8; 32]>,
    /// The roots of other trust domains.
    pub foreign: ForeignBundles,
    /// Log index of the last change.
    pub revision: u64,
}

/// A drill that the brokers announce.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnnouncedDrill {
    /// The rehearsed failure.
    pub drill: Drill,
    /// Start time by the brokers' clock, milliseconds since the Unix epoch.
    pub started_unix_ms: u64,
}

/// A complete state of the clusterset at one revision.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClustersetState {
    /// Incarnation of the clusterset; 0 before the first state.
    pub incarnation: u64,
    /// Log index of the last batch that changed this state. It is also the revision in the cache and in snapshots.
    pub revision: u64,
    /// Members, this cluster included.
    pub members: BTreeMap<ClusterId, ClusterView>,
    /// Exports by service and cluster.
    pub records: BTreeMap<ServiceKey, BTreeMap<ClusterId, Arc<ExportRecord>>>,
    /// The grants and reservations of the brokers. Decisions about access must use the methods of this type, which add `kept`.
    pub grants: Grants,
    /// The restrictions that a restore has taken from the brokers.
    pub kept: KeptRestrictions,
    /// What the brokers say about that restore.
    pub last_restore: LastRestore,
    /// Trust.
    pub trust: Trust,
    /// Drills. At most one is running.
    pub drills: BTreeMap<DrillId, AnnouncedDrill>,
    /// API addresses of the brokers: "ip:port", then "name:port".
    pub brokers: Vec<String>,
    /// Ids of removed brokers.
    pub removed_brokers: BTreeSet<u64>,
}

/// The parts of the state that a batch changed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Changes {
    /// Any part may have changed.
    pub all: bool,
    /// Services whose exports, grants or drills changed.
    pub services: BTreeSet<ServiceKey>,
    /// Anything changed, for example a lease.
    pub any: bool,
    /// The share, weight or cost of a member changed.
    pub steering: bool,
    /// Members joined, left, moved to another network or stated their platform.
    pub members: bool,
    /// A drill began or ended.
    pub drills: bool,
    /// The list of brokers changed.
    pub brokers: bool,
    /// The trust bundle changed.
    pub trust: bool,
}

impl ClustersetState {
    /// The clusters that may use the export of `key` by `exporter`. None: all members.
    #[must_use]
    pub fn importers(&self, key: &ServiceKey, exporter: &ClusterId) -> Option<BTreeSet<ClusterId>> {
        kept::common(
            self.grants.importers(key, exporter),
            self.kept.importers(key, exporter),
        )
    }

    /// Whether `importer` may use the export of `key` by another cluster.
    #[must_use]
    pub fn may_import(&self, key: &ServiceKey, exporter: &ClusterId, importer: &ClusterId) -> bool {
        let kept = self.kept.importers(key, exporter);
        self.grants.may_import(key, exporter, importer) && kept.is_none_or(|kept| kept.contains(importer))
    }

    /// Whether `cluster` may export from `namespace`.
    #[must_use]
    pub fn may_export(&self, namespace: &Namespace, cluster: &ClusterId) -> bool {
        self.grants.may_export(namespace, cluster) && self.kept.may_export(namespace, cluster)
    }

    /// The roots of the other trust domains that this cluster trusts.
    #[must_use]
    pub fn foreign_bundles(&self) -> ForeignBundles {
        let mut bundles = Arc::clone(&self.trust.foreign);
        if bundles.keys().any(|domain| self.kept.distrusts(domain)) {
            Arc::make_mut(&mut bundles).retain(|domain, _| !self.kept.distrusts(domain));
        }
        bundles
    }

    /// Adds or replaces one entry.
    ///
    /// # Errors
    /// [`InvalidField`] if the entry is invalid. The state is then unchanged.
    pub fn apply(&mut self, entry: &v1::Entry, changes: &mut Changes) -> Result<(), InvalidField> {
        use v1::entry::Entry;
        match entry
            .entry
            .as_ref()
            .ok_or_else(|| InvalidField::new("entry", "is missing"))?
        {
            Entry::Member(member) => {
                let view = member
                    .view
                    .as_ref()
                    .ok_or_else(|| InvalidField::new("member.view", "is missing"))?;
                let view = ClusterView::try_from(view).map_err(|invalid| invalid.within("member"))?;
                let moved = self
                    .members
                    .get(&view.id)
                    .is_none_or(|old| old.network != view.network || old.platform != view.platform);
                changes.members |= moved;
                changes.steering |= self
                    .members
                    .get(&view.id)
                    .is_some_and(|old| old.steering != view.steering);
                self.members.insert(view.id.clone(), view);
            }
            Entry::Export(record) => {
                let record = ExportRecord::try_from(record).map_err(|invalid| invalid.within("export"))?;
                self.insert_export(Arc::new(record), changes);
            }
            Entry::Grant(grant) => {
                let key = convert::service_key("grant.key", grant.key.as_ref())?;
                let exporter = convert::cluster_id("grant.exporter", &grant.exporter)?;
                let importers = clusters("grant.importers", &grant.importers)?;
                changes.services.insert(key.clone());
                self.grants.by_export.insert((key, exporter), importers);
            }
            Entry::Reservation(reservation) => {
                let namespace = namespace(&reservation.namespace)?;
                let holders = clusters("reservation.clusters", &reservation.clusters)?;
                self.grants.reserved.insert(namespace, holders);
                changes.all = true;
            }
            Entry::Confinement(confinement) => {
                let namespace = namespace(&confinement.namespace)?;
                let label = convert::label_text(&confinement.label)?;
                changes.all |= self.grants.confined.insert(namespace, label).is_none();
            }
            Entry::Trust(bundle) => {
                self.trust = trust(bundle)?;
                changes.trust = true;
            }
            Entry::Drill(drill) => {
                let announced = AnnouncedDrill {
                    started_unix_ms: drill.started_unix_ms,
                    drill: Drill::try_from(drill).map_err(|invalid| invalid.within("drill"))?,
                };
                changes.services.insert(announced.drill.service.clone());
                self.drills.insert(announced.drill.id, announced);
                changes.drills = true;
            }
            Entry::Brokers(brokers) => {
                self.brokers = [brokers.addresses.as_slice(), &brokers.names].concat();
                self.removed_brokers = brokers.removed.iter().copied().collect();
                self.last_restore = LastRestore {
                    backup: brokers.restored_from.map(Into::into),
                    // This build keeps no restriction that it cannot name.
                    settled: brokers
                        .settled
                        .iter()
                        .filter_map(|name| name.try_into().ok())
                        .collect(),
                };
                changes.brokers = true;
            }
            Entry::Kept(kept) => {
                self.kept = KeptRestrictions::try_from(kept).map_err(|invalid| invalid.within("kept"))?;
                changes.all = true;
            }
        }
        Ok(())
    }

    fn insert_export(&mut self, record: Arc<ExportRecord>, changes: &mut Changes) {
        let key = record.export.key.clone();
        changes.services.insert(key.clone());
        self.records
            .entry(key)
            .or_default()
            .insert(record.export.cluster.clone(), record);
    }

    /// The export after the changes in `sent`.
    fn changed_export(&self, sent: v1::WatchEndpoints) -> Result<ExportRecord, InvalidField> {
        let (key, cluster) = export_key(&sent.key.unwrap_or_default())?;
        let invalid =
            |reason: String| InvalidField::new("endpoints", format!("{key} of {cluster}: {reason}"));
        let known = self.records.get(&key).and_then(|records| records.get(&cluster));
        let mut record = ExportRecord::clone(known.ok_or_else(|| invalid("it is unknown".to_owned()))?);

        for encoded in sent.changes {
            let message = v1::EndpointChanges::decode(encoded).map_err(|error| invalid(error.to_string()))?;
            let applied = EndpointChanges::try_from(&message)?.apply(&record.export.slices);
            record.export.slices = applied.map_err(|error| invalid(error.to_string()))?;
        }

        if endpoints_digest(&record.export.slices) != sent.digest {
            return Err(invalid("the broker has other endpoints".to_owned()));
        }
        Ok(record)
    }

    fn delete(&mut self, key: &v1::EntryKey, changes: &mut Changes) -> Result<(), InvalidField> {
        use v1::entry_key::Key;
        match key
            .key
            .as_ref()
            .ok_or_else(|| InvalidField::new("key", "is missing"))?
        {
            Key::Member(cluster) => {
                let cluster = convert::cluster_id("member", cluster)?;
                self.members.remove(&cluster);
                changes.members = true;
            }
            Key::Export(export) => {
                let (key, cluster) = export_key(export)?;
                if let Some(records) = self.records.get_mut(&key) {
                    records.remove(&cluster);
                    if records.is_empty() {
                        self.records.remove(&key);
                    }
                }
                changes.services.insert(key);
            }
            Key::Grant(grant) => {
                let (key, cluster) = export_key(grant)?;
                changes.services.insert(key.clone());
                self.grants.by_export.remove(&(key, cluster));
            }
            Key::Reservation(reserved) => {
                self.grants.reserved.remove(&namespace(reserved)?);
                changes.all = true;
            }
            Key::Confinement(confined) => {
                self.grants.confined.remove(&namespace(confined)?);
                changes.all = true;
            }
            Key::Drill(id) => {
                let ended = self.drills.remove(&DrillId(*id));
                changes
                    .services
                    .extend(ended.map(|announced| announced.drill.service));
                changes.drills = true;
            }
        }
        Ok(())
    }

    /// The state as the entries of a full sync. Drills are left out: a restarted agent must receive them from a broker.
    #[must_use]
    pub fn to_entries(&self) -> Vec<v1::Entry> {
        use v1::entry::Entry;
        let members = self.members.values().map(|view| {
            Entry::Member(v1::Member {
                view: Some(view.into()),
                ..v1::Member::default()
            })
        });
        let records = self
            .records
            .values()
            .flat_map(BTreeMap::values)
            .map(|record| Entry::Export(record.as_ref().into()));
        let grants = self.grants.by_export.iter().map(|((key, exporter), importers)| {
            let importers = importers.iter().map(ToString::to_string).collect();
            Entry::Grant(v1::Grant {
                key: Some(key.into()),
                exporter: exporter.to_string(),
                importers,
            })
        });
        let reservations = self.grants.reserved.iter().map(|(namespace, clusters)| {
            let clusters = clusters.iter().map(ToString::to_string).collect();
            Entry::Reservation(v1::Reservation {
                namespace: namespace.to_string(),
                clusters,
            })
        });
        let confinements = self.grants.confined.iter().map(|(namespace, label)| {
            Entry::Confinement(v1::Confinement {
                namespace: namespace.to_string(),
                label: label.clone(),
            })
        });
        let trust = Entry::Trust(self.trust.to_bundle());
        let brokers = Entry::Brokers(v1::Brokers {
            addresses: self.brokers.clone(),
            removed: self.removed_brokers.iter().copied().collect(),
            names: Vec::new(),
            restored_from: self.last_restore.backup.map(Into::into),
            settled: self.last_restore.settled.iter().map(Into::into).collect(),
        });
        let kept = (!self.kept.is_empty()).then(|| Entry::Kept((&self.kept).into()));
        let all = members
            .chain(records)
            .chain(grants)
            .chain(reservations)
            .chain(confinements)
            .chain(kept)
            .chain([trust, brokers]);
        all.map(|entry| v1::Entry { entry: Some(entry) }).collect()
    }
}

impl Trust {
    /// The bundle as a protobuf message.
    #[must_use]
    pub fn to_bundle(&self) -> v1::TrustBundle {
        v1::TrustBundle {
            trust_domain: self.trust_domain.clone(),
            roots: self
                .roots
                .iter()
                .map(|root| bytes::Bytes::copy_from_slice(root))
                .collect(),
            denied: self
                .denied
                .iter()
                .map(|key| bytes::Bytes::copy_from_slice(key))
                .collect(),
            foreign: tombolo_wire::convert::foreign::encode(&self.foreign),
            revision: self.revision,
        }
    }
}

/// Converts and checks a trust bundle.
///
/// # Errors
/// [`InvalidField`] if there are no roots, or if a denied key is not 32 bytes long.
pub fn trust(bundle: &v1::TrustBundle) -> Result<Trust, InvalidField> {
    if bundle.roots.is_empty() {
        return Err(InvalidField::new("trust.roots", "is empty"));
    }
    let denied = bundle.denied.iter().map(|key| {
        <[u8; 32]>::try_from(key.as_ref())
            .map_err(|_| InvalidField::new("trust.denied", format!("{} bytes are no SHA-256", key.len())))
    });
    Ok(Trust {
        trust_domain: bundle.trust_domain.clone(),
        denied: denied.collect::<Result<_, _>>()?,
        roots: bundle.roots.iter().map(|root| root.to_vec()).collect(),
        foreign: tombolo_wire::convert::foreign::decode(&bundle.foreign)?,
        revision: bundle.revision,
    })
}

fn clusters(field: &str, names: &[String]) -> Result<BTreeSet<ClusterId>, InvalidField> {
    if names.len() > MAX_CLUSTERS_NAMED {
        return Err(InvalidField::new(
            field,
            format!(
                "names {} clusters; at most {MAX_CLUSTERS_NAMED} are allowed",
                names.len()
            ),
        ));
    }
    names
        .iter()
        .map(|name| convert::cluster_id(field, name))
        .collect()
}

fn namespace(text: &str) -> Result<Namespace, InvalidField> {
    Namespace::parse(text).map_err(|error| InvalidField::new("namespace", error.to_string()))
}

fn export_key(key: &v1::ExportKey) -> Result<(ServiceKey, ClusterId), InvalidField> {
    Ok((
        convert::service_key("service", key.service.as_ref())?,
        convert::cluster_id("cluster", &key.cluster)?,
    ))
}

#[cfg(test)]
mod tests;
