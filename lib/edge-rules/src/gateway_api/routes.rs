//! Attaches routes to the listeners of a Gateway.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Deserialize;
use serde_json::Value;
use tombolo_traffic::backend_port::BackendPort;
use tombolo_traffic::model::{Action, Backend, BackendKind};
use tombolo_traffic::request::RequestMatch;
use tombolo_traffic::routes::RouteTable;
use tombolo_traffic::{Kind, ObjectName};

use super::Context;
use super::listener::Section;
use crate::document::Document;
use crate::gateway::{Gateway, Listener};
use crate::hostname::Hostname;
use crate::references::{Key, Parent, References, key};
use crate::review::{Fault, RouteReview};
use crate::route::{Doubt, change_rules, object_name, table, translate};

/// What a route means by itself.
#[derive(Debug)]
pub(super) struct Route {
    pub(super) parents: Vec<Parent>,
    hosts: Vec<Hostname>,
    table: Arc<RouteTable>,
    /// Its findings, each as a sentence.
    problems: Vec<String>,
    /// Whether one of them stops its rules.
    is_invalid: bool,
    /// What else it may be meant for.
    doubts: Vec<Doubt>,
}

/// What a route means to a Gateway or to one of its ListenerSets.
#[derive(Debug)]
pub(super) struct Attachment {
    pub(super) document: Document,
    route: Arc<Route>,
    /// The positions of the listeners that take it.
    pub(super) places: Box<[usize]>,
    /// The same for its doubts.
    doubtful_places: Box<[usize]>,
    /// Its rules, in which the backends that it may not use fail.
    table: Arc<RouteTable>,
    pub(super) reviews: Box<[Arc<RouteReview>]>,
    /// Each as a sentence.
    pub(super) problems: Box<[String]>,
    /// The grants and namespaces that it depends on.
    pub(super) used: Box<[Document]>,
}

/// The routes that name each parent, the oldest first.
pub(super) type Children<'d> = BTreeMap<Key<'d>, Vec<(&'d Document, &'d Arc<Route>)>>;

