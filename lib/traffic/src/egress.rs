//! Which servers outside the clusterset a workload may call.

mod attention;
mod facts;
mod gateway;
mod way;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use tombolo_clusterset::mesh::egress::EgressProtocol;
use tombolo_clusterset::{Namespace, ServiceKey, ServiceName};

pub use self::attention::{Attention, Names};
pub use self::facts::{Answer, Facts, Question};
pub use self::gateway::{GATEWAY_LABEL, GatewayName};
pub use self::way::{Call, Evidence, Listing, Way, way};
use crate::hosts::external_name;
use crate::name::{Kind, ObjectName, ROOT_NAMESPACE};

/// What the decisions about outside calls need from the policies of a pod.
pub trait EgressPolicies {
    /// The namespace of the pod.
    fn caller(&self) -> &Namespace;

    /// None: the pod may call everything.
    fn egress(&self) -> Option<&Egress>;

    /// The ports of all ServiceEntries that exist for the pod.
    fn listings(&self) -> &Listings;

    /// Whether a DestinationRule forbids plain text to this port.
    fn requires_tls(&self, service: &ServiceKey, port: u16) -> bool;
}

/// What happens to a call that no ServiceEntry lists. A later mode is stricter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum EgressMode {
    /// It passes.
    #[default]
    Any,
    /// It passes, and is counted and logged.
    Audit,
    /// It is refused.
    Registered,
}

/// The egress of one workload, unless its mode is [`EgressMode::Any`].
#[derive(Debug, Clone)]
pub struct Egress {
    /// Whether the mode is [`EgressMode::Registered`].
    pub is_enforced: bool,
    /// The object that sets the mode.
    pub object: ObjectName,
    /// The ports of the entries that count.
    pub listed: Listings,
}

/// The ports of ServiceEntries, in the order of their precedence.
#[derive(Debug, Clone, Default)]
pub struct Listings(Arc<[ListedPort]>);

/// A TCP port of a ServiceEntry.
#[derive(Debug, Clone)]
pub struct ListedPort {
    /// The ServiceEntry.
    pub object: ObjectName,
    /// The gateway that all calls must pass.
    pub gateway: Option<GatewayName>,
    /// None: the entry does not say.
    pub protocol: Option<EgressProtocol>,
    pub hosts: Arc<[ServiceName]>,
    /// Those of them that are written with a final dot.
    pub absolute_hosts: Arc<[ServiceName]>,
    pub addresses: Arc<[IpNet]>,
    pub number: u16,
    pub target: u16,
    pub endpoints: Arc<[Endpoint]>,
    /// Whether a DestinationRule may ask for TLS to one of its hosts.
    pub has_tls_rule: bool,
    /// Whether it only stops calls in plain text, in the place of an entry with a problem.
    pub stops_plain_text: bool,
}

/// An endpoint of a host outside the clusterset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// Its address.
    pub address: Address,
    /// Its port.
    pub port: u16,
    /// Its labels, by which subsets select it.
    pub labels: BTreeMap<String, String>,
}

/// An address, or the name of one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Address {
    /// An IP address.
    Ip(IpAddr),
    /// A name that DNS knows.
    Name(Arc<str>),
}

/// The name of a host that a client has sent. None unless it is that of one host outside the clusterset.
#[must_use]
pub fn host_name(text: &str) -> Option<ServiceName> {
    external_name(text).filter(|name| !is_wildcard(name) && name.as_str().parse::<IpAddr>().is_err())
}

impl Egress {
    /// Whether only the entries beside the policy count, and not those of the caller's namespace.
    #[must_use]
    pub fn is_for_cluster(&self) -> bool {
        self.object.kind == Kind::AccessPolicy && self.object.namespace.as_str() == ROOT_NAMESPACE
    }

    /// Whether `entry` counts for the mode.
    #[must_use]
    pub fn counts(&self, entry: &ListedPort) -> bool {
        self.listed.at(entry.number).any(|own| own.object == entry.object)
    }

    /// Whether `Registered` would let `call` pass. With `Audit`, its `listing` can be an entry that does not count.
    #[must_use]
    pub fn allows(&self, listing: &Listing<'_>, call: &Call<'_>) -> bool {
        let port = call.to.port();
        let has_host = |host| self.listed.of_host(host, port, None).is_some();

        match listing.evidence {
            _ if listing.entry.has_effect() && !self.counts(listing.entry) => false,
            _ if self.listed.of_address(call.to, call.protocol).is_some() => true,
            Evidence::NameNowhere { is_allowed } => is_allowed,
            Evidence::Range => false,
            _ => listing.host.as_ref().is_some_and(has_host),
        }
    }
}

