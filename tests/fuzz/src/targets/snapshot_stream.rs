//! The agent's snapshot stream: any sequence of valid and invalid events, compared with simple maps.
//!
//! - A reader gets a snapshot at the end of each batch. It equals the maps.
//! - An invalid entry is ignored, and the previous value is kept.
//! - An event that violates the protocol is refused and has no effect.
//! - The changes between two snapshots, sent as events or as a delta, lead to the same snapshot.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use arbitrary::{Arbitrary, Unstructured};
use prost::Message;
use tombolo_clusterset::model::snapshot::{
    ClusterView, EndpointChanges, Import, KnownAddress, LocalExport, PolicyObject, Snapshot, Version, apply,
    diff,
};
use tombolo_clusterset::{ClusterId, EndpointSlice, Namespace, ServiceKey};
use tombolo_wire::convert::{MAX_TEXT, SnapshotBatch, addresses};
use tombolo_wire::local::{Interest, snapshot_changes, snapshot_events};
use tombolo_wire::v1;
use tombolo_wire::v1::snapshot_event::Event;

use super::steps;
use crate::{Target, world};

/// Several snapshots of four clusters and four services.
pub const TARGET: Target = Target {
    name: "snapshot_stream",
    run,
    input_max: 8 * 1024,
    memory_max: 8 << 20,
};

#[derive(Debug, Arbitrary)]
enum Step {
    Init,
    Cluster {
        which: u8,
        variant: u8,
    },
    Import {
        which: u8,
        variant: u8,
    },
    Export {
        which: u8,
        variant: u8,
    },
    Trust {
        root: u8,
    },
    NoCluster {
        which: u8,
    },
    NoImport {
        which: u8,
    },
    NoExport {
        which: u8,
    },
    /// Other endpoints of an import or export.
    Endpoints {
        which: u8,
        variant: u8,
        export: bool,
    },
    Addresses {
        which: u8,
        has_sidecar: bool,
    },
    NoAddresses {
        which: u8,
    },
    Done {
        init: bool,
        revision: u8,
        fresh: bool,
    },
    /// Any bytes that can be decoded as an event.
    Raw(Vec<u8>),
}

/// The expected content, computed in the simplest way.
#[derive(Debug, Clone, Default, PartialEq)]
struct Maps {
    clusters: BTreeMap<ClusterId, ClusterView>,
    imports: BTreeMap<ServiceKey, Import>,
    exports: BTreeMap<ServiceKey, LocalExport>,
    services: BTreeMap<ServiceKey, Import>,
    addresses: BTreeMap<IpAddr, KnownAddress>,
    policies: BTreeMap<String, PolicyObject>,
    roots: Vec<Vec<u8>>,
    denied: Vec<[u8; 32]>,
    trust_domain: String,
}

fn run(input: &[u8]) {
    let here = world::cluster(0);
    let mut batch = SnapshotBatch::new(here.clone());
    let mut maps = Maps::default();
    let mut in_init = false;
    let mut seen = Arc::new(Snapshot::empty(here.clone()));
    // Updates `seen` with the events that a server would send.
    let mut follower = SnapshotBatch::new(here.clone());
    feed(&mut follower, snapshot_events(&seen, &everything()));
    for step in steps::<Step>(&mut Unstructured::new(input)) {
        let Some(event) = event(step) else { continue };
        let expected = maps.take(&event, &here, &mut in_init);
        let message = v1::SnapshotEvent { event: Some(event) };
        match batch.take(&message, drop) {
            Err(invalid) => {
                assert!(expected.is_err(), "{invalid}");
                return;
            }
            Ok(None) => assert_eq!(expected, Ok(false)),
            Ok(Some(snapshot)) => {
                assert_eq!(expected, Ok(true));
                assert!(Maps::of(&snapshot) == maps, "the snapshot differs from the maps");
                let followed = feed(&mut follower, snapshot_changes(&seen, &snapshot, &everything()));
                assert!(
                    followed.as_ref() == Some(&snapshot),
                    "the changes lead to another snapshot"
                );
                let delta = diff(&seen, &snapshot);
                assert!(
                    apply(&seen, delta).as_ref() == Ok(&*snapshot),
                    "the delta leads to another snapshot"
                );
                seen = snapshot;
            }
        }
    }
}

/// Applies `events` and returns the last snapshot.
fn feed(batch: &mut SnapshotBatch, events: Vec<v1::SnapshotEvent>) -> Option<Arc<Snapshot>> {
    let mut last = None;
    for event in events {
        let whole = |invalid| panic!("an entry from a server is invalid: {invalid}");
        last = batch
            .take(&event, whole)
            .expect("the events from a server are valid")
            .or(last);
    }
    last
}

