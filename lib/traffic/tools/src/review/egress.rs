//! Finds the objects that do not work with egress gateways, or that lead calls past them.

use tombolo_traffic::egress::ListedPort;
use tombolo_traffic::external::Entry;
use tombolo_traffic::hosts::external_name;
use tombolo_traffic::{Kind, ObjectName};
use tombolo_traffic_api::kinds::{destination_rule, service_entry};
use tombolo_traffic_api::policies::CREDENTIAL_NEEDS_GATEWAY;
use tombolo_traffic_api::{Finding, Findings, Object, Severity};

pub(super) fn review(objects: &[&Object]) -> Vec<(ObjectName, Finding)> {
    let of_kind = |kind| objects.iter().filter(move |object| object.name.kind == kind);
    let entries = of_kind(Kind::ServiceEntry)
        .filter(|object| !object.is_substitute() || object.egress_gateway.is_some())
        .filter_map(|object| service_entry::entry(object, &mut Findings::default()));
    let (gated, direct): (Vec<Entry>, Vec<Entry>) =
        entries.partition(|entry| entry.listed.iter().any(|port| port.gateway.is_some()));
    let mut found = Vec::new();
    let mut add = |object: &ObjectName, severity, text: String| {
        let path = String::new();
        found.push((object.clone(), Finding::new(severity, path, text)));
    };
    for object in of_kind(Kind::DestinationRule) {
        let rule = destination_rule::settings(object, &mut Findings::default());
        let Some(rule) = rule.filter(|rule| rule.credentials().next().is_some()) else {
            continue;
        };
        let mut ports = gated.iter().flat_map(|entry| &entry.listed);
        if !ports.any(|port| rule.concern(&object.name, port)) {
            add(&object.name, Severity::Unmet, CREDENTIAL_NEEDS_GATEWAY.to_owned());
        } else if !rule.callers.labels.is_empty() {
            let text = "has `credentialName` and a `workloadSelector`, which an egress gateway cannot check, so the calls fail; \
                        limit the callers with `exportTo` or an access rule";
            add(&object.name, Severity::Unmet, text.to_owned());
        }
    }
    for (gated, direct) in gated
        .iter()
        .flat_map(|gated| direct.iter().map(move |direct| (gated, direct)))
    {
        let is_shared = match (&gated.callers.namespaces, &direct.callers.namespaces) {
            (Some(some), Some(others)) => !some.is_disjoint(others),
            _ => true,
        };
        let pairs = gated
            .listed
            .iter()
            .flat_map(|gated| direct.listed.iter().map(move |direct| (gated, direct)));
        if let Some((object, text)) = pairs
            .filter(|_| is_shared)
            .find_map(|(gated, direct)| bypass(gated, direct))
        {
            add(object, Severity::Warning, text);
        }
    }
    found
}

/// Whether the ServiceEntry `object` lists `host`.
pub(super) fn has_host(object: &Object, host: &str) -> bool {
    let both = service_entry::entry(object, &mut Findings::default()).zip(external_name(host));
    both.is_some_and(|(entry, host)| entry.listed.iter().any(|port| port.pattern(&host).is_some()))
}

/// The entry of `direct` and the rest of a sentence about it, if it has a host and the port of `gated`.
fn bypass<'d>(gated: &ListedPort, direct: &'d ListedPort) -> Option<(&'d ObjectName, String)> {
    let mut hosts = direct.hosts.iter().filter(|_| gated.number == direct.number);
    let host = hosts.find(|host| gated.pattern(host).is_some())?;
    let text = format!(
        "can let calls to {host} avoid the egress gateway of {}; remove the host, or give both entries the same label",
        gated.object
    );
    Some((&direct.object, text))
}
