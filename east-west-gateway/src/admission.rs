//! Decides what other clusters may reach: exported ports of this cluster, and nothing else.
//!
//! Only this cluster's own exports count, never the merged imports. A flow of another cluster can therefore
//! not leave through another tunnel, and two gateways cannot send it back and forth. Sidecars of this cluster
//! reach the others through its gateway.

use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::snapshot::LocalExport;
use tombolo_clusterset::{ClusterId, ServicePort, Snapshot};
use tombolo_proxy::PortId;
use tombolo_proxy::telemetry::{ErrorKind, FlowError};
use tombolo_tunnel::Refusal;

/// Decides whether a sidecar of this cluster may reach `port` in `cluster`. That cluster's gateway checks the
/// flow again.
pub(crate) fn relay(cluster: &ClusterId, port: &PortId, snapshot: &Snapshot) -> Result<(), FlowError> {
    let import = snapshot.imports.get(&port.service);
    let service_port = import.and_then(|import| import.port(port.protocol, port.port));
    let exporter = import.and_then(|import| import.clusters.get(cluster));
    match (exporter, service_port) {
        (Some(exporter), Some(service_port)) if exporter.exposes(service_port) => Ok(()),
        _ => {
            let detail = format!(
                "{cluster} does not export {}:{} to {}",
                port.service, port.port, snapshot.cluster
            );
            refuse(Refusal::NotExported, detail)
        }
    }
}

/// Decides whether `peer` may open a flow to `port`, or to one `endpoint` of it.
///
/// The checks run in this order, so that a cluster without a grant learns nothing about ports and endpoints.
///
/// # Errors
/// The refusal with its reason.
pub fn admit(
    peer: &ClusterId,
    port: &PortId,
    endpoint: Option<std::net::IpAddr>,
    snapshot: &Snapshot,
) -> Result<(), FlowError> {
    let here = &snapshot.cluster;
    let service = &port.service;
    if !snapshot.clusters.contains_key(peer) {
        let detail = format!("{peer} is not a member of the clusterset that {here} sees");
        return refuse(Refusal::NotGranted, detail);
    }
    let Some(export) = snapshot.exports.get(service) else {
        let detail = format!("{here} does not export {service}; create a ServiceExport there");
        return refuse(Refusal::NotExported, detail);
    };

    let granted = export.granted.as_ref();
    // The cluster itself needs no grant: its sidecars can come through this gateway.
    if peer != here && granted.is_some_and(|granted| !granted.contains(peer)) {
        let detail = format!("{here} does not grant {service} to {peer}; add it to the grant");
        return refuse(Refusal::NotGranted, detail);
    }

    let mut ports = export.spec.ports.iter();
    let exported = ports.find(|own| own.port == port.port && own.protocol == port.protocol);
    let Some(exported) = exported.filter(|_| port.protocol != Protocol::Sctp) else {
        let detail = format!("{service} of {here} has no port {}/{}", port.port, port.protocol);
        return refuse(Refusal::NotExported, detail);
    };

    match endpoint.filter(|address| !serves(export, exported, *address)) {
        Some(address) => refuse(
            Refusal::NoEndpoint,
            format!("{address} is not an endpoint of {service} in {here}"),
        ),
        None => Ok(()),
    }
}

pub(crate) fn refuse(refusal: Refusal, detail: String) -> Result<(), FlowError> {
    Err(FlowError::new(ErrorKind::Refused(refusal), detail))
}

fn serves(export: &LocalExport, port: &ServicePort, address: std::net::IpAddr) -> bool {
    let slices = export.slices.iter();
    slices
        .filter(|slice| slice.port(&port.name, port.protocol).is_some())
        .any(|slice| slice.endpoints.iter().any(|endpoint| endpoint.address == address))
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::ServiceKey;
    use tombolo_clusterset::model::snapshot::Scope;

    use super::*;
    use crate::fixtures;

    /// (peer, service, port, protocol, endpoint) to the expected refusal; None: admitted.
    type Row = (
        &'static str,
        &'static str,
        u16,
        Protocol,
        Option<&'static str>,
        Option<Refusal>,
    );

    #[test]
    fn only_exported_and_granted_ports_are_reachable() {
        use Protocol::{Sctp, Tcp, Udp};
        let table: &[Row] = &[
            ("kind", "shop/checkout", 80, Tcp, None, None),
            ("kind", "shop/checkout", 53, Udp, None, None),
            ("kind", "shop/checkout", 80, Udp, None, Some(Refusal::NotExported)),
            ("kind", "shop/checkout", 53, Tcp, None, Some(Refusal::NotExported)),
            (
                "kind",
                "shop/checkout",
                80,
                Sctp,
                None,
                Some(Refusal::NotExported),
            ),
            (
                "kind",
                "shop/checkout",
                8080,
                Tcp,
                None,
                Some(Refusal::NotExported),
            ),
            ("kind", "shop/hidden", 80, Tcp, None, Some(Refusal::NotExported)),
            ("kind", "shop/private", 80, Tcp, None, Some(Refusal::NotGranted)),
            ("gke", "shop/private", 80, Tcp, None, None),
            ("aks", "shop/private", 80, Tcp, None, None),
            // Without a grant, the answer does not even depend on the port.
            ("kind", "shop/private", 81, Tcp, None, Some(Refusal::NotGranted)),
            (
                "stranger",
                "shop/checkout",
                80,
                Tcp,
                None,
                Some(Refusal::NotGranted),
            ),
            ("kind", "shop/db", 5432, Tcp, Some("127.0.0.1"), None),
            ("kind", "shop/db", 5432, Tcp, None, None),
            (
                "kind",
                "shop/db",
                5432,
                Tcp,
                Some("127.0.0.9"),
                Some(Refusal::NoEndpoint),
            ),
            // An endpoint of another export does not help.
            (
                "kind",
                "shop/db",
                5432,
                Tcp,
                Some("127.0.0.2"),
                Some(Refusal::NoEndpoint),
            ),
            // Imported here, but not exported: accepting it would create a loop.
            (
                "kind",
                "shop/elsewhere",
                80,
                Tcp,
                None,
                Some(Refusal::NotExported),
            ),
        ];
        let snapshot = fixtures::snapshot();
        for (peer, service, port, protocol, endpoint, expected) in table {
            let peer = ClusterId::parse(peer).unwrap();
            let service = ServiceKey::parse(service).unwrap();
            let port = PortId {
                scope: Scope::Clusterset,
                service,
                protocol: *protocol,
                port: *port,
            };
            let endpoint = endpoint.map(|text| text.parse().unwrap());
            let got = match admit(&peer, &port, endpoint, &snapshot) {
                Ok(()) => None,
                Err(refused) => {
                    assert!(!refused.detail.is_empty());
                    Some(refused.refusal())
                }
            };
            assert_eq!(got, *expected, "{peer} {port:?} {endpoint:?}");
        }
    }
}