impl Listings {
    /// The entry that names `host` most exactly. `protocol` is that of the call, if it is known.
    #[must_use]
    pub fn of_host(
        &self,
        host: &ServiceName,
        port: u16,
        protocol: Option<EgressProtocol>,
    ) -> Option<&ListedPort> {
        let is_http = |protocol| protocol == EgressProtocol::Http;
        let fits = |listed: &&ListedPort| {
            let both = listed.protocol.zip(protocol);
            both.is_none_or(|(own, of_call)| is_http(own) == is_http(of_call))
                && protocol.is_none_or(|protocol| listed.concerns(protocol))
        };
        let matching = self.at(port).filter(fits);
        let matching = matching.filter_map(|listed| Some((listed.pattern(host)?.0, listed)));
        Some(matching.min_by_key(|(exactness, _)| *exactness)?.1)
    }

    /// The entry with the narrowest range that contains `to`, and that range. Of equal ranges, one with an effect comes first.
    pub fn of_address(&self, to: SocketAddr, protocol: EgressProtocol) -> Option<(&ListedPort, IpNet)> {
        let entries = self.at(to.port()).filter(|listed| listed.concerns(protocol));
        let matching = entries.filter_map(|listed| Some((listed, listed.range_of(to.ip())?)));

        matching.min_by_key(|(listed, range)| {
            (
                Reverse(range.prefix_len()),
                listed.gateway.is_none(),
                !listed.has_effect(),
            )
        })
    }

    /// The entries that have `port`.
    pub fn at(&self, port: u16) -> impl Iterator<Item = &ListedPort> {
        self.0.iter().filter(move |listed| listed.number == port)
    }
}

impl FromIterator<ListedPort> for Listings {
    fn from_iter<I: IntoIterator<Item = ListedPort>>(ports: I) -> Self {
        Self(ports.into_iter().collect())
    }
}

impl ListedPort {
    /// Its endpoints, or `called` if it has none.
    #[must_use]
    pub fn servers(&self, called: Address) -> Vec<(Address, u16)> {
        let endpoints = self.endpoints.iter();
        match self.endpoints.is_empty() {
            true => vec![(called, self.target)],
            false => endpoints
                .map(|endpoint| (endpoint.address.clone(), endpoint.port))
                .collect(),
        }
    }

    /// Whether its calls can get TLS, a gateway or other servers.
    #[must_use]
    pub fn has_effect(&self) -> bool {
        self.gateway.is_some() || self.has_tls_rule || self.has_other_servers()
    }

    pub fn has_other_servers(&self) -> bool {
        !self.endpoints.is_empty() || self.target != self.number
    }

    /// Whether applications call it with plain HTTP.
    #[must_use]
    pub fn has_requests(&self) -> bool {
        self.protocol.is_none_or(|own| own == EgressProtocol::Http)
    }

    pub fn has_wildcard(&self) -> bool {
        self.hosts.iter().any(is_wildcard)
    }

    /// Whether its hosts may be called without a name. Not so for HTTP and TLS, because many sites can share an address.
    fn has_plain_tcp(&self) -> bool {
        self.protocol.is_none_or(|own| own == EgressProtocol::Tcp)
    }

    fn concerns(&self, protocol: EgressProtocol) -> bool {
        !(self.stops_plain_text && protocol == EgressProtocol::Tls)
    }

    /// The narrowest of its `addresses` that contains `ip`.
    pub fn range_of(&self, ip: IpAddr) -> Option<IpNet> {
        let containing = self
            .addresses
            .iter()
            .filter(|range| range.contains(&ip.to_canonical()));
        containing.max_by_key(|range| range.prefix_len()).copied()
    }

    /// Its hosts without `*`, each with its spelling.
    pub fn resolvable_hosts(&self) -> impl Iterator<Item = (&ServiceName, Arc<str>)> {
        let hosts = self.hosts.iter().filter(|host| !is_wildcard(host));
        hosts.map(|host| (host, self.spelling(host)))
    }

    /// `host` as the resolver must get it. With a final dot, no search domain is tried.
    pub fn spelling(&self, host: &ServiceName) -> Arc<str> {
        match self
            .absolute_hosts
            .iter()
            .any(|own| exactness(own, host).is_some())
        {
            true => format!("{host}.").into(),
            false => host.as_str().into(),
        }
    }

    /// The one of its hosts that means `host` most exactly, with that exactness.
    pub fn pattern(&self, host: &ServiceName) -> Option<(usize, &ServiceName)> {
        self.hosts
            .iter()
            .filter_map(|own| Some((exactness(own, host)?, own)))
            .min()
    }
}

fn is_wildcard(host: &ServiceName) -> bool {
    host.as_str().starts_with('*')
}

/// Whether `listed` means `host`, and how exactly: a lower number is more exact.
fn exactness(listed: &ServiceName, host: &ServiceName) -> Option<usize> {
    match listed.as_str().strip_prefix('*') {
        Some(domain) => host.as_str().strip_suffix(domain).map(str::len),
        None => (listed == host).then_some(0),
    }
}
