//! A Gateway with its listeners, and which of them gets a call.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::model::endpoint::Protocol as Transport;
use tombolo_traffic::ObjectName;
use tombolo_traffic::decide::{Availability, drawn};
use tombolo_traffic::keys::{BackendTls, ClientCheck, KeyPair};
use tombolo_traffic::model::Backend;
use tombolo_traffic::mtls::Workload;
use tombolo_traffic::path::normalized;
use tombolo_traffic::request::Request;
use tombolo_traffic::routes::{Entry, RouteTable};

use crate::backend_tls::{BackendPolicies, BackendPolicy};
use crate::exits::Exits;
use crate::hostname::{Hostname, requested_host};
use crate::review::Fault;
use crate::route::Doubt;
use crate::tls_offer::TlsOffer;

/// An address with its listeners.
#[derive(Debug, Clone)]
pub struct Gateway {
    /// Namespace and name.
    pub name: ServiceKey,
    /// In the order of their precedence.
    pub listeners: Vec<Listener>,
    /// What is wrong with it or with its routes, each as a sentence.
    pub problems: Vec<String>,
    /// Set for an egress gateway, whose clients are sidecars.
    pub exits: Option<Arc<Exits>>,
    pub(crate) labels: BTreeMap<String, String>,
    is_of_istio: bool,
    pub(crate) backend_tls: BackendPolicies,
    /// The ports and hosts of the listeners that do not work.
    pub(crate) reserved: Vec<(u16, Hostname)>,
}

/// How a listener ends TLS.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct ListenerTls {
    /// Its certificates.
    pub keys: Vec<KeyPair>,
    /// None: it asks clients for no certificate.
    pub clients: Option<ClientCheck>,
    /// Its versions and ciphers.
    pub offer: TlsOffer,
}

/// What a listener speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// Plain HTTP.
    Http,
    /// HTTP within TLS.
    Https,
    /// TLS that the backend ends.
    TlsPassthrough,
    /// TLS that the edge ends.
    TlsTerminate,
    /// Any bytes.
    Tcp,
    /// Datagrams.
    Udp,
}

/// A port and the hosts that it serves.
#[derive(Debug, Clone)]
pub struct Listener {
    /// Its name in the Gateway.
    pub name: String,
    /// What it speaks.
    pub protocol: Protocol,
    /// The port in the Gateway.
    pub port: u16,
    /// The hosts that it serves.
    pub hostname: Hostname,
    /// Its certificates, and its check of clients.
    pub tls: ListenerTls,
    /// Why it serves nothing.
    pub problem: Option<String>,
    /// Number of attached routes.
    pub routes: usize,
    /// Whether requests are sent to HTTPS.
    pub(crate) redirects: bool,
    /// Whether an earlier listener has its place.
    has_conflict: bool,
    pub(crate) requests: OrdMap<Hostname, Arc<RouteTable>>,
    pub(crate) flows: OrdMap<Hostname, Arc<[Backend]>>,
    /// What its routes with a mistake may be meant for.
    pub(crate) doubts: Vec<Doubt>,
}

/// What decides about a request.
#[derive(Debug, Clone, Copy)]
pub enum Routing<'g> {
    /// These routes. One of them matches.
    Routes(&'g RouteTable),
    /// The client must use HTTPS.
    ToHttps,
    /// The host belongs to another listener than the connection. The answer is 421, so that the client opens a new connection.
    Misdirected,
    /// No route matches.
    NotFound,
}

impl Protocol {
    /// The name in Gateway API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Http => "HTTP",
            Self::Https => "HTTPS",
            Self::TlsPassthrough | Self::TlsTerminate => "TLS",
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
        }
    }

    /// TCP or UDP.
    #[must_use]
    pub fn transport(self) -> Transport {
        match self {
            Self::Udp => Transport::Udp,
            _ => Transport::Tcp,
        }
    }

    /// Whether a connection begins with a TLS handshake.
    #[must_use]
    pub fn is_tls(self) -> bool {
        matches!(self, Self::Https | Self::TlsPassthrough | Self::TlsTerminate)
    }

    /// Whether the edge needs a certificate.
    #[must_use]
    pub fn ends_tls(self) -> bool {
        matches!(self, Self::Https | Self::TlsTerminate)
    }

    /// Whether listeners of both protocols can have the same port.
    fn shares_port_with(self, other: Self) -> bool {
        self == other || self.is_tls() && other.is_tls()
    }
}

