//! What takes the place of a DestinationRule, a VirtualService, a ServiceEntry or a PeerAuthentication with a problem.
//!
//! Without such an object, calls could lose their TLS or avoid their gateway. Its substitute is a valid object of the same kind with only the
//! readable part of the target. It refuses the calls that the object restricts. Where the target cannot be read, it covers what a valid object
//! could have covered.
//!
//! The substitute of a TrafficPolicy has only the rate limits that are valid.

mod traffic_policy;
mod virtual_service;

use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::{Map, Value, json};
use tombolo_clusterset::Namespace;
use tombolo_traffic::Kind;
use tombolo_traffic::hosts::{Host, external_name};

use super::lenient::{field, items, resembles, text, texts};
use super::service_entry::PROTOCOLS;
use crate::finding::{Finding, Findings, Severity};
use crate::object::Object;

/// These ports are assumed if the ports of a ServiceEntry cannot be read.
const USUAL_PORTS: [u16; 2] = [80, 443];

/// The host of a ServiceEntry of which only `addresses` can be read, and of a destination that cannot be read.
pub(crate) const UNREADABLE_HOST: &str = "unreadable.invalid";

/// The port of a destination that may mean any.
pub(crate) const UNREADABLE_PORT: u16 = 0;

/// An object with its problems. These can name fields that the API server has dropped.
struct Invalid<'o> {
    object: &'o Object,
    problems: Vec<&'o str>,
}

/// The `spec` of the substitute. None if the object restricts nothing, or if nothing of its target can be read.
pub(crate) fn spec(object: &Object, findings: &[Finding]) -> Option<Value> {
    let problems = findings
        .iter()
        .filter(|finding| finding.severity == Severity::Problem);
    let invalid = Invalid {
        object,
        problems: problems.map(|finding| finding.path.as_str()).collect(),
    };

    match object.name.kind {
        Kind::DestinationRule => invalid.destination_rule(),
        Kind::VirtualService => invalid.virtual_service(),
        Kind::ServiceEntry => invalid.service_entry(),
        Kind::PeerAuthentication => invalid.peer_authentication(),
        Kind::TrafficPolicy => invalid.traffic_policy(),
        _ => None,
    }
}

/// Finds a target that an object without other problems misses. That is only a warning if the object restricts nothing.
pub(crate) fn check_target(object: &Object, findings: &mut Findings) {
    let has_exports = matches!(
        object.name.kind,
        Kind::DestinationRule | Kind::VirtualService | Kind::ServiceEntry
    );
    if !has_exports || object.is_substitute() || findings.has_problems() {
        return;
    }
    let restricts = || spec(object, &[]).is_some();

    if let Some(written) = object.spec["host"].as_str()
        && Host::parse(written, &object.name.namespace) == Host::Invalid
        && let Some(host) = host_in(written)
        && restricts()
    {
        findings.problem(
            "spec.host",
            format!("is no host, so the TLS settings would be lost; write {host}"),
        );
    }

    // `~` is Istio's word for no namespace.
    let exports: Vec<&str> = texts(&object.spec["exportTo"]).collect();
    let is_unreadable = |to: &&&str| ![".", "~", "*"].contains(*to) && Namespace::parse(to).is_err();
    let unreadable = exports.iter().filter(is_unreadable).count();
    if unreadable == 0
        || exports.contains(&"*")
        || object.spec.get("workloadSelector").is_some()
        || !restricts()
    {
        return;
    }

    if unreadable == exports.len() {
        findings.problem(
            "spec.exportTo",
            "names no namespace, so calls could lose their TLS or their gateway",
        );
    } else if object.name.kind == Kind::DestinationRule || object.egress_gateway.is_some() {
        findings.unmet(
            "spec.exportTo",
            "has an entry that is no namespace, so the calls of that one lack their TLS or their gateway",
        );
    }
}

