//! The settings of one TrafficPolicy or DestinationRule.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tombolo_clusterset::ServiceKey;
use tombolo_traffic::ObjectName;
use tombolo_traffic::callers::Callers;
use tombolo_traffic::egress::ListedPort;
use tombolo_traffic::hosts::Host;
use tombolo_traffic::model::{Credential, ServicePolicy, Subset};

/// The settings of one object.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The services that the settings are for.
    pub hosts: Vec<Host>,
    /// The object does not exist for other callers.
    pub callers: Callers,
    /// `exportTo` of a DestinationRule as it is written, or `.` if it has a selector. It decides which rules are merged.
    pub exports: BTreeSet<String>,
    /// Whether a DestinationRule selects pods. A substitute does so even if it has lost all labels.
    pub(crate) has_selector: bool,
    /// Whether it takes the place of an object with a problem.
    pub is_substitute: bool,
    pub policy: ServicePolicy,
    /// Settings that replace `policy` for one port.
    pub ports: BTreeMap<u16, ServicePolicy>,
    pub subsets: Vec<SubsetRule>,
}

/// A subset as an object describes it.
#[derive(Debug, Clone)]
pub struct SubsetRule {
    pub name: Arc<str>,
    subset: Subset,
    pub policy: ServicePolicy,
    /// The parts of `policy` that count. The subset inherits the others.
    pub(crate) overrides: Overrides,
    /// Settings that replace `policy` for one port. They inherit only the budget.
    pub ports: BTreeMap<u16, ServicePolicy>,
}

/// The parts of its settings that a subset sets itself.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Overrides {
    pub balancing: bool,
    /// The limits, and the time limits of connections.
    pub pool: bool,
    pub ejection: bool,
    pub budget: bool,
}

/// A subset and its settings.
#[derive(Debug, Clone)]
pub struct SubsetSettings {
    /// Which endpoints belong to it.
    pub subset: Subset,
    /// Its settings.
    pub policy: Arc<ServicePolicy>,
}

impl Settings {
    /// The Secrets that the object names.
    pub fn credentials(&self) -> impl Iterator<Item = &Credential> {
        let policies = self.ports.values().chain([&self.policy]);
        policies.filter_map(|policy| policy.tls.as_ref()?.credential.as_ref())
    }

    /// Whether the object lets no request to some port go out in plain text.
    pub(crate) fn requires_tls(&self) -> bool {
        let mut policies = self.ports.values().chain([&self.policy]);
        policies.any(|policy| policy.tls.is_some() || policy.refusal.is_some())
    }

    /// The same for a host and the port of `listed`.
    pub fn requires_tls_of(&self, listed: &ListedPort) -> bool {
        let policy = self.ports.get(&listed.number).unwrap_or(&self.policy);
        (policy.tls.is_some() || policy.refusal.is_some()) && self.name_host_of(listed)
    }

    /// Whether the object is for a host of `listed`, which must be in its own namespace.
    pub fn concern(&self, origin: &ObjectName, listed: &ListedPort) -> bool {
        origin.namespace == listed.object.namespace && self.name_host_of(listed)
    }

    /// Whether the object is for a host of `listed`.
    pub fn name_host_of(&self, listed: &ListedPort) -> bool {
        let namespace = &listed.object.namespace;
        let is_meant = |host: &Host| {
            let mut services = listed
                .hosts
                .iter()
                .map(|name| ServiceKey::new(namespace.clone(), name.clone()));
            // A rule can name one host of an entry for a whole domain.
            services.any(|service| host.covers(&service).is_some())
                || matches!(host, Host::External(name) if listed.pattern(name).is_some())
        };
        self.hosts.iter().any(is_meant)
    }

    /// Whether the object may leave TLS to an egress gateway for `port` of `service`, for any callers: it names a Secret, or cannot be
    /// applied.
    pub fn may_need_gateway(&self, service: &ServiceKey, port: u16) -> bool {
        let policy = self.ports.get(&port).unwrap_or(&self.policy);
        let has_credential = policy.tls.as_ref().is_some_and(|tls| tls.credential.is_some());

        (has_credential || policy.refusal.is_some())
            && self.hosts.iter().any(|host| host.covers(service).is_some())
    }

    /// Whether the object sets more than subsets and rate limits.
    pub(crate) fn has_exclusive_settings(&self) -> bool {
        let nothing = ServicePolicy {
            objects: self.policy.objects.clone(),
            rate_limits: self.policy.rate_limits.clone(),
            ..ServicePolicy::default()
        };
        self.policy != nothing || !self.ports.is_empty()
    }

    /// Whether the object sets more than subsets.
    pub(crate) fn has_policy(&self) -> bool {
        self.has_exclusive_settings() || !self.policy.rate_limits.is_empty()
    }
}

impl SubsetRule {
    /// A subset that inherits all settings.
    pub fn new(name: Arc<str>, subset: Subset) -> Self {
        Self {
            name,
            subset,
            policy: ServicePolicy::default(),
            overrides: Overrides::default(),
            ports: BTreeMap::new(),
        }
    }

    /// The settings at `port`, where the service has `inherited`.
    pub(crate) fn settings(&self, inherited: &ServicePolicy, port: u16) -> SubsetSettings {
        let (own, overrides) = match self.ports.get(&port) {
            Some(own) => (
                own,
                Overrides {
                    balancing: true,
                    pool: true,
                    ejection: true,
                    budget: false,
                },
            ),
            None => (&self.policy, self.overrides),
        };
        let mut policy = inherited.clone();
        if overrides.balancing {
            policy.balancing = own.balancing.clone();
            policy.warmup = own.warmup;
            policy.localities = own.localities.clone();
        }
        if overrides.pool {
            policy.wants_http2 = own.wants_http2;
            policy.limits = own.limits;
            policy.timeouts.idle = own.timeouts.idle;
            policy.timeouts.connect = own.timeouts.connect;
        }
        if overrides.ejection {
            policy.ejection = own.ejection;
        }
        if overrides.budget {
            policy.budget = own.budget;
        }
        policy.refusal = policy.refusal.or(own.refusal.clone());
        policy.objects.extend(
            own.objects
                .iter()
                .filter(|object| !inherited.objects.contains(object))
                .cloned(),
        );
        SubsetSettings {
            subset: self.subset.clone(),
            policy: Arc::new(policy),
        }
    }
}