fn event(step: Step) -> Option<Event> {
    use v1::snapshot_entry::Entry;
    use v1::snapshot_key::Key;
    let entry = |entry| Event::Apply(v1::SnapshotEntry { entry: Some(entry) });
    let key = |key| Event::Delete(v1::SnapshotKey { key: Some(key) });
    Some(match step {
        Step::Init => Event::Init(v1::SnapshotInit {}),
        Step::Cluster { which, variant } => entry(Entry::Cluster(world::view(which, variant))),
        Step::Import { which, variant } => entry(Entry::Import(world::import(which, variant))),
        Step::Export { which, variant } => entry(Entry::Export(world::local_export(which, variant))),
        Step::Trust { root } => entry(Entry::Trust(world::trust(root, 1))),
        Step::NoCluster { which } => key(Key::Cluster(world::cluster(which).to_string())),
        Step::NoImport { which } => key(Key::Import((&world::service(which)).into())),
        Step::NoExport { which } => key(Key::Export((&world::service(which)).into())),
        Step::Endpoints {
            which,
            variant,
            export,
        } => {
            let of = (&world::service(which)).into();
            let slices = world::local_export(which, variant).slices.into_iter();
            let slices = slices.map(|slice| v1::SliceChange {
                change: Some(v1::slice_change::Change::Whole(slice)),
            });
            entry(Entry::Endpoints(v1::EndpointChanges {
                of: Some(v1::SnapshotKey {
                    key: Some(if export { Key::Export(of) } else { Key::Import(of) }),
                }),
                cluster: world::cluster(0).to_string(),
                slices: slices.collect(),
            }))
        }
        Step::Addresses { which, has_sidecar } => entry(Entry::Addresses(v1::KnownAddresses {
            namespace: world::service(which).namespace.to_string(),
            has_sidecar,
            addresses: Some(one_address(which)),
        })),
        Step::NoAddresses { which } => key(Key::Addresses(one_address(which))),
        Step::Done {
            init,
            revision,
            fresh,
        } => {
            let version = Version {
                incarnation: 1,
                revision: revision.into(),
                local: 0,
            };
            let meta = v1::SnapshotMeta {
                version: Some(version.into()),
                cluster: world::cluster(0).to_string(),
                fresh,
                confirmed_unix_ms: revision.into(),
                ..Default::default()
            };
            if init {
                Event::InitDone(meta)
            } else {
                Event::Commit(meta)
            }
        }
        Step::Raw(bytes) => v1::SnapshotEvent::decode(bytes.as_slice()).ok()?.event?,
    })
}

impl Maps {
    /// Applies an event of the stream for `here`. Returns whether it completes a snapshot, or an error if it violates the
    /// protocol.
    fn take(&mut self, event: &Event, here: &ClusterId, in_init: &mut bool) -> Result<bool, ()> {
        match event {
            Event::Init(_) => {
                *self = Self::default();
                *in_init = true;
                Ok(false)
            }
            Event::Apply(entry) => self.put(entry).map(|()| false),
            Event::Delete(key) => self.remove(key).map(|()| false),
            Event::InitDone(meta) => {
                *in_init = false;
                check_meta(meta, here).map(|()| true)
            }
            Event::Commit(_) if *in_init => Err(()),
            Event::Commit(meta) => check_meta(meta, here).map(|()| true),
        }
    }

    fn put(&mut self, entry: &v1::SnapshotEntry) -> Result<(), ()> {
        use v1::snapshot_entry::Entry;
        match entry.entry.as_ref().ok_or(())? {
            Entry::Cluster(view) => {
                let view = ClusterView::try_from(view).ok();
                self.clusters.extend(view.map(|view| (view.id.clone(), view)));
            }
            Entry::Import(import) => {
                let import = Import::try_from(import).ok();
                self.imports
                    .extend(import.map(|import| (import.key.clone(), import)));
            }
            Entry::Service(service) => {
                let service = tombolo_wire::convert::stored::parse_service(service).ok();
                self.services
                    .extend(service.map(|service| (service.key.clone(), service)));
            }
            Entry::Export(export) => match (LocalExport::try_from(export), &export.key) {
                (Ok(export), _) => drop(self.exports.insert(export.key.clone(), export)),
                (Err(_), Some(key)) => {
                    let key = ServiceKey::try_from(key).ok();
                    key.and_then(|key| self.exports.remove(&key));
                }
                (Err(_), None) => {}
            },
            Entry::Trust(trust) if trust.trust_domain.len() > MAX_TEXT => return Err(()),
            Entry::Trust(trust) => {
                let denied = trust.denied.iter().map(|key| key.as_ref().try_into());
                self.denied = denied.collect::<Result<_, _>>().map_err(drop)?;
                self.roots = trust.roots.iter().map(|root| root.to_vec()).collect();
                self.trust_domain.clone_from(&trust.trust_domain);
            }
            Entry::Policy(policy) if policy.key.len() > MAX_TEXT => {}
            Entry::Policy(policy) => {
                let object = PolicyObject {
                    created_ms: policy.created_ms,
                    document: policy.document.clone(),
                };
                self.policies.insert(policy.key.clone(), object);
            }
            Entry::Addresses(known) => {
                let addresses = addresses(known.addresses.as_ref().unwrap_or(&Default::default()));
                let namespace = Namespace::parse(&known.namespace);
                if let (Ok(addresses), Ok(namespace)) = (addresses, namespace) {
                    let known = KnownAddress {
                        namespace,
                        has_sidecar: known.has_sidecar,
                    };
                    let addresses = addresses.into_iter();
                    self.addresses
                        .extend(addresses.map(|address| (address, known.clone())));
                }
            }
            Entry::Endpoints(changes) => self.change_endpoints(changes)?,
        }
        Ok(())
    }

