//! Endpoints and endpoint slices, as in `discovery.k8s.io/v1` EndpointSlice.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use crate::model::name::Label;

/// Label of every pod with a sidecar. Its value is the version of the sidecar.
pub const SIDECAR_LABEL: &str = "tombolo.io/sidecar";

/// The agent copies this annotation of a pod into the labels of its endpoint. It lists the ports that bypass the sidecar.
pub(crate) const EXCLUDED_PORTS_LABEL: &str = "tombolo.io/exclude-inbound-ports";

/// Transport of a port (`core/v1` Protocol).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
    /// SCTP. It is part of the Kubernetes API and merged like the others, but Tombolo does not forward it.
    Sctp,
}

impl Protocol {
    /// The value in the Kubernetes API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
            Self::Sctp => "SCTP",
        }
    }
}

impl std::fmt::Display for Protocol {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(self.as_str())
    }
}

/// Address family of a Service or slice (`core/v1` IPFamily).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum IpFamily {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl IpFamily {
    /// The family of an address.
    #[must_use]
    pub fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    /// The value in the Kubernetes API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::V4 => "IPv4",
            Self::V6 => "IPv6",
        }
    }
}

/// Readiness of an endpoint (EndpointSlice conditions).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Readiness {
    /// Accepts new flows.
    Ready,
    /// Serving but terminating: used only if there are no ready endpoints.
    Terminating,
    /// Not serving.
    NotReady,
}

impl Readiness {
    /// Converts the conditions of an endpoint (`discovery/v1` EndpointConditions). Unset `ready` and `serving`
    /// mean true. A terminating endpoint is only ready if its Service sets `publishNotReadyAddresses`, which
    /// makes all endpoints ready.
    #[must_use]
    pub fn of_conditions(ready: Option<bool>, serving: Option<bool>, terminating: Option<bool>) -> Self {
        let ready = ready.unwrap_or(true);
        match (ready, serving.unwrap_or(true), terminating.unwrap_or(false)) {
            (true, _, _) => Self::Ready,
            (false, true, true) => Self::Terminating,
            (false, _, _) => Self::NotReady,
        }
    }
}

/// One backend.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Endpoint {
    /// Address in the network of its own cluster.
    pub address: IpAddr,
    /// Whether it takes new flows.
    pub readiness: Readiness,
    /// Host name of the pod, if it has one (from a StatefulSet, or `hostname` in the slice).
    pub hostname: Option<Label>,
    /// Zone of the endpoint; empty when unknown.
    pub zone: String,
    /// Node of the endpoint; empty when unknown.
    pub node: String,
    /// Labels that select subsets of a service, such as `version`.
    pub labels: Arc<BTreeMap<String, String>>,
}

/// Lets endpoints with equal labels use one copy of them. A map of labels needs five times the memory of the rest of an endpoint.
pub fn share_labels(endpoints: &mut [Endpoint]) {
    let mut copies = BTreeSet::new();
    for endpoint in endpoints {
        match copies.get(&endpoint.labels) {
            Some(shared) => endpoint.labels = Arc::clone(shared),
            None => drop(copies.insert(Arc::clone(&endpoint.labels))),
        }
    }
}

impl Endpoint {
    /// The label of the endpoint in DNS: its host name, or its address with dashes. It is the same in every cluster, also where a
    /// stand-in address replaces the endpoint's own.
    #[must_use]
    pub fn host_label(&self) -> String {
        match &self.hostname {
            Some(hostname) => hostname.as_str().to_owned(),
            None => self.address.to_string().replace(['.', ':'], "-"),
        }
    }
}

/// A port that every endpoint of a slice serves (the resolved `targetPort`).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SlicePort {
    /// The Service port's name; empty for the unnamed port.
    pub name: String,
    /// Transport.
    pub protocol: Protocol,
    /// Port number at the endpoint.
    pub port: u16,
}

/// Endpoints of one export that serve the same ports and have addresses of one family.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EndpointSlice {
    /// Name, unique within the export. Slices are ordered by it.
    pub name: String,
    /// Family of every address.
    pub family: IpFamily,
    /// Ports served by every endpoint.
    pub ports: Vec<SlicePort>,
    /// The endpoints, at most 1,000 (the limit of the Kubernetes API).
    pub endpoints: Vec<Endpoint>,
}

impl EndpointSlice {
    /// The endpoint port that carries the Service port named `name` over `protocol`.
    #[must_use]
    pub fn port(&self, name: &str, protocol: Protocol) -> Option<u16> {
        self.ports
            .iter()
            .find(|port| port.name == name && port.protocol == protocol)
            .map(|port| port.port)
    }
}

/// The ready pods in `slices`. A pod can be in several slices, and have an address of each family.
#[must_use]
pub fn ready_pods(slices: &[EndpointSlice]) -> usize {
    let (v4, v6): (BTreeSet<_>, BTreeSet<_>) = slices
        .iter()
        .flat_map(|slice| &slice.endpoints)
        .filter(|endpoint| endpoint.readiness == Readiness::Ready)
        .map(|endpoint| endpoint.address)
        .partition(IpAddr::is_ipv4);

    v4.len().max(v6.len())
}