pub(super) fn children<'d>(routes: &'d [(&'d Document, Arc<Route>)]) -> Children<'d> {
    let mut all = Children::new();
    for (document, route) in routes {
        for parent in &route.parents {
            let siblings = all.entry(parent.key(document)).or_default();
            if siblings.last().is_none_or(|last| last.0 != *document) {
                siblings.push((document, route));
            }
        }
    }
    all
}

impl Route {
    /// The other kinds have a part of the fields of an HTTPRoute, and are read as one.
    pub(super) fn read(document: &Document) -> Self {
        let mut spec = document
            .parse()
            .get_mut("spec")
            .map(Value::take)
            .unwrap_or_default();
        let mut take = |field| {
            spec.as_object_mut()?
                .remove(field)
                .filter(|value| !value.is_null())
        };
        let parents = take("parentRefs").and_then(|all| Vec::deserialize(all).ok());
        let written_hosts = take("hostnames");
        let hosts = written_hosts
            .as_ref()
            .map_or(Ok(Vec::new()), Vec::<String>::deserialize);
        let hosts = hosts.map_err(|error| format!("spec.hostnames cannot be read: {error}"));
        let hosts = hosts.and_then(|all| {
            if all.is_empty() {
                Ok(vec![Hostname::any()])
            } else {
                all.iter().map(|name| Hostname::parse(name)).collect()
            }
        });
        let kind = match document.kind {
            "GRPCRoute" => Kind::GrpcRoute,
            _ => Kind::HttpRoute,
        };
        let mut problems = Vec::from_iter(hosts.as_ref().err().map(|text| format!("{document}: {text}")));
        let required = take_required_policies(&mut spec);
        let translated = translate(document, kind, &spec, &mut problems);
        let is_invalid = hosts.is_err() || !translated.is_valid;

        let doubts = match &hosts {
            _ if !matches!(document.kind, "HTTPRoute" | "GRPCRoute") => Vec::new(),
            Ok(hosts) => doubts(object_name(document, kind), hosts, translated.doubtful.clone()),
            Err(_) => {
                let hosts = possible_hosts(&written_hosts.unwrap_or_default());
                doubts(object_name(document, kind), &hosts, translated.all_conditions())
            }
        };

        let mut entries = translated.routes.map(|routes| routes.entries).unwrap_or_default();
        entries.sort_by_key(|entry| Reverse(entry.precedence));
        if !required.is_empty() {
            change_rules(&mut entries, |rule| rule.required_policies.clone_from(&required));
        }

        Self {
            parents: parents.unwrap_or_default(),
            hosts: hosts.unwrap_or_default(),
            table: table(entries),
            problems,
            is_invalid,
            doubts,
        }
    }
}

/// Removes the filters that name an AccessPolicy, and returns these names. They count for all rules, as the policy does.
fn take_required_policies(spec: &mut Value) -> Vec<String> {
    let mut names = Vec::new();
    let rules = spec
        .get_mut("rules")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten();

    for filters in rules.filter_map(|rule| rule.get_mut("filters")?.as_array_mut()) {
        filters.retain(|filter| {
            let reference = &filter["extensionRef"];
            let is_policy = filter["type"] == "ExtensionRef"
                && reference["group"] == Kind::AccessPolicy.group()
                && reference["kind"] == Kind::AccessPolicy.as_str();
            let name = reference["name"].as_str().filter(|_| is_policy);
            names.extend(name.map(str::to_owned));
            name.is_none()
        });
    }
    names
}

fn doubts(route: ObjectName, hosts: &[Hostname], conditions: Vec<RequestMatch>) -> Vec<Doubt> {
    let conditions: Arc<[RequestMatch]> = conditions.into();
    let doubt = |host: &Hostname| Doubt {
        route: route.clone(),
        host: host.clone(),
        conditions: Arc::clone(&conditions),
    };

    hosts
        .iter()
        .filter(|_| !conditions.is_empty())
        .map(doubt)
        .collect()
}

/// The hosts that `hostnames` with a mistake may mean.
fn possible_hosts(written: &Value) -> Vec<Hostname> {
    let names = written
        .as_array()
        .map_or(std::slice::from_ref(written), Vec::as_slice);
    let hosts = names.iter().map(|name| name.as_str().and_then(Hostname::within));

    hosts.map(|host| host.unwrap_or_else(Hostname::any)).collect()
}

/// Attaches the routes in `context`. `owners` are the Gateway and its ListenerSets, each with its listeners.
pub(super) fn attach(
    gateway: &Gateway,
    owners: &[(&Document, Vec<Section>)],
    context: &Context<'_>,
) -> Vec<Arc<Attachment>> {
    let mut all = Vec::new();
    for (owner, sections) in owners {
        for (document, route) in context.children.get(&key(owner)).into_iter().flatten() {
            all.push(Attachment::new(document, route, owner, sections, gateway, context).into());
        }
    }
    all
}

impl Attachment {
    fn new(
        document: &Document,
        route: &Arc<Route>,
        owner: &Document,
        sections: &[Section],
        gateway: &Gateway,
        context: &Context<'_>,
    ) -> Self {
        let references = &References::new(context.index);
        let mut review = RouteReview {
            route: document.clone(),
            parent: 0,
            refusal: None,
            unresolved: None,
            backends: Vec::new(),
            ports: Vec::new(),
        };
        let table = usable_rules(route, &mut review, context, references);
        let mut all_places = BTreeSet::new();
        let mut reviews = Vec::new();
        let mut problems = Vec::new();
        let doubtful_hosts: Vec<Hostname> = route.doubts.iter().map(|doubt| doubt.host.clone()).collect();
        let mut doubtful_places = BTreeSet::new();
        for (at, parent) in route.parents.iter().enumerate() {
            if parent.key(document) != key(owner) {
                continue;
            }
            let places_of =
                |hosts: &[Hostname]| places(document, hosts, parent, owner, sections, gateway, references);
            if !doubtful_hosts.is_empty() {
                doubtful_places.extend(places_of(&doubtful_hosts).into_iter().flatten());
            }

            let found = places_of(&route.hosts);
            let refusal = match found {
                Err(fault) if !route.hosts.is_empty() => {
                    problems.push(format!("{document} is not attached: {}", fault.text));
                    Some(fault)
                }
                found => {
                    all_places.extend(found.unwrap_or_default());
                    (route.is_invalid).then(|| Fault::new("UnsupportedValue", route.problems.join("; ")))
                }
            };
            reviews.push(Arc::new(RouteReview {
                parent: at,
                refusal,
                ..review.clone()
            }));
        }
        problems.extend_from_slice(&route.problems);
        problems.extend(
            review
                .unresolved
                .map(|fault| format!("{document}: {}", fault.text)),
        );
        Self {
            document: document.clone(),
            route: Arc::clone(route),
            places: all_places.into_iter().collect(),
            doubtful_places: doubtful_places.into_iter().collect(),
            table,
            reviews: reviews.into(),
            problems: problems.into(),
            used: references.used().collect(),
        }
    }

    /// Each of its hosts, with the position of each listener.
    pub(super) fn places_and_hosts(&self) -> impl Iterator<Item = (usize, &Hostname)> {
        let places = self.places.iter();
        places.flat_map(|at| self.route.hosts.iter().map(|host| (*at, host)))
    }

    /// Gives `listeners` what the route may be meant for.
    pub(super) fn add_doubts(&self, listeners: &mut [Listener]) {
        for at in &self.doubtful_places {
            listeners[*at].doubts.extend_from_slice(&self.route.doubts);
        }
    }

    pub(super) fn add_to(&self, listener: &mut Listener, host: &Hostname) {
        if matches!(self.document.kind, "HTTPRoute" | "GRPCRoute") {
            return listener.add_requests(host.clone(), &self.table);
        }
        let backends = self
            .table
            .entries
            .iter()
            .flat_map(|entry| entry.rule.action.backends());
        listener.add_flows(host.clone(), &backends.cloned().collect());
    }
}

/// The positions of the listeners that take a route by its reference `parent`.
fn places(
    document: &Document,
    hosts: &[Hostname],
    parent: &Parent,
    owner: &Document,
    sections: &[Section],
    gateway: &Gateway,
    references: &References<'_>,
) -> Result<Vec<usize>, Fault> {
    const NOT_ALLOWED: &str = "NotAllowedByListeners";
    let mut places = Vec::new();
    // Of all listeners, the one that fits best gives the reason.
    let mut best = (
        0,
        "NoMatchingParent",
        "no listener has the `sectionName` and the `port` that it names",
    );
    for section in sections {
        let Some((at, listener)) = section.at.and_then(|at| Some((at, gateway.listeners.get(at)?))) else {
            continue;
        };
        if parent
            .section_name
            .as_ref()
            .is_some_and(|name| *name != listener.name)
            || parent.port.is_some_and(|port| port != listener.port)
        {
            continue;
        }
        if !section.review.kinds.contains(&document.kind) {
            best = best.max((
                1,
                NOT_ALLOWED,
                "the `protocol` or the `allowedRoutes` of the listener does not fit its kind",
            ));
        } else if !section.allowed.admits(document, owner, "Same", references) {
            let text = "`allowedRoutes` of the listener does not allow it; by default, a route must be in the namespace of the Gateway";
            best = best.max((2, NOT_ALLOWED, text));
        } else if !hosts.iter().any(|host| host.overlaps(&listener.hostname)) {
            best = (
                3,
                "NoMatchingListenerHostname",
                "no listener serves one of its `hostnames`",
            );
        } else {
            places.push(at);
        }
    }
    if places.is_empty() {
        Err(Fault::new(best.1, best.2))
    } else {
        Ok(places)
    }
}

/// The rules of a route, in which the backends that it may not use fail. `review` gets the backends.
fn usable_rules(
    route: &Route,
    review: &mut RouteReview,
    context: &Context<'_>,
    references: &References<'_>,
) -> Arc<RouteTable> {
    let document = review.route.clone();
    let check = |backend: &Backend| {
        let namespace = backend.service.namespace.as_str();
        let name = backend.service.name.as_str();
        match backend.kind {
            BackendKind::Service => references.check(&document, ["", "Service", namespace, name]),
            BackendKind::Import => references.check(
                &document,
                ["multicluster.x-k8s.io", "ServiceImport", namespace, name],
            ),
            BackendKind::Unknown => Err(Fault::new(
                "InvalidKind",
                "a backend is neither a Service nor a ServiceImport",
            )),
        }
    };
    let check_mirror = |backend: &Backend| {
        if context.targets.contains_key(&backend.service) {
            let text = format!(
                "{} has a BackendTLSPolicy, so it gets no mirrored requests",
                backend.service
            );
            Err(Fault::new("UnsupportedProtocol", text))
        } else {
            check(backend)
        }
    };
    for rule in route.table.entries.iter().map(|entry| &entry.rule) {
        let backends = rule.action.backends().iter().map(|one| (one, check(one)));
        let mirrors = rule
            .mirrors
            .iter()
            .map(|one| (&one.backend, check_mirror(&one.backend)));
        for (backend, checked) in backends.chain(mirrors) {
            match checked {
                Ok(()) => {
                    review.backends.push((backend.kind, backend.service.clone()));
                    review
                        .ports
                        .extend(BackendPort::at_gateway(document.kind, backend));
                }
                Err(fault) => drop(review.unresolved.get_or_insert(fault)),
            }
        }
    }
    review.backends.dedup();
    review.ports.dedup();
    if review.unresolved.is_none() {
        return Arc::clone(&route.table);
    }
    let mut entries = route.table.entries.clone();
    change_rules(&mut entries, |rule| {
        rule.mirrors
            .retain(|mirror| check_mirror(&mirror.backend).is_ok());
        if let Action::Forward(backends) = &mut rule.action {
            for backend in backends.iter_mut().filter(|backend| check(backend).is_err()) {
                backend.kind = BackendKind::Unknown;
            }
        }
    });
    table(entries)
}
