//! Which routes count for a service port.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use tombolo_clusterset::{Namespace, ServiceKey};
use tombolo_traffic::Kind;
use tombolo_traffic::hosts::Host;
use tombolo_traffic::model::Rule;
use tombolo_traffic::name::Conflict;
use tombolo_traffic::routes::{Entry, Frontend, RouteTable};

use super::{Origin, Policies, conflicts};
use crate::kinds::{Parent, Routes};

/// An object that concerns a service port.
struct Candidate<'a> {
    origin: &'a Origin,
    /// A lower number is more exact.
    exactness: u8,
    is_of_import: bool,
    /// Whether it is exported to all namespaces.
    is_public: bool,
    /// Those for this port and caller.
    entries: Vec<&'a Entry>,
}

impl<'a> Candidate<'a> {
    /// Orders VirtualServices, the best first: the most exact host, one that names the caller in `exportTo`, the oldest.
    fn rank(&self) -> (u8, bool, &'a Origin) {
        (self.exactness, self.is_public, self.origin)
    }

    fn is(&self, kind: Kind) -> bool {
        self.origin.name.kind == kind
    }

    fn is_in(&self, namespace: &Namespace) -> bool {
        self.origin.name.namespace == *namespace
    }
}

impl Policies {
    /// The routes of a service port.
    #[must_use]
    pub fn routes(&self, called: Frontend<'_>) -> RouteTable {
        let all = self
            .routes
            .of(called.service)
            .filter_map(|(origin, routes)| self.candidate(origin, routes, called));
        let mut all: Vec<Candidate<'_>> = all.collect();
        // The routes of a Service cover its import, unless that has its own.
        if all.iter().any(|one| one.is_of_import) {
            all.retain(|one| one.is_of_import);
        }
        let (mut istio, mut standard): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|one| one.is(Kind::VirtualService));
        self.keep_routing(&mut istio);
        // The routes of the caller's namespace replace those of the service's namespace.
        let is_own = standard.iter().any(|one| one.is_in(&self.caller));
        standard.retain(|one| !is_own || one.is_in(&self.caller));
        let has_grpc = standard.iter().any(|one| one.is(Kind::GrpcRoute));
        let mut losers: Vec<_> = standard
            .extract_if(.., |one| has_grpc && one.is(Kind::HttpRoute))
            .collect();
        // Of several VirtualServices only one counts. Those of the caller's namespace come first.
        istio.sort_by_key(|one| (!one.is_in(&self.caller), one.rank()));
        losers.extend(istio.split_off(istio.len().min(1)));
        let is_standard = match (standard.first(), istio.first()) {
            (Some(first), Some(other)) => is_own || first.origin <= other.origin,
            (first, _) => first.is_some(),
        };
        let (winners, others) = if is_standard {
            (standard, istio)
        } else {
            (istio, standard)
        };
        let Some(winner) = winners.first() else {
            return RouteTable::default();
        };
        let mut entries: Vec<Entry> = winners
            .iter()
            .flat_map(|one| &one.entries)
            .map(|entry| Entry::clone(entry))
            .collect();
        // The sort is stable, so the oldest route and its first rule decide between equals.
        entries.sort_by_key(|entry| Reverse(entry.precedence));
        let losers: Vec<&Origin> = losers.iter().chain(&others).map(|one| one.origin).collect();
        RouteTable {
            entries,
            is_routed: true,
            conflicts: conflicts(called.service, winner.origin, &losers),
        }
    }

    /// Keeps the VirtualServices with rules for the call. As in Istio, a wildcard host only counts if no other host is more exact, or as
    /// exact and of a higher rank, even without such rules. Other namespaces do not compete with that of the caller.
    fn keep_routing(&self, all: &mut Vec<Candidate<'_>>) {
        let first = |only_own: bool| {
            let competing = all.iter().filter(|one| !only_own || one.is_in(&self.caller));
            competing.map(Candidate::rank).min()
        };
        let firsts = [first(true), first(false)];
        all.retain(|one| {
            !one.entries.is_empty() && (one.exactness == 0 || firsts.contains(&Some(one.rank())))
        });
    }

    /// None if the object does not exist for this port and caller.
    fn candidate<'a>(
        &self,
        origin: &'a Origin,
        routes: &'a Routes,
        called: Frontend<'_>,
    ) -> Option<Candidate<'a>> {
        let parents = routes
            .parents
            .iter()
            .filter_map(|parent| Some((!parent.is_import, parent.covers(called)?)));
        let (is_of_service, exactness) = parents.min()?;
        if let Some(intended) = &routes.intended
            && !self.would_protect(intended, called)
        {
            return None;
        }

        let entries = routes.entries.iter().filter(|entry| {
            entry.port.is_none_or(|port| port == called.port)
                && entry.callers.contain(&self.caller, &self.labels)
        });
        let found = Candidate {
            origin,
            exactness,
            is_of_import: !is_of_service,
            // A substitute may have lost the `exportTo` that put its object before older ones.
            is_public: routes.callers.namespaces.is_none() && routes.intended.is_none(),
            entries: entries.collect(),
        };
        let exists = match origin.name.kind {
            Kind::VirtualService => routes.callers.are_in(&self.caller),
            _ => found.is_in(&self.caller) || found.is_in(&called.service.namespace),
        };
        exists.then_some(found)
    }

    /// Whether a route for the callers names a port of `service` by its name.
    #[must_use]
    pub fn needs_port_name(&self, service: &ServiceKey) -> bool {
        let mut routes = self
            .routes
            .iter()
            .filter(|(origin, _)| [&self.caller, &service.namespace].contains(&&origin.name.namespace));
        let needs = |parent: &Parent| parent.port_name.is_some() && parent.host.service() == Some(service);
        routes.any(|(_, routes)| routes.parents.iter().any(needs))
    }

    /// The rules that exist for some pods of the callers' namespace.
    pub fn visible_rules(&self) -> impl Iterator<Item = &Arc<Rule>> {
        let routes = self
            .routes
            .iter()
            .filter(|(_, routes)| routes.callers.are_in(&self.caller));
        let entries = routes.flat_map(|(_, routes)| &routes.entries);
        entries
            .filter(|entry| entry.callers.are_in(&self.caller))
            .map(|entry| &entry.rule)
    }

    /// The service ports that routes and ServiceEntries name.
    pub(super) fn named_frontends(&self) -> BTreeSet<Frontend<'_>> {
        let external = self.externals.ports();
        let mut named: BTreeSet<_> = external
            .map(|port| Frontend::of_service(&port.service, port.port))
            .collect();
        for (_, routes) in self.routes.iter() {
            for called in routes.parents.iter().filter_map(Parent::frontend) {
                let ports = routes.entries.iter().filter_map(|entry| entry.port);
                named.extend(ports.chain([called.port]).map(|port| Frontend { port, ..called }));
            }
        }
        named
    }

    /// The namespaces whose routes of Gateway API can meet other routes for some callers. None: all.
    pub fn contested_namespaces(&self) -> Option<BTreeSet<&Namespace>> {
        let mut contested = BTreeSet::new();
        for (origin, routes) in self.routes.iter() {
            for parent in &routes.parents {
                let namespace = match &parent.host {
                    Host::Service(service) => &service.namespace,
                    Host::Namespace(namespace) => namespace,
                    Host::Domain(_) | Host::Any => return None,
                    Host::External(_) | Host::Invalid => continue,
                };
                let is_foreign =
                    origin.name.kind == Kind::VirtualService || *namespace != origin.name.namespace;
                contested.extend(is_foreign.then_some(namespace));
            }
        }
        Some(contested)
    }

    /// The parents that HTTPRoutes of the callers' namespace lose to a GRPCRoute, each with its position in the route (GEP-1294).
    pub fn lost_parents(&self) -> impl Iterator<Item = (usize, Conflict)> {
        let own = self.routes.iter().filter(|(origin, _)| {
            origin.name.kind == Kind::HttpRoute && origin.name.namespace == self.caller
        });
        own.flat_map(move |(origin, routes)| {
            routes.parents.iter().filter_map(move |parent| {
                let mut conflicts = self.routes(parent.frontend()?).conflicts.into_iter();
                let lost =
                    conflicts.find(|one| one.loser == origin.name && one.winner.kind == Kind::GrpcRoute)?;
                Some((parent.position, lost))
            })
        })
    }
}
