//! The snapshot: the immutable, versioned view of the clusterset that one cluster uses.

mod addresses;
mod delta;
mod interest;
mod slices;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};

use crate::model::capacity::Ramp;
use crate::model::endpoint::{Endpoint, EndpointSlice, IpFamily, Protocol, Readiness};
use crate::model::export::{ServicePort, ServiceSpec};
use crate::model::foreign::ForeignBundles;
use crate::model::lease::Lease;
use crate::model::locality::Locality;
use crate::model::loss_policy::LossPolicy;
use crate::model::name::{ClusterId, Label, ServiceKey};
use crate::model::platform::Platform;
use crate::model::pod_name::PodName;
use crate::model::policy::{MTLS_ANNOTATION, MTLS_REQUIRED, kube_proxy_prefers_local};
use crate::model::priority::Priority;
use crate::model::remote_calls::RemoteCalls;
use crate::model::steering::{ClusterLabels, Steering};

pub use addresses::{KnownAddress, known_addresses};
pub use delta::{Change, Delta, Trust, WrongBase, apply, changed_entries, diff};
pub use interest::Interest;
pub use slices::{EndpointChanges, SliceChange, UnknownSlice, endpoints_digest};

/// The version of a snapshot. Versions are ordered and never decrease, also not after a restore of the brokers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    /// Incarnation of the clusterset. It increases with each restore from a backup.
    pub incarnation: u64,
    /// Log index at the brokers.
    pub revision: u64,
    /// Number of local changes since this revision.
    pub local: u64,
}

/// Maximum number of tunnel addresses that a cluster may publish, each for `gateways` and `network_gateways`. Brokers refuse
/// more.
pub const GATEWAYS_MAX: usize = 16;

/// Most ingress gateways with a health path that a cluster publishes. Further ones take over no public traffic.
pub const INGRESSES_MAX: usize = 256;

/// A member of the clusterset, as one cluster knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterView {
    /// Which cluster.
    pub id: ClusterId,
    /// Region and zone of the cluster; `node` is empty.
    pub locality: Locality,
    /// Network of the cluster. Clusters in the same network can reach each other's endpoints directly.
    pub network: Label,
    /// Tunnel addresses of its gateways. Empty if the cluster only opens outgoing tunnels.
    pub gateways: Vec<SocketAddr>,
    /// Tunnel addresses of its gateways that can only be reached from within its network.
    pub network_gateways: Vec<SocketAddr>,
    /// Its running ingress gateways that have a [health path](crate::operations::gateway_health).
    pub ingresses: Vec<ServiceKey>,
    /// Its lease at the brokers.
    pub lease: Lease,
    /// Which calls it should get.
    pub steering: Steering,
    /// The labels that operators have given it.
    pub labels: ClusterLabels,
    /// What it runs on. None: it has not stated that, so it runs 0.7.
    pub platform: Option<Platform>,
}

/// The part of one exporting cluster in an import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportedCluster {
    /// The merged ports that this cluster serves. Merged ports that the cluster does not expose are not included, and its slices
    /// do not serve them.
    pub ports: Vec<ServicePort>,
    /// Its endpoints. The ports have the merged names. It may only be empty for a client in another network if the service is not
    /// headless, because the exporting gateway then chooses the endpoint.
    pub slices: Vec<EndpointSlice>,
    /// The loss policy of the service.
    pub loss_policy: LossPolicy,
    /// The priority of this cluster's export.
    pub priority: Priority,
    /// The stand-in for each remote endpoint of a headless service in another network: a local address that forwards to the
    /// endpoint. Endpoints without a stand-in are reached at their own address.
    pub stand_ins: BTreeMap<IpAddr, IpAddr>,
    /// The settings of the cluster, as far as they apply to this service.
    pub steering: Steering,
}

