//! Istio's Gateways with their VirtualServices. All that select the usual ingress gateway become one Gateway.

use std::collections::BTreeMap;
use std::num::NonZeroU16;
use std::sync::LazyLock;

use serde::Deserialize;
use serde_json::Value;
use tombolo_clusterset::ServiceKey;

use super::document::{Document, ISTIO};
use super::references::{Index, References};
use super::review::Review;
use super::route::{table, translate};
use super::{
    Authorities, ClientCheck, Gateway, Hostname, KeyPair, Listener, ListenerTls, Protocol, TlsOffer,
};
use crate::kinds::{Entry, Routes};
use crate::model::TextMatch;
use crate::object::Kind;
use crate::request::{PathMatch, RequestMatch};

/// Istio's usual ingress gateway.
const NAME: &str = "istio-system/istio-ingressgateway";
const LABELS: [(&str, &str); 2] = [("istio", "ingressgateway"), ("app", "istio-ingressgateway")];

/// The ports of Istio's Service, each with the port of its pods. A server can name either.
const PORTS: [(u16, u16); 2] = [(80, 8080), (443, 8443)];

/// The only pattern that Istio recognises as a catch-all.
static ANY_TEXT: LazyLock<Result<TextMatch, String>> = LazyLock::new(|| TextMatch::pattern(".*"));

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Spec {
    servers: Vec<Server>,
}

#[derive(Debug, Deserialize)]
struct Server {
    port: Port,
    hosts: Vec<String>,
    #[serde(default)]
    tls: Tls,
}

