//! Hosts outside the clusterset, as ServiceEntries describe them.

use std::collections::BTreeMap;
use std::sync::Arc;

use ipnet::IpNet;
use tombolo_clusterset::{Namespace, ServiceKey, ServiceName};

use crate::callers::Callers;
use crate::egress::{Endpoint, GatewayName, ListedPort};
use crate::hosts::{Host, external_name};
use crate::name::{Conflict, ObjectName};

/// A ServiceEntry.
#[derive(Debug, Clone)]
pub struct Entry {
    pub namespace: Namespace,
    /// What it allows if egress is restricted.
    pub listed: Vec<ListedPort>,
    /// Each host with each port that carries HTTP requests.
    pub ports: Vec<ExternalPort>,
    /// Each host with each other port.
    pub other_ports: Vec<ExternalPort>,
    pub callers: Callers,
}

/// A port of a host outside the clusterset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExternalPort {
    /// The ServiceEntry.
    pub object: ObjectName,
    /// The host, or all hosts below a domain.
    pub service: ServiceKey,
    /// The port that clients call.
    pub port: u16,
    /// The port of the called address that gets the requests, if there are no endpoints.
    pub target_port: u16,
    /// Whether the host is written with a final dot.
    pub is_absolute: bool,
    /// Where requests go. Empty: to the address that the client called.
    pub endpoints: Arc<[Endpoint]>,
    /// The gateway that all requests must pass.
    pub gateway: Option<GatewayName>,
    /// The `addresses` of the entry.
    pub addresses: Arc<[IpNet]>,
    /// The certificate of a server must have one of these names. Empty: no restriction.
    pub subject_alt_names: Arc<[String]>,
}

impl ExternalPort {
    /// `host` as the resolver must get it. With a final dot, no search domain is tried.
    #[must_use]
    pub fn spelling(&self, host: &ServiceName) -> Arc<str> {
        let dot = if self.is_absolute { "." } else { "" };
        format!("{host}{dot}").into()
    }
}

/// Whether `host` can be the name of a host outside the clusterset.
#[must_use]
pub fn is_host(host: &str) -> bool {
    external_name(host).is_some()
}

/// The hosts outside the clusterset that callers of one namespace know.
#[derive(Debug, Clone, Default)]
pub struct Externals {
    hosts: Hosts,
    /// The ports that applications do not call with plain HTTP. A route can still send requests there.
    others: Hosts,
    pub conflicts: Vec<Conflict>,
}

type Hosts = BTreeMap<ServiceName, BTreeMap<u16, Arc<ExternalPort>>>;

impl Externals {
    /// `entries` of a host come in the order of their precedence.
    pub fn new(entries: impl IntoIterator<Item = Entry>) -> Self {
        let mut all = Self::default();
        for Entry {
            ports, other_ports, ..
        } in entries
        {
            for port in other_ports {
                let known = all.others.entry(port.service.name.clone()).or_default();
                known.entry(port.port).or_insert_with(|| Arc::new(port));
            }
            for port in ports {
                let port = Arc::new(port);
                let known = all.hosts.entry(port.service.name.clone()).or_default();
                if let Some(winner) = known.get(&port.port) {
                    // An entry of another namespace still counts for other callers.
                    if winner.service.namespace == port.service.namespace {
                        all.conflicts.push(Conflict {
                            keeps_rate_limits: false,
                            loser: port.object.clone(),
                            winner: winner.object.clone(),
                            service: port.service.clone(),
                        });
                    }
                    continue;
                }
                known.insert(port.port, port);
            }
        }
        all
    }

    /// The port `port` of `host`, and the key of exactly this host.
    #[must_use]
    pub fn find(&self, host: &str, port: u16) -> Option<(&Arc<ExternalPort>, ServiceKey)> {
        find(&self.hosts, host, port)
    }

    /// The same among the ports of all protocols.
    #[must_use]
    pub fn find_any(&self, host: &str, port: u16) -> Option<(&Arc<ExternalPort>, ServiceKey)> {
        self.find(host, port).or_else(|| find(&self.others, host, port))
    }

    /// The service that `host` means as a destination. `namespace` is that of the object. None if it means several, or none.
    pub fn destination(&self, host: &str, namespace: &Namespace) -> Option<ServiceKey> {
        let of_host = |name: ServiceName| {
            let port = names(&self.hosts, &name)
                .chain(names(&self.others, &name))
                .find_map(|ports| ports.values().next())?;
            Some(ServiceKey::new(port.service.namespace.clone(), name))
        };
        if let Some(known) = external_name(host).and_then(of_host) {
            return Some(known);
        }
        match Host::parse(host, namespace) {
            Host::Service(service) => Some(service),
            Host::External(name) => Some(ServiceKey::new(namespace.clone(), name)),
            Host::Namespace(_) | Host::Domain(_) | Host::Any | Host::Invalid => None,
        }
    }

    /// Whether a ServiceEntry describes a host that `host` means.
    pub fn describe(&self, host: &Host) -> bool {
        let means = |ports: &BTreeMap<u16, Arc<ExternalPort>>| {
            let mut ports = ports.values();
            ports
                .next()
                .is_some_and(|port| host.covers(&port.service).is_some())
        };
        [&self.hosts, &self.others].into_iter().any(|hosts| {
            matches!(host, Host::External(name) if names(hosts, name).next().is_some())
                || hosts.values().any(means)
        })
    }

    /// The numbers of the ports that `host` has, for any protocol.
    pub fn ports_of(&self, host: &ServiceName) -> impl Iterator<Item = u16> {
        let all = names(&self.hosts, host).chain(names(&self.others, host));
        all.flat_map(BTreeMap::keys).copied()
    }

    /// Every port of every host.
    pub fn ports(&self) -> impl Iterator<Item = &Arc<ExternalPort>> {
        self.hosts.values().flat_map(BTreeMap::values)
    }
}

fn find<'h>(hosts: &'h Hosts, host: &str, port: u16) -> Option<(&'h Arc<ExternalPort>, ServiceKey)> {
    let name = external_name(host)?;
    let found = names(hosts, &name).find_map(|ports| ports.get(&port))?;
    Some((found, ServiceKey::new(found.service.namespace.clone(), name)))
}

/// The ports of `name` and of the domains above it, the longest name first.
fn names<'h, 'n>(
    hosts: &'h Hosts,
    name: &'n ServiceName,
) -> impl Iterator<Item = &'h BTreeMap<u16, Arc<ExternalPort>>> + use<'h, 'n> {
    let name = name.as_str();
    let domains = name
        .match_indices('.')
        .map(|(dot, _)| format!("*{}", &name[dot..]));
    let own = hosts.get(name).into_iter();
    own.chain(domains.filter_map(|domain| hosts.get(domain.as_str())))
}