impl Gateway {
    pub(crate) fn new(name: ServiceKey, labels: BTreeMap<String, String>, is_of_istio: bool) -> Self {
        Self {
            name,
            listeners: Vec::new(),
            problems: Vec::new(),
            exits: None,
            labels,
            is_of_istio,
            backend_tls: BackendPolicies::new(),
            reserved: Vec::new(),
        }
    }

    /// The BackendTLSPolicy for a port of `service`. `port_name` is called only if the service has a policy.
    pub fn backend_tls(
        &self,
        service: &ServiceKey,
        port_name: impl FnOnce() -> String,
    ) -> Option<&BackendPolicy> {
        let ports = self.backend_tls.get(service)?;
        ports.get(&port_name()).or_else(|| ports.get(""))
    }

    /// The names of the ports of `service` that have a BackendTLSPolicy of their own.
    pub fn ports_with_tls(&self, service: &ServiceKey) -> impl Iterator<Item = &str> {
        let ports = self.backend_tls.get(service).into_iter().flat_map(BTreeMap::keys);
        ports.map(String::as_str).filter(|name| !name.is_empty())
    }

    /// All BackendTLSPolicies that can be applied.
    pub fn backend_policies(&self) -> impl Iterator<Item = &Arc<BackendTls>> {
        self.backend_tls.values().flat_map(BTreeMap::values).flatten()
    }

    /// The labels by which policies select it.
    #[must_use]
    pub fn labels(&self) -> &BTreeMap<String, String> {
        &self.labels
    }

    /// Whether it consists of Istio's Gateways.
    #[must_use]
    pub fn is_of_istio(&self) -> bool {
        self.is_of_istio
    }

    /// The working listeners at a port.
    pub fn at(&self, transport: Transport, port: u16) -> impl Iterator<Item = &Listener> {
        self.listeners.iter().filter(move |listener| {
            listener.problem.is_none() && listener.port == port && listener.protocol.transport() == transport
        })
    }

    /// The listener at a TCP port that names `host` most exactly. None if that one does not work: a broader listener must not get its
    /// hosts, because it may ask less of clients.
    #[must_use]
    pub fn listener(&self, port: u16, host: &str) -> Option<&Listener> {
        let matching = self
            .at(Transport::Tcp, port)
            .filter(|one| one.hostname.matches(host));
        let best = matching.min_by_key(|one| Reverse(one.hostname.exactness()))?;

        let is_reserved = self
            .reservations(port, host)
            .any(|name| name.exactness() > best.hostname.exactness());
        (!is_reserved).then_some(best)
    }

    /// The listener that answers a TLS handshake. `server_name` is empty if the client has named none. Such a client gets
    /// the HTTPS listener of the port if the port has no other listener.
    #[must_use]
    pub fn listener_of_handshake(&self, port: u16, server_name: &str) -> Option<&Listener> {
        self.listener(port, server_name).or_else(|| {
            let mut all = self.at(Transport::Tcp, port);
            let first = all
                .next()
                .filter(|first| server_name.is_empty() && first.protocol == Protocol::Https)?;

            let is_alone = all.next().is_none() && self.reserved.iter().all(|(own, _)| *own != port);
            is_alone.then_some(first)
        })
    }

    /// The names of the listeners that would take `host` if they worked.
    fn reservations(&self, port: u16, host: &str) -> impl Iterator<Item = &Hostname> {
        let matching = self
            .reserved
            .iter()
            .filter(move |(own, name)| *own == port && name.matches(host));
        matching.map(|(_, name)| name)
    }

