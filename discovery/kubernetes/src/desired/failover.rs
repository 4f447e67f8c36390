//! The slices that let the name of a user's Service fail over to other clusters. The Service itself is never changed.
//!
//! While a local endpoint is ready, the slices are *dormant*: their endpoints are terminating. kube-proxy then uses them with the same
//! change of its rules that removes the last local one. A further write of the agent would wait for its next change, which follows
//! after 1 s by default, and after 10 s on GKE.
//!
//! Prometheus scrapes dormant endpoints too. So the slices of a scraped Service are empty instead.

use tombolo_clusterset::model::endpoint::IpFamily;
use tombolo_clusterset::{ClusterId, Import, Readiness, ServicePort};

use super::port_names::PortNames;
use crate::api::well_known::failover_slice;
use crate::objects::{Consumer, OwnEndpoint, OwnPort, OwnSlice};

/// A user's Service that asks for failover.
#[derive(Debug, Clone, Copy)]
pub struct FailoverService<'a> {
    /// Its ports.
    pub ports: &'a [ServicePort],
    /// Its IP families.
    pub families: &'a [IpFamily],
    /// Whether one of its own endpoints is ready.
    pub has_ready_endpoint: bool,
    /// Whether Prometheus may scrape its endpoints.
    pub is_scraped: bool,
}

impl FailoverService<'_> {
    /// Whether its slices must name no other cluster now.
    #[must_use]
    pub fn hides_other_clusters(self) -> bool {
        self.is_scraped && self.has_ready_endpoint
    }
}

/// What to do if [`lacks_ports`] holds.
pub const UNMATCHED_ADVICE: &str = "ports match by protocol and number; see `tombolo get imports`";

/// Whether other clusters than `own` have endpoints for `import`, but none for a port of `service`.
#[must_use]
pub fn lacks_ports(service: FailoverService<'_>, import: &Import, own: &ClusterId) -> bool {
    let others = import.clusters.iter().filter(|(cluster, _)| *cluster != own);
    let mut slices = others.flat_map(|(_, imported)| &imported.slices).peekable();
    let wanted = || {
        service
            .ports
            .iter()
            .filter_map(|port| import.port(port.protocol, port.port))
    };

    slices.peek().is_some()
        && slices.all(|slice| wanted().all(|port| slice.port(&port.name, port.protocol).is_none()))
}

/// The copy of `remote` for the user's Service. `remote` is a slice of the derived Service with endpoints for another cluster.
/// Ports match by protocol and number. None if no port does, or if `remote` has no endpoint.
#[must_use]
pub fn copy_for(
    service: FailoverService<'_>,
    import: &Import,
    names: &PortNames,
    remote: &OwnSlice,
) -> Option<OwnSlice> {
    let renamed = |listed: &OwnPort| {
        let mut merged = import.spec.ports.iter();
        let merged = merged
            .find(|port| (names.of(port), port.protocol) == (&listed.port.name, listed.port.protocol))?;
        let mut own = service.ports.iter();
        let own = own.find(|port| (port.protocol, port.port) == (merged.protocol, merged.port))?;
        let mut port = listed.clone();
        port.port.name.clone_from(&own.name);
        Some(port)
    };
    let ports: Vec<OwnPort> = remote.ports.iter().filter_map(renamed).collect();

    let as_fallback = |endpoint: &OwnEndpoint| OwnEndpoint {
        readiness: match service.has_ready_endpoint {
            true => Readiness::Terminating,
            false => endpoint.readiness,
        },
        hostname: None,
        has_zone_hint: false,
        ..endpoint.clone()
    };
    let listed = remote
        .endpoints
        .iter()
        .filter(|_| !service.hides_other_clusters());

    let is_useful =
        !ports.is_empty() && !remote.endpoints.is_empty() && service.families.contains(&remote.family);
    is_useful.then(|| OwnSlice {
        name: failover_slice(&remote.name),
        source: None,
        consumer: Consumer::Service(import.key.name.to_string()),
        ports,
        endpoints: listed.map(as_fallback).collect(),
        ..remote.clone()
    })
}
