//! The policies of the newest snapshot. A task compiles the objects that have changed. A call that sees the
//! snapshot first does so itself, because routes and services must be of the same snapshot.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use imbl::ordmap::DiffItem;
use parking_lot::Mutex;
use tombolo_clusterset::model::snapshot::{PolicyObject, SharedMap};
use tombolo_clusterset::{Namespace, Snapshot};
use tombolo_traffic::mtls::{self, MtlsMode};
use tombolo_traffic::telemetry::Telemetry;
use tombolo_traffic::token::fetched::KeySets;
use tombolo_traffic_api::{Object, Policies};
use tombolo_wire::local::SnapshotFeed;

/// The workload behind a sidecar.
#[derive(Debug, Clone)]
pub struct Workload {
    /// Its namespace.
    pub namespace: Namespace,
    /// The labels of its pod.
    pub labels: BTreeMap<String, String>,
}

/// Compiles the policies for one process.
#[derive(Debug)]
pub(crate) struct Compiler {
    /// None in a gateway, which only reads access rules.
    workload: Option<Workload>,
    last: ArcSwapOption<PolicySet>,
    compiling: Mutex<()>,
}

/// The policies and the objects that they were made from.
#[derive(Debug)]
pub(crate) struct PolicySet {
    objects: SharedMap<String, PolicyObject>,
    /// The keys of token issuers in each object. They stay in use while a new agent has not fetched them.
    key_sets: BTreeMap<String, KeySets>,
    pub(crate) policies: Policies,
    pub(crate) telemetry: Telemetry,
}

impl Compiler {
    pub(crate) fn new(workload: Option<Workload>) -> Self {
        Self {
            workload,
            last: ArcSwapOption::empty(),
            compiling: Mutex::default(),
        }
    }

    pub(crate) fn has_workload(&self) -> bool {
        self.workload.is_some()
    }

    /// Compiles the policies of each new snapshot, for as long as the process runs.
    pub(crate) async fn run(&self, snapshots: &SnapshotFeed) {
        let mut snapshots = snapshots.receiver();
        loop {
            let snapshot = snapshots.borrow_and_update().clone();
            if let Some(snapshot) = snapshot {
                self.of(&snapshot);
            }
            if snapshots.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    pub(crate) fn of(&self, snapshot: &Snapshot) -> Arc<PolicySet> {
        let current = || (self.last.load_full()).filter(|last| last.objects.ptr_eq(&snapshot.policies));
        current().unwrap_or_else(|| {
            let _compiling = self.compiling.lock();
            current().unwrap_or_else(|| {
                let compiled = Arc::new(self.compile(&snapshot.policies, self.last.load().as_deref()));
                self.last.store(Some(Arc::clone(&compiled)));
                compiled
            })
        })
    }

    fn compile(&self, objects: &SharedMap<String, PolicyObject>, old: Option<&PolicySet>) -> PolicySet {
        let mut key_sets = old.map(|old| old.key_sets.clone()).unwrap_or_default();
        let changed = old.and_then(|old| {
            old.objects
                .diff(objects)
                .try_fold(old.policies.clone(), |policies, change| {
                    let (DiffItem::Add(name, _)
                    | DiffItem::Remove(name, _)
                    | DiffItem::Update { new: (name, _), .. }) = change;
                    let [before, after] =
                        [&old.objects, objects].map(|objects| read(name, objects.get(name)?, &mut key_sets));
                    policies.replaced(before.as_ref(), after.as_ref())
                })
        });

        let policies = changed.unwrap_or_else(|| {
            let all: Vec<Object> = objects
                .iter()
                .filter_map(|(name, object)| read(name, object, &mut key_sets))
                .collect();
            match &self.workload {
                Some(workload) => {
                    Policies::new(&all, workload.namespace.clone()).for_pod(workload.labels.clone())
                }
                None => Policies::for_any_caller(&all),
            }
        });

        key_sets.retain(|name, _| objects.contains_key(name));
        PolicySet {
            objects: objects.clone(),
            key_sets,
            telemetry: (self.workload.as_ref())
                .map(|_| policies.telemetry())
                .unwrap_or_default(),
            policies,
        }
    }
}

/// The object `name`, with the keys that are known for it. Its own keys are known afterwards.
fn read(name: &str, stored: &PolicyObject, key_sets: &mut BTreeMap<String, KeySets>) -> Option<Object> {
    let mut object = Object::from_snapshot(stored).or_else(|| Object::unreadable(name))?;
    if let Some(known) = key_sets.remove(name) {
        object.add_keys(&known);
    }

    let sources = object.key_sources().into_iter();
    let own: KeySets = sources
        .filter_map(|source| Some((source.id(), object.fetched_keys(&source.url)?.clone())))
        .collect();
    key_sets.extend((!own.is_empty()).then(|| (name.to_owned(), own)));
    Some(object)
}

impl PolicySet {
    /// Policies that come from no snapshot. `key_sets` has the keys of their token issuers.
    pub(crate) fn of_objects(objects: &[Object], key_sets: &KeySets) -> Self {
        let mut objects = objects.to_vec();
        objects.iter_mut().for_each(|object| object.add_keys(key_sets));

        Self {
            objects: SharedMap::default(),
            key_sets: BTreeMap::new(),
            policies: Policies::for_any_caller(&objects),
            telemetry: Telemetry::default(),
        }
    }

    /// The keys that the agent has fetched for any of the objects.
    pub(crate) fn fetched_keys(&self) -> KeySets {
        self.key_sets.values().flat_map(KeySets::clone).collect()
    }

    /// Whether a policy disables mTLS for the pod at `address`, which has a sidecar. Caller and pod come to
    /// the same result.
    pub(crate) fn disables_mtls(
        &self,
        snapshot: &Snapshot,
        namespace: &Namespace,
        address: SocketAddr,
    ) -> bool {
        let pod = || mtls::Workload::at(snapshot, namespace, address);
        self.policies.disables_mtls() && self.policies.mtls(&pod()).0 == MtlsMode::Disabled
    }
}
