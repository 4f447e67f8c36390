//! What calls to one service port need: routes, settings and endpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tombolo_traffic::connection::ConnectionRoutes;
use tombolo_traffic::decide::Availability;
use tombolo_traffic::egress::GatewayName;
use tombolo_traffic::model::{Backend, Balancing, Ejection, ServicePolicy, Subset};
use tombolo_traffic::routes::{Frontend, RouteTable};
use tombolo_traffic_api::Policies;
use tombolo_traffic_api::policies::ServiceSettings;

use super::backends::{self, Backends};
use super::counts::Counts;
use super::endpoints::{Endpoint, EndpointTable, Endpoints};
use super::pool::IDLE_MAX;
use super::route::{Fallback, Peer, Places};
use crate::callee::PortId;
use crate::failover::PortFailover;
use crate::process::Process;
use crate::telemetry::{JudgedCall, JudgedService};

/// A service port.
#[derive(Debug)]
pub(crate) struct Port {
    pub(crate) id: PortId,
    pub(crate) routes: RouteTable,
    /// The routes of connections without HTTP.
    pub(crate) connections: ConnectionRoutes,
    pub(crate) settings: ServiceSettings,
    pub(crate) all: Endpoints,
    subsets: BTreeMap<Arc<str>, Endpoints>,
    known: EndpointTable,
    pub(crate) counts: Arc<Counts>,
    /// Whether the service has `sessionAffinity: ClientIP`.
    pub(crate) is_sticky: bool,
    /// Whether the Service declares the port as HTTP/2 or gRPC.
    pub(crate) is_http2: bool,
    /// Set while a drain or a drill concerns it.
    pub(super) judged: Option<Arc<JudgedService>>,
    /// None if all endpoints are known.
    pub(crate) lookup: Option<Box<Lookup>>,
    /// The names behind the endpoints of a host.
    pub(crate) fallback: Option<Box<Fallback>>,
}

/// What this process must ask for before a request to a host can be sent.
#[derive(Debug)]
pub(crate) struct Lookup {
    pub(super) id: PortId,
    pub(super) called: Option<SocketAddr>,
    pub(super) names: Vec<Arc<str>>,
    /// An egress gateway without known pods.
    pub(super) gateway: Option<GatewayName>,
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
        let has_choice = spans_clusters(backends);
        let mut endpoints = |subset: Option<&Subset>, policy: &ServicePolicy| {
            let arranged = policy
                .localities
                .as_ref()
                .and_then(|rules| backends.arranged(rules));
            let mut endpoints = Endpoints::new(arranged.as_ref().unwrap_or(backends), subset, &mut known);
            endpoints.warmup = policy.warmup;
            endpoints.is_selection |= arranged.is_some();
            endpoints.is_arranged = arranged.is_some();
            endpoints.has_choice = has_choice;
            endpoints.places = places(&endpoints, backends);
            endpoints
        };

        let all = endpoints(None, &settings.policy);
        let subsets = settings.subsets.iter();
        let subsets =
            subsets.map(|(name, one)| (Arc::clone(name), endpoints(Some(&one.subset), &one.policy)));
        let subsets: BTreeMap<_, _> = subsets.collect();

        // Endpoints that are gone lose their connections.
        let sets = subsets.values().chain([&all]);
        let known = sets.flat_map(|set| set.iter().chain(&set.unready));
        let known: EndpointTable = known.map(|one| (one.attempt.clone(), Arc::clone(one))).collect();
        if let Some(old) = old {
            note_joined(&known, old, now);
        }

