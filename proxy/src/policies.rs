//! The policies of the newest snapshot. They are compiled when they change; a request only reads them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use tokio::sync::watch;
use tombolo_clusterset::snapshot::{PolicyObject, SharedMap};
use tombolo_clusterset::{Namespace, Snapshot};
use tombolo_traffic::mtls::{self, MtlsMode};
use tombolo_traffic::telemetry::Telemetry;
use tombolo_traffic::token::fetched::KeySets;
use tombolo_traffic::{Object, ObjectName, Policies};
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
    last: ArcSwapOption<Compiled>,
    /// Signals that open connections must be checked against the access rules again.
    pub(crate) changes: watch::Sender<()>,
}

/// The policies and the objects that they were made from.
#[derive(Debug)]
pub(crate) struct Compiled {
    objects: SharedMap<String, PolicyObject>,
    /// The keys of token issuers in each object. They stay in use while a new agent has not fetched them.
    key_sets: BTreeMap<ObjectName, KeySets>,
    pub(crate) policies: Policies,
    pub(crate) telemetry: Telemetry,
}

impl Compiler {
    pub(crate) fn new(workload: Option<Workload>) -> Self {
        Self {
            workload,
            last: ArcSwapOption::empty(),
            changes: watch::Sender::default(),
        }
    }

    /// Compiles the policies of each new snapshot, for as long as the process runs.
    pub(crate) async fn run(&self, snapshots: &SnapshotFeed) {
        let mut snapshots = snapshots.receiver();
        let mut before: Option<Arc<Compiled>> = None;
        loop {
            let snapshot = snapshots.borrow_and_update().clone();
            let current = snapshot.map(|snapshot| self.of(&snapshot));
            if before.as_ref().map(Arc::as_ptr) != current.as_ref().map(Arc::as_ptr) {
                self.changes.send_replace(());
            }
            before = current;
            if snapshots.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    pub(crate) fn of(&self, snapshot: &Snapshot) -> Arc<Compiled> {
        let old = match self.last.load_full() {
            Some(old) if old.objects.ptr_eq(&snapshot.policies) => return old,
            old => old,
        };
        let mut key_sets = BTreeMap::new();
        let objects = snapshot.policies.iter().filter_map(|(name, object)| {
            let mut object =
                Object::decode(&object.document, object.created_ms).or_else(|| Object::unreadable(name))?;
            if let Some(known) = old.as_ref().and_then(|old| old.key_sets.get(&object.name)) {
                object.add_keys(known);
            }
            let urls = object.key_urls().into_iter();
            let own: KeySets = urls
                .filter_map(|url| object.fetched_keys(&url).cloned().map(|keys| (url, keys)))
                .collect();
            key_sets.extend((!own.is_empty()).then(|| (object.name.clone(), own)));
            Some(object)
        });
        #[expect(clippy::expect_used, reason = "the text is a valid name")]
        let Workload { namespace, labels } = self.workload.clone().unwrap_or_else(|| Workload {
            namespace: Namespace::parse("default").expect("a valid name"),
            labels: BTreeMap::new(),
        });
        let policies = Policies::new(&objects.collect::<Vec<_>>(), namespace).for_pod(labels);
        let compiled = Arc::new(Compiled {
            objects: snapshot.policies.clone(),
            key_sets,
            telemetry: (self.workload.as_ref())
                .map(|_| policies.telemetry())
                .unwrap_or_default(),
            policies,
        });
        self.last.store(Some(Arc::clone(&compiled)));
        compiled
    }
}

impl Compiled {
    /// Whether a policy disables mTLS for the pod at `address`, which has a sidecar. Caller and pod come to the same result.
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
