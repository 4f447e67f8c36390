//! Exports: the services that a cluster offers to the others.

use std::collections::BTreeMap;

use crate::model::capacity::{Capacity, REPLICAS_MAX};
use crate::model::endpoint::{Endpoint, EndpointSlice, IpFamily, Protocol, ready_pods};
use crate::model::loss_policy::LossPolicy;
use crate::model::name::{ClusterId, ServiceKey};
use crate::model::priority::Priority;

/// Maximum number of ports of one Service, and so of one import. Load balancers allow 100.
pub const MAX_PORTS: usize = 100;

/// Type of an imported service (`multicluster.x-k8s.io` ServiceImportType).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ServiceType {
    /// One virtual address for all backends.
    ClusterSetIp,
    /// No virtual address: clients use the addresses of the backends.
    Headless,
}

impl ServiceType {
    /// The value in the MCS API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ClusterSetIp => "ClusterSetIP",
            Self::Headless => "Headless",
        }
    }
}

/// A port of a Service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServicePort {
    /// Name; empty for the unnamed port of a single-port Service. In a merge, the empty name is treated like any other name
    /// (KEP-1645).
    pub name: String,
    /// Transport.
    pub protocol: Protocol,
    /// Port number at the clusterset IP.
    pub port: u16,
    /// `appProtocol`; empty when unset.
    pub app_protocol: String,
}

/// `sessionAffinity` with its configuration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SessionAffinity {
    /// Each flow is balanced independently.
    #[default]
    None,
    /// All flows of one client address go to the same backend.
    ClientIp,
}

/// The properties of an exported Service. Exports of one service must agree on them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServiceSpec {
    /// ClusterSetIP or Headless.
    pub service_type: ServiceType,
    /// Service ports. Names and (protocol, port) pairs are unique within one export.
    pub ports: Vec<ServicePort>,
    /// Address families in the order of the Service.
    pub ip_families: Vec<IpFamily>,
    /// `sessionAffinity`.
    pub session_affinity: SessionAffinity,
    /// `sessionAffinityConfig.clientIP.timeoutSeconds`, seconds.
    pub session_affinity_timeout_seconds: Option<u32>,
    /// `internalTrafficPolicy`; empty when unset.
    pub internal_traffic_policy: String,
    /// `trafficDistribution`; empty when unset.
    pub traffic_distribution: String,
    /// `ServiceExport.spec.exportedLabels`.
    pub labels: BTreeMap<String, String>,
    /// `ServiceExport.spec.exportedAnnotations`.
    pub annotations: BTreeMap<String, String>,
}

/// An export as its cluster publishes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Export {
    /// Which service.
    pub key: ServiceKey,
    /// The exporting cluster.
    pub cluster: ClusterId,
    /// UID of the ServiceExport object. A re-created ServiceExport has a new UID and counts as a new export.
    pub uid: String,
    /// `creationTimestamp` as reported by the cluster, in milliseconds since the Unix epoch.
    pub claimed_created_ms: u64,
    /// The properties that exports must agree on.
    pub spec: ServiceSpec,
    /// What to do when this cluster is lost. The choice of the oldest export applies to the service.
    pub loss_policy: LossPolicy,
    /// The place of this cluster in the callers' order.
    pub priority: Priority,
    /// The backends.
    pub slices: Vec<EndpointSlice>,
    /// None unless the export lets Tombolo scale its workload.
    pub capacity: Option<Capacity>,
}

impl ServicePort {
    /// The endpoints of `slice`, each with the number at which it serves this port.
    pub fn endpoints_in<'s>(&self, slice: &'s EndpointSlice) -> impl Iterator<Item = (&'s Endpoint, u16)> {
        let number = slice.port(&self.name, self.protocol);
        let endpoints = |number| slice.endpoints.iter().map(move |endpoint| (endpoint, number));
        number.into_iter().flat_map(endpoints)
    }
}

impl ServiceSpec {
    /// The port with this protocol and number.
    #[must_use]
    pub fn port(&self, protocol: Protocol, number: u16) -> Option<&ServicePort> {
        let mut ports = self.ports.iter();
        ports.find(|port| port.protocol == protocol && port.port == number)
    }
}

impl Export {
    /// Its ready pods, up to [`REPLICAS_MAX`].
    #[must_use]
    pub fn ready_replicas(&self) -> u32 {
        ready_pods(&self.slices).min(REPLICAS_MAX as usize) as u32
    }
}

/// An export with the time and log position of its admission by the broker. These records are the only input of the merge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportRecord {
    /// The latest version that the cluster published.
    pub export: Export,
    /// Log position at which the broker first accepted this UID. It survives resync and restore, and decides between exports with
    /// equal `created_ms`.
    pub admitted: u64,
    /// The earlier of `claimed_created_ms` and the admission time, in milliseconds since the Unix epoch.
    pub created_ms: u64,
}

impl ExportRecord {
    /// The sort key for precedence; the lowest wins. The oldest export comes first, then the one with the lowest log position,
    /// then the one with the lowest cluster id.
    #[must_use]
    pub fn precedence(&self) -> (u64, u64, &ClusterId) {
        (self.created_ms, self.admitted, &self.export.cluster)
    }
}