        Self {
            id: id.clone(),
            subsets,
            known,
            all,
            connections: ConnectionRoutes::default(),
            routes,
            settings,
            counts: old.map_or_else(|| Arc::new(Counts::new(now)), |old| Arc::clone(&old.counts)),
            is_sticky: backends.sticky,
            is_http2: false,
            judged: None,
            lookup: None,
            fallback: None,
        }
    }

    /// A port for requests to one given pod. Their callers have applied the policies.
    pub(crate) fn without_policies(id: &PortId, process: &Process) -> Self {
        let none = backends::unlisted(process.cluster.clone(), [], &Default::default(), Peer::Anyone);
        Self::new(id, &none, None, None, process.now())
    }

    /// Gives all endpoints, and each subset, the failover that `new` makes for them. Its second argument is their failover in
    /// `old`.
    pub(super) fn add_failover(
        &mut self,
        old: Option<&Self>,
        new: impl Fn(&Endpoints, Option<&PortFailover>) -> PortFailover,
    ) {
        let subsets = self.subsets.iter_mut().map(|(name, one)| (Some(&**name), one));

        for (subset, endpoints) in subsets.chain([(None, &mut self.all)]) {
            if endpoints.span_clusters() {
                let before = old.and_then(|old| old.endpoints(subset)?.failover());
                endpoints.failover = Some(Arc::new(new(endpoints, before)));
            }
        }
    }

    /// The failovers of all endpoints and of the subsets.
    pub(super) fn failovers(&self) -> impl Iterator<Item = &PortFailover> {
        self.subsets
            .values()
            .chain([&self.all])
            .filter_map(Endpoints::failover)
    }

    /// Whether `backend`, which means this port, can take requests.
    pub(crate) fn availability(&self, backend: &Backend) -> Availability {
        match self.endpoints(backend.subset.as_deref()) {
            None => Availability::Missing,
            Some(endpoints) if self.lookup.is_some() || endpoints.is_ready() => Availability::Ready,
            Some(_) => Availability::Down,
        }
    }

    /// How a running drain or drill counts a call to `subset`. None if none concerns this port.
    pub(crate) fn judged_call(&self, subset: Option<&str>) -> Option<JudgedCall> {
        let to = Arc::clone(self.judged.as_ref()?);
        let endpoints = self.endpoints(subset);
        let is_held = |all: &Endpoints| {
            to.drain
                .as_ref()
                .is_some_and(|drain| all.are_held_in(&drain.cluster))
        };

        let can_move = !endpoints.is_some_and(is_held);

        Some(JudgedCall {
            is_balanced: can_move && !self.has_affinity(subset) && subset.is_none(),
            can_move,
            to,
        })
    }

    /// Whether a client of `subset` is meant to reach the same endpoint each time.
    pub(super) fn has_affinity(&self, subset: Option<&str>) -> bool {
        self.is_sticky || matches!(self.policy(subset).balancing, Balancing::Hash(_))
    }

    /// Closes connections that have waited too long. A process that `stops` lets none wait.
    pub(super) fn sweep(&self, stops: bool, now: Instant) {
        let idle = self.settings.policy.timeouts.idle.filter(|idle| !idle.is_zero());
        let idle = if stops {
            Duration::ZERO
        } else {
            idle.unwrap_or(IDLE_MAX)
        };

        self.known
            .values()
            .for_each(|endpoint| endpoint.pool.sweep(idle, now));
    }

    /// The endpoints of a subset. None if there is no such subset.
    pub(crate) fn endpoints(&self, subset: Option<&str>) -> Option<&Endpoints> {
        subset.map_or(Some(&self.all), |name| self.subsets.get(name))
    }

    /// Where the calls to `subset` can go.
    pub(crate) fn places(&self, subset: Option<&str>) -> Places {
        self.endpoints(subset)?.places.clone()
    }

    /// The ejection for the calls to `subset`. Results move no call with a hash or a locality policy, so there
    /// ejections must.
    pub(crate) fn ejection(&self, subset: Option<&str>) -> Ejection {
        let policy = self.policy(subset);
        let is_pinned = matches!(policy.balancing, Balancing::Hash(_)) || policy.localities.is_some();

        let mut ejection = policy.ejection;
        ejection.policy.is_explicit |= is_pinned && self.all.failover.is_some();
        ejection
    }

    pub(crate) fn policy(&self, subset: Option<&str>) -> &Arc<ServicePolicy> {
        let of_subset = subset.and_then(|name| self.settings.subsets.get(name));
        of_subset.map_or(&self.settings.policy, |subset| &subset.policy)
    }
}

fn spans_clusters(backends: &Backends) -> bool {
    let clusters = || backends.plan.candidates().map(|one| &one.cluster);
    clusters().min() != clusters().max()
}

/// The clusters of `selected`, if its policy leaves out a cluster of `backends`.
fn places(selected: &Endpoints, backends: &Backends) -> Places {
    if !selected.is_selection {
        return None;
    }

    let clusters: BTreeSet<_> = selected.iter().map(|one| &one.labels.cluster).collect();
    let has_all = backends
        .plan
        .candidates()
        .all(|one| clusters.contains(&one.cluster));
    (!has_all).then(|| clusters.into_iter().cloned().collect())
}

/// Begins the warm-up of the endpoints that were not ready in `old`.
fn note_joined(endpoints: &EndpointTable, old: &Port, now: Instant) {
    let is_new = |one: &&Arc<Endpoint>| {
        old.known
            .get(&one.attempt)
            .is_none_or(|known| !Arc::ptr_eq(known, one))
    };

    for endpoint in endpoints.values().filter(is_new).chain(&old.all.unready) {
        *endpoint.joined.lock() = Some(now);
    }
}
