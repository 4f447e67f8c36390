//! What a flow or a request calls.

use std::fmt;
use std::net::SocketAddr;
use std::sync::LazyLock;

use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::export::ServicePort;
use tombolo_clusterset::model::places::Target;
use tombolo_clusterset::model::snapshot::{Import, LocalExport, Scope, Snapshot};

/// The placeholder name for an address that belongs to no service.
#[expect(clippy::expect_used, reason = "the text is a valid name")]
pub(crate) static UNKNOWN: LazyLock<ServiceKey> =
    LazyLock::new(|| ServiceKey::parse("default/unknown").expect("a valid name"));

/// A service port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PortId {
    /// Whether the endpoints of all clusters count.
    pub scope: Scope,
    /// The service.
    pub service: ServiceKey,
    /// TCP or UDP.
    pub protocol: Protocol,
    /// The port of the service, not of its endpoints.
    pub port: u16,
}

impl PortId {
    /// The service and its port, if `snapshot` has both.
    pub(crate) fn find<'s>(&self, snapshot: &'s Snapshot) -> Option<(&'s Import, &'s ServicePort)> {
        let service = snapshot.service(self.scope, &self.service)?;
        Some((service, service.port(self.protocol, self.port)?))
    }

    /// This cluster's export of the service and its port, if `snapshot` has both.
    pub(crate) fn find_export<'s>(
        &self,
        snapshot: &'s Snapshot,
    ) -> Option<(&'s LocalExport, &'s ServicePort)> {
        let export = snapshot.exports.get(&self.service)?;
        Some((export, export.spec.port(self.protocol, self.port)?))
    }

    pub(crate) fn of_target(scope: Scope, target: &Target, protocol: Protocol) -> Self {
        Self {
            protocol,
            ..Self::tcp(scope, target.service.clone(), target.port)
        }
    }

    pub(crate) fn tcp(scope: Scope, service: ServiceKey, port: u16) -> Self {
        Self {
            scope,
            service,
            protocol: Protocol::Tcp,
            port,
        }
    }

    /// The port of an address without a known service.
    pub(crate) fn unknown(port: u16) -> Self {
        Self::tcp(Scope::Cluster, UNKNOWN.clone(), port)
    }
}

/// What a client calls.
#[derive(Debug, Clone)]
pub enum Callee {
    /// A service port.
    Service(PortId),
    /// An address that belongs to no known service.
    Address(SocketAddr),
    /// The application behind this sidecar.
    Application(SocketAddr),
}

impl Callee {
    /// The service port, if one is called.
    #[must_use]
    pub fn service(&self) -> Option<&PortId> {
        match self {
            Self::Service(id) => Some(id),
            Self::Address(_) | Self::Application(_) => None,
        }
    }

    pub(crate) fn port(&self) -> u16 {
        match self {
            Self::Service(id) => id.port,
            Self::Address(address) | Self::Application(address) => address.port(),
        }
    }

    /// Only services can be called over UDP.
    #[must_use]
    pub fn protocol(&self) -> Protocol {
        self.service().map_or(Protocol::Tcp, |id| id.protocol)
    }
}

impl fmt::Display for Callee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Service(id) => write!(f, "{}:{}", id.service, id.port),
            Self::Address(address) => address.fmt(f),
            Self::Application(address) => write!(f, "the application at {address}"),
        }
    }
}
