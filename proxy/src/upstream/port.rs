//! What calls to one service port need: routes, settings and endpoints.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use tombolo_traffic::Policies;
use tombolo_traffic::decide::Availability;
use tombolo_traffic::model::{Backend, ServicePolicy};
use tombolo_traffic::policies::{Frontend, RouteTable, ServiceSettings};

use super::backends::Backends;
use super::counts::Counts;
use super::endpoints::{EndpointTable, Endpoints};
use super::pool::IDLE_MAX;
use crate::callee::PortId;

/// A service port.
#[derive(Debug)]
pub(crate) struct Port {
    pub(crate) id: PortId,
    pub(crate) routes: RouteTable,
    pub(crate) settings: ServiceSettings,
    pub(crate) all: Endpoints,
    subsets: BTreeMap<Arc<str>, Endpoints>,
    known: EndpointTable,
    pub(crate) counts: Arc<Counts>,
    /// Whether the service has `sessionAffinity: ClientIP`.
    pub(crate) is_sticky: bool,
    /// None if all endpoints are known.
    pub(crate) lookup: Option<Box<Lookup>>,
}

/// Names that must be resolved before a request to a host can be sent.
#[derive(Debug)]
pub(crate) struct Lookup {
    pub(super) id: PortId,
    pub(super) called: Option<SocketAddr>,
    pub(super) names: Vec<Arc<str>>,
}

impl Port {
    /// The port with `policies` and its name in them. It keeps the connections and counts of `old`.
    pub(crate) fn new(
        id: &PortId,
        backends: &Backends,
        policies: Option<(&Policies, Option<&str>)>,
        old: Option<&Self>,
        now: Instant,
    ) -> Self {
        let of_policies = |(policies, port_name): (&Policies, _)| {
            let routes = policies.routes(Frontend {
                service: &id.service,
                scope: id.scope,
                port: id.port,
                port_name,
            });
            (routes, policies.settings(&id.service, id.port))
        };
        let (routes, settings) = policies.map(of_policies).unwrap_or_default();
        let mut known = old.map(|old| old.known.clone()).unwrap_or_default();
        let all = Endpoints::new(backends, None, &mut known);
        let subsets = settings.subsets.iter().map(|(name, subset)| {
            let endpoints = Endpoints::new(backends, Some(&subset.subset), &mut known);
            (Arc::clone(name), endpoints)
        });
        Self {
            id: id.clone(),
            subsets: subsets.collect(),
            // Endpoints that are gone lose their connections.
            known: (all.iter().map(|one| (one.attempt.clone(), Arc::clone(one)))).collect(),
            all,
            routes,
            settings,
            counts: old.map_or_else(|| Arc::new(Counts::new(now)), |old| Arc::clone(&old.counts)),
            is_sticky: backends.sticky,
            lookup: None,
        }
    }

    /// Whether `backend`, which means this port, can take requests.
    pub(crate) fn availability(&self, backend: &Backend) -> Availability {
        match self.endpoints(backend.subset.as_deref()) {
            None => Availability::Missing,
            Some(endpoints) if self.lookup.is_some() || endpoints.is_ready() => Availability::Ready,
            Some(_) => Availability::Down,
        }
    }

    /// Closes connections that have waited too long.
    pub(super) fn sweep(&self, now: Instant) {
        let idle = self.settings.policy.timeouts.idle.filter(|idle| !idle.is_zero());
        for endpoint in self.known.values() {
            endpoint.pool.sweep(idle.unwrap_or(IDLE_MAX), now);
        }
    }

    /// The endpoints of a subset. None if there is no such subset.
    pub(crate) fn endpoints(&self, subset: Option<&str>) -> Option<&Endpoints> {
        subset.map_or(Some(&self.all), |name| self.subsets.get(name))
    }

    pub(crate) fn policy(&self, subset: Option<&str>) -> &Arc<ServicePolicy> {
        let of_subset = subset.and_then(|name| self.settings.subsets.get(name));
        of_subset.map_or(&self.settings.policy, |subset| &subset.policy)
    }
}
