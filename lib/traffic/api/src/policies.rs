//! Merges the objects of a cluster into the rules and settings of each service.
//!
//! The result depends on the objects alone, not on the order in which they arrived. Where two objects disagree, the result names
//! both.

mod audience;
mod connections;
mod edge;
mod egress;
mod entries;
mod index;
mod modes;
mod protection;
mod routes;
mod settings;
mod telemetry;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tombolo_clusterset::{Namespace, ServiceKey};
use tombolo_traffic::access::{Policy, Rules};
use tombolo_traffic::egress::{Egress, Listings};
use tombolo_traffic::external::{Entry, Externals};
use tombolo_traffic::hosts::Host;
use tombolo_traffic::model::{BackendKind, RateLimit, Rule};
use tombolo_traffic::mtls::{EdgeTarget, ModeRule, MtlsMode, Workload};
use tombolo_traffic::name::Conflict;
use tombolo_traffic::token::{TokenPolicy, Tokens};
use tombolo_traffic::{Kind, ObjectName};

pub use self::audience::Audience;
pub use self::edge::EdgeRules;
use self::index::Index;
pub use self::settings::{CREDENTIAL_NEEDS_GATEWAY, ServiceSettings};
use crate::finding::Findings;
use crate::kinds::{self, Parent, Routes, destination_rule, traffic_policy};
use crate::object::Object;
use crate::settings::Settings;

/// All objects of a cluster, as the workloads of one namespace use them.
#[derive(Debug, Clone)]
pub struct Policies {
    caller: Namespace,
    /// The labels of the calling pod.
    labels: BTreeMap<String, String>,
    /// The ServiceEntries that are exported to the callers, in the order of their precedence.
    entries: Arc<[Entry]>,
    /// Whether DestinationRules and VirtualServices decide which of them count.
    entries_depend_on_rules: bool,
    externals: Arc<Externals>,
    egress_rules: List<kinds::egress::EgressRule>,
    egress: Option<Arc<Egress>>,
    listings: Listings,
    routes: Index<Routes>,
    settings: Index<Settings>,
    modes: List<ModeRule>,
    access: List<Arc<Policy>>,
    tokens: List<Arc<TokenPolicy>>,
    edge_limits: List<(EdgeTarget, RateLimit)>,
    telemetry: List<kinds::telemetry_policy::Parts>,
}

/// Parts of objects, the oldest first. Copies share the list until it changes.
type List<T> = Arc<Vec<(Origin, T)>>;

/// An object's age and name. The oldest object wins; of equally old ones, the first by name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Origin {
    created_ms: u64,
    name: ObjectName,
}

