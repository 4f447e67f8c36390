//! The objects that should exist in the API server for one import. Pure: [`plan`](crate::plan) compares them with the
//! observed objects.
//!
//! - [`service`]: the derived Service, whose cluster IP is the clusterset IP, and the stand-in Services. A stand-in gives
//!   one remote endpoint of a headless import an address in this cluster.
//! - [`import`]: the ServiceImport and its status.
//! - [`slices`]: the EndpointSlices.
//! - [`gateway_union`]: the one slice in which a Service finds a gateway.
//! - [`failover`]: copies of them for a user's Service.
//! - [`locality`]: whether local endpoints are preferred.
//! - [`port_names`]: the names of ports on Services and slices.

pub mod failover;
pub mod gateway_union;
pub mod import;
pub mod locality;
pub mod policy_state;
pub mod policy_status;
pub mod port_names;
pub mod service;
pub mod slices;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use tombolo_clusterset::model::endpoint::IpFamily;
use tombolo_clusterset::model::places::{BoundPlaces, ListenerState};
use tombolo_clusterset::model::snapshot::GatewayPort;
use tombolo_clusterset::{ClusterId, ServiceKey, Snapshot};

/// Settings of this cluster that its objects depend on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterSettings {
    /// IP families of its Service addresses.
    pub families: BTreeSet<IpFamily>,
    /// Whether local endpoints are preferred. An import can override this.
    pub local_first: bool,
}

/// The pod of this process. It holds the agent and the gateway.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OwnPod {
    /// Name of the pod.
    pub name: String,
    /// Its addresses.
    pub ips: Vec<IpAddr>,
    /// Name of its node.
    pub node: String,
    /// Zone of the node; empty when unknown.
    pub zone: String,
}

/// The gateway ports that the gateway of this pod serves, by service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServedPorts {
    ports: BTreeMap<ServiceKey, BTreeMap<GatewayPort, u16>>,
}

impl ServedPorts {
    /// The ports of the `places` that accept flows.
    #[must_use]
    pub fn from_bound(places: &BoundPlaces) -> Self {
        let mut served = Self::default();
        for (place, ListenerState { target, serves }) in places {
            if *serves {
                let port = GatewayPort {
                    protocol: place.protocol,
                    port: target.port,
                    endpoint: target.endpoint.clone(),
                };
                served.insert(&target.service, &port, place.address.port());
            }
        }
        served
    }

    /// A value with exactly these ports.
    #[cfg(test)]
    pub(crate) fn from_ports(
        ports: impl IntoIterator<Item = (ServiceKey, BTreeMap<GatewayPort, u16>)>,
    ) -> Self {
        Self {
            ports: ports.into_iter().collect(),
        }
    }

    /// The gateway port number for `port` of `service`.
    #[must_use]
    pub fn number(&self, service: &ServiceKey, port: &GatewayPort) -> Option<u16> {
        self.ports.get(service)?.get(port).copied()
    }

    /// Every served port with its service and gateway port number.
    pub fn iter(&self) -> impl Iterator<Item = (&ServiceKey, &GatewayPort, u16)> {
        self.ports
            .iter()
            .flat_map(|(service, ports)| ports.iter().map(move |(port, number)| (service, port, *number)))
    }

    /// Records that `port` of `service` is served at `number`.
    pub fn insert(&mut self, service: &ServiceKey, port: &GatewayPort, number: u16) {
        let ports = self.ports.entry(service.clone()).or_default();
        ports.insert(port.clone(), number);
    }

    /// Records that `port` of `service` is not served.
    pub fn remove(&mut self, service: &ServiceKey, port: &GatewayPort) {
        if let Some(ports) = self.ports.get_mut(service) {
            ports.remove(port);
            if ports.is_empty() {
                self.ports.remove(service);
            }
        }
    }

    /// Services whose ports differ from those in `before`.
    pub fn changed_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = &'a ServiceKey> {
        let removed = before.ports.keys().filter(|key| !self.ports.contains_key(*key));
        let added = self
            .ports
            .iter()
            .filter(|(key, ports)| before.ports.get(*key) != Some(*ports))
            .map(|(key, _)| key);
        removed.chain(added)
    }
}

/// Whether pods of this cluster can connect to the endpoints of `cluster` without a gateway: it is this cluster, or on the
/// same network.
#[must_use]
pub fn is_directly_reachable(snapshot: &Snapshot, cluster: &ClusterId) -> bool {
    let network = |id: &ClusterId| snapshot.clusters.get(id).map(|view| &view.network);
    cluster == &snapshot.cluster
        || network(cluster).is_some_and(|there| network(&snapshot.cluster) == Some(there))
}

#[cfg(test)]
mod tests;