/// A service port for which a gateway of this cluster can have a separate listener port: a port of an import, or of a single
/// endpoint of an import.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GatewayPort {
    /// TCP or UDP.
    pub protocol: Protocol,
    /// The service port.
    pub port: u16,
    /// For headless services: the key of the stand-in in [`History::stand_in_pods`].
    pub endpoint: Option<(ClusterId, IpAddr)>,
}

/// A merged service as this cluster sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Import {
    /// Which service.
    pub key: ServiceKey,
    /// The merged properties. The ports are the union of all exports' ports.
    pub spec: ServiceSpec,
    /// Clusterset IPs, in the order of `spec.ip_families`; empty for headless.
    pub ips: Vec<IpAddr>,
    /// The clusters that serve it: all that export it and grant it to this cluster, which may include this cluster itself. Most
    /// services have one, but the map reserves room for eleven values, so these are boxed.
    pub clusters: BTreeMap<ClusterId, Box<ImportedCluster>>,
    /// The listener ports of this cluster's gateways for this import, where they are used instead of `ips` and stand-ins.
    pub gateway_ports: BTreeMap<GatewayPort, u16>,
    /// Whether kube-proxy sends all flows to these ports, also those for endpoints of this cluster.
    pub has_detour: bool,
    /// Only for a Service of this cluster: its `externalIPs` and the addresses of its load balancer.
    pub external_ips: Vec<IpAddr>,
    /// What the agent knows about its past.
    pub history: Arc<History>,
}

/// The past of a service, as far as it moves calls now. So a new proxy and `explain` decide like an old proxy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    /// The clusters that have returned with fewer pods, each with the [progress](crate::balance::failback) in percent.
    pub returning: BTreeMap<ClusterId, u8>,
    /// The usual number of ready endpoints in this cluster, while it has too few.
    pub usually_ready: Option<usize>,
    /// The pod of each stand-in that has gateway ports. The key is the pod's cluster and first address. Without an entry, the
    /// stand-in leads to that address.
    pub stand_in_pods: BTreeMap<(ClusterId, IpAddr), PodName>,
    /// The stand-ins that some nodes may not know yet. No name of a pod leads to them.
    pub new_stand_ins: Vec<IpAddr>,
    /// The cluster of each pod that also has a name without a cluster.
    pub short_names: BTreeMap<Label, ClusterId>,
    /// The cheaper clusters whose calls wait for their pods.
    pub ramps: BTreeMap<ClusterId, Ramp>,
}

impl History {
    /// Most services have an empty history, and share it.
    #[must_use]
    pub fn shared(self) -> Arc<Self> {
        static EMPTY: LazyLock<Arc<History>> = LazyLock::new(Arc::default);

        if self == **EMPTY {
            Arc::clone(&EMPTY)
        } else {
            Arc::new(self)
        }
    }
}

/// Most external IPs of a Service. A process of 0.7 stores them as one text of at most 4,096 bytes.
pub const EXTERNAL_IPS_MAX: usize = 64;

impl ClusterView {
    /// The tunnel addresses for a cluster in `network`: the internal ones if both clusters are in the same network and there are
    /// any.
    #[must_use]
    pub fn gateways_for(&self, network: &Label) -> &[SocketAddr] {
        if self.network == *network && !self.network_gateways.is_empty() {
            &self.network_gateways
        } else {
            &self.gateways
        }
    }
}

impl Import {
    /// This Service with the first [`EXTERNAL_IPS_MAX`] of these external IPs.
    #[must_use]
    pub fn with_external_ips(mut self, addresses: &[IpAddr]) -> Self {
        self.external_ips = addresses.iter().copied().take(EXTERNAL_IPS_MAX).collect();
        self
    }

    /// The merged port with this number.
    #[must_use]
    pub fn port(&self, protocol: Protocol, number: u16) -> Option<&ServicePort> {
        self.spec.port(protocol, number)
    }

