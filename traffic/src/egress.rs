//! Which servers outside the clusterset a workload may call.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use tombolo_clusterset::ServiceName;
use tombolo_clusterset::egress::EgressProtocol;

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
    /// The ports of the entries that count, in the order of their precedence.
    pub(crate) ports: Vec<ListedPort>,
}

/// A TCP port of a ServiceEntry.
#[derive(Debug, Clone)]
pub(crate) struct ListedPort {
    pub(crate) hosts: Arc<[ServiceName]>,
    pub(crate) addresses: Arc<[IpNet]>,
    pub(crate) number: u16,
    pub(crate) target: u16,
    /// None: the entry does not say.
    pub(crate) protocol: Option<EgressProtocol>,
    pub(crate) endpoints: Arc<[Endpoint]>,
}

/// The name of a host that a client has sent. None unless it is that of one host outside the clusterset.
#[must_use]
pub fn host_name(text: &str) -> Option<ServiceName> {
    external_name(text)
        .filter(|name| !name.as_str().starts_with('*') && name.as_str().parse::<IpAddr>().is_err())
}

impl Egress {
    /// Where a call for `host` may go. None if no entry lists it. The client chooses the name, so the address that it called must not be
    /// used.
    #[must_use]
    pub fn servers(
        &self,
        host: &ServiceName,
        port: u16,
        protocol: EgressProtocol,
    ) -> Option<Vec<(Address, u16)>> {
        let is_request = protocol == EgressProtocol::Http;
        let fits = |listed: &&ListedPort| {
            listed
                .protocol
                .is_none_or(|own| (own == EgressProtocol::Http) == is_request)
        };
        let matching = self.at(port).filter(fits).filter_map(|listed| {
            let exactness = listed.hosts.iter().filter_map(|own| exactness(own, host)).min()?;
            Some((exactness, listed))
        });
        let (_, listed) = matching.min_by_key(|(exactness, _)| *exactness)?;
        let endpoints = listed.endpoints.iter();
        Some(match listed.endpoints.is_empty() {
            true => vec![(Address::Name(host.as_str().into()), listed.target)],
            false => endpoints
                .map(|endpoint| (endpoint.address.clone(), endpoint.port))
                .collect(),
        })
    }

    /// Whether the `addresses` of an entry contain `to`.
    #[must_use]
    pub fn lists_address(&self, to: SocketAddr) -> bool {
        let mut networks = self.at(to.port()).flat_map(|listed| listed.addresses.iter());
        networks.any(|network| network.contains(&to.ip().to_canonical()))
    }

    /// The hosts whose addresses may be called at `port` without a name. Ports for HTTP and TLS have none, because many sites can share an
    /// address.
    pub fn hosts_without_name(&self, port: u16) -> impl Iterator<Item = &ServiceName> {
        let plain = self.at(port).filter(|listed| {
            listed.addresses.is_empty() && listed.protocol.is_none_or(|own| own == EgressProtocol::Tcp)
        });
        plain
            .flat_map(|listed| listed.hosts.iter())
            .filter(|host| !host.as_str().starts_with('*'))
    }

    /// Whether an entry has `port`.
    #[must_use]
    pub fn has_port(&self, port: u16) -> bool {
        self.at(port).next().is_some()
    }

    /// Whether an entry declares `port` as neither HTTP nor TLS.
    #[must_use]
    pub fn has_tcp_port(&self, port: u16) -> bool {
        self.at(port)
            .any(|listed| listed.protocol == Some(EgressProtocol::Tcp))
    }

    fn at(&self, port: u16) -> impl Iterator<Item = &ListedPort> {
        self.ports.iter().filter(move |listed| listed.number == port)
    }
}

/// Whether `listed` means `host`, and how exactly: a lower number is more exact.
fn exactness(listed: &ServiceName, host: &ServiceName) -> Option<usize> {
    match listed.as_str().strip_prefix('*') {
        Some(domain) => host.as_str().strip_suffix(domain).map(str::len),
        None => (listed == host).then_some(0),
    }
}
