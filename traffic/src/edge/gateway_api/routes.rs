//! Attaches routes to the listeners of a Gateway.

use std::sync::Arc;

use serde::Deserialize;

use super::Section;
use super::references::{Parent, References};
use crate::edge::document::{Document, GATEWAY_API};
use crate::edge::route::{change_rules, translate};
use crate::edge::{Gateway, Hostname, Protocol};
use crate::kinds::Entry;
use crate::model::{Action, Backend, BackendKind};
use crate::object::Kind;

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    parent_refs: Vec<Parent>,
    hostnames: Vec<String>,
}

/// `sections` belong to the listeners of `gateway`, in the same order.
pub(super) fn attach(gateway: &mut Gateway, sections: &[Section<'_>], references: &References<'_>) {
    let routes = references.documents.iter();
    for route in routes.filter(|one| one.group == GATEWAY_API && !protocols(one).is_empty()) {
        let mut problems = Vec::new();
        match places(route, gateway, sections, references) {
            Ok(places) if places.is_empty() => {}
            Ok(places) => add(gateway, route, places, &entries(route, references, &mut problems)),
            Err(problem) => problems.push(problem),
        }
        problems.into_iter().for_each(|problem| gateway.note(problem));
    }
}

/// The protocols of the listeners that can take a route.
fn protocols(route: &Document) -> &'static [Protocol] {
    match route.kind {
        "HTTPRoute" | "GRPCRoute" => &[Protocol::Http, Protocol::Https],
        "TLSRoute" => &[Protocol::TlsPassthrough, Protocol::TlsTerminate],
        "TCPRoute" => &[Protocol::Tcp, Protocol::TlsTerminate],
        "UDPRoute" => &[Protocol::Udp],
        _ => &[],
    }
}

/// The positions of the listeners that take `route`, each with its hosts. Empty if the route is for other Gateways.
fn places(
    route: &Document,
    gateway: &Gateway,
    sections: &[Section<'_>],
    references: &References<'_>,
) -> Result<Vec<(usize, Vec<Hostname>)>, String> {
    let spec: Spec = route.spec()?;
    let parents = |section: &Section<'_>| {
        spec.parent_refs
            .iter()
            .any(|parent| parent.names(route, section.owner))
    };
    if !sections.iter().any(parents) {
        return Ok(Vec::new());
    }
    let hosts: Result<Vec<_>, _> = spec.hostnames.iter().map(|name| Hostname::parse(name)).collect();
    let mut hosts = hosts.map_err(|error| format!("{route}: {error}"))?;
    if hosts.is_empty() {
        hosts.push(Hostname::any());
    }
    let mut places = Vec::new();
    let mut reason = "no listener has the `sectionName` and the `port` that it names";
    for (at, (listener, section)) in gateway.listeners.iter().zip(sections).enumerate() {
        let is_named = spec.parent_refs.iter().any(|parent| {
            parent.names(route, section.owner)
                && parent
                    .section_name
                    .as_ref()
                    .is_none_or(|name| *name == section.spec.name)
                && parent.port.is_none_or(|port| port == listener.port)
        });
        if !is_named {
            continue;
        }
        // The hosts of the route decide about precedence, so they are not narrowed to those of the listener.
        let common = hosts
            .iter()
            .filter(|host| host.intersection(&listener.hostname).is_some());
        let common: Vec<Hostname> = common.cloned().collect();
        if !protocols(route).contains(&listener.protocol) {
            reason = "the `protocol` of the listener does not fit its kind";
        } else if !section
            .spec
            .allowed_routes
            .admits(route, section.owner, "Same", references)
        {
            reason = "`allowedRoutes` of the listener does not allow it; by default, a route must be in the namespace of the Gateway";
        } else if common.is_empty() {
            reason = "no listener serves one of its `hostnames`";
        } else {
            places.push((at, common));
        }
    }
    match places.is_empty() {
        true => Err(format!("{route} is not attached: {reason}")),
        false => Ok(places),
    }
}

/// The rules of a route. The other kinds have a part of the fields of an HTTPRoute, and are read as one.
fn entries(route: &Document, references: &References<'_>, problems: &mut Vec<String>) -> Vec<Entry> {
    let kind = match route.kind {
        "GRPCRoute" => Kind::GrpcRoute,
        _ => Kind::HttpRoute,
    };
    let mut spec = route.value["spec"].clone();
    if let Some(fields) = spec.as_object_mut() {
        fields.remove("parentRefs");
        fields.remove("hostnames");
    }
    let routes = translate(route, kind, &spec, problems);
    let mut entries = routes.map(|routes| routes.entries).unwrap_or_default();
    let mut is_usable = |backend: &Backend| {
        let checked = check(route, backend, references);
        checked
            .map_err(|problem| problems.push(format!("{route}: {problem}")))
            .is_ok()
    };
    change_rules(&mut entries, |rule| {
        rule.mirrors.retain(|mirror| is_usable(&mirror.backend));
        if let Action::Forward(backends) = &mut rule.action {
            for backend in backends.iter_mut().filter(|backend| !is_usable(backend)) {
                backend.kind = BackendKind::Unknown;
            }
        }
    });
    entries
}

fn check(route: &Document, backend: &Backend, references: &References<'_>) -> Result<(), String> {
    let kind = match backend.kind {
        BackendKind::Service => "Service",
        BackendKind::Import => "ServiceImport",
        BackendKind::Unknown => return Err("a backend is neither a Service nor a ServiceImport".to_owned()),
    };
    let service = &backend.service;
    if let Some(policy) = references.backend_tls(service) {
        return Err(format!(
            "calls to {service} fail, because the edge cannot apply {policy}"
        ));
    }
    references.check(route, kind, service.namespace.as_str(), service.name.as_str())
}

fn add(gateway: &mut Gateway, route: &Document, places: Vec<(usize, Vec<Hostname>)>, entries: &[Entry]) {
    let backends = entries.iter().flat_map(|entry| entry.rule.action.backends());
    let has_requests = protocols(route).contains(&Protocol::Http);
    let backends: Arc<[Backend]> = backends.filter(|_| !has_requests).cloned().collect();
    for (at, hosts) in places {
        let listener = &mut gateway.listeners[at];
        listener.routes += 1;
        for host in hosts {
            match has_requests {
                true => listener.add_requests(host, entries.iter().cloned()),
                false => listener.add_flows(host, &backends),
            }
        }
    }
}
