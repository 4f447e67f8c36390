//! Istio's Gateways with their VirtualServices. All that select the same [ingress gateway](crate::ingress) become one Gateway.

mod tls;

use std::collections::BTreeMap;
use std::num::NonZeroU16;
use std::sync::{Arc, LazyLock};

use serde::Deserialize;
use serde_json::Value;
use tombolo_clusterset::ServiceKey;
use tombolo_traffic::Kind;
use tombolo_traffic::request::{PathMatch, RequestMatch, TextMatch};
use tombolo_traffic::routes::Entry;
use tombolo_traffic_api::Findings;
use tombolo_traffic_api::kinds::Routes;
use tombolo_traffic_api::kinds::export_to::exported_to;
use tombolo_traffic_api::schema::nearest;

use self::tls::Tls;
use crate::document::{Document, ISTIO};
use crate::gateway::{Gateway, Listener, Protocol};
use crate::hostname::Hostname;
use crate::ingress::{Ingress, Ingresses};
use crate::references::{Index, References, items, key};
use crate::review::{Fault, Review};
use crate::route::{Doubt, Translation, object_name, table, translate};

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
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

#[derive(Debug, Deserialize)]
struct Port {
    number: NonZeroU16,
    protocol: String,
    #[serde(default)]
    name: String,
}

/// An ingress gateway, and the objects that it can use.
struct Context<'c, 'd> {
    ingress: &'c Ingress,
    references: &'c References<'d>,
}

/// A host for which a server with TLS exists.
struct TlsHost {
    port: u16,
    host: Hostname,
    tls: Tls,
}

/// One Gateway for each ingress gateway that is selected, or whose entry has a problem.
pub(crate) fn gateways(index: &Index<'_>) -> Vec<(Gateway, Review)> {
    let config_map = Ingresses::config_map().and_then(|name| index.get(key(&name)));
    let ingresses = Ingresses::read(config_map);

    let mut selected: BTreeMap<ServiceKey, (Ingress, Vec<&Document>)> = BTreeMap::new();
    for ingress in ingresses.named.iter().filter(|named| named.problem.is_some()) {
        selected.insert(ingress.name.clone(), (ingress.clone(), Vec::new()));
    }
    for document in index.all(ISTIO, "Gateway") {
        if let Some(ingress) = ingresses.of(document) {
            let (_, documents) = selected
                .entry(ingress.name.clone())
                .or_insert((ingress, Vec::new()));
            documents.push(document);
        }
    }

    let built = selected.into_values().map(|(ingress, documents)| {
        let references = References::new(index);
        if let Some(config_map) = config_map {
            references.uses(config_map);
        }
        gateway(ingress, &documents, references)
    });
    built
        .filter(|(gateway, _)| !gateway.listeners.is_empty() || !gateway.problems.is_empty())
        .collect()
}

fn gateway<'d>(
    ingress: Ingress,
    documents: &[&'d Document],
    references: References<'d>,
) -> (Gateway, Review) {
    let mut gateway = Gateway::new(ingress.name.clone(), ingress.labels.clone(), true);
    let mut review = Review::default();

    if let Some(problem) = &ingress.problem {
        gateway.note(problem.clone());
        review.refusal = Some(Fault::new("Invalid", problem.as_str()));
    } else {
        let context = Context {
            ingress: &ingress,
            references: &references,
        };
        let mut tls_hosts = Vec::new();
        for document in documents {
            add_servers(references.uses(document), &context, &mut tls_hosts, &mut gateway);
        }
    }

    references.finish(&mut review);
    review.ingress = Some(ingress);
    (gateway, review)
}