    /// Whether kube-proxy sends all new connections to `port` straight to the pods of the cluster `own`. `local_first` is the setting
    /// of that cluster.
    #[must_use]
    pub fn bypasses_gateway(&self, port: &ServicePort, own: &ClusterId, local_first: bool) -> bool {
        let has_enough_pods = self.history.usually_ready.is_none();
        if self.has_detour || !kube_proxy_prefers_local(&self.spec, local_first && has_enough_pods) {
            return false;
        }

        let mut endpoints = self
            .clusters
            .get(own)
            .into_iter()
            .flat_map(|here| here.endpoints(port, None));
        endpoints.any(|(endpoint, _)| endpoint.readiness == Readiness::Ready)
    }
}

impl ImportedCluster {
    /// Whether this cluster serves the merged port.
    #[must_use]
    pub fn exposes(&self, port: &ServicePort) -> bool {
        self.ports
            .iter()
            .any(|own| own.protocol == port.protocol && own.port == port.port)
    }

    /// The endpoints that serve the merged port, with their port number. There are none if the cluster does not expose the port.
    pub fn endpoints<'a>(
        &'a self,
        port: &'a ServicePort,
        family: Option<IpFamily>,
    ) -> impl Iterator<Item = (&'a Endpoint, u16)> + 'a {
        let exposed = self.exposes(port);
        self.slices
            .iter()
            .filter(move |slice| exposed && family.is_none_or(|family| family == slice.family))
            .flat_map(|slice| port.endpoints_in(slice))
    }
}

/// An export of this cluster, with the rules that its gateway enforces for incoming flows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalExport {
    /// Which service.
    pub key: ServiceKey,
    /// The exported properties, with port names as in this cluster's Service.
    pub spec: ServiceSpec,
    /// The endpoints in this cluster.
    pub slices: Vec<EndpointSlice>,
    /// The clusters that may call it. None: all clusters of the clusterset.
    pub granted: Option<std::collections::BTreeSet<ClusterId>>,
    /// How many calls of other clusters it takes at once.
    pub remote_calls: RemoteCalls,
}

/// A traffic policy of this cluster, such as an HTTPRoute. Sidecars read it with `tombolo-traffic-api`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyObject {
    /// When the object was created, milliseconds since the Unix epoch. 0 if unknown.
    pub created_ms: u64,
    /// The object as JSON.
    pub document: String,
}

/// A persistent map. Copies share their unchanged entries, so that copying, changing and comparing take time in proportion to the
/// changes, not to the size.
pub type SharedMap<K, V> = imbl::OrdMap<K, Arc<V>>;

/// Which service a name and port mean.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Scope {
    /// The merged service of the clusterset.
    #[default]
    Clusterset,
    /// The Service of this cluster alone.
    Cluster,
}

/// The view of one cluster. It is replaced as a whole, so that readers never see a partial change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// Version of this state.
    pub version: Version,
    /// The cluster whose view this is.
    pub cluster: ClusterId,
    /// Whether a broker confirms that the data is current. While it is false, all leases count as [`Lease::Unknown`].
    pub fresh: bool,
    /// Time at which a broker last confirmed the data, in milliseconds since the Unix epoch. 0: never.
    pub confirmed_unix_ms: u64,
    /// All members, including this cluster.
    pub clusters: BTreeMap<ClusterId, ClusterView>,
    /// All services that this cluster may call.
    pub imports: SharedMap<ServiceKey, Import>,
    /// The exports of this cluster.
    pub exports: SharedMap<ServiceKey, LocalExport>,
    /// The Services of this cluster, exported or not, for sidecars in pods. Each looks like an import that only this cluster
    /// serves. `ips` are its ClusterIPs.
    pub services: SharedMap<ServiceKey, Import>,
    /// Addresses of Services and of pods with a sidecar. Only sidecars in pods get them, because they do not get all `services`.
    pub addresses: SharedMap<IpAddr, KnownAddress>,
    /// The traffic policies of this cluster, by `KIND/NAMESPACE/NAME`.
    pub policies: SharedMap<String, PolicyObject>,
    /// Trusted root certificates (DER), in the order in which they were added.
    pub roots: Vec<Vec<u8>>,
    /// SHA-256 hashes of the subject public key info of all denied intermediates.
    pub denied: Vec<[u8; 32]>,
    /// The roots of other trust domains.
    pub foreign: ForeignBundles,
    /// Trust domain of the clusterset.
    pub trust_domain: String,
}

