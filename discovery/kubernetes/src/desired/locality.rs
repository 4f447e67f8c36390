//! Local first: kube-proxy uses the endpoints of this cluster and falls back to those of other clusters.
//!
//! kube-proxy sends new flows to ready endpoints. When a port has none, it uses endpoints that are serving and terminating
//! (KEP-1669). So while this cluster has ready endpoints, remote endpoints are written as terminating. When the last local
//! endpoint fails, each node falls back at once, without the agent. The agent then writes the remote endpoints as ready, so
//! that other readers of EndpointSlices see the real state.

use std::collections::BTreeSet;

use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::policy::kube_proxy_prefers_local;
use tombolo_clusterset::{ClusterId, EndpointSlice, ImportedCluster, Readiness, ServiceType};
use tombolo_discovery::platform::ImportState;

/// Name and protocol of a port, as in EndpointSlices.
pub type PortName = (String, Protocol);

/// Whether remote endpoints are only a fallback for those of this cluster, `own`. The import's annotation takes precedence
/// over the cluster's setting `local_first`. Too few local endpoints share their flows with the remote ones, unless the import
/// itself asks for `local-first`.
#[must_use]
pub fn remote_is_fallback(state: &ImportState, own: &ClusterId, local_first: bool) -> bool {
    let import = &state.import;
    let local_first = kube_proxy_prefers_local(&import.spec, local_first && !state.is_short_of_endpoints);
    // A headless import is not load-balanced: its names resolve to the endpoints.
    let is_balanced = import.spec.service_type == ServiceType::ClusterSetIp;
    let serves = |imported: &ImportedCluster| !ready_ports(imported).is_empty();
    local_first && is_balanced && import.clusters.get(own).is_some_and(|own| serves(own))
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