fn add_servers(
    document: &Document,
    context: &Context<'_, '_>,
    tls_hosts: &mut Vec<TlsHost>,
    gateway: &mut Gateway,
) {
    let spec = match document.spec::<Spec>() {
        Ok(spec) => spec,
        Err(problem) => {
            items(&document.value()["spec"]["servers"]).for_each(|server| reserve(server, gateway));
            return gateway.note(problem);
        }
    };

    let mut problems = Vec::new();
    let routes = routes(document, context, &mut problems);
    for (server, written) in spec
        .servers
        .iter()
        .zip(items(&document.value()["spec"]["servers"]))
    {
        let mut listeners = Vec::new();
        for host in &server.hosts {
            match server.listener(host, document, context, &routes) {
                Ok(listener) => listeners.push(listener),
                Err(problem) => {
                    reserve(written, gateway);
                    problems.push(format!("{document}: {problem}"));
                }
            }
        }

        if let Err(problem) = server.claim_hosts(&listeners, tls_hosts) {
            listeners
                .iter_mut()
                .for_each(|listener| listener.problem = Some(problem.clone()));
        }
        for listener in listeners {
            gateway.add(listener);
        }
    }

    problems.into_iter().for_each(|problem| gateway.note(problem));
}

/// Keeps the hosts of a server with a mistake from broader servers.
fn reserve(server: &Value, gateway: &mut Gateway) {
    let port = server["port"]["number"]
        .as_u64()
        .and_then(|number| u16::try_from(number).ok());
    for host in items(&server["hosts"]).filter_map(Value::as_str) {
        gateway.reserve(port.map(|port| outer(port).into()), host.rsplit('/').next());
    }
}

/// Whether a VirtualService names gateways, but none of `parents`.
pub(crate) fn names_only_others(service: &Document, parents: &[&Document]) -> bool {
    let names = || items(&service.value()["spec"]["gateways"]).filter_map(Value::as_str);
    let is_named =
        |parent: &&Document| parent.is(ISTIO, "Gateway") && names().any(|name| means(name, parent, service));

    names().any(|name| name != "mesh") && !parents.iter().any(is_named)
}

/// Whether `name` in the VirtualService `service` means `gateway`.
fn means(name: &str, gateway: &Document, service: &Document) -> bool {
    let is_at = |namespace: &str, name: &str| {
        name == gateway.name
            && (namespace == gateway.namespace.as_str()
                || namespace == "." && service.namespace == gateway.namespace)
    };
    if let Some((namespace, name)) = name.split_once('/') {
        return is_at(namespace, name);
    }

    // Istio reads `NAME.NAMESPACE` with any ending. The name of a Gateway can have dots too.
    let mut labels = name.split('.');
    let of_istio = labels.next().zip(labels.next());
    let with_dots = name
        .strip_suffix(".svc.cluster.local")
        .and_then(|short| short.rsplit_once('.'));

    is_at(".", name)
        || of_istio
            .into_iter()
            .chain(with_dots)
            .any(|(name, namespace)| is_at(namespace, name))
}

/// The VirtualServices that name `gateway`, each with its rules for it.
fn routes<'d>(
    gateway: &Document,
    context: &Context<'_, 'd>,
    problems: &mut Vec<String>,
) -> Vec<(&'d Document, Translation)> {
    let own_namespace = &context.ingress.name.namespace;
    let services = context.references.index.all(ISTIO, "VirtualService");
    let translated = services.filter_map(|service| {
        let spec = spec_for(gateway, service, context.ingress)?;
        let translated = translate(
            context.references.uses(service),
            Kind::VirtualService,
            &spec,
            problems,
        );
        let exports: Vec<String> = Vec::deserialize(&spec["exportTo"]).unwrap_or_default();
        let callers = exported_to(&exports, &service.namespace, &mut Findings::default());
        callers.are_in(own_namespace).then_some((service, translated))
    });

    let mut all: Vec<_> = translated.collect();
    // Istio takes those with `exportTo` first, beginning with the ones in the namespace of its pods.
    all.sort_by_key(|(service, translated)| {
        let is_public = translated
            .routes
            .as_ref()
            .is_none_or(|routes| routes.callers.namespaces.is_none());
        (is_public, is_public || service.namespace != *own_namespace)
    });
    all
}

