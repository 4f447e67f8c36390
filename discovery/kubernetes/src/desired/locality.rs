//! Local first: kube-proxy uses the endpoints of this cluster and falls back to those of other clusters.
//!
//! kube-proxy sends new flows to ready endpoints. When a port has none, it uses endpoints that are serving and terminating
//! (KEP-1669). So while this cluster has ready endpoints, remote endpoints are written as terminating. When the last local
//! endpoint fails, each node falls back at once, without the agent. The agent then writes the remote endpoints as ready, so
//! that other readers of EndpointSlices see the real state.

use std::collections::BTreeSet;

use tombolo_clusterset::endpoint::Protocol;
use tombolo_clusterset::policy::LOCAL_FIRST;
use tombolo_clusterset::{ClusterId, EndpointSlice, Import, ImportedCluster, Readiness, ServiceType};

use crate::api::well_known::LOCALITY;

/// Name and protocol of a port, as in EndpointSlices.
pub type PortName = (String, Protocol);

/// Whether remote endpoints are only a fallback for those of this cluster, `own`. The import's annotation takes precedence
/// over the cluster's setting `local_first`.
#[must_use]
pub fn remote_is_fallback(import: &Import, own: &ClusterId, local_first: bool) -> bool {
    let local_first = match import.spec.annotations.get(LOCALITY).map(String::as_str) {
        Some("spread") => false,
        Some(LOCAL_FIRST) => true,
        _ => local_first,
    };
    // A headless import is not load-balanced: its names resolve to the endpoints.
    let is_balanced = import.spec.service_type == ServiceType::ClusterSetIp;
    let serves = |imported: &ImportedCluster| !ready_ports(imported).is_empty();
    local_first && is_balanced && import.clusters.get(own).is_some_and(serves)
}

/// The ports for which `imported` has a ready endpoint.
#[must_use]
pub fn ready_ports(imported: &ImportedCluster) -> BTreeSet<PortName> {
    let has_ready = |slice: &&EndpointSlice| {
        slice
            .endpoints
            .iter()
            .any(|endpoint| endpoint.readiness == Readiness::Ready)
    };
    imported
        .slices
        .iter()
        .filter(has_ready)
        .flat_map(|slice| &slice.ports)
        .map(|port| (port.name.clone(), port.protocol))
        .collect()
}