#[derive(Debug, Deserialize)]
struct Port {
    number: NonZeroU16,
    protocol: String,
    #[serde(default)]
    name: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Tls {
    https_redirect: bool,
    mode: Option<String>,
    credential_name: Option<String>,
    min_protocol_version: Option<String>,
    max_protocol_version: Option<String>,
    cipher_suites: Option<Vec<String>>,
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

/// None if no Gateway selects the ingress gateway.
pub(super) fn gateway(index: &Index<'_>) -> Option<(Gateway, Review)> {
    let labels = LABELS.map(|(key, value)| (key.to_owned(), value.to_owned()));
    let mut gateway = Gateway::new(ServiceKey::parse(NAME).ok()?, labels.into(), true);
    let references = References::new(index);
    for document in index.all(ISTIO, "Gateway").filter(|one| is_served(one)) {
        references.uses(document);
        let mut problems = Vec::new();
        let spec = document.spec::<Spec>().map_err(|problem| problems.push(problem));
        if let Ok(spec) = spec {
            let routes = routes(document, &references, &mut problems);
            for server in &spec.servers {
                for host in &server.hosts {
                    match server.listener(host, document, &references, &routes) {
                        Ok(listener) => drop(gateway.add(listener)),
                        Err(problem) => problems.push(format!("{document}: {problem}")),
                    }
                }
            }
        }
        problems.into_iter().for_each(|problem| gateway.note(problem));
    }
    let mut review = Review::default();
    references.finish(&mut review);
    (!gateway.listeners.is_empty() || !gateway.problems.is_empty()).then_some((gateway, review))
}

pub(super) fn is_served(document: &Document) -> bool {
    document.is(ISTIO, "Gateway") && has_labels(&document.value()["spec"]["selector"])
}

/// Whether a VirtualService names gateways, but none of `parents`.
pub(super) fn names_only_others(service: &Document, parents: &[&Document]) -> bool {
    let mut names = service.value()["spec"]["gateways"]
        .as_array()
        .into_iter()
        .flatten();
    let is_named = |parent: &&Document| parent.is(ISTIO, "Gateway") && spec_for(parent, service).is_some();
    names.any(|name| name != "mesh") && !parents.iter().any(is_named)
}

/// The VirtualServices that name `gateway`, each with its rules for it.
fn routes<'d>(
    gateway: &Document,
    references: &References<'d>,
    problems: &mut Vec<String>,
) -> Vec<(&'d Document, Routes)> {
    let services = references.index.all(ISTIO, "VirtualService");
    let translated = services.filter_map(|service| {
        let spec = spec_for(gateway, service)?;
        let (routes, _) = translate(references.uses(service), Kind::VirtualService, &spec, problems)?;
        routes
            .callers
            .are_in(&ServiceKey::parse(NAME).ok()?.namespace)
            .then_some((service, routes))
    });
    let mut all: Vec<_> = translated.collect();
    // Istio takes those with `exportTo` first, beginning with the ones in the namespace of its pods.
    all.sort_by_key(|(service, routes)| {
        let is_public = routes.callers.namespaces.is_none();
        (
            is_public,
            is_public || service.namespace.as_str() != crate::policies::ROOT_NAMESPACE,
        )
    });
    all
}

/// The `spec` of a VirtualService with only the rules for `gateway`, and without any `gateways`. None if it does not name it.
fn spec_for(gateway: &Document, service: &Document) -> Option<Value> {
    let is_gateway = |name: &str| {
        let name = name
            .strip_suffix(".svc.cluster.local")
            .map_or(name.to_owned(), |short| {
                short
                    .rsplit_once('.')
                    .map_or(short.to_owned(), |(name, namespace)| {
                        format!("{namespace}/{name}")
                    })
            });
        let (namespace, name) = name.split_once('/').unwrap_or((".", &name));
        name == gateway.name
            && (namespace == gateway.namespace.as_str()
                || namespace == "." && service.namespace == gateway.namespace)
    };
    // None: the object has no such field.
    let take = |object: &mut Value| {
        let names = object.as_object_mut()?.remove("gateways")?;
        Some(names.as_array()?.iter().filter_map(Value::as_str).any(is_gateway))
    };
    let mut spec = service.value()["spec"].clone();
    take(&mut spec).filter(|is_named| *is_named)?;
    for field in ["http", "tcp", "tls"] {
        if let Some(rules) = spec.get_mut(field).and_then(Value::as_array_mut) {
            rules.retain_mut(|rule| {
                let conditions = rule.get_mut("match").and_then(Value::as_array_mut);
                conditions.filter(|all| !all.is_empty()).is_none_or(|all| {
                    all.retain_mut(|condition| {
                        let fits = take_source(condition);
                        take(condition).unwrap_or(fits)
                    });
                    !all.is_empty()
                })
            });
        }
    }
    Some(spec)
}

/// Removes what a condition says about the caller. Returns whether that fits the ingress gateway. In Istio, it counts only if the condition
/// names no gateway.
fn take_source(condition: &mut Value) -> bool {
    let mut take = |field| condition.as_object_mut()?.remove(field);
    let (labels, namespace) = (take("sourceLabels").unwrap_or_default(), take("sourceNamespace"));
    let namespace = namespace.as_ref().and_then(Value::as_str).unwrap_or_default();
    has_labels(&labels) && ["", crate::policies::ROOT_NAMESPACE].contains(&namespace)
}

/// Whether the pods of the ingress gateway have all these labels.
fn has_labels(labels: &Value) -> bool {
    let mut all = labels.as_object().into_iter().flatten();
    all.all(|(key, value)| LABELS.iter().any(|own| *key == own.0 && value == own.1))
}

/// The number by which clients call a port.
fn outer(port: u16) -> u16 {
    PORTS
        .into_iter()
        .find(|(_, inner)| *inner == port)
        .map_or(port, |(outer, _)| outer)
}

impl Server {
    /// The listener for one of the `hosts`, which has the form `[NAMESPACE/]HOST`.
    fn listener(
        &self,
        host: &str,
        owner: &Document,
        references: &References<'_>,
        routes: &[(&Document, Routes)],
    ) -> Result<Listener, String> {
        let (namespace, host) = host.split_once('/').unwrap_or(("*", host));
        // Istio's default mode is PASSTHROUGH.
        let passes = self.tls.mode.as_ref().is_none_or(|mode| mode == "PASSTHROUGH");
        let protocol = match (self.port.protocol.to_ascii_uppercase().as_str(), passes) {
            ("HTTP" | "HTTP2" | "GRPC" | "GRPC-WEB", true) => Protocol::Http,
            ("HTTPS" | "TLS", true) => Protocol::TlsPassthrough,
            ("HTTP" | "HTTPS" | "HTTP2" | "GRPC" | "GRPC-WEB", false) => Protocol::Https,
            ("TLS" | "TCP", false) => Protocol::TlsTerminate,
            ("TCP" | "MONGO" | "MYSQL" | "REDIS", true) => Protocol::Tcp,
            _ => {
                return Err(format!(
                    "the port {} needs the protocol HTTP, HTTPS, HTTP2, GRPC, TLS or TCP",
                    self.port.number
                ));
            }
        };
        let hosts = Hostname::parse(host)?;
        let served = if protocol == Protocol::Tcp {
            Hostname::any()
        } else {
            hosts.clone()
        };
        let mut listener = Listener::new(
            self.port.name.clone(),
            protocol,
            outer(self.port.number.get()),
            served,
        );
        listener.redirects = self.tls.https_redirect && protocol == Protocol::Http;
        if protocol.ends_tls() {
            match self.tls(references) {
                Ok(tls) => listener.tls = tls,
                Err(problem) => listener.problem = Some(problem),
            }
        }
        let is_allowed = |service: &Document| match namespace {
            "*" => true,
            "." => service.namespace == owner.namespace,
            named => service.namespace.as_str() == named,
        };
        for (service, routes) in routes.iter().filter(|(service, _)| is_allowed(service)) {
            let named = service.value()["spec"]["hosts"].as_array().into_iter().flatten();
            let named = named.filter_map(|name| Hostname::parse(name.as_str()?).ok()?.intersection(&hosts));
            attach(&mut listener, &named.collect::<Vec<_>>(), routes);
        }
        Ok(listener)
    }