/// The `spec` of a VirtualService with only the rules for `gateway`, and without any `gateways`. None if it does not name it.
fn spec_for(gateway: &Document, service: &Document, ingress: &Ingress) -> Option<Value> {
    let is_gateway = |name: &str| means(name, gateway, service);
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
                        let fits = take_source(condition, ingress);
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
fn take_source(condition: &mut Value, ingress: &Ingress) -> bool {
    let mut take = |field| condition.as_object_mut()?.remove(field);
    let labels = take("sourceLabels").unwrap_or_default();
    let namespace = take("sourceNamespace").unwrap_or_default();

    ingress.has_labels(&labels)
        && ["", ingress.name.namespace.as_str()].contains(&namespace.as_str().unwrap_or_default())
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
        context: &Context<'_, '_>,
        routes: &[(&Document, Translation)],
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
        if protocol == Protocol::Http && !listener.redirects {
            listener.problem = self.misspelt_redirect();
        }
        if protocol.ends_tls() {
            let own_namespace = context.ingress.name.namespace.as_str();
            match self
                .tls
                .read(|name| context.references.want("Secret", own_namespace, name))
            {
                Ok(tls) => listener.tls = tls,
                Err(problem) => listener.problem = Some(problem),
            }
        }
        let is_allowed = |service: &Document| match namespace {
            "*" => true,
            "." => service.namespace == owner.namespace,
            named => service.namespace.as_str() == named,
        };
        for (service, translated) in routes.iter().filter(|(service, _)| is_allowed(service)) {
            let named = items(&service.value()["spec"]["hosts"]);
            let named = named.filter_map(|name| Hostname::parse(name.as_str()?).ok()?.intersection(&hosts));
            if let Some(routes) = &translated.routes {
                attach(&mut listener, &named.collect::<Vec<_>>(), routes);
            }
            listener.doubts.extend(doubts(service, translated));
        }
        Ok(listener)
    }

    /// Notes the hosts of its listeners with TLS. The clients of a host have one handshake, so an error if an earlier server asks
    /// something else of them. The whole server is left out then, as in Istio.
    fn claim_hosts(&self, listeners: &[Listener], known: &mut Vec<TlsHost>) -> Result<(), String> {
        let with_tls = || listeners.iter().filter(|listener| listener.protocol.is_tls());
        let differs = |listener: &&Listener| {
            let mut earlier = known
                .iter()
                .filter(|one| one.port == listener.port && one.host == listener.hostname);
            earlier.any(|one| !one.tls.asks_the_same_as(&self.tls))
        };
        if let Some(listener) = with_tls().find(differs) {
            return Err(format!(
                "an earlier server has the host {} with other TLS settings; give it another port or host name",
                listener.hostname
            ));
        }

        known.extend(with_tls().map(|listener| TlsHost {
            port: listener.port,
            host: listener.hostname.clone(),
            tls: self.tls.clone(),
        }));
        Ok(())
    }

    /// An unknown field that may mean the redirect to HTTPS. Without it, the server would take requests in plain text.
    fn misspelt_redirect(&self) -> Option<String> {
        let names = self.others.keys().chain(self.tls.others.keys());
        let mut similar = names.filter(|name| nearest(name, &["tls", "httpsRedirect"]).is_some());

        similar
            .next()
            .map(|name| format!("{name} is not a field here; did you mean `tls.httpsRedirect`?"))
    }
}

/// What a VirtualService with a mistake may be meant for.
fn doubts(service: &Document, translated: &Translation) -> Vec<Doubt> {
    if translated.doubtful.is_empty() {
        return Vec::new();
    }

    let named = items(&service.value()["spec"]["hosts"]);
    let mut hosts: Vec<Hostname> = named
        .filter_map(|name| Hostname::within(name.as_str()?))
        .collect();
    if hosts.is_empty() {
        hosts.push(Hostname::any());
    }

    let conditions: Arc<[RequestMatch]> = translated.doubtful.as_slice().into();
    let doubt = |host| Doubt {
        route: object_name(service, Kind::VirtualService),
        host,
        conditions: Arc::clone(&conditions),
    };
    hosts.into_iter().map(doubt).collect()
}

fn attach(listener: &mut Listener, hosts: &[Hostname], routes: &Routes) {
    let own = listener.port;
    let protocol = listener.protocol;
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
