//! The permissions that only node mode needs.

use tombolo_clusterset::mesh::node_mode::{NODE_AGENT_ACCOUNT, OBJECT_NAME};

use super::{ALL_VERBS, Permission, Scope};

/// Further permissions of the agent.
pub const NODE_MODE: &[Permission] = &[
    Permission {
        scope: Scope::Cluster,
        group: "",
        resources: &["pods/status"],
        names: &[],
        verbs: &["patch"],
        why: "node mode: labels the pods that have a proxy; an admission policy forbids other changes",
    },
    Permission {
        scope: Scope::Cluster,
        group: "",
        resources: &["configmaps"],
        names: &[OBJECT_NAME],
        verbs: &["create", "patch"],
        why: "node mode: copies the settings of sidecars to the namespace of the node agents",
    },
    Permission {
        scope: Scope::Own,
        group: "",
        resources: &["secrets"],
        names: &[OBJECT_NAME],
        verbs: &["get"],
        why: "node mode: reads the key that signs the tickets of proxies",
    },
];

/// Further permissions for the installation, besides those that it grants.
pub const NODE_MODE_INSTALLER: &[Permission] = &[
    Permission {
        scope: Scope::Cluster,
        group: "",
        resources: &["serviceaccounts"],
        names: &[NODE_AGENT_ACCOUNT],
        verbs: ALL_VERBS,
        why: "node mode: gives the node agents an identity",
    },
    Permission {
        scope: Scope::Cluster,
        group: "",
        resources: &["configmaps"],
        names: &[OBJECT_NAME],
        verbs: ALL_VERBS,
        why: "node mode: removes the settings of the node agents",
    },
    Permission {
        scope: Scope::Own,
        group: "",
        resources: &["secrets"],
        names: &[OBJECT_NAME],
        verbs: ALL_VERBS,
        why: "node mode: removes the key of tickets",
    },
];

/// Permission for the PriorityClass of the node agents. Another `priorityClassName` makes it needless.
pub const NODE_MODE_PRIORITY_CLASS: Permission = Permission {
    scope: Scope::Cluster,
    group: "scheduling.k8s.io",
    resources: &["priorityclasses"],
    names: &[OBJECT_NAME],
    verbs: ALL_VERBS,
    why: "node mode: keeps a rollout of the node agents from preempting applications",
};
