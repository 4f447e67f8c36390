//! Finds the fields that have no effect on hosts outside the clusterset.

use serde_json::Value;
use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::mesh::egress::EgressProtocol;
use tombolo_traffic::egress::ListedPort;
use tombolo_traffic::external::Externals;
use tombolo_traffic::hosts::Host;
use tombolo_traffic::{Kind, ObjectName};
use tombolo_traffic_api::kinds::{self, Routes, destination_rule, service_entry};
use tombolo_traffic_api::settings::Settings;
use tombolo_traffic_api::{Finding, Findings, Object, Severity};

use super::warning;

/// The parts of a `trafficPolicy` that concern only requests.
const FOR_REQUESTS: [&str; 4] = [
    "loadBalancer",
    "connectionPool",
    "outlierDetection",
    "retryBudget",
];

/// The objects about outside hosts.
struct Outside<'o> {
    entries: Vec<(&'o Object, Vec<ListedPort>)>,
    rules: Vec<(&'o Object, Settings)>,
    routes: Vec<(&'o Object, Routes)>,
}

pub(super) fn unused_fields(objects: &[&Object]) -> Vec<(ObjectName, Finding)> {
    let outside = Outside::new(objects);
    let of_entries = outside
        .entries
        .iter()
        .map(|(entry, ports)| (entry, outside.of_entry(entry, ports)));
    let of_rules = outside
        .rules
        .iter()
        .map(|(rule, settings)| (rule, outside.of_rule(rule, settings)));
    let of_routes = outside
        .routes
        .iter()
        .map(|(object, routes)| (object, outside.of_routes(routes)));

    let all = of_entries.chain(of_rules).chain(of_routes);
    all.flat_map(|(object, findings)| findings.into_iter().map(|finding| (object.name.clone(), finding)))
        .collect()
}

impl<'o> Outside<'o> {
    fn new(objects: &[&'o Object]) -> Self {
        let of_kind = |kind| {
            let objects = objects.iter().copied();
            objects.filter(move |object| object.name.kind == kind && !object.is_substitute())
        };
        let entries: Vec<_> = of_kind(Kind::ServiceEntry)
            .filter_map(|object| {
                Some((
                    object,
                    service_entry::entry(object, &mut Findings::default())?.listed,
                ))
            })
            .collect();

        let has_entries = !entries.is_empty();
        let rules = of_kind(Kind::DestinationRule).filter(|_| has_entries);
        let routes = of_kind(Kind::VirtualService).filter(|_| has_entries);
        Self {
            entries,
            rules: rules
                .filter_map(|object| {
                    Some((
                        object,
                        destination_rule::settings(object, &mut Findings::default())?,
                    ))
                })
                .collect(),
            routes: routes
                .filter_map(|object| {
                    Some((
                        object,
                        kinds::routes(object, &Externals::default(), &mut Findings::default())?,
                    ))
                })
                .collect(),
        }
    }

    fn ports(&self) -> impl Iterator<Item = &ListedPort> {
        self.entries.iter().flat_map(|(_, ports)| ports)
    }

    fn tls_rule(&self, port: &ListedPort) -> Option<&(&'o Object, Settings)> {
        self.rules.iter().find(|(_, rule)| rule.requires_tls_of(port))
    }

    /// A route can send requests to a port for TLS, if a rule begins it there.
    fn carries_requests(&self, port: &ListedPort) -> bool {
        port.has_requests() || (port.protocol == Some(EgressProtocol::Tls) && self.tls_rule(port).is_some())
    }

    fn of_entry(&self, entry: &Object, ports: &[ListedPort]) -> Vec<Finding> {
        let has_names = entry.spec["subjectAltNames"]
            .as_array()
            .is_some_and(|names| !names.is_empty());
        let is_unused = has_names && !ports.iter().any(|port| self.tls_rule(port).is_some());

        let finding = || {
            unused(
                "spec.subjectAltNames",
                "no DestinationRule originates TLS to these hosts",
            )
        };
        let mut found = Vec::from_iter(is_unused.then(finding));

        if ports.iter().any(|port| self.lacks_server_name(port)) {
            let text = "a wildcard gives TLS no server name, so plain TCP to `addresses` fails; set `sni` in the DestinationRule";
            found.push(Finding {
                path: "spec.hosts".to_owned(),
                ..warning(text.to_owned())
            });
        }
        found
    }

    fn lacks_server_name(&self, port: &ListedPort) -> bool {
        let has_no_sni = |(rule, _): &(&Object, Settings)| {
            let general = &rule.spec["trafficPolicy"];
            let of_ports = general["portLevelSettings"].as_array().into_iter().flatten();
            of_ports
                .chain([general])
                .all(|policy| policy["tls"]["sni"].is_null())
        };

        port.protocol == Some(EgressProtocol::Tcp)
            && !port.addresses.is_empty()
            && port.has_wildcard()
            && port.resolvable_hosts().next().is_none()
            && self.tls_rule(port).is_some_and(has_no_sni)
    }

    fn of_routes(&self, routes: &Routes) -> Vec<Finding> {
        let is_meant = |port: &&ListedPort| {
            let mut hosts = port
                .hosts
                .iter()
                .map(|host| ServiceKey::new(port.object.namespace.clone(), host.clone()));
            hosts.any(|host| {
                routes
                    .parents
                    .iter()
                    .any(|parent| parent.host.is_outside() && parent.host.covers(&host).is_some())
            })
        };
        let ports: Vec<_> = self.ports().filter(is_meant).collect();

        let is_unused =
            !routes.entries.is_empty() && !ports.is_empty() && !ports.iter().any(|port| port.has_requests());
        let finding = || unused("spec.http", "the ServiceEntry of its host has no port for HTTP");
        Vec::from_iter(is_unused.then(finding))
    }

    fn of_rule(&self, rule: &Object, settings: &Settings) -> Vec<Finding> {
        let is_outside = settings.hosts.iter().all(Host::is_outside);
        let ports: Vec<_> = self
            .ports()
            .filter(|port| is_outside && settings.name_host_of(port))
            .collect();
        if ports.is_empty() {
            return Vec::new();
        }

        let policy = &rule.spec["trafficPolicy"];
        let general = ports
            .iter()
            .copied()
            .filter(|port| !settings.ports.contains_key(&port.number));
        let mut found = self.of_policy("spec.trafficPolicy", policy, &general.collect::<Vec<_>>());

        for (at, own) in policy["portLevelSettings"]
            .as_array()
            .into_iter()
            .flatten()
            .enumerate()
        {
            let path = format!("spec.trafficPolicy.portLevelSettings[{at}]");
            let meant: Vec<_> = ports
                .iter()
                .copied()
                .filter(|port| own["port"]["number"] == port.number)
                .collect();
            match meant.is_empty() {
                true => found.push(unused(
                    &path,
                    "the ServiceEntry of its host has no port with this `number`",
                )),
                false => found.extend(self.of_policy(&path, own, &meant)),
            }
        }

        let can_select = |port: &&ListedPort| self.carries_requests(port) && port.gateway.is_none();
        if !settings.subsets.is_empty() && !ports.iter().any(can_select) {
            found.push(unused(
                "spec.subsets",
                "only HTTP requests without an egress gateway choose a subset",
            ));
        }
        found
    }

    /// `policy` is for `ports`.
    fn of_policy(&self, path: &str, policy: &Value, ports: &[&ListedPort]) -> Vec<Finding> {
        let mut found = Vec::new();
        if !policy["loadBalancer"]["localityLbSetting"].is_null() {
            let path = format!("{path}.loadBalancer.localityLbSetting");
            found.push(unused(&path, "hosts outside the clusterset have no zones"));
        }

        // Many entries have 443 beside the port for which the rule is meant.
        let has_requests = ports.iter().any(|port| self.carries_requests(port));
        let is_reported = |port: &&&ListedPort| port.protocol == Some(EgressProtocol::Tcp) || !has_requests;
        if let Some(port) = ports.iter().find(is_reported) {
            let text = format!(
                "has no effect on port {} of {}, because it concerns only HTTP requests",
                port.number, port.object
            );
            let fields = FOR_REQUESTS.iter().filter(|field| !policy[**field].is_null());
            found.extend(
                fields.map(|field| Finding::new(Severity::Warning, format!("{path}.{field}"), &text)),
            );
        }
        found
    }
}

fn unused(path: &str, reason: &str) -> Finding {
    Finding::new(
        Severity::Warning,
        path,
        format!("has no effect, because {reason}"),
    )
}
