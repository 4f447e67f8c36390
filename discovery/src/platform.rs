//! The messages between the agent and its platform. The platform is a directory of manifests or a Kubernetes API server. It
//! supplies the objects of the cluster and makes the imports reachable.
//!
//! ```text
//! platform ── PlatformEvent ──▶ agent    objects, assigned addresses, gateway addresses
//! platform ◀────── View ─────── agent    everything the agent has concluded, replaced as a whole
//! ```
//! The platform may repeat a [`PlatformEvent`]. The latest event about an item replaces earlier ones.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use tombolo_clusterset::model::capacity::Capacity;
use tombolo_clusterset::model::conditions::Condition;
use tombolo_clusterset::model::endpoint::IpFamily;
use tombolo_clusterset::model::pod_name::PodName;
use tombolo_clusterset::model::snapshot::GatewayPort;
use tombolo_clusterset::operations::scaling::ScaledService;
use tombolo_clusterset::peers::reachability::LinkState;
use tombolo_clusterset::{ClusterId, Import, Locality, ServiceKey, SlicePort, Snapshot, Verdicts};
use tombolo_wire::v1;

use crate::detour::Detour;
use crate::manifest::{Change, Manifests};
use crate::outages::Outages;
use crate::short_names::Claims;

/// An observation of the platform.
#[derive(Debug, Clone)]
#[expect(clippy::large_enum_variant, reason = "events are few, and none is stored")]
pub enum PlatformEvent {
    /// All objects. They replace the previous ones. The agent publishes and serves nothing before the first such event.
    Manifests(Manifests),
    /// Objects that changed since, in order. The cost depends on the number of changes, not of objects.
    Changes(Vec<Change>),
    /// The objects cannot be read. The agent keeps the objects that it has.
    Unreadable {
        /// Why, and what to check.
        reason: String,
    },
    /// Clusters to whose endpoints the platform already sends clients directly, because an earlier process had a tunnel to
    /// them. Must come before the first [`PlatformEvent::Addresses`]; otherwise these endpoints are removed until a tunnel is up.
    Proven(BTreeSet<ClusterId>),
    /// The addresses that the platform has assigned to these services. The first event must name all assigned addresses, even
    /// if there are none. The agent serves nothing before it, because every import would seem to have no address.
    Addresses(BTreeMap<ServiceKey, AssignedAddresses>),
    /// Addresses of this cluster's gateways. They replace the configured ones.
    Gateways(OwnGateways),
    /// Locality of the cluster. It fills in the parts that the configuration leaves empty.
    Locality(Locality),
    /// The sizes of all workloads that the platform scales. Their exports publish them.
    Capacities(BTreeMap<ServiceKey, Capacity>),
    /// The platform has written newer identity files. The agent must load them.
    Identity,
}

/// All addresses that the platform has assigned to one service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AssignedAddresses {
    /// Clusterset IPs in order. Empty for a headless service, and before they are assigned.
    pub ips: Vec<IpAddr>,
    /// For each remote endpoint of a headless service, the local address that represents it.
    pub stand_ins: BTreeMap<(ClusterId, IpAddr), IpAddr>,
    /// The pod that each stand-in belongs to. One without an entry is for the pod that has the address in its key.
    pub stand_in_pods: BTreeMap<(ClusterId, IpAddr), PodName>,
    /// The stand-ins that are so new that some nodes may not know them. No name leads to them yet.
    pub new_stand_ins: Vec<IpAddr>,
    /// For each of [`RequiredAddresses::gateway_ports`], the port on which this cluster's gateways listen.
    pub gateway_ports: BTreeMap<GatewayPort, u16>,
    /// The stored [`RequiredAddresses::claims`].
    pub claims: Claims,
    /// The stored [`RequiredAddresses::outages`].
    pub outages: Outages,
    /// Why some addresses are missing.
    pub problem: Option<AssignmentProblem>,
}

impl AssignedAddresses {
    /// Whether the service has no address and no problem.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Why a service does not have all of its addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AssignmentProblem {
    /// The platform cannot assign an address now: exhausted range, quota, or terminating namespace. The text is for the
    /// operator and says what to do.
    Pending(String),
    /// The platform refuses the current objects of the service. Earlier ones may still exist, so a part of it may work. The text
    /// is for the operator.
    Refused(String),
    /// The cluster supports none of the service's IP families.
    FamilyNotSupported,
    /// The cluster does not have the service's namespace, so it does not import the service (KEP-1645).
    NoNamespace,
}