    /// Finds the routes for a request to `port`. `server_name` is the name in the TLS handshake, and None without TLS. A client
    /// that has named no server has the certificate of the listener without a host name, and may call the other hosts too.
    pub fn routing(&self, port: u16, server_name: Option<&str>, request: &impl Request) -> Routing<'_> {
        /// Where a certificate authority checks a domain, without TLS (RFC 8555 §8.3).
        const CHALLENGES: &str = "/.well-known/acme-challenge/";
        let host = requested_host(request.authority());
        let Some(best) = self.listener(port, &host) else {
            let is_of_another = server_name.is_some() && self.reservations(port, &host).next().is_some();
            return if is_of_another {
                Routing::Misdirected
            } else {
                Routing::NotFound
            };
        };
        if let Some(name) = server_name
            && self.listener_of_handshake(port, name).is_none_or(|own| {
                own.hostname != best.hostname && !(name.is_empty() && own.can_stand_for(best))
            })
        {
            return Routing::Misdirected;
        }
        // In Istio, the plain servers of a port share their hosts.
        let is_shared = self.is_of_istio && server_name.is_none();
        let serves =
            |one: &&Listener| one.hostname == best.hostname || is_shared && one.hostname.matches(&host);
        let path = normalized(request.path());
        let mut found = None;
        for name in Hostname::covering(&host) {
            let listeners = self.at(Transport::Tcp, port).filter(serves);
            let mut tables = listeners.filter_map(|one| one.requests.get(&*name)).peekable();
            // In Istio, only the most exact host counts. Gateway API goes on to wildcards.
            let is_last = self.is_of_istio && tables.peek().is_some();
            let matching = tables.filter_map(|table| {
                let entry = table
                    .entries
                    .iter()
                    .find(|entry| entry.when.holds(request, &path))?;
                Some((Reverse(entry.precedence), table))
            });
            found = matching.min_by_key(|(order, _)| *order).map(|(_, table)| table);
            if found.is_some() || is_last {
                break;
            }
        }
        // A balancer may have ended TLS already.
        let redirects = best.redirects && request.scheme() != "https";
        match found {
            Some(table) if !redirects || path.starts_with(CHALLENGES) => Routing::Routes(table),
            _ if redirects => Routing::ToHttps,
            _ => Routing::NotFound,
        }
    }

    /// The routes with a mistake that may be meant for `request`, although no table has them for it.
    pub(crate) fn doubtful_routes(&self, port: u16, request: &impl Request) -> Vec<&ObjectName> {
        if self.listeners.iter().all(|one| one.doubts.is_empty()) {
            return Vec::new();
        }

        let host = requested_host(request.authority());
        let path = normalized(request.path());
        let best = self.listener(port, &host).map(|best| &best.hostname);
        let serves = |one: &&Listener| {
            Some(&one.hostname) == best
                || self.is_of_istio && one.protocol == Protocol::Http && one.hostname.matches(&host)
        };

        let doubts = self
            .at(Transport::Tcp, port)
            .filter(serves)
            .flat_map(|one| &one.doubts);
        doubts
            .filter(|doubt| {
                doubt.host.matches(&host) && doubt.conditions.iter().any(|when| when.holds(request, &path))
            })
            .map(|doubt| &doubt.route)
            .collect()
    }

    /// The backends of all routes, each with the listener that leads to it.
    pub fn backends(&self) -> impl Iterator<Item = (&Listener, &Backend)> {
        self.listeners.iter().flat_map(|listener| {
            let entries = listener.requests.values().flat_map(|table| &table.entries);
            let of_requests = entries.flat_map(|entry| entry.rule.action.backends());
            let of_flows = listener.flows.values().flat_map(|backends| backends.iter());
            of_requests
                .chain(of_flows)
                .map(move |backend| (listener, backend))
        })
    }

    /// The edge as access rules select it.
    #[must_use]
    pub fn workload(&self, port: u16) -> Workload {
        Workload {
            namespace: self.name.namespace.clone(),
            is_listed: true,
            labels: Some(self.labels.clone()),
            port,
            services: Vec::new(),
        }
    }

    pub(crate) fn note(&mut self, problem: String) {
        /// More do not help to correct a Gateway.
        const PROBLEMS_MAX: usize = 100;
        if self.problems.len() < PROBLEMS_MAX && !self.problems.contains(&problem) {
            self.problems.push(problem);
        }
    }

    /// Keeps the host of a listener that cannot be read from other listeners, if port and host are readable.
    pub(crate) fn reserve(&mut self, port: Option<u64>, host: Option<&str>) {
        let port = port.and_then(|port| u16::try_from(port).ok());
        let host = host.and_then(Hostname::within);

        self.reserved.extend(port.zip(host));
    }

    /// Adds a listener. It does not work if an earlier one has its port for another protocol, or has its hosts. That holds even while the
    /// earlier one lacks its certificate, so that no ListenerSet can take its hosts then.
    pub(crate) fn add(&mut self, mut new: Listener) -> Option<Fault> {
        let place = |one: &Listener| (one.protocol.transport(), one.port);
        let mut others = (self.listeners.iter()).filter(|old| !old.has_conflict && place(old) == place(&new));
        let conflict = others.find_map(|old| {
            let may_share = self.is_of_istio && old.protocol == new.protocol;
            let reason = match old.protocol.shares_port_with(new.protocol) {
                false => "ProtocolConflict",
                true if old.hostname == new.hostname && !may_share => "HostnameConflict",
                true => return None,
            };
            let text = format!(
                "it conflicts with the listener {}; give it another port or host name",
                old.name
            );
            Some(Fault::new(reason, text))
        });
        if let Some(conflict) = &conflict {
            new.has_conflict = true;
            new.problem = Some(conflict.text.clone());
        } else if new.problem.is_some() {
            self.reserved.push((new.port, new.hostname.clone()));
        }
        self.listeners.push(new);
        conflict
    }
}

