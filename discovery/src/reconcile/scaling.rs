//! The exports that ask for scaling: what the platform must know about them, and what it has measured.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::Rng;
use tombolo_clusterset::model::capacity::Capacity;
use tombolo_clusterset::operations::scaling::{Request, RequestError, SERVICES_MAX, ScaledService};
use tombolo_clusterset::{Export, ServiceKey};

use super::Reconciler;

impl Reconciler {
    /// Replaces the capacities that the exports publish.
    pub fn set_capacities(
        &mut self,
        capacities: BTreeMap<ServiceKey, Capacity>,
        now_unix_ms: u64,
        rng: &mut impl Rng,
    ) {
        self.exports.are_capacities_measured = true;
        let before = std::mem::replace(&mut self.exports.capacities, capacities);
        let has_changed = |key: &&ServiceKey| before.get(*key) != self.exports.capacities.get(*key);

        let changed = self.scale_requests.keys().filter(has_changed).cloned().collect();
        self.refresh_exports(&changed, now_unix_ms, rng);
    }

    /// Without a capacity, other clusters would take the pods of a cover for the usual size, and cover them too.
    pub(super) fn keep_published_capacities(&mut self, keys: &BTreeSet<ServiceKey>) {
        if self.exports.are_capacities_measured {
            return;
        }

        for key in keys {
            if let Some(capacity) = self.admitted(key).and_then(|record| record.export.capacity) {
                self.exports.capacities.insert(key.clone(), capacity);
            }
        }
    }

    /// The valid exports that ask for scaling. Of those that name the same workload, the oldest one counts.
    #[must_use]
    pub fn scaled_services(&self) -> BTreeMap<ServiceKey, ScaledService> {
        let requests = self.scale_requests.iter();
        let mut valid: Vec<_> = requests
            .filter_map(|(key, request)| Some((self.exports.exports.get(key)?, request)))
            .collect();
        valid.sort_by_key(|(export, _)| export.claimed_created_ms);

        let mut owners = BTreeMap::new();
        let mut scaled = BTreeMap::new();
        for (export, request) in valid {
            let key = &export.key;
            let request = request.clone().and_then(|request| {
                let owner = *owners
                    .entry((&key.namespace, request.target.clone()))
                    .or_insert(key);
                match owner {
                    owner if owner != key => Err(RequestError::Shared(owner.name.to_string())),
                    _ if owners.len() > SERVICES_MAX => Err(RequestError::TooMany),
                    _ => Ok(request),
                }
            });
            scaled.insert(key.clone(), self.scaled_service(export, request));
        }
        scaled
    }

    pub(super) fn scaled_without_service(&self) -> BTreeSet<ServiceKey> {
        let all = self.scale_requests.keys();
        all.filter(|key| !self.exports.exports.contains_key(*key))
            .cloned()
            .collect()
    }

    fn scaled_service(&self, own: &Arc<Export>, request: Result<Request, RequestError>) -> ScaledService {
        let watched = self.watch.current();
        let records = watched
            .records
            .get(&own.key)
            .into_iter()
            .flat_map(BTreeMap::values);
        let others: Vec<_> = records
            .filter(|record| record.export.cluster != own.cluster)
            .filter(|record| {
                watched
                    .kept
                    .may_export(&own.key.namespace, &record.export.cluster)
            })
            .cloned()
            .collect();

        let exporters = others
            .iter()
            .map(|record| &record.export.cluster)
            .chain([&own.cluster]);
        let importers = exporters.filter_map(|id| Some((id.clone(), watched.importers(&own.key, id)?)));

        ScaledService {
            request,
            own: self.with_admitted_priority(own),
            importers: importers.collect(),
            others,
        }
    }

    /// All clusters must divide a cover alike, so a new priority counts only when the brokers have it.
    fn with_admitted_priority(&self, own: &Arc<Export>) -> Arc<Export> {
        match self.admitted(&own.key).map(|record| record.export.priority) {
            Some(priority) if priority != own.priority => Arc::new(Export {
                priority,
                ..Export::clone(own)
            }),
            _ => Arc::clone(own),
        }
    }

    pub(super) fn refresh_scale_requests(&mut self, keys: &BTreeSet<ServiceKey>) {
        for key in keys {
            let request = self
                .manifests
                .as_ref()
                .and_then(|all| all.exports.get(key)?.scale.clone());
            if self.scale_requests.get(key) == request.as_ref() {
                continue;
            }

            match request {
                Some(request) => self.scale_requests.insert(key.clone(), request),
                None => self.scale_requests.remove(key),
            };
            self.mark_metadata_dirty();
        }
    }
}
