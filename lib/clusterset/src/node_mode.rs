//! In node mode, the node agent runs the sidecar of a pod as its own child process, the *proxy*. These are the names and messages
//! that the agent of the cluster, node agents, proxies and commands share. Readers ignore unknown fields.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::mesh::{DISABLED, ENABLED};

/// Value of [`MESH_LABEL`](crate::mesh::MESH_LABEL) that requests node mode.
pub const NODE: &str = "node";

/// Annotation of a pod with its [`ProxyStatus`] as JSON.
pub const STATUS_ANNOTATION: &str = "tombolo.io/node-proxy";

/// Annotation of the node agents' namespace. While it is set, all pods leave node mode.
pub const RELEASE_ANNOTATION: &str = "tombolo.io/release-pods";

/// Name of the Secret with the key of tickets, of the ConfigMap with the settings for node agents, and of the related policies.
pub const OBJECT_NAME: &str = "tombolo-node-mode";

/// Service account of the node agents.
pub const NODE_AGENT_ACCOUNT: &str = "tombolo-node-agent";

/// A retired proxy confirms its policies under the name of its pod with this suffix.
pub const RETIRED_SUFFIX: &str = "/retired";

/// How long a retired proxy serves its open connections.
pub const RETIREMENT_MAX: Duration = Duration::from_secs(24 * 3600);

/// How long the agent holds back a list of pods that has not changed. `mesh` closes connections without a certificate after 30 s.
pub const LIST_WAIT: Duration = Duration::from_secs(10);

/// Most reports in one request.
pub const REPORTS_MAX: usize = 32;

/// The namespace of the node agents, for an installation in `namespace`.
#[must_use]
pub fn node_agent_namespace(namespace: &str) -> String {
    format!("{namespace}-node")
}

/// Whether a pod without a sidecar container should have a proxy, by the values of the mesh's label. A pod that `has_proxy` keeps
/// it when a label requests a sidecar, because only the next pod can get that. A misspelt value removes no protection either.
#[must_use]
pub fn is_requested(of_namespace: Option<&str>, of_pod: Option<&str>, has_proxy: bool) -> bool {
    let known = of_pod.filter(|value| [NODE, ENABLED, DISABLED].contains(value));

    match known.or(of_namespace).or(of_pod) {
        Some(NODE) => true,
        Some(DISABLED) | None => false,
        Some(_) => has_proxy,
    }
}

/// The pods of one node that have no sidecar container, by their UID.
pub type NodePods = BTreeMap<String, NodePod>;

/// What a node agent knows about a pod.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodePod {
    /// Its UID.
    pub uid: String,
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its service account.
    pub account: String,
    /// Its addresses.
    pub ips: Vec<IpAddr>,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// Its annotations that exclude connections.
    pub exclusions: BTreeMap<String, String>,
    /// Content of [`PROBES_VARIABLE`](crate::mesh::PROBES_VARIABLE).
    pub probes: String,
    /// Its `hostAliases`, as lines of `/etc/hosts`.
    pub host_aliases: String,
    /// Whether an init container holds back its applications until it has a proxy.
    pub has_init_container: bool,
    /// Why its specification allows no proxy.
    pub refusal: Option<String>,
    /// Content of [`STATUS_ANNOTATION`].
    pub status: Option<ProxyStatus>,
    /// Whether it should have a proxy.
    pub is_requested: bool,
    /// Its proxy shows this in the place of a service account token. Empty if it needs none.
    pub ticket: String,
}

/// What a node agent says about the proxy of a pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum ProxyStatus {
    /// New connections pass the proxy.
    Joined {
        /// Version of the proxy.
        version: String,
        /// Open connections from before, which do not pass it.
        plain_connections: usize,
        /// What keeps the proxy from working.
        problem: Option<String>,
    },
    /// The connections of the pod are not redirected.
    NotJoined {
        /// Why not.
        reason: String,
    },
    /// Callers switch to plain text. Then the redirection ends.
    Leaving,
}

impl ProxyStatus {
    /// The value of [`SIDECAR_LABEL`](crate::mesh::SIDECAR_LABEL), by which callers choose mTLS.
    #[must_use]
    pub fn label(&self) -> Option<&str> {
        match self {
            Self::Joined { version, .. } => Some(version),
            Self::NotJoined { .. } | Self::Leaving => None,
        }
    }

    /// What the owner of the pod must know.
    #[must_use]
    pub fn problem(&self) -> Option<&str> {
        match self {
            Self::Joined { problem, .. } => problem.as_deref(),
            Self::NotJoined { reason } => Some(reason),
            Self::Leaving => None,
        }
    }
}

/// A node agent asks to record the status of a pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodReport {
    /// UID of the pod.
    pub uid: String,
    /// None: the pod is not in node mode.
    pub status: Option<ProxyStatus>,
}

/// A connection that was open before its pod joined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PlainConnection {
    /// The end in the pod.
    pub local: SocketAddr,
    /// The other end.
    pub peer: SocketAddr,
    /// Whether the peer has opened it.
    pub is_inbound: bool,
}

/// A line of JSON from a node agent to a proxy. Both are the same program.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProxyCommand {
    /// The pod has its rules, so accept connections.
    Serve,
    /// Let plain callers pass all policies for so long. They do not know yet that the pod joins, or know already that it leaves.
    Tolerate(Duration),
    /// Answer with [`ProxyEvent::Denied`].
    Check(BTreeSet<PlainConnection>),
    /// Accept nothing more, and exit after the last connection.
    Retire,
}

/// A line of JSON from a proxy to its node agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProxyEvent {
    /// The proxy has a certificate and a snapshot.
    Ready,
    /// The policies do not allow these connections.
    Denied(BTreeSet<PlainConnection>),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_label_of_a_pod_precedes_that_of_its_namespace() {
        for (of_namespace, of_pod, expected) in [
            (Some(NODE), None, [true, true]),
            (Some(NODE), Some("misspelt"), [true, true]),
            (None, Some(NODE), [true, true]),
            (Some(NODE), Some(DISABLED), [false, false]),
            (Some("Node"), None, [false, true]),
            (None, Some("Node"), [false, true]),
            (None, None, [false, false]),
            (Some(ENABLED), None, [false, true]),
            (Some(NODE), Some(ENABLED), [false, true]),
        ] {
            let found = [false, true].map(|has_proxy| is_requested(of_namespace, of_pod, has_proxy));
            assert_eq!(found, expected, "{of_namespace:?} {of_pod:?}");
        }
    }
}
