//! The `tcp` and `tls` routes of a VirtualService. A rule with a mistake is left out, and the rest of the object applies.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Deserialize;
use serde_json::Value;
use tombolo_clusterset::Namespace;
use tombolo_traffic::callers::Callers;
use tombolo_traffic::connection::Entry;
use tombolo_traffic::hosts::Host;
use tombolo_traffic::model::Backend;

use super::{MESH, Source, WeightedDestination};
use crate::finding::{Findings, Severity};
use crate::kinds::Parent;
use crate::schema::{Field, Shape, applied, before, ignored};

const CONNECTION_ROUTE: Field = applied(
    "route",
    Shape::Many(before("headers", WeightedDestination::FIELDS)),
);

const SUBNETS: Field = ignored("destinationSubnets", "a condition with it matches no connection");

/// The fields of a rule in `tcp`. They differ from those in `tls`, but [`Rule`] reads both.
pub(super) const TCP: &[Field] = &[
    applied(
        "match",
        Shape::Many(&[
            applied("port", Shape::Count),
            applied("gateways", Shape::Texts),
            applied("sourceNamespace", Shape::Name),
            applied("sourceLabels", Shape::Map),
            SUBNETS,
            ignored("sourceSubnet", "Istio ignores it too"),
        ]),
    ),
    CONNECTION_ROUTE,
];

pub(super) const TLS: &[Field] = &[
    applied(
        "match",
        Shape::Many(&[
            applied("sniHosts", Shape::Texts),
            applied("port", Shape::Count),
            applied("gateways", Shape::Texts),
            applied("sourceNamespace", Shape::Name),
            applied("sourceLabels", Shape::Map),
            SUBNETS,
        ]),
    ),
    CONNECTION_ROUTE,
];

/// A rule as it is written. It is read on its own, so that a number out of range does not refuse the object.
#[derive(Debug, Default, Deserialize)]
#[serde(transparent)]
pub(super) struct Route(Value);

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Rule {
    #[serde(rename = "match")]
    conditions: Vec<Condition>,
    route: Vec<WeightedDestination>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Condition {
    sni_hosts: Vec<String>,
    destination_subnets: Option<Value>,
    port: u16,
    gateways: Vec<String>,
    source_namespace: Option<String>,
    source_labels: BTreeMap<String, String>,
}

pub(super) fn entries(
    tcp: &[Route],
    tls: &[Route],
    source: Source<'_>,
    parents: &[Parent],
    findings: &mut Findings,
) -> Vec<Entry> {
    let mut entries = Vec::new();
    for (field, routes) in [("tcp", tcp), ("tls", tls)] {
        if !routes.is_empty()
            && parents
                .iter()
                .any(|parent| matches!(parent.host, Host::External(_)))
        {
            let text = "has no effect on hosts outside the clusterset; give their ServiceEntry `endpoints` or an egress gateway";
            findings.warning(&format!("spec.{field}"), text);
        }
        for (at, route) in routes.iter().enumerate() {
            let path = format!("spec.{field}[{at}]");
            let read = |own: &mut Findings| route.entries(field == "tls", source, &path, own);
            entries.extend(
                findings
                    .tolerate(Severity::Warning, &path, read)
                    .into_iter()
                    .flatten(),
            );
        }
    }
    entries
}

impl Route {
    fn entries(&self, is_tls: bool, source: Source<'_>, path: &str, findings: &mut Findings) -> Vec<Entry> {
        let mut rule = Rule::deserialize(&self.0).unwrap_or_else(|error| {
            findings.problem(path, format!("cannot be read: {error}"));
            Rule::default()
        });
        if rule.conditions.is_empty() {
            rule.conditions.push(Condition::default());
        }
        let backends = rule.backends(source, path, findings);
        let mut entries = Vec::new();
        for (at, condition) in rule.conditions.iter().enumerate() {
            let path = format!("{path}.match[{at}]");
            let Some(callers) = condition.callers(&path, findings) else {
                continue;
            };
            if is_tls && condition.sni_hosts.is_empty() {
                findings.problem(&path, "needs `sniHosts`");
            }
            for name in condition.sni_hosts.iter().filter(|name| !is_host(name, source)) {
                findings.warning(
                    &format!("{path}.sniHosts"),
                    format!("contains '{name}', which is not among the `hosts`"),
                );
            }
            let names = condition
                .sni_hosts
                .iter()
                .map(|name| Some(name.to_ascii_lowercase().into()));
            entries.extend(names.chain((!is_tls).then_some(None)).map(|server_name| Entry {
                server_name,
                port: (condition.port != 0).then_some(condition.port),
                callers: callers.clone(),
                backends: Arc::clone(&backends),
            }));
        }
        entries
    }
}

/// Whether a host of the object covers a server name. Istio requires that.
fn is_host(name: &str, source: Source<'_>) -> bool {
    let hosts = source.object.spec["hosts"].as_array().into_iter().flatten();
    hosts.filter_map(Value::as_str).any(|host| {
        host.strip_prefix('*')
            .map_or(host == name, |domain| name.ends_with(domain))
    })
}

impl Rule {
    fn backends(&self, source: Source<'_>, path: &str, findings: &mut Findings) -> Arc<[Backend]> {
        if self.route.is_empty() {
            findings.problem(path, "needs `route`");
        }
        let is_single = self.route.len() == 1;
        if self.route.len() > 1 && self.route.iter().all(|route| route.weight == 0) {
            findings.problem(
                &format!("{path}.route"),
                "has several destinations without a weight",
            );
        }
        let backends = self.route.iter().enumerate().filter_map(|(at, route)| {
            let path = format!("{path}.route[{at}]");
            let backend = route.destination.backend(source, &path, findings)?;
            if backend.service.name.host().is_some() {
                let text = "is outside the clusterset, where only requests can be routed";
                findings.problem(&format!("{path}.destination.host"), text);
            }
            Some(Backend {
                weight: route.weight.max(is_single.into()),
                ..backend
            })
        });
        backends.collect()
    }
}

impl Condition {
    /// None if the condition matches no connection of a sidecar.
    fn callers(&self, path: &str, findings: &mut Findings) -> Option<Callers> {
        if !self.gateways.is_empty() && !self.gateways.iter().any(|gateway| gateway == MESH) {
            findings.warning(
                path,
                "has no effect on sidecars, because `gateways` does not contain `mesh`",
            );
            return None;
        }
        let namespace = self.source_namespace.as_deref().map(Namespace::parse).transpose();
        let namespace = namespace
            .map_err(|error| findings.problem(&format!("{path}.sourceNamespace"), error.to_string()));
        let callers = Callers {
            namespaces: namespace.ok()?.map(|namespace| [namespace].into()),
            labels: self.source_labels.clone(),
        };
        self.destination_subnets.is_none().then_some(callers)
    }
}
