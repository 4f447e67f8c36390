//! Where the processes beside an agent have their sockets and files.

use std::path::PathBuf;

use tombolo_daemon::Seams;
use tombolo_trust::Role;

use super::{AGENT_SOCKET, ClusterSite, GATEWAY_SOCKET, NetworkFile, SNAPSHOT_MESSAGE_MAX, SnapshotFile};

/// Whether agent, gateway and DNS server share the data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FileLayout {
    /// They do, so each of them can read the agent's signing key.
    Shared,
    /// Each has a data directory of its own, as the containers of a pod do.
    Separate {
        /// It has the folders `gateway` and `dns`, each with the agent's socket for this role, and `links` with the gateway's socket.
        /// A process sees only the folders that it needs.
        sockets: PathBuf,
    },
}

impl FileLayout {
    /// The socket at which the agent serves `role`.
    #[must_use]
    pub fn agent_socket(&self, site: &ClusterSite, role: Role) -> PathBuf {
        match self {
            Self::Shared => site.agent_socket(),
            Self::Separate { sockets } => sockets.join(role.to_string()).join(AGENT_SOCKET),
        }
    }

    /// Where a process beside the agent stores its snapshot. None if it has no data directory of its own.
    #[must_use]
    pub fn snapshot_file(&self, site: &ClusterSite, seams: &Seams) -> Option<SnapshotFile> {
        (*self != Self::Shared).then(|| {
            SnapshotFile::new(
                &site.data_dir,
                site.cluster.clone(),
                SNAPSHOT_MESSAGE_MAX,
                seams.clone(),
            )
        })
    }

    /// Where the gateway stores the network of its cluster. None if it has no data directory of its own.
    #[must_use]
    pub fn network_file(&self, site: &ClusterSite, seams: &Seams) -> Option<NetworkFile> {
        (*self != Self::Shared).then(|| NetworkFile::new(&site.data_dir, seams.clone()))
    }

    /// The socket at which the gateway serves its links and listeners.
    #[must_use]
    pub fn gateway_socket(&self, site: &ClusterSite) -> PathBuf {
        match self {
            Self::Shared => site.gateway_socket(),
            Self::Separate { sockets } => sockets.join("links").join(GATEWAY_SOCKET),
        }
    }
}
