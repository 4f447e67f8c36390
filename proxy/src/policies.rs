//! The policies of the newest snapshot. They are compiled when they change; a request only reads them.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use tombolo_clusterset::snapshot::{PolicyObject, SharedMap};
use tombolo_clusterset::{Namespace, Snapshot};
use tombolo_traffic::telemetry::Telemetry;
use tombolo_traffic::token::fetched::KeySets;
use tombolo_traffic::{Object, ObjectName, Policies};

/// The policies for the workloads of one namespace.
#[derive(Debug)]
pub(crate) struct CurrentPolicies {
    pub(crate) caller: Namespace,
    /// The labels of the calling pod.
    labels: BTreeMap<String, String>,
    last: ArcSwapOption<Compiled>,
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

impl CurrentPolicies {
    pub(crate) fn new(caller: Namespace, labels: BTreeMap<String, String>) -> Self {
        Self {
            caller,
            labels,
            last: ArcSwapOption::empty(),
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
        let policies =
            Policies::new(&objects.collect::<Vec<_>>(), self.caller.clone()).for_pod(self.labels.clone());
        let compiled = Arc::new(Compiled {
            objects: snapshot.policies.clone(),
            key_sets,
            telemetry: policies.telemetry(),
            policies,
        });
        self.last.store(Some(Arc::clone(&compiled)));
        compiled
    }
}
