//! Decides whether the port that a route names in a backend exists.
//!
//! A port is missing only if the ports of its service are known. The service may be defined elsewhere, or in a namespace that the user
//! may not read.

use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::{ServiceKey, ServicePort, shortened_list};

use crate::model::{Backend, BackendKind};

/// Most ports that a message lists.
const PORTS_NAMED_MAX: usize = 10;

/// A port that a route names in a backend or a mirror.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackendPort {
    /// The service.
    pub service: ServiceKey,
    /// The object that must have the port.
    pub owner: PortOwner,
    /// UDP for a UDPRoute, and TCP for all other routes.
    pub protocol: Protocol,
    /// The number of the port.
    pub number: u16,
}

/// The object that must have a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortOwner {
    /// The Service of this cluster. The routes of a Gateway mean only that one.
    Service,
    /// The ServiceImport.
    Import,
    /// One of the two. Sidecars, subsets and VirtualServices can use both.
    Either,
}

/// The ports of a service. A list is empty if it is unknown.
#[derive(Debug, Clone, Copy, Default)]
pub struct KnownPorts<'a> {
    /// Those of the Service in this cluster.
    pub service: &'a [ServicePort],
    /// Those of the ServiceImport.
    pub import: &'a [ServicePort],
}

impl BackendPort {
    /// The port of a backend in a Gateway's route of the kind `route_kind`. None if the backend names no port.
    #[must_use]
    pub fn at_gateway(route_kind: &str, backend: &Backend) -> Option<Self> {
        let protocol = if route_kind == "UDPRoute" {
            Protocol::Udp
        } else {
            Protocol::Tcp
        };

        let port = Self {
            protocol,
            ..Self::at_sidecar(backend)?
        };
        if port.owner == PortOwner::Import || backend.subset.is_some() {
            return Some(port);
        }

        Some(Self {
            owner: PortOwner::Service,
            ..port
        })
    }

    /// The port of a backend in a route of sidecars, or in any VirtualService. None if the backend names no port.
    #[must_use]
    pub fn at_sidecar(backend: &Backend) -> Option<Self> {
        let owner = match backend.kind {
            BackendKind::Service => PortOwner::Either,
            BackendKind::Import => PortOwner::Import,
            BackendKind::Unknown => return None,
        };

        Some(Self {
            service: backend.service.clone(),
            owner,
            protocol: Protocol::Tcp,
            number: backend.port?,
        })
    }

    /// A sentence that says that the port is missing, and lists those that exist. None if the port exists or may exist.
    #[must_use]
    pub fn missing(&self, known: KnownPorts<'_>) -> Option<String> {
        let service = ("Service", known.service);
        let import = ("ServiceImport", known.import);
        let owners: &[_] = match self.owner {
            PortOwner::Service => &[service],
            PortOwner::Import => &[import],
            PortOwner::Either => &[service, import],
        };

        let mut all = owners.iter().flat_map(|(_, ports)| *ports);
        if all.any(|port| port.protocol == self.protocol && port.port == self.number) {
            return None;
        }

        let (kind, ports) = owners.iter().find(|(_, ports)| !ports.is_empty())?;
        let existing: Vec<String> = ports.iter().map(|port| text(port.protocol, port.port)).collect();

        Some(format!(
            "the {kind} {} has no port {} (it has {})",
            self.service,
            text(self.protocol, self.number),
            shortened_list(&existing, PORTS_NAMED_MAX)
        ))
    }
}

/// A port as users write it. TCP is the default.
fn text(protocol: Protocol, number: u16) -> String {
    if protocol == Protocol::Tcp {
        number.to_string()
    } else {
        format!("{number}/{protocol}")
    }
}

#[cfg(test)]
mod tests {
    use super::PortOwner::{Either, Import, Service};
    use super::*;

    fn port(protocol: Protocol, port: u16) -> ServicePort {
        ServicePort {
            name: String::new(),
            protocol,
            port,
            app_protocol: String::new(),
        }
    }

    #[test]
    fn a_port_is_missing_only_if_the_ports_of_its_owner_are_known() {
        let service = &[port(Protocol::Tcp, 80), port(Protocol::Udp, 53)];
        let import = &[port(Protocol::Tcp, 81)];
        let none = KnownPorts::default();
        let both = KnownPorts { service, import };
        let local = KnownPorts { service, ..none };
        let remote = KnownPorts { import, ..none };

        let of_service = |number| {
            Some(format!(
                "the Service a/b has no port {number} (it has 80, 53/UDP)"
            ))
        };
        let of_import = |number| Some(format!("the ServiceImport a/b has no port {number} (it has 81)"));
        let table = [
            (Service, 80, both, None),
            (Service, 81, both, of_service(81)),
            (Service, 53, both, of_service(53)),
            (Service, 9, remote, None),
            (Import, 81, both, None),
            (Import, 80, both, of_import(80)),
            (Import, 9, local, None),
            (Either, 80, both, None),
            (Either, 81, both, None),
            (Either, 9, both, of_service(9)),
            (Either, 9, remote, of_import(9)),
            (Either, 9, none, None),
        ];

        for (owner, number, known, expected) in table {
            let named = BackendPort {
                service: ServiceKey::parse("a/b").unwrap(),
                owner,
                protocol: Protocol::Tcp,
                number,
            };
            assert_eq!(named.missing(known), expected, "{named:?} {known:?}");
        }
    }
}