impl Invalid<'_> {
    fn destination_rule(&self) -> Option<Value> {
        let spec = &self.object.spec;
        let host = self.readable_host(text(spec, "host")?).or(text(spec, "host"))?;
        let is_external = matches!(Host::parse(host, &self.object.name.namespace), Host::External(_));
        if !self.has_problem_in("tls") && !asks_for_tls(spec, is_external) {
            return None;
        }

        Some(json!({
            "host": host,
            "exportTo": self.exports(),
            "workloadSelector": self.selector("workloadSelector"),
        }))
    }

    fn service_entry(&self) -> Option<Value> {
        let spec = &self.object.spec;
        let is_address = |text: &&str| text.parse::<IpNet>().is_ok() || text.parse::<IpAddr>().is_ok();
        let addresses: Vec<&str> = texts(field(spec, "addresses")).filter(is_address).collect();

        let mut hosts: Vec<&str> = texts(field(spec, "hosts")).filter_map(host_in).collect();
        if hosts.is_empty() {
            addresses.first()?;
            hosts.push(UNREADABLE_HOST);
        }

        let written = items(field(spec, "ports"));
        let mut ports: Vec<Value> = written.iter().filter_map(port).collect();
        if ports.is_empty() || ports.len() < written.len() {
            for number in USUAL_PORTS {
                if ports.iter().all(|port| port["number"] != number) {
                    ports.push(json!({ "number": number }));
                }
            }
        }

        Some(json!({ "hosts": hosts, "addresses": addresses, "ports": ports, "exportTo": self.exports() }))
    }

    /// Only the mode `STRICT` remains. A mode that cannot be read may mean it.
    fn peer_authentication(&self) -> Option<Value> {
        let spec = &self.object.spec;
        let strict = json!({ "mode": "STRICT" });

        let written = field(spec, "portLevelMtls");
        let ports = written.as_object().into_iter().flatten();
        let ports: Map<String, Value> = ports
            .filter(|(_, mtls)| may_be_strict(mtls))
            .map(|(port, _)| (port.clone(), strict.clone()))
            .collect();
        let lacks_port = ports.keys().any(|port| port.parse::<u16>().is_err())
            || !written.is_object() && self.has_problem_in("portLevelMtls");

        let selector = self.selector("selector");
        let is_misplaced =
            self.problems.contains(&"spec.mode") && may_be_strict(&json!({ "mode": spec["mode"] }));
        if lacks_port || is_misplaced || self.has_problem_in("mtls") || may_be_strict(field(spec, "mtls")) {
            return Some(json!({ "selector": selector, "mtls": strict }));
        }
        (!ports.is_empty()).then(|| json!({ "selector": selector, "portLevelMtls": ports }))
    }

    /// A host may have been written with a scheme or a port.
    fn readable_host<'w>(&self, written: &'w str) -> Option<&'w str> {
        match Host::parse(written, &self.object.name.namespace) {
            Host::Invalid => host_in(written),
            Host::Any => None,
            _ => Some(written),
        }
    }

    /// The entries of `exportTo`. Empty, and so all namespaces, if one cannot be read.
    fn exports(&self) -> Vec<&str> {
        let is_namespace = |text: &&str| *text == "." || Namespace::parse(text).is_ok();
        let written = items(field(&self.object.spec, "exportTo")).iter();

        let all: Option<Vec<&str>> = written.map(|to| to.as_str().filter(is_namespace)).collect();
        all.unwrap_or_default()
    }

    /// The selector `name` with its readable labels. None if the object has none.
    fn selector(&self, name: &str) -> Option<Value> {
        let written = field(&self.object.spec, name);
        let labels = field(written, "matchLabels").as_object().into_iter().flatten();
        let labels: Map<String, Value> = labels
            .filter(|(_, value)| value.is_string())
            .map(|(label, value)| (label.clone(), value.clone()))
            .collect();

        // An empty `workloadSelector` still keeps a rule within its namespace.
        let is_meant = !labels.is_empty()
            || self.has_problem_in(name)
            || name == "workloadSelector" && !written.is_null();
        is_meant.then(|| json!({ "matchLabels": labels }))
    }

    /// Whether a problem concerns the field `name` or a part of it, however it is spelt.
    fn has_problem_in(&self, name: &str) -> bool {
        let mut fields = self.problems.iter().flat_map(|path| path.split(['.', '[']));
        fields.any(|written| resembles(written, name))
    }
}

/// Whether a part of a DestinationRule has TLS settings that restrict. Services of a cluster get mTLS without `ISTIO_MUTUAL` too.
fn asks_for_tls(part: &Value, is_external: bool) -> bool {
    match part {
        Value::Array(items) => items.iter().any(|item| asks_for_tls(item, is_external)),
        Value::Object(fields) => {
            let asks = match part["mode"].as_str() {
                Some("SIMPLE" | "MUTUAL") => true,
                Some("ISTIO_MUTUAL") => is_external || fields.contains_key("subjectAltNames"),
                _ => false,
            };
            asks || may_begin_tls(field(part, "tls"))
                || fields.values().any(|value| asks_for_tls(value, is_external))
        }
        _ => false,
    }
}

/// Whether TLS settings have a mode that begins TLS, or one that cannot be read.
fn may_begin_tls(tls: &Value) -> bool {
    let mode = field(tls, "mode");
    match tls {
        Value::Null => false,
        Value::Object(_) => !mode.is_null() && mode != "DISABLE" && mode != "ISTIO_MUTUAL",
        _ => true,
    }
}

fn may_be_strict(mtls: &Value) -> bool {
    let is_lenient = |mode: &Value| matches!(mode.as_str(), Some("UNSET" | "DISABLE" | "PERMISSIVE"));
    match mtls {
        Value::Null => false,
        Value::Object(fields) => !fields.values().all(is_lenient),
        _ => true,
    }
}

/// The host in a text that may also have a scheme, a port and a path.
fn host_in(written: &str) -> Option<&str> {
    let rest = written.split_once("://").map_or(written, |(_, rest)| rest);
    let host = rest.split([':', '/']).next()?.trim();

    external_name(host).map(|_| host)
}

/// A port of a ServiceEntry. Without a known protocol, it covers all.
fn port(written: &Value) -> Option<Value> {
    let number = match written {
        Value::Object(_) => field(written, "number"),
        number => number,
    };
    let number = number.as_u64().or_else(|| number.as_str()?.parse().ok())?;
    let number = u16::try_from(number).ok().filter(|number| *number > 0)?;
    let protocol =
        text(written, "protocol").filter(|name| PROTOCOLS.contains(&name.to_ascii_uppercase().as_str()));

    Some(json!({ "number": number, "protocol": protocol }))
}
