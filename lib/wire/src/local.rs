//! Feeds between the processes of one cluster, over the Unix sockets of the agent and the gateway.
//!
//! A feed is a task that subscribes to the other process and keeps the latest complete value. When the connection is lost, it
//! keeps this value and subscribes again until it succeeds. So no process ever has to wait for another one.

mod agent;
mod drills;
mod events;
mod layout;
mod links;
mod listeners;
mod mesh_addresses;
mod needs;
mod network;
mod pods;
mod sidecars;
mod snapshot_file;
mod snapshots;
mod stored;
mod subscription;
mod uds;

use std::path::PathBuf;
use std::sync::Arc;

use tombolo_clusterset::{ClusterId, Label, Locality};
use tombolo_daemon::seam::Seams;

pub use agent::AgentConnection;
pub use drills::{DrillFeed, RunningDrill, drill_stream};
pub use events::{common_events, events_of_service, policy_event, policy_events};
pub use layout::FileLayout;
pub use links::{LinkTable, LinksFeed};
pub use listeners::ListenersFeed;
pub use mesh_addresses::MeshAddresses;
pub use needs::{NEEDS_MAX, Need, Needs};
pub use network::{NetworkFeed, NetworkFile, NetworkServer};
pub use pods::{POD_REQUEST_MAX, not_for_pods};
pub use sidecars::{Sidecar, Sidecars, sends_traffic};
pub use snapshot_file::SnapshotFile;
pub use snapshots::{SNAPSHOT_MESSAGE_MAX, SnapshotFeed, snapshot_changes, snapshot_events, snapshot_stream};
pub use stored::{decode_snapshot, encode_snapshot};
pub use tombolo_clusterset::model::snapshot::Interest;
pub use tombolo_trust::Role;
pub use uds::{connect_uds, incoming_uds};

/// File name of the agent's socket in the cluster's data directory.
pub const AGENT_SOCKET: &str = "agent.sock";
/// File name of the gateway's socket in the cluster's data directory.
pub const GATEWAY_SOCKET: &str = "gateway.sock";

/// The path of the agent's admin server that answers with an `AgentView`.
pub const VIEW_PATH: &str = "/view";

/// The cluster that a process belongs to, and its data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSite {
    /// The cluster.
    pub cluster: ClusterId,
    /// Its region and zone.
    pub locality: Locality,
    /// Network of the cluster. Clusters in the same network can reach each other's endpoints directly.
    pub network: Label,
    /// Directory for identity, caches and sockets.
    pub data_dir: PathBuf,
}

impl ClusterSite {
    /// Path of the socket on which the agent serves `Agent` of `local.proto`.
    #[must_use]
    pub fn agent_socket(&self) -> PathBuf {
        self.data_dir.join(AGENT_SOCKET)
    }

    /// The connection to the agent at its socket.
    #[must_use]
    pub fn agent(&self, seams: &Seams) -> AgentConnection {
        AgentConnection::local(&self.agent_socket(), Arc::clone(&seams.network))
    }

    /// Path of the socket on which the gateway serves `Gateway` of `local.proto`.
    #[must_use]
    pub fn gateway_socket(&self) -> PathBuf {
        self.data_dir.join(GATEWAY_SOCKET)
    }
}
