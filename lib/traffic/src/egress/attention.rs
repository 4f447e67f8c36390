//! How much of a connection a sidecar must read, by the entries of its port. Pure.

use tombolo_clusterset::mesh::egress::EgressProtocol;

use super::{EgressPolicies, ListedPort};

/// What the entries of one port need.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Attention {
    /// How the first bytes count.
    pub names: Names,
    /// Whether an entry has routes and settings for each request.
    pub has_requests: bool,
    /// Whether an entry gives its calls TLS, a gateway or other servers.
    pub has_effects: bool,
}

/// What the name in a call can decide. With a later variant, the sidecar waits longer for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Names {
    /// The port has no entry.
    Counted,
    /// A call to a listed address needs no name.
    Optional,
    /// The first bytes come before the address, but the server may speak first.
    Possible,
    /// The port is declared as HTTP or TLS, whose clients speak first.
    Expected,
    /// The same for an entry with a gateway. A client that is only late must not get a direct connection meanwhile.
    Gated,
}

impl Attention {
    /// None: connections to `port` pass unread. `is_inside`: the called address is known to belong to the clusterset.
    #[must_use]
    pub fn of(policies: &dyn EgressPolicies, port: u16, is_inside: bool) -> Option<Self> {
        let entries = || policies.listings().at(port);
        let mut attention = Self {
            names: entries().map(Names::of).max().unwrap_or(Names::Counted),
            has_requests: entries().any(ListedPort::has_requests),
            has_effects: entries().any(ListedPort::has_effect),
        };

        let is_concerned = !is_inside && (policies.egress().is_some() || attention.names >= Names::Possible);
        if is_inside {
            attention.names = attention.names.min(Names::Possible);
        }
        (is_concerned || attention.has_requests || attention.has_effects).then_some(attention)
    }
}

impl Names {
    fn of(entry: &ListedPort) -> Self {
        match entry.protocol {
            Some(EgressProtocol::Http | EgressProtocol::Tls) if entry.gateway.is_some() => Self::Gated,
            Some(EgressProtocol::Http | EgressProtocol::Tls) => Self::Expected,
            Some(EgressProtocol::Tcp) if !entry.has_effect() && !entry.has_wildcard() => Self::Optional,
            Some(EgressProtocol::Tcp) | None => Self::Possible,
        }
    }
}