impl Policies {
    /// The policies for workloads of the namespace `caller`. Objects with problems count as [`Object::with_problems`] gives them.
    #[must_use]
    pub fn new<'a>(objects: impl IntoIterator<Item = &'a Object>, caller: Namespace) -> Self {
        let mut objects: Vec<&Object> = objects.into_iter().collect();
        let entries = entries::of(&objects, &caller);
        let mut policies = Self {
            externals: Arc::new(Externals::new(entries.iter().cloned())),
            entries,
            entries_depend_on_rules: objects.iter().copied().any(entries::depends_on_rules),
            egress_rules: List::default(),
            egress: None,
            listings: Listings::default(),
            caller,
            labels: BTreeMap::new(),
            routes: Index::default(),
            settings: Index::default(),
            modes: List::default(),
            access: List::default(),
            tokens: List::default(),
            edge_limits: List::default(),
            telemetry: List::default(),
        };
        // In this order, each list only grows at its end.
        objects.sort_by_key(|object| (object.created_ms, &object.name));
        objects.iter().for_each(|object| policies.add(object, &objects));
        policies
    }

    /// The policies for questions whose answer is the same for all callers: access rules, mTLS modes and the backends of routes.
    #[must_use]
    pub fn for_any_caller<'a>(objects: impl IntoIterator<Item = &'a Object>) -> Self {
        #[expect(clippy::expect_used, reason = "the text is a valid name")]
        Self::new(objects, Namespace::parse("default").expect("a valid name"))
    }

    /// Replaces one object, and translates no other. None if it refers to others, or others to it; then all must be translated again.
    #[must_use]
    pub fn replaced(mut self, old: Option<&Object>, new: Option<&Object>) -> Option<Self> {
        let is_linked = |object: &Object| {
            matches!(object.name.kind, Kind::ServiceEntry | Kind::Sidecar)
                || matches!(object.name.kind, Kind::DestinationRule | Kind::VirtualService)
                    && self.entries_depend_on_rules
                || !self.entries.is_empty() && asks_for_tls(object)
                || kinds::egress::rule(object, &mut Findings::default()).is_some()
                || ["authorizer", "provider", "egress"]
                    .iter()
                    .any(|field| object.spec.get(field).is_some())
        };
        if old.into_iter().chain(new).any(is_linked) {
            return None;
        }
        if let Some(origin) = &old.map(Origin::of) {
            self.routes.remove(origin);
            self.settings.remove(origin);
            remove(&mut self.modes, origin);
            remove(&mut self.access, origin);
            remove(&mut self.tokens, origin);
            remove(&mut self.edge_limits, origin);
            remove(&mut self.telemetry, origin);
        }
        new.into_iter().for_each(|object| self.add(object, &[]));
        Some(self)
    }

    /// Translates one object. `all` has the authorizers that it may name.
    fn add(&mut self, object: &Object, all: &[&Object]) {
        let origin = &Origin::of(object);
        insert(
            &mut self.access,
            origin,
            kinds::access::policy(object, all).map(Arc::new),
        );
        insert(
            &mut self.tokens,
            origin,
            kinds::tokens::policy(object).map(Arc::new),
        );
        insert(
            &mut self.telemetry,
            origin,
            telemetry::parts(&[object]).into_iter().map(|(_, parts)| parts),
        );
        insert(
            &mut self.egress_rules,
            origin,
            kinds::egress::rule(object, &mut Findings::default()),
        );
        let mut findings = Findings::default();
        let routes = kinds::routes(object, &self.externals, &mut findings);
        let settings = match object.name.kind {
            Kind::TrafficPolicy => traffic_policy::settings(object, &mut findings),
            Kind::DestinationRule => destination_rule::settings(object, &mut findings),
            _ => None,
        };
        let modes = kinds::modes(object, &mut findings);
        // The substitute of a TrafficPolicy has only valid limits, but may still have a problem in one of its targets.
        if findings.has_problems() && !object.is_reduced_to_rate_limits() {
            return;
        }
        insert(&mut self.modes, origin, modes);
        if let Some(routes) = routes {
            self.routes.insert(origin.clone(), routes);
        }
        if let Some(settings) = settings {
            insert(&mut self.edge_limits, origin, edge::limits(object, &settings));
            if !object.is_for_edge() {
                self.settings.insert(origin.clone(), settings);
            }
        }
    }

    /// The policies for a pod with these labels. Without them, rules for selected callers and the egress mode do not count.
    #[must_use]
    pub fn for_pod(self, labels: BTreeMap<String, String>) -> Self {
        Self { labels, ..self }.with_egress()
    }

    /// A port of the pod of [`Self::for_pod`]. It gets the labels of that pod if no Service has supplied them.
    #[must_use]
    pub fn with_own_labels(&self, workload: Workload) -> Workload {
        let own = || (!self.labels.is_empty()).then(|| self.labels.clone());
        Workload {
            labels: workload.labels.or_else(own),
            ..workload
        }
    }

    /// Whether an object disables mTLS somewhere.
    #[must_use]
    pub fn disables_mtls(&self) -> bool {
        self.modes
            .iter()
            .any(|(_, rule)| rule.mode == Some(MtlsMode::Disabled))
    }

    /// Who may call `workload`.
    #[must_use]
    pub fn access(&self, workload: &Workload) -> Rules {
        Rules::of(self.access.iter().map(|(_, policy)| policy), |covers| {
            covers.covers(workload)
        })
    }

    /// Whether any object says who may call.
    #[must_use]
    pub fn has_access_rules(&self) -> bool {
        !self.access.is_empty()
    }

    /// The tokens that `workload` accepts.
    #[must_use]
    pub fn tokens(&self, workload: &Workload) -> Tokens {
        Tokens::of(self.token_policies(), |covers| covers.covers(workload))
    }

    /// The first policy that accepts a token decides what the application gets. As in Istio, the
    /// RequestAuthentications of the root namespace come last.
    fn token_policies(&self) -> impl Iterator<Item = &Arc<TokenPolicy>> {
        let is_mesh_wide = |name: &ObjectName| {
            name.kind == Kind::RequestAuthentication && kinds::access_fields::is_root(&name.namespace)
        };
        let all = || self.tokens.iter().map(|(_, policy)| policy);

        let own = all().filter(move |policy| !is_mesh_wide(&policy.object));
        own.chain(all().filter(move |policy| is_mesh_wide(&policy.object)))
    }

    /// The namespace of the callers.
    #[must_use]
    pub fn caller(&self) -> &Namespace {
        &self.caller
    }

    /// The hosts outside the clusterset that the callers know.
    #[must_use]
    pub fn externals(&self) -> &Externals {
        &self.externals
    }

    /// What objects disagree about, for all service ports that they name.
    pub fn conflicts(&self) -> Vec<Conflict> {
        let mut found = self.externals.conflicts.clone();
        for called in self.named_frontends() {
            found.extend(self.routes(called).conflicts);
        }
        let hosts = self.settings.iter().flat_map(|(_, settings)| &settings.hosts);
        let external = self.externals.ports().map(|port| &port.service);
        let services: BTreeSet<&ServiceKey> = hosts.filter_map(Host::service).chain(external).collect();
        for service in services {
            found.extend(self.settings(service, 0).conflicts);
        }
        found
    }

    /// The objects whose mTLS mode does not count for some pods, each with the older one that is equally exact and counts instead.
    pub fn overruled_modes(&self) -> impl Iterator<Item = (&ObjectName, &ObjectName)> {
        let own = self
            .modes
            .iter()
            .filter(|(origin, _)| origin.name.namespace == self.caller);
        own.filter_map(|(loser, rule)| {
            let mut older = self.modes.iter().take_while(|(origin, _)| origin < loser);
            let competes =
                |other: &ModeRule| other.mode.is_some() && other.covers.competes_with(&rule.covers);
            let (winner, counting) = older.find(|(_, other)| competes(other))?;
            (counting.mode? != rule.mode?).then_some((&loser.name, &winner.name))
        })
    }

    /// The services that routes name as their parents.
    #[must_use]
    pub fn routed_services(&self) -> BTreeSet<&ServiceKey> {
        let parents = self.routes.iter().flat_map(|(_, routes)| &routes.parents);
        let services = parents.filter_map(|parent| match &parent.host {
            Host::Service(service) => Some(service),
            _ => None,
        });
        services.collect()
    }

    /// The services to which requests to `called` can go, whichever workload sends them. Any workload may call a host outside the
    /// clusterset, so the backends of such hosts are included.
    #[must_use]
    pub fn backends(&self, called: &ServiceKey) -> BTreeSet<ServiceKey> {
        let concerns = |parent: &Parent| {
            parent.host.covers(called).is_some() || matches!(parent.host, Host::External(_))
        };
        let leads_on = |routes: &Routes| routes.parents.iter().any(concerns);
        let routes = self.routes.of(called).filter(|(_, routes)| leads_on(routes));
        let of_connections = routes.clone().flat_map(|(_, routes)| &routes.connections);
        let rules = routes
            .flat_map(|(_, routes)| &routes.entries)
            .map(|entry| &entry.rule);
        rules
            .flat_map(|rule| {
                let mirrored = rule.mirrors.iter().map(|mirror| &mirror.backend);
                rule.action.backends().iter().chain(mirrored)
            })
            .chain(of_connections.flat_map(|entry| entry.backends.iter()))
            .filter(|backend| backend.kind != BackendKind::Unknown)
            .map(|backend| backend.service.clone())
            .collect()
    }

    /// The objects that name a host which no ServiceEntry describes, each with the host.
    pub fn undescribed(&self) -> impl Iterator<Item = (&ObjectName, String)> {
        let routed = self.routes.iter().flat_map(|(origin, routes)| {
            let hosts = routes.parents.iter().map(|parent| (&parent.host, false));
            hosts.map(move |host| (origin, host))
        });
        let set = self.settings.iter().flat_map(|(origin, settings)| {
            let has_tls = settings.policy.tls.is_some();
            settings.hosts.iter().map(move |host| (origin, (host, has_tls)))
        });
        let named = routed.chain(set).filter_map(|(origin, (host, has_tls))| {
            let name = match host {
                Host::External(name) => name.to_string(),
                Host::Service(service) if has_tls => format!("{}.{}", service.name, service.namespace),
                _ => return None,
            };
            (!self.externals.describe(host)).then_some((&origin.name, name))
        });
        let called = self.rules().flat_map(|rule| {
            rule.action
                .backends()
                .iter()
                .map(move |backend| (&rule.object, &backend.service.name))
        });
        named.chain(called.filter_map(|(object, name)| {
            let host = name.host()?;
            (!self.externals.describe(&Host::External(name.clone()))).then(|| (object, host.to_owned()))
        }))
    }

    /// All rules of all routes.
    pub fn rules(&self) -> impl Iterator<Item = &Arc<Rule>> {
        let entries = self.routes.iter().flat_map(|(_, routes)| &routes.entries);
        entries.map(|entry| &entry.rule)
    }
}