impl Listener {
    pub(crate) fn new(name: String, protocol: Protocol, port: u16, hostname: Hostname) -> Self {
        Self {
            name,
            protocol,
            port,
            hostname,
            tls: ListenerTls::default(),
            problem: None,
            routes: 0,
            redirects: false,
            has_conflict: false,
            requests: OrdMap::new(),
            flows: OrdMap::new(),
            doubts: Vec::new(),
        }
    }

    /// Whether clients need a certificate.
    #[must_use]
    pub fn requires_certificate(&self) -> bool {
        self.tls.clients.as_ref().is_some_and(|check| !check.accepts_any)
    }

    /// Whether a connection to this listener has passed all that one to `other` must pass.
    fn can_stand_for(&self, other: &Self) -> bool {
        self.protocol == other.protocol
            && self.tls.clients == other.tls.clients
            && self.tls.offer == other.tls.offer
    }

    /// Draws the backend of a flow without HTTP. `server_name` is empty without TLS.
    pub fn backend(
        &self,
        server_name: &str,
        availability: impl Fn(&Backend) -> Availability,
        rng: &mut impl rand::Rng,
    ) -> Option<&Backend> {
        let backends = Hostname::covering(server_name).find_map(|name| self.flows.get(&*name))?;
        drawn(backends, availability, rng)
    }

    /// Most hosts have one route, and share its table.
    pub(crate) fn add_requests(&mut self, host: Hostname, new: &Arc<RouteTable>) {
        match self.requests.get_mut(&host) {
            Some(table) => Arc::make_mut(table).entries.extend_from_slice(&new.entries),
            None => drop(self.requests.insert(host, Arc::clone(new))),
        }
    }

    /// Puts the entries of a host into the order of their precedence. The one that was added first decides between equals.
    pub(crate) fn sort(&mut self, host: &Hostname) {
        let order = |entry: &Entry| Reverse(entry.precedence);
        if let Some(table) = self.requests.get_mut(host)
            && !table.entries.is_sorted_by_key(order)
        {
            Arc::make_mut(table).entries.sort_by_key(order);
        }
    }

    pub(crate) fn remove(&mut self, host: &Hostname) {
        self.requests.remove(host);
        self.flows.remove(host);
    }

    /// The oldest route for a host counts.
    pub(crate) fn add_flows(&mut self, host: Hostname, backends: &Arc<[Backend]>) {
        self.flows.entry(host).or_insert_with(|| Arc::clone(backends));
    }
}
