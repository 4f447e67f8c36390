//! The ServiceEntries that exist for the callers of a namespace.

use std::sync::Arc;

use serde_json::Value;
use tombolo_clusterset::{Namespace, ServiceKey};
use tombolo_traffic::Kind;
use tombolo_traffic::egress::ListedPort;
use tombolo_traffic::external::{Entry, Externals};
use tombolo_traffic::hosts::Host;
use tombolo_traffic::model::Backend;
use tombolo_traffic::name::ISTIO_ROOT_NAMESPACE;

use super::{Origin, Settings};
use crate::finding::Findings;
use crate::kinds::{self, Routes, destination_rule, service_entry};
use crate::object::Object;

/// The entries in the order of their precedence: those of the caller's namespace come first, then the oldest.
pub(super) fn of(objects: &[&Object], caller: &Namespace) -> Arc<[Entry]> {
    let written = objects
        .iter()
        .filter(|object| object.name.kind == Kind::ServiceEntry);
    let entries = written.filter_map(|object| {
        let is_fallback = depends_on_rules(object);
        let entry = match is_fallback {
            true => protected_part(object, objects, caller)?,
            false => read(object)?,
        };

        let order = (is_fallback, object.name.namespace != *caller, Origin::of(object));
        entry.callers.are_in(caller).then_some((order, entry))
    });

    let mut entries: Vec<_> = entries.collect();
    entries.sort_by(|(a, _), (b, _)| a.cmp(b));
    entries.into_iter().map(|(_, entry)| entry).collect()
}

/// Whether `object` is the substitute of a ServiceEntry without a gateway. Such an entry restricts nothing itself, but DestinationRules begin
/// TLS only to the hosts of an entry, and VirtualServices route only these.
pub(super) fn depends_on_rules(object: &Object) -> bool {
    object.name.kind == Kind::ServiceEntry && object.is_substitute() && object.egress_gateway.is_none()
}

fn read(object: &Object) -> Option<Entry> {
    let mut findings = Findings::default();
    service_entry::entry(object, &mut findings).filter(|_| !findings.has_problems())
}

/// The hosts and ports of `substitute` whose requests would go out directly and in plain text without it, although a rule asks for TLS or a
/// route sends them elsewhere.
fn protected_part(substitute: &Object, objects: &[&Object], caller: &Namespace) -> Option<Entry> {
    let namespaces = [
        caller.as_str(),
        substitute.name.namespace.as_str(),
        ISTIO_ROOT_NAMESPACE,
    ];
    let rules: Vec<Settings> = objects
        .iter()
        .filter(|rule| {
            rule.name.kind == Kind::DestinationRule && namespaces.contains(&rule.name.namespace.as_str())
        })
        .filter_map(|rule| destination_rule::settings(rule, &mut Findings::default()))
        .filter(|rule| rule.requires_tls() && rule.callers.are_in(caller))
        .collect();
    let routes: Vec<Routes> = objects
        .iter()
        .filter(|route| route.name.kind == Kind::VirtualService)
        .filter_map(|route| kinds::routes(route, &Externals::default(), &mut Findings::default()))
        .filter(|routes| routes.callers.are_in(caller))
        .collect();

    let with_hosts = |hosts: Vec<Value>| {
        let mut object = substitute.clone();
        object.spec["hosts"] = hosts.into();
        read(&object)
    };
    let has_rule = |host: &Value| {
        let listed = with_hosts(vec![host.clone()]).and_then(|entry| entry.listed.into_iter().next());
        listed.is_some_and(|listed| {
            rules.iter().any(|rule| rule.name_host_of(&listed))
                || routes.iter().any(|routes| leads_away(routes, &listed))
        })
    };

    let hosts = substitute.spec["hosts"].as_array()?.iter();
    let mut entry = with_hosts(hosts.filter(|host| has_rule(host)).cloned().collect())?;
    entry.listed.retain_mut(|port| {
        port.stops_plain_text = true;
        port.has_requests() || rules.iter().any(|rule| rule.requires_tls_of(port))
    });
    let numbers: Vec<u16> = entry.listed.iter().map(|port| port.number).collect();
    entry.other_ports.retain(|port| numbers.contains(&port.port));
    Some(entry)
}

/// Whether `routes` send requests for a host of `listed` to another host or to a Service.
fn leads_away(routes: &Routes, listed: &ListedPort) -> bool {
    let entries = routes.intended.as_ref().unwrap_or(&routes.entries);
    let backends = || entries.iter().flat_map(|entry| entry.rule.action.backends());

    listed.hosts.iter().any(|name| {
        let host = ServiceKey::new(listed.object.namespace.clone(), name.clone());
        // Without its entry, a host such as `github.com` is read as a Service.
        let is_same = |backend: &Backend| {
            backend.service.name == *name || Host::Service(backend.service.clone()).covers(&host).is_some()
        };

        routes
            .parents
            .iter()
            .any(|parent| parent.host.covers(&host).is_some())
            && !backends().all(is_same)
    })
}
