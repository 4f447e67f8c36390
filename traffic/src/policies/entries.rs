//! The ServiceEntries that exist for the callers of a namespace.

use std::sync::Arc;

use serde_json::Value;
use tombolo_clusterset::Namespace;
use tombolo_clusterset::egress::EgressProtocol;

use super::{Origin, ROOT_NAMESPACE, Settings};
use crate::egress::GatewayName;
use crate::finding::Findings;
use crate::kinds::destination_rule;
use crate::kinds::service_entry::{self, Entry};
use crate::object::{Kind, Object};

/// The entries in the order of their precedence: those of the caller's namespace come first, then the oldest.
pub(super) fn of(objects: &[&Object], caller: &Namespace) -> Arc<[Entry]> {
    let written = objects
        .iter()
        .filter(|object| object.name.kind == Kind::ServiceEntry);
    let entries = written.filter_map(|object| {
        let is_fallback = depends_on_rules(object);
        let entry = match is_fallback {
            true => part_with_tls(object, objects, caller)?,
            false => read(object)?,
        };

        let order = (is_fallback, object.name.namespace != *caller, Origin::of(object));
        entry.callers.are_in(caller).then_some((order, entry))
    });

    let mut entries: Vec<_> = entries.collect();
    entries.sort_by(|(a, _), (b, _)| a.cmp(b));
    entries.into_iter().map(|(_, entry)| entry).collect()
}

/// Whether `object` is the stand-in of a ServiceEntry without a gateway. Such an entry restricts nothing itself, but DestinationRules begin
/// TLS only to the hosts of an entry.
pub(super) fn depends_on_rules(object: &Object) -> bool {
    object.name.kind == Kind::ServiceEntry && object.is_stand_in() && GatewayName::of(object).is_none()
}

fn read(object: &Object) -> Option<Entry> {
    let mut findings = Findings::default();
    service_entry::entry(object, &mut findings).filter(|_| !findings.has_problems())
}

/// The hosts and ports of `stand_in` whose requests would go out in plain text without it, although a rule asks for TLS.
fn part_with_tls(stand_in: &Object, objects: &[&Object], caller: &Namespace) -> Option<Entry> {
    let namespaces = [caller.as_str(), stand_in.name.namespace.as_str(), ROOT_NAMESPACE];
    let rules: Vec<Settings> = objects
        .iter()
        .filter(|rule| {
            rule.name.kind == Kind::DestinationRule && namespaces.contains(&rule.name.namespace.as_str())
        })
        .filter_map(|rule| destination_rule::settings(rule, &mut Findings::default()))
        .filter(|rule| rule.requires_tls() && rule.callers.are_in(caller))
        .collect();

    let with_hosts = |hosts: Vec<Value>| {
        let mut object = stand_in.clone();
        object.spec["hosts"] = hosts.into();
        read(&object)
    };
    let has_rule = |host: &Value| {
        let listed = with_hosts(vec![host.clone()]).and_then(|entry| entry.listed.into_iter().next());
        listed.is_some_and(|listed| rules.iter().any(|rule| rule.name_host_of(&listed)))
    };

    let hosts = stand_in.spec["hosts"].as_array()?.iter();
    let mut entry = with_hosts(hosts.filter(|host| has_rule(host)).cloned().collect())?;
    entry.other_ports.clear();
    entry.listed.retain(|port| {
        port.protocol
            .is_none_or(|protocol| protocol == EgressProtocol::Http)
    });
    Some(entry)
}