    fn change_endpoints(&mut self, message: &v1::EndpointChanges) -> Result<(), ()> {
        use v1::snapshot_key::Key;
        let changes = EndpointChanges::try_from(message).map_err(drop)?;
        let key = message.of.as_ref().and_then(|of| of.key.as_ref()).ok_or(())?;
        let service = |key| ServiceKey::try_from(key).map_err(drop);
        let slices = match key {
            Key::Export(key) => self
                .exports
                .get_mut(&service(key)?)
                .map(|export| &mut export.slices),
            Key::Import(key) => slices_of(self.imports.get_mut(&service(key)?), &changes),
            Key::Service(key) => slices_of(self.services.get_mut(&service(key)?), &changes),
            _ => None,
        };
        let slices = slices.ok_or(())?;
        *slices = changes.apply(slices).map_err(drop)?;
        Ok(())
    }

    fn remove(&mut self, key: &v1::SnapshotKey) -> Result<(), ()> {
        use v1::snapshot_key::Key;
        let service = |key| ServiceKey::try_from(key).map_err(drop);
        match key.key.as_ref().ok_or(())? {
            Key::Cluster(id) => drop(self.clusters.remove(id.as_str())),
            Key::Import(key) => drop(self.imports.remove(&service(key)?)),
            Key::Export(key) => drop(self.exports.remove(&service(key)?)),
            Key::Service(key) => drop(self.services.remove(&service(key)?)),
            Key::Policy(key) if key.len() > MAX_TEXT => return Err(()),
            Key::Policy(key) => drop(self.policies.remove(key)),
            Key::Addresses(list) => {
                let gone = addresses(list).map_err(drop)?;
                self.addresses.retain(|address, _| !gone.contains(address));
            }
        }
        Ok(())
    }

    fn of(snapshot: &Snapshot) -> Self {
        let plain = |import: &Arc<Import>| import.as_ref().clone();
        Self {
            clusters: snapshot.clusters.clone(),
            imports: snapshot
                .imports
                .iter()
                .map(|(key, import)| (key.clone(), plain(import)))
                .collect(),
            exports: snapshot
                .exports
                .iter()
                .map(|(key, export)| (key.clone(), export.as_ref().clone()))
                .collect(),
            services: snapshot
                .services
                .iter()
                .map(|(key, service)| (key.clone(), plain(service)))
                .collect(),
            policies: snapshot
                .policies
                .iter()
                .map(|(key, policy)| (key.clone(), policy.as_ref().clone()))
                .collect(),
            addresses: snapshot
                .addresses
                .iter()
                .map(|(address, known)| (*address, known.as_ref().clone()))
                .collect(),
            roots: snapshot.roots.clone(),
            denied: snapshot.denied.clone(),
            trust_domain: snapshot.trust_domain.clone(),
        }
    }
}

fn slices_of<'a>(
    service: Option<&'a mut Import>,
    changes: &EndpointChanges,
) -> Option<&'a mut Vec<EndpointSlice>> {
    service?
        .clusters
        .get_mut(&changes.cluster)
        .map(|cluster| &mut cluster.slices)
}

fn one_address(which: u8) -> v1::AddressList {
    v1::AddressList {
        ipv4: vec![10, 1, 0, which % 4].into(),
        ..Default::default()
    }
}

fn everything() -> Interest {
    Interest {
        policies: true,
        cluster_services: true,
        ..Interest::default()
    }
}

/// The state of another cluster is invalid for this reader.
fn check_meta(meta: &v1::SnapshotMeta, here: &ClusterId) -> Result<(), ()> {
    let is_ours = meta.cluster == here.as_str();
    meta.version.filter(|_| is_ours).map(drop).ok_or(())
}
