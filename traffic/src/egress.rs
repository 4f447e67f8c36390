//! Which servers outside the clusterset a workload may call.

mod gateway;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use tombolo_clusterset::ServiceName;
use tombolo_clusterset::egress::EgressProtocol;

pub use self::gateway::{GATEWAY_LABEL, GatewayName};
use crate::external::{Address, Endpoint};
use crate::hosts::external_name;
use crate::object::ObjectName;

/// What happens to a call that no ServiceEntry lists. A later mode is stricter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum EgressMode {
    /// It passes unread.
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
    pub(crate) hosts: Arc<[ServiceName]>,
    pub(crate) addresses: Arc<[IpNet]>,
    pub(crate) number: u16,
    pub(crate) target: u16,
    pub(crate) endpoints: Arc<[Endpoint]>,
}

/// The name of a host that a client has sent. None unless it is that of one host outside the clusterset.
#[must_use]
pub fn host_name(text: &str) -> Option<ServiceName> {
    external_name(text)
        .filter(|name| !name.as_str().starts_with('*') && name.as_str().parse::<IpAddr>().is_err())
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
        };
        let matching = self.at(port).filter(fits);
        let matching = matching.filter_map(|listed| Some((listed.pattern(host)?.0, listed)));
        Some(matching.min_by_key(|(exactness, _)| *exactness)?.1)
    }

    /// Where a call for `host` may go. None if no entry lists it. The client chooses the name, so the address that it called must not be
    /// used.
    #[must_use]
    pub fn servers(
        &self,
        host: &ServiceName,
        port: u16,
        protocol: EgressProtocol,
    ) -> Option<Vec<(Address, u16)>> {
        let listed = self.of_host(host, port, Some(protocol))?;
        Some(listed.servers(Address::Name(host.as_str().into())))
    }

    /// The first entry whose `addresses` contain `to`.
    #[must_use]
    pub fn of_address(&self, to: SocketAddr) -> Option<&ListedPort> {
        let contains = |network: &IpNet| network.contains(&to.ip().to_canonical());
        self.at(to.port())
            .find(|listed| listed.addresses.iter().any(contains))
    }

    /// The hosts whose addresses may be called at `port` without a name. Ports for HTTP and TLS have none, because many sites can share an
    /// address.
    pub fn hosts_without_name(&self, port: u16) -> impl Iterator<Item = (&ServiceName, &ListedPort)> {
        let plain = self.at(port).filter(|listed| {
            listed.addresses.is_empty() && listed.protocol.is_none_or(|own| own == EgressProtocol::Tcp)
        });
        plain
            .flat_map(|listed| listed.hosts.iter().map(move |host| (host, listed)))
            .filter(|(host, _)| !host.as_str().starts_with('*'))
    }

    /// The entries that have `port`.
    pub fn at(&self, port: u16) -> impl Iterator<Item = &ListedPort> {
        self.0.iter().filter(move |listed| listed.number == port)
    }

    /// Whether an entry has `port`.
    #[must_use]
    pub fn has_port(&self, port: u16) -> bool {
        self.at(port).next().is_some()
    }
}

impl FromIterator<ListedPort> for Listings {
    fn from_iter<I: IntoIterator<Item = ListedPort>>(ports: I) -> Self {
        Self(ports.into_iter().collect())
    }
}

impl ListedPort {
    /// Its endpoints, or `called` if it has none.
    pub(crate) fn servers(&self, called: Address) -> Vec<(Address, u16)> {
        let endpoints = self.endpoints.iter();
        match self.endpoints.is_empty() {
            true => vec![(called, self.target)],
            false => endpoints
                .map(|endpoint| (endpoint.address.clone(), endpoint.port))
                .collect(),
        }
    }

    /// The one of its hosts that means `host` most exactly, with that exactness.
    pub(crate) fn pattern(&self, host: &ServiceName) -> Option<(usize, &ServiceName)> {
        self.hosts
            .iter()
            .filter_map(|own| Some((exactness(own, host)?, own)))
            .min()
    }
}

/// Whether `listed` means `host`, and how exactly: a lower number is more exact.
fn exactness(listed: &ServiceName, host: &ServiceName) -> Option<usize> {
    match listed.as_str().strip_prefix('*') {
        Some(domain) => host.as_str().strip_suffix(domain).map(str::len),
        None => (listed == host).then_some(0),
    }
}