/// Something that is wrong in this cluster, and that only its own agent sees.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterProblem {
    /// What is wrong.
    pub message: String,
    /// What to do about it.
    pub advice: String,
    /// Whether everything still works.
    pub is_warning: bool,
}

impl From<&ClusterProblem> for v1::ClusterProblem {
    fn from(problem: &ClusterProblem) -> Self {
        let ClusterProblem {
            message,
            advice,
            is_warning,
        } = problem.clone();
        Self {
            message,
            advice,
            is_warning,
        }
    }
}

/// Addresses of this cluster's gateways.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OwnGateways {
    /// For clusters on other networks.
    pub external: Vec<SocketAddr>,
    /// For clusters on the same network. If empty, they use `external`.
    pub network: Vec<SocketAddr>,
    /// Whether `external` is empty only because no lookup of its DNS names has succeeded yet.
    pub awaits_dns: bool,
}

/// Everything the agent has concluded at one moment. Unchanged entries are shared with the previous view, so a reader can
/// detect changes by comparing pointers.
#[derive(Debug, Clone)]
pub struct View {
    /// What DNS, gateway and sidecars receive.
    pub snapshot: Arc<Snapshot>,
    /// Every service that this cluster imports, with or without addresses. The platform removes a service that is missing here.
    pub imports: BTreeMap<ServiceKey, Arc<ImportState>>,
    /// Every ServiceExport of this cluster.
    pub exports: BTreeMap<ServiceKey, Arc<ExportState>>,
    /// The verdict for each other cluster. The endpoints of a withdrawn cluster must not appear anywhere.
    pub verdicts: Arc<Verdicts>,
    /// The link to each other cluster.
    pub links: BTreeMap<ClusterId, LinkState>,
    /// The valid exports that ask for scaling.
    pub scaled: BTreeMap<ServiceKey, ScaledService>,
    /// Those that ask for it while they are not valid. Their workloads stay as they are.
    pub scaled_without_service: BTreeSet<ServiceKey>,
}

/// One import and its state in this cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportState {
    /// The merged service with all clusters that serve it, under merged port names. It leaves out endpoints that this cluster
    /// cannot reach: those of a cluster on the same network before the first tunnel to it, and those of a headless service on
    /// another network before they have a local address. `ips`, `stand_ins` and `gateway_ports` hold the assigned addresses.
    pub import: Arc<Import>,
    /// The addresses that the platform must assign.
    pub required: RequiredAddresses,
    /// Whether kube-proxy must send all its flows to the gateway.
    pub detour: Detour,
    /// Whether this cluster has ready endpoints, but too few for its flows.
    pub is_short_of_endpoints: bool,
    /// `Ready` of the ServiceImport.
    pub conditions: Vec<Condition>,
}

/// The addresses that one import needs, assigned or not.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequiredAddresses {
    /// IP families of its clusterset IPs, the preferred one first; empty for a headless service. The platform assigns an address
    /// for each family that it supports.
    pub families: Vec<IpFamily>,
    /// Remote endpoints of a headless service that need a local address, each with its own ports under merged names. At most
    /// [`MAX_STAND_INS`](crate::vip::MAX_STAND_INS). An endpoint that becomes unready keeps its address. One without ports
    /// waits for its pod, and stays as it is.
    pub stand_ins: BTreeMap<(ClusterId, IpAddr), BTreeSet<SlicePort>>,
    /// The pod that the platform must store with each of them, unless it has stored one.
    pub stand_in_pods: BTreeMap<(ClusterId, IpAddr), PodName>,
    /// Ports for which the gateways need a listener: each port that a cluster on another network serves; all ports
    /// during a detour; for a headless service, each port of each endpoint in `stand_ins`.
    pub gateway_ports: BTreeSet<GatewayPort>,
    /// The claims to short names. The platform stores them for the next process.
    pub claims: Claims,
    /// The outages of the exporters. The platform stores them too.
    pub outages: Outages,
}

/// One ServiceExport.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportState {
    /// `Valid`, `Ready` and `Conflict` of the ServiceExport, in this order.
    pub conditions: [Condition; 3],
}
