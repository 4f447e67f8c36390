//! Which egress mode and which ServiceEntries count for a pod.

use std::cmp::Reverse;
use std::sync::Arc;

use tombolo_clusterset::{Namespace, ServiceKey};
use tombolo_traffic::egress::{Egress, EgressMode, EgressPolicies, ListedPort, Listings};
use tombolo_traffic::external::{Entry, Externals};
use tombolo_traffic::name::ROOT_NAMESPACE;
use tombolo_traffic::{Kind, ObjectName};

use super::Policies;
use crate::kinds::access_fields::is_root;

impl Policies {
    /// The egress of the pod of [`Self::for_pod`]. None: it may call everything.
    #[must_use]
    pub fn egress(&self) -> Option<&Egress> {
        self.egress.as_deref()
    }

    /// The ports of all entries that exist for the pod of [`Self::for_pod`], whether they count for its mode or not.
    #[must_use]
    pub fn listings(&self) -> &Listings {
        &self.listings
    }

    /// Applies the mode. With `Registered`, the other entries do not exist for the pod, so that no route can lead to them either.
    pub(super) fn with_egress(mut self) -> Self {
        self.listings = self.listings_of(&self.entries);
        let Some((mode, object)) = self.egress_mode().filter(|(mode, _)| *mode != EgressMode::Any) else {
            return self;
        };
        let counts = |entry: &&Entry| {
            let namespace = &entry.namespace;
            // Istio's Sidecar for the mesh stands for one in each namespace.
            let of_istio = object.kind == Kind::Sidecar && (*namespace == self.caller || is_root(namespace));
            *namespace == object.namespace || namespace.as_str() == ROOT_NAMESPACE || of_istio
        };
        let entries: Vec<Entry> = self.entries.iter().filter(counts).cloned().collect();
        let is_enforced = mode == EgressMode::Registered;
        self.egress = Some(Arc::new(Egress {
            is_enforced,
            object,
            listed: self.listings_of(&entries),
        }));
        if is_enforced {
            self.listings = self.listings_of(&entries);
            self.externals = Arc::new(Externals::new(entries));
        }
        self
    }

    /// A selector comes before a namespace, and that before the cluster. Among equally exact objects, the strictest counts, then the oldest.
    fn egress_mode(&self) -> Option<(EgressMode, ObjectName)> {
        let covering = self.egress_rules.iter().filter(|(origin, rule)| {
            let mut labels = rule.labels.iter();
            (rule.is_for_cluster || origin.name.namespace == self.caller)
                && labels.all(|(name, value)| self.labels.get(name) == Some(value))
        });
        let (origin, rule) = covering
            .min_by_key(|(_, rule)| (rule.is_for_cluster, rule.labels.is_empty(), Reverse(rule.mode)))?;
        Some((rule.mode, origin.name.clone()))
    }

    fn listings_of(&self, entries: &[Entry]) -> Listings {
        let rules = self.settings.iter().map(|(_, rule)| rule);
        let rules: Vec<_> = rules
            .filter(|rule| rule.requires_tls() && rule.callers.are_in(&self.caller))
            .collect();

        let ports = entries.iter().flat_map(|entry| &entry.listed);
        ports
            .map(|port| ListedPort {
                has_tls_rule: rules.iter().any(|rule| rule.requires_tls_of(port)),
                ..port.clone()
            })
            .collect()
    }
}

impl EgressPolicies for Policies {
    fn caller(&self) -> &Namespace {
        &self.caller
    }

    fn egress(&self) -> Option<&Egress> {
        self.egress.as_deref()
    }

    fn listings(&self) -> &Listings {
        &self.listings
    }

    fn requires_tls(&self, service: &ServiceKey, port: u16) -> bool {
        let policy = self.settings(service, port).policy;
        policy.tls.is_some() || policy.refusal.is_some()
    }
}
