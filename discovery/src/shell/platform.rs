//! The interface between the agent and a platform.

use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use ipnet::IpNet;
use prometheus_client::registry::Registry;
use tokio::sync::{mpsc, watch};
use tombolo_clusterset::Namespace;
use tombolo_clusterset::mesh::node_mode::{NodePods, PodReport};
use tombolo_clusterset::model::places::BoundPlaces;
use tombolo_clusterset::network::Network;
use tombolo_daemon::ready::Readiness;
use tombolo_daemon::seam::Seams;
use tombolo_daemon::shutdown::Shutdown;
use tombolo_daemon::supervise::TaskResult;
use tombolo_wire::local::{ClusterSite, RunningDrill};

use crate::platform::{ClusterProblem, PlatformEvent, View};
use crate::stored_state::StoredState;

/// Capacity of the queue of platform events. A platform that sends faster waits.
pub const MAX_PLATFORM_EVENTS: usize = 64;

/// Changes when a drill begins or ends.
pub type Drills = watch::Receiver<Option<RunningDrill>>;

/// Where objects and addresses come from.
#[derive(Debug)]
pub enum Source {
    /// A directory of manifests. The agent assigns the addresses, and the gateway listens on them.
    Directory {
        /// The directory.
        manifests: PathBuf,
        /// The address ranges, one per IP family.
        ranges: Vec<IpNet>,
    },
    /// A platform that supplies objects and assigns addresses.
    Platform(Box<dyn Platform>),
}

/// Checks the service account tokens with which pods identify themselves.
pub trait PodTokens: Send + Sync + std::fmt::Debug {
    /// The pod that `token` was issued to. The error is a sentence for the operator.
    fn identify(&self, token: String) -> BoxFuture<'_, Result<PodIdentity, String>>;

    /// None without node mode.
    fn node_agents(self: Arc<Self>) -> Option<Arc<dyn NodeAgents>> {
        None
    }
}

/// Answers the node agents that run the proxies of pods. Errors are sentences for the operator.
pub trait NodeAgents: Send + Sync + std::fmt::Debug {
    /// Checks that `token` belongs to a node agent on `node`.
    fn authenticate<'a>(&'a self, node: &'a str, token: String) -> BoxFuture<'a, Result<(), String>>;

    /// The pods of `node` with their tickets, and a future that resolves when they may have changed.
    fn pods(&self, node: &str) -> Result<(NodePods, BoxFuture<'static, ()>), String>;

    /// Records the status of a pod of `node`.
    fn record<'a>(&'a self, node: &'a str, report: PodReport) -> BoxFuture<'a, Result<(), String>>;
}

/// What a valid token proves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodIdentity {
    /// Namespace of the pod.
    pub namespace: Namespace,
    /// Service account of the pod.
    pub service_account: String,
    /// Name of the pod.
    pub pod: String,
}

/// Keeps the state of the clusterset for replicas that start without a broker. Errors are sentences for the operator.
pub trait StateStore: Send + Sync + std::fmt::Debug {
    /// The stored state. None if there is no complete one.
    fn load(&self) -> BoxFuture<'_, Result<Option<StoredState>, String>>;

    /// Only [`StoredState::members`]. None if there are none, or they are damaged.
    fn load_members(&self) -> BoxFuture<'_, Result<Option<Vec<u8>>, String>>;

    /// Stores `state`, unless a newer one is stored: first its members, then its exports.
    fn store(&self, state: StoredState) -> BoxFuture<'_, Result<(), String>>;

    /// The same without the exports, so that it cannot mix them with those that another replica writes.
    fn store_members(&self, state: StoredState) -> BoxFuture<'_, Result<(), String>>;
}

/// A platform that is not started yet.
pub trait Platform: Send + std::fmt::Debug {
    /// Checks the tokens of pods. None: the platform has no pods.
    fn pod_tokens(&self) -> Option<Arc<dyn PodTokens>> {
        None
    }

    /// None: the data directory outlives the agent, so its cache is enough.
    fn state_store(&self) -> Option<Arc<dyn StateStore>> {
        None
    }

    /// Starts the platform. The future runs until `shutdown` drains and the platform has cleaned up. If it ends earlier or with
    /// an error, the agent stops. The platform must register its metrics before this function returns.
    fn start(
        self: Box<Self>,
        attachment: Attachment,
        registry: &mut Registry,
        seams: Seams,
        shutdown: Shutdown,
    ) -> BoxFuture<'static, TaskResult>;
}

/// Whether this agent is the leader of its cluster: the only replica that publishes. It starts as a follower.
#[derive(Debug)]
pub struct Leadership {
    /// The current term; None for a follower. Each term has a new number, so that readers notice a quick loss and regain.
    term: watch::Sender<Option<u64>>,
    terms: u64,
}

impl Leadership {
    /// Starts as a follower.
    pub(super) fn new() -> Self {
        Self {
            term: watch::Sender::new(None),
            terms: 0,
        }
    }

    /// Makes this agent the leader. Does nothing if it is the leader already.
    pub fn begin(&mut self) {
        if self.term.borrow().is_none() {
            self.terms += 1;
            self.term.send_replace(Some(self.terms));
        }
    }

    /// Makes this agent a follower.
    pub fn end(&mut self) {
        self.term.send_if_modified(|term| term.take().is_some());
    }

    pub(super) fn watch(&self) -> watch::Receiver<Option<u64>> {
        self.term.subscribe()
    }

    /// A sender that keeps all receivers open, because their tasks run longer than the platform.
    pub(super) fn keep_open(&self) -> watch::Sender<Option<u64>> {
        self.term.clone()
    }
}

impl Drop for Leadership {
    fn drop(&mut self) {
        self.end();
    }
}

/// The agent's side of the interface, as a platform uses it.
#[derive(Debug)]
pub struct Attachment {
    /// Identity, network and data directory of the cluster.
    pub site: ClusterSite,
    /// Sends events to the agent.
    pub events: mpsc::Sender<PlatformEvent>,
    /// The latest view; None before the first one.
    pub view: watch::Receiver<Option<Arc<View>>>,
    /// The running drill.
    pub drill: Drills,
    /// Whether this agent is the leader of its cluster. At most one replica is.
    pub leadership: Leadership,
    /// Increases when the agent has rewritten a file in `identity/` of the data directory: a renewed intermediate, new roots,
    /// or new brokers. Only the leader renews; other replicas receive the files through [`PlatformEvent::Identity`].
    pub identity_changed: watch::Receiver<u64>,
    /// Addresses and ports on which the gateway beside this agent listens. Empty without a connection to it.
    pub gateway_listeners: watch::Receiver<Arc<BoundPlaces>>,
    /// The pods and NetworkPolicies, for the gateway. None until the platform knows all of them.
    pub pods: watch::Sender<Option<Network>>,
    /// Registers reasons why the platform is not ready.
    pub readiness: Readiness,
    /// All current problems of the cluster, for operators.
    pub problems: watch::Sender<Vec<ClusterProblem>>,
}