impl Origin {
    fn of(object: &Object) -> Self {
        Self {
            created_ms: object.created_ms,
            name: object.name.clone(),
        }
    }
}

fn asks_for_tls(object: &Object) -> bool {
    let rule = || destination_rule::settings(object, &mut Findings::default());
    object.name.kind == Kind::DestinationRule && rule().is_some_and(|rule| rule.requires_tls())
}

/// Adds parts of `origin` at their place in `list`.
fn insert<T: Clone>(list: &mut List<T>, origin: &Origin, parts: impl IntoIterator<Item = T>) {
    for part in parts {
        let at = list.partition_point(|(other, _)| other <= origin);
        Arc::make_mut(list).insert(at, (origin.clone(), part));
    }
}

fn remove<T: Clone>(list: &mut List<T>, origin: &Origin) {
    if list.binary_search_by(|(other, _)| other.cmp(origin)).is_ok() {
        Arc::make_mut(list).retain(|(other, _)| other != origin);
    }
}

fn conflicts(service: &ServiceKey, winner: &Origin, losers: &[&Origin]) -> Vec<Conflict> {
    let losers = losers.iter().map(|loser| Conflict {
        loser: loser.name.clone(),
        winner: winner.name.clone(),
        service: service.clone(),
        keeps_rate_limits: false,
    });
    losers.collect()
}

#[cfg(test)]
mod tests;
