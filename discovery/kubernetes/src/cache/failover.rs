//! The Services whose own name fails over: by their annotation, or by the label of their namespace.

use tombolo_clusterset::model::policy::FAILOVER_LOCAL;
use tombolo_clusterset::{Readiness, ServiceKey};
use tombolo_discovery::manifest::{Change, ServiceManifest};

use super::entries::CachedService;
use super::store::ObjectId;
use super::{Cache, Effects, WorkItem, id_of};
use crate::desired::failover::FailoverService;

impl Cache {
    /// The user's Service `key`, if its name fails over to other clusters.
    #[must_use]
    pub fn failover_service(&self, key: &ServiceKey) -> Option<FailoverService<'_>> {
        let service = self.user_service(key).filter(|_| self.fails_over(key))?;
        let slices = self.slices_of_service(key);
        let mut endpoints = slices.flat_map(|(_, slice)| &slice.manifest.slice.endpoints);
        Some(FailoverService {
            ports: &service.ports,
            families: &service.ip_families,
            has_ready_endpoint: endpoints.any(|endpoint| endpoint.readiness == Readiness::Ready),
        })
    }

    /// The Services whose annotation for failover has no effect.
    #[must_use]
    pub fn services_with_invalid_failover(&self) -> Vec<&ServiceKey> {
        let is_invalid = |service: &&ServiceManifest| {
            let value = service.failover.as_deref();
            value.is_some_and(|value| value != FAILOVER_LOCAL) && !service.fails_over()
        };
        let services = self.services.iter().filter_map(|(_, service)| service.of_user());
        services.filter(is_invalid).map(|service| &service.key).collect()
    }

    /// The UID of the user's Service `key`. None while it is being deleted.
    #[must_use]
    pub fn service_uid(&self, key: &ServiceKey) -> Option<&str> {
        match self.services.get(&id_of(key))? {
            CachedService::Foreign { uid, .. } => uid.as_deref(),
            CachedService::Own(_) => None,
        }
    }

    /// Whether the label of its namespace asks for an export of the Service `key`.
    #[must_use]
    pub fn needs_export(&self, key: &ServiceKey) -> bool {
        self.is_labelled(key.namespace.as_str()) && self.fails_over(key)
    }

    /// The Services for which that holds.
    pub(super) fn services_that_need_exports(&self) -> impl Iterator<Item = &ServiceKey> {
        let services = self.services.iter().filter_map(|(_, service)| service.of_user());
        let keys = services.map(|service| &service.key);
        keys.filter(|key| self.needs_export(key))
    }

    pub(super) fn fails_over(&self, key: &ServiceKey) -> bool {
        let service = self.user_service(key);
        service.is_some_and(|service| service.fails_over_if(self.is_labelled(key.namespace.as_str())))
    }

    /// Whether the namespace has the label.
    pub(super) fn is_labelled(&self, namespace: &str) -> bool {
        let cached = self.namespaces.get(&ObjectId::new("", namespace));
        cached.is_some_and(|namespace| namespace.has_failover_label)
    }

    /// The change that tells the agent the current state of `service`.
    pub(super) fn service_change(&self, service: &ServiceManifest) -> Change {
        let manifest = ServiceManifest {
            is_in_labelled_namespace: self.is_labelled(service.key.namespace.as_str()),
            ..service.clone()
        };
        Change::Service(service.key.clone(), Some(Box::new(manifest)))
    }

    /// `namespace` has got or lost the label.
    pub(super) fn label_changed(&self, namespace: &str, effects: &mut Effects) {
        let services = self.services.in_namespace(namespace);

        for service in services.filter_map(|(_, service)| service.of_user()) {
            effects.dirty.insert(WorkItem::Service(service.key.clone()));
            if self.initial_reported && self.is_reported(&service.key) {
                effects.changes.push(self.service_change(service));
            }
        }
        effects.failover = true;
    }
}
