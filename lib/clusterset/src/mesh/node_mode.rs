//! In node mode, the node agent runs the sidecar of a pod as its own child process, the *proxy*. These are the names and messages
//! that the agent of the cluster, node agents, proxies and commands share. Readers ignore unknown fields.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::mesh::{DISABLED, ENABLED, MESH_LABEL};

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

/// Whether a pod without a sidecar container should have a proxy, by the values of the mesh's label. A pod that `has_proxy`, or waits
/// for one, keeps it when a label requests a sidecar, because only the next pod can get that. A misspelt value removes no protection either.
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
    /// The `resourceVersion` of the pod. 0 if a stored record lacks it.
    #[serde(skip_serializing_if = "is_zero")]
    pub version: u64,
    /// On what `is_requested` rests. None for a pod that has never been in node mode, and if a stored record lacks it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decided_at: Option<Versions>,
}

/// A state of the API server, as the `resourceVersion` of two kinds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    /// Of namespaces.
    pub namespaces: u64,
    /// Of pods.
    pub pods: u64,
}

/// What a namespace says about node mode.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NamespaceState {
    /// Its `resourceVersion`.
    pub version: u64,
    /// The value of the mesh's label.
    pub label: Option<String>,
    /// Whether it has [`RELEASE_ANNOTATION`].
    pub releases_pods: bool,
}

impl Versions {
    fn includes(self, other: Self) -> bool {
        self.namespaces >= other.namespaces && self.pods >= other.pods
    }
}

impl NodePod {
    /// Whether it should have a proxy, by its `own` namespace and that of the node `agents`.
    #[must_use]
    pub fn asks_for_proxy(&self, own: &NamespaceState, agents: &NamespaceState) -> bool {
        let has_proxy = self.has_init_container || matches!(self.status, Some(ProxyStatus::Joined { .. }));
        let label = self.labels.get(MESH_LABEL).map(String::as_str);
        !agents.releases_pods && is_requested(own.label.as_deref(), label, has_proxy)
    }

    /// Whether it was created for node mode, or is in it. A watch can lag, so only a direct read can take such a pod out.
    #[must_use]
    pub fn expects_proxy(&self) -> bool {
        self.has_init_container || self.status.is_some()
    }

    /// Whether the direct read at `read` still confirms that it leaves. It does not if the watches show something newer.
    ///
    /// For example, the pod has joined again since that read, and leaves a second time. Its node agent would ignore the old read.
    #[must_use]
    pub fn is_confirmed_by(&self, read: Versions, own: &NamespaceState, agents: &NamespaceState) -> bool {
        read.includes(self.watched_at(own, agents))
    }

    fn watched_at(&self, own: &NamespaceState, agents: &NamespaceState) -> Versions {
        Versions {
            namespaces: own.version.max(agents.version),
            pods: self.version,
        }
    }

    /// The pod as its node agent gets it, without a ticket. `confirmed_at` is a direct read in which it asked for no proxy.
    /// None: the list must lack it, so that it stays as it is.
    #[must_use]
    pub fn listed(
        mut self,
        own: &NamespaceState,
        agents: &NamespaceState,
        confirmed_at: Option<Versions>,
    ) -> Option<Self> {
        self.is_requested = self.asks_for_proxy(own, agents);
        self.decided_at = if self.is_requested {
            Some(self.watched_at(own, agents))
        } else if self.expects_proxy() {
            Some(confirmed_at?)
        } else {
            confirmed_at
        };
        Some(self)
    }

    /// Takes from `listed` what is not older than its own state. The replicas of the cluster's agent can lag behind each other.
    pub fn update(&mut self, listed: &Self) {
        let is_newer = match (self.decided_at, listed.decided_at) {
            (None, _) => true,
            (Some(_), None) => listed.is_requested,
            (Some(own), Some(new)) if listed.is_requested => !own.includes(new),
            (Some(own), Some(new)) => new.includes(own),
        };
        let decided = if is_newer { listed } else { &*self };
        let is_requested = decided.is_requested;
        let decided_at = match (self.decided_at, decided.decided_at) {
            (Some(own), Some(new)) => Some(Versions {
                namespaces: own.namespaces.max(new.namespaces),
                pods: own.pods.max(new.pods),
            }),
            (own, new) => own.or(new),
        };
        let ticket = if listed.is_requested == is_requested {
            listed.ticket.clone()
        } else {
            self.ticket.clone()
        };

        if listed.version >= self.version {
            // The addresses belong to one sandbox. The list may have those of the next one.
            let ips = std::mem::take(&mut self.ips);
            *self = Self {
                ips,
                ..listed.clone()
            };
        }
        self.is_requested = is_requested;
        self.decided_at = decided_at;
        self.ticket = ticket;
    }
}

fn is_zero(number: &u64) -> bool {
    *number == 0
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
        /// Whether plain callers still pass all policies, because they may not know yet that the pod has joined.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        tolerates_plain_callers: bool,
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
    /// Answer with [`ProxyEvent::Denied`]. A proxy that does not answer is replaced.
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