    fn tls(&self, references: &References<'_>) -> Result<ListenerTls, String> {
        if let Some(name) = self.tls.others.keys().next() {
            return Err(format!("the edge cannot apply tls.{name}"));
        }

        let offer = TlsOffer::read(
            self.tls.min_protocol_version.as_deref(),
            self.tls.max_protocol_version.as_deref(),
            self.tls.cipher_suites.as_deref().unwrap_or_default(),
        )?;

        let is_mutual = match self.tls.mode.as_deref() {
            Some("SIMPLE") => false,
            Some("MUTUAL") => true,
            _ => return Err("the edge has only the TLS modes SIMPLE, MUTUAL and PASSTHROUGH".to_owned()),
        };
        let name = self.tls.credential_name.as_ref();
        let name = name.ok_or("it has no certificate; name a Secret in tls.credentialName")?;
        let find = |name: &str| references.want("Secret", crate::policies::ROOT_NAMESPACE, name);
        let secret = find(name)?;
        let clients = is_mutual.then(|| match find(&format!("{name}-cacert")) {
            Ok(separate) => Authorities::read(&[separate])?.with_lists_of(secret),
            Err(_) => Authorities::read(&[secret]),
        });
        Ok(ListenerTls {
            keys: vec![KeyPair::read(secret)?],
            clients: clients.transpose()?.map(|authorities| ClientCheck {
                authorities,
                accepts_any: false,
            }),
            offer,
        })
    }
}

fn attach(listener: &mut Listener, hosts: &[Hostname], routes: &Routes) {
    let (own, protocol) = (listener.port, listener.protocol);
    let is_for_port = |port: Option<u16>| port.is_none_or(|port| outer(port) == own);
    listener.routes += usize::from(!hosts.is_empty());
    for host in hosts {
        if matches!(protocol, Protocol::Http | Protocol::Https) {
            let entries = routes.entries.iter().filter(|entry| is_for_port(entry.port));
            let entries = ranked(entries);
            if !entries.is_empty() {
                listener.add_requests(host.clone(), &table(entries));
                listener.sort(host);
            }
            continue;
        }
        for entry in routes.connections.iter().filter(|entry| is_for_port(entry.port)) {
            let named = match (protocol, entry.server_name.as_deref()) {
                (Protocol::Tcp, None) => Some(Hostname::any()),
                (Protocol::TlsTerminate, None) => Some(host.clone()),
                (Protocol::TlsPassthrough, Some(name)) => Hostname::parse(name)
                    .ok()
                    .and_then(|name| name.intersection(host)),
                _ => None,
            };
            named
                .into_iter()
                .for_each(|name| listener.add_flows(name, &entry.backends));
        }
    }
}

/// The entries of a VirtualService up to its first catch-all. That one gets a lower precedence, so that it does not hide the other
/// VirtualServices of the host (`SortVHostRoutes` in Istio).
fn ranked<'e>(entries: impl Iterator<Item = &'e Entry>) -> Vec<Entry> {
    let mut ranked = Vec::new();
    for entry in entries {
        let is_last = is_catch_all(&entry.when);
        ranked.push(Entry {
            precedence: [usize::from(!is_last), 0, 0, 0, 0],
            ..entry.clone()
        });
        if is_last {
            break;
        }
    }
    ranked
}

fn is_catch_all(when: &RequestMatch) -> bool {
    let is_any_path = when.path.as_ref().is_none_or(|path| match path {
        PathMatch::Text(TextMatch::Prefix(prefix) | TextMatch::PrefixIgnoringCase(prefix)) => {
            &**prefix == "/"
        }
        PathMatch::Text(text @ TextMatch::Pattern(_)) => ANY_TEXT.as_ref() == Ok(text),
        _ => false,
    });
    let only_path = RequestMatch {
        path: when.path.clone(),
        ..RequestMatch::default()
    };
    is_any_path && *when == only_path
}