impl Snapshot {
    /// The view of `cluster` without any data.
    #[must_use]
    pub fn empty(cluster: ClusterId) -> Self {
        Self {
            version: Version::default(),
            cluster,
            fresh: false,
            confirmed_unix_ms: 0,
            clusters: BTreeMap::new(),
            imports: SharedMap::new(),
            exports: SharedMap::new(),
            services: SharedMap::new(),
            addresses: SharedMap::new(),
            policies: SharedMap::new(),
            roots: Vec::new(),
            denied: Vec::new(),
            foreign: ForeignBundles::default(),
            trust_domain: String::new(),
        }
    }

    /// Whether the snapshot has data of the whole clusterset, from a broker or from the cache. Otherwise it has only the exports
    /// of this cluster, and other services may exist.
    #[must_use]
    pub fn has_clusterset_data(&self) -> bool {
        self.version.incarnation != 0
    }

    /// The platform of the member `cluster`. None if it runs 0.7, or is no member.
    #[must_use]
    pub fn platform(&self, cluster: &ClusterId) -> Option<Platform> {
        self.clusters.get(cluster)?.platform
    }

    /// Whether the member `cluster` is a machine, and this cluster is Kubernetes. Access rules then do not believe its accounts.
    #[must_use]
    pub fn is_machine_for_kubernetes(&self, cluster: &ClusterId) -> bool {
        self.platform(cluster) == Some(Platform::Machine)
            && self.platform(&self.cluster) == Some(Platform::Kubernetes)
    }

    /// Whether the addresses of the member `cluster` mean the same here. The callers on a machine have addresses of its loopback
    /// interface.
    #[must_use]
    pub fn shares_network(&self, cluster: &ClusterId) -> bool {
        let network = |id| self.clusters.get(id).map(|view| &view.network);
        let is_same = network(cluster).is_some_and(|other| Some(other) == network(&self.cluster));

        *cluster == self.cluster || (is_same && self.platform(cluster) != Some(Platform::Machine))
    }

    /// The trust settings of the snapshot.
    #[must_use]
    pub fn trust(&self) -> Trust {
        Trust {
            trust_domain: self.trust_domain.clone(),
            roots: self.roots.clone(),
            denied: self.denied.clone(),
            foreign: self.foreign.clone(),
        }
    }

    /// The service `key` for clients of this cluster.
    #[must_use]
    pub fn service(&self, scope: Scope, key: &ServiceKey) -> Option<&Arc<Import>> {
        match scope {
            Scope::Clusterset => self.imports.get(key),
            Scope::Cluster => self.services.get(key),
        }
    }

    /// The lease of `cluster`. It is unknown while the snapshot is not fresh. None if `cluster` is not a member.
    #[must_use]
    pub fn lease(&self, cluster: &ClusterId) -> Option<Lease> {
        let view = self.clusters.get(cluster)?;
        Some(if self.fresh { view.lease } else { Lease::Unknown })
    }
}

/// Whether to connect to this cluster's endpoints over mTLS. Only [`MTLS_ANNOTATION`] of this cluster's own export decides.
/// Probing the endpoints would be unsafe: an attacker who drops packets could cause a fallback to plain text. Other clusters
/// cannot know whether these pods have sidecars. None: this cluster does not export the service, so the answer is unknown and its
/// endpoints must not be called.
#[must_use]
pub fn endpoints_use_mtls(snapshot: &Snapshot, service: &ServiceKey) -> Option<bool> {
    let export = snapshot.exports.get(service)?;
    let value = export.spec.annotations.get(MTLS_ANNOTATION);
    Some(value.is_some_and(|value| value == MTLS_REQUIRED))
}
