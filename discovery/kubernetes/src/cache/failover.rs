//! The Services whose own name fails over: by their annotation, or by the label of their namespace.

use kube::core::DynamicObject;
use kube::runtime::watcher::Event;
use tombolo_clusterset::model::policy::FAILOVER_LOCAL;
use tombolo_clusterset::{Readiness, ServiceKey};
use tombolo_discovery::manifest::{Change, ServiceManifest};

use super::entries::CachedService;
use super::store::ObjectId;
use super::{Cache, Effects, WorkItem, id_of};
use crate::desired::failover::FailoverService;
use crate::scrapes::ServiceMonitor;

impl Cache {
    /// The user's Service `key`, if its name fails over to other clusters.
    #[must_use]
    pub fn failover_service(&self, key: &ServiceKey) -> Option<FailoverService<'_>> {
        let service = self.user_service(key).filter(|_| self.fails_over(key))?;
        Some(FailoverService {
            ports: &service.ports,
            families: &service.ip_families,
            has_ready_endpoint: self.has_ready_endpoint(key),
            is_scraped: self.is_scraped(key),
        })
    }

    /// Applies an event of the watch for ServiceMonitors.
    pub fn monitor_event(&mut self, event: Event<DynamicObject>, effects: &mut Effects) {
        let changed = self.monitors.apply_event(event, ServiceMonitor::read);
        if changed.is_empty() || !self.initial_reported {
            return;
        }

        let keys = self
            .services
            .iter()
            .filter_map(|(_, service)| Some(&service.of_user()?.key));
        let affected = keys.filter(|key| self.fails_over(key));
        effects.dirty.extend(affected.cloned().map(WorkItem::Service));
    }

    /// Whether one of the own endpoints of the Service `key` is ready.
    #[must_use]
    pub fn has_ready_endpoint(&self, key: &ServiceKey) -> bool {
        let slices = self.slices_of_service(key);
        let mut endpoints = slices.flat_map(|(_, slice)| &slice.manifest.slice.endpoints);
        endpoints.any(|endpoint| endpoint.readiness == Readiness::Ready)
    }

    fn is_scraped(&self, key: &ServiceKey) -> bool {
        let Some(CachedService::Foreign {
            labels,
            invites_scrapes,
            ..
        }) = self.services.get(&id_of(key))
        else {
            return false;
        };

        *invites_scrapes
            || self
                .monitors
                .iter()
                .any(|(_, monitor)| monitor.selects(key.namespace.as_str(), labels))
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

    /// Whether it would, but for the disk of that Service.
    #[must_use]
    pub fn is_held_by_disk(&self, key: &ServiceKey) -> bool {
        let service = self.user_service(key).filter(|_| self.has_disk(key));
        let service = service.map(|service| self.with_surroundings(service));
        service.is_some_and(|service| service.is_in_labelled_namespace && service.is_held_by_disk())
    }

    /// The Services for which the label asks for an export.
    pub(super) fn services_that_need_exports(&self) -> impl Iterator<Item = &ServiceKey> {
        let services = self.services.iter().filter_map(|(_, service)| service.of_user());
        let keys = services.map(|service| &service.key);
        keys.filter(|key| self.needs_export(key))
    }

    pub(super) fn fails_over(&self, key: &ServiceKey) -> bool {
        let service = self.user_service(key);
        let follows_label = self.is_labelled(key.namespace.as_str()) && !self.has_disk(key);
        service.is_some_and(|service| service.fails_over_if(follows_label))
    }

    /// Whether the namespace has the label.
    pub(super) fn is_labelled(&self, namespace: &str) -> bool {
        let cached = self.namespaces.get(&ObjectId::new("", namespace));
        cached.is_some_and(|namespace| namespace.has_failover_label)
    }

    /// The change that tells the agent the current state of `service`.
    pub(super) fn service_change(&self, service: &ServiceManifest) -> Change {
        let manifest = self.with_surroundings(service);
        Change::Service(service.key.clone(), Some(Box::new(manifest)))
    }

    /// `service` with what its namespace and its pods say.
    fn with_surroundings(&self, service: &ServiceManifest) -> ServiceManifest {
        ServiceManifest {
            is_in_labelled_namespace: self.is_labelled(service.key.namespace.as_str()),
            has_disk: self.has_disk(&service.key),
            ..service.clone()
        }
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
