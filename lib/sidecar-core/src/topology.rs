//! Which gateways lead from a sidecar to other clusters.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use tombolo_clusterset::mesh::GATEWAY_PORT;
use tombolo_clusterset::model::endpoint::Readiness;
use tombolo_clusterset::{ClusterId, LinkState, ServiceKey, Snapshot};
use tombolo_pool::links::PeerCluster;
use tombolo_tunnel::monitor::Cadence;
use tombolo_wire::local::LinkTable;

/// How a sidecar reaches other clusters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Topology {
    /// Through the gateway on this machine, which reports its address with its links. Without it, by tunnels to their gateways.
    Local,
    /// Through the gateways of its own cluster. They run in the pods behind the Service of the process `mesh`.
    OwnGateways {
        /// The own cluster.
        cluster: ClusterId,
        /// The Service. None if the stored settings do not name it.
        service: Option<ServiceKey>,
        /// Its addresses when the pod was created. They identify it if its name is unknown.
        addresses: Vec<IpAddr>,
    },
}

impl Topology {
    /// The gateways to which the sidecar may open tunnels.
    #[must_use]
    pub fn targets(&self, snapshot: &Snapshot, reported: &LinkTable) -> BTreeMap<ClusterId, PeerCluster> {
        let target = |cluster: &ClusterId, addresses| {
            let target = PeerCluster {
                addresses,
                cadence: cadence(reported, cluster),
                ..PeerCluster::default()
            };
            (cluster.clone(), target)
        };

        match self {
            Self::Local => {
                let relay = reported.values().find_map(|link| link.relay);
                let own = target(&snapshot.cluster, relay.into_iter().collect());

                let others = snapshot
                    .clusters
                    .values()
                    .filter(|view| view.id != snapshot.cluster);
                others
                    .map(|view| target(&view.id, view.gateways.clone()))
                    .chain([own])
                    .collect()
            }
            Self::OwnGateways {
                cluster,
                service,
                addresses,
            } => {
                let services = snapshot.services.values();
                let named = services.filter(|named| match service {
                    Some(service) => named.key == *service,
                    None => named.ips.iter().any(|ip| addresses.contains(ip)),
                });
                let own = named.filter_map(|named| named.clusters.get(cluster));
                let pods = own.flat_map(|own| &own.slices).flat_map(|slice| &slice.endpoints);
                let ready = pods.filter(|pod| pod.readiness == Readiness::Ready);
                let gateways = ready.map(|pod| SocketAddr::new(pod.address, GATEWAY_PORT));

                [target(cluster, gateways.collect())].into()
            }
        }
    }

    /// The clusters whose gateways lead from `own` to `cluster`, best first.
    #[must_use]
    pub fn first_hops<'c>(
        &self,
        own: &'c ClusterId,
        cluster: &'c ClusterId,
        reported: &LinkTable,
    ) -> Vec<&'c ClusterId> {
        match (self, reported.get(cluster).map(|link| link.state)) {
            (Self::OwnGateways { .. }, _) => vec![own],
            (Self::Local, Some(LinkState::Suspect | LinkState::Down)) => vec![cluster, own],
            (Self::Local, _) => vec![own, cluster],
        }
    }
}

/// How often the sidecar probes its own tunnels to `cluster`, if it has any.
///
/// They stay open for a while after a failure, but calls bypass them once the gateway's link is up again. With slow probes they
/// would still look healthy in the next failure, and keep calls in the lost cluster.
fn cadence(reported: &LinkTable, cluster: &ClusterId) -> Cadence {
    match reported.get(cluster).map(|link| link.state) {
        Some(LinkState::Up) => Cadence::Fast,
        _ => Cadence::Usual,
    }
}

#[cfg(test)]
mod tests;
