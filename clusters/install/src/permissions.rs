//! The required RBAC permissions, with reasons. Used for the RBAC objects, for `tombolo install
//! --explain-rbac`, and to check the permissions of the user who runs an installation.

mod broker_chart;
mod edge;
mod node_mode;

use k8s_openapi::api::rbac::v1::PolicyRule;

pub use self::broker_chart::BROKER_CHART;
pub use self::edge::{EDGE, EDGE_INSTALLER};
pub use self::node_mode::{NODE_MODE, NODE_MODE_INSTALLER, NODE_MODE_PRIORITY_CLASS};

/// Where a permission applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// In all namespaces, or for cluster-scoped objects.
    Cluster,
    /// In the namespace of Tombolo.
    Own,
    /// In `kube-system`.
    KubeSystem,
}

/// Permission for some verbs on some resources of one API group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Permission {
    /// Where the permission applies.
    pub scope: Scope,
    /// API group; empty for the core group.
    pub group: &'static str,
    /// Plural names of the resources, with the subresource after a slash.
    pub resources: &'static [&'static str],
    /// Names of the objects; empty for all.
    pub names: &'static [&'static str],
    /// RBAC verbs.
    pub verbs: &'static [&'static str],
    /// What the permission is needed for.
    pub why: &'static str,
}

const READ_VERBS: &[&str] = &["get", "list", "watch"];
// Server-side apply of a new object requires both `patch` and `create`.
const ALL_VERBS: &[&str] = &["get", "list", "watch", "create", "patch", "delete"];

/// A further permission of the agent, unless `writeExports` is false.
pub const WRITE_EXPORTS: Permission = Permission {
    scope: Scope::Cluster,
    group: "multicluster.x-k8s.io",
    resources: &["serviceexports"],
    names: &[],
    verbs: &["create", "delete"],
    why: "exports the Services of namespaces with the label tombolo.io/failover, unless `writeExports` is false",
};

/// Permissions of the agent. The gateway and the DNS server do not use the API server.
pub const AGENT: &[Permission] = &[
    Permission {
        scope: Scope::Cluster,
        group: "multicluster.x-k8s.io",
        resources: &["serviceexports"],
        names: &[],
        verbs: READ_VERBS,
        why: "reads the exports of the cluster",
    },
    Permission {
        scope: Scope::Cluster,
        group: "multicluster.x-k8s.io",
        resources: &["serviceexports/status", "serviceimports/status"],
        names: &[],
        verbs: &["patch"],
        why: "writes the conditions of exports and imports, and the clusters that serve an import",
    },
    Permission {
        scope: Scope::Cluster,
        group: "multicluster.x-k8s.io",
        resources: &["serviceimports"],
        names: &[],
        verbs: ALL_VERBS,
        why: "creates an import in each existing namespace, and deletes it after the last export",
    },
    Permission {
        scope: Scope::Cluster,
        group: "",
        resources: &["services"],
        names: &[],
        verbs: ALL_VERBS,
        why: "reads exported Services; creates a Service for each import, whose ClusterIP is the clusterset IP",
    },
    Permission {
        scope: Scope::Cluster,
        group: "discovery.k8s.io",
        resources: &["endpointslices"],
        names: &[],
        verbs: ALL_VERBS,
        why: "reads the endpoints of exports; writes the endpoints of imports",
    },
    Permission {
        scope: Scope::Cluster,
        group: "",
        resources: &["namespaces", "nodes"],
        names: &[],
        verbs: READ_VERBS,
        why: "creates imports only in existing namespaces; reads the zone and region of endpoints from their nodes",
    },
    Permission {
        scope: Scope::Cluster,
        group: "",
        resources: &["pods"],
        names: &[],
        verbs: &["list", "watch"],
        why: "reads the labels of pods, by which policies select them, and their addresses and claims",
    },
    Permission {
        scope: Scope::Cluster,
        group: "apps",
        resources: &["deployments", "statefulsets"],
        names: &[],
        verbs: &["list", "watch"],
        why: "keeps a Service with a disk local, also while it has no pods",
    },
    Permission {
        scope: Scope::Cluster,
        group: "monitoring.coreos.com",
        resources: &["servicemonitors"],
        names: &[],
        verbs: &["list", "watch"],
        why: "keeps other clusters out of the slices of a Service that Prometheus scrapes",
    },
    Permission {
        scope: Scope::Cluster,
        group: "networking.k8s.io",
        resources: &["networkpolicies"],
        names: &[],
        verbs: &["list", "watch"],
        why: "lets the gateway apply them to the original caller",
    },
    Permission {
        scope: Scope::Cluster,
        group: "cilium.io",
        resources: &["ciliumnodes"],
        names: &[],
        verbs: &["list", "watch"],
        why: "reads the addresses from which Cilium's nodes call, so that the gateway admits them",
    },
    Permission {
        scope: Scope::Cluster,
        group: "networking.k8s.io",
        resources: &["servicecidrs"],
        names: &[],
        verbs: READ_VERBS,
        why: "reads which IP families are available for imports",
    },
    Permission {
        scope: Scope::Cluster,
        group: "about.k8s.io",
        resources: &["clusterproperties"],
        names: &[],
        verbs: ALL_VERBS,
        why: "publishes the ids of the cluster and the clusterset (KEP-2149)",
    },
    Permission {
        scope: Scope::Cluster,
        group: "gateway.networking.k8s.io",
        resources: &["httproutes", "grpcroutes"],
        names: &[],
        verbs: &["list", "watch"],
        why: "reads traffic policies for sidecars",
    },
    Permission {
        scope: Scope::Cluster,
        group: "mesh.tombolo.io",
        resources: &["trafficpolicies", "accesspolicies", "telemetrypolicies"],
        names: &[],
        verbs: &["list", "watch"],
        why: "reads traffic policies for sidecars",
    },
    Permission {
        scope: Scope::Cluster,
        group: "networking.istio.io",
        resources: &[
            "virtualservices",
            "destinationrules",
            "serviceentries",
            "sidecars",
        ],
        names: &[],
        verbs: &["list", "watch"],
        why: "reads traffic policies of Istio, if `istio_kinds` is set",
    },
    Permission {
        scope: Scope::Cluster,
        group: "security.istio.io",
        resources: &[
            "peerauthentications",
            "authorizationpolicies",
            "requestauthentications",
        ],
        names: &[],
        verbs: &["list", "watch"],
        why: "reads the access policies of Istio, if `istio_kinds` is set",
    },
    Permission {
        scope: Scope::Cluster,
        group: "telemetry.istio.io",
        resources: &["telemetries"],
        names: &[],
        verbs: &["list", "watch"],
        why: "reads Istio's settings for logs and traces, if `istio_kinds` is set",
    },
    Permission {
        scope: Scope::Cluster,
        group: "authentication.k8s.io",
        resources: &["tokenreviews"],
        names: &[],
        verbs: &["create"],
        why: "checks the tokens with which pods request certificates",
    },
    Permission {
        scope: Scope::Cluster,
        group: "gateway.networking.k8s.io",
        resources: &["httproutes/status", "grpcroutes/status"],
        names: &[],
        verbs: &["patch"],
        why: "tells whether sidecars use a route",
    },
    Permission {
        scope: Scope::Cluster,
        group: "mesh.tombolo.io",
        resources: &[
            "trafficpolicies/status",
            "accesspolicies/status",
            "telemetrypolicies/status",
        ],
        names: &[],
        verbs: &["patch"],
        why: "tells whether sidecars use a policy",
    },
    Permission {
        scope: Scope::Cluster,
        group: "networking.istio.io",
        resources: &[
            "destinationrules/status",
            "serviceentries/status",
            "virtualservices/status",
        ],
        names: &[],
        verbs: &["patch"],
        why: "names the problem of such an object, if `istio_kinds` is set",
    },
    Permission {
        scope: Scope::Cluster,
        group: "security.istio.io",
        resources: &["peerauthentications/status"],
        names: &[],
        verbs: &["patch"],
        why: "names the problem of such an object, if `istio_kinds` is set",
    },
    Permission {
        scope: Scope::Cluster,
        group: "events.k8s.io",
        resources: &["events"],
        names: &[],
        verbs: &["create", "patch"],
        why: "reports the state of an export to its owner",
    },
    Permission {
        scope: Scope::Own,
        group: "coordination.k8s.io",
        resources: &["leases"],
        names: &["tombolo-agent"],
        verbs: &["get", "update"],
        why: "elects the replica that writes cluster-wide objects",
    },
    Permission {
        scope: Scope::Own,
        group: "",
        resources: &["pods"],
        names: &[],
        verbs: READ_VERBS,
        why: "finds the other gateways of this cluster",
    },
    Permission {
        scope: Scope::Own,
        group: "",
        resources: &["pods/status"],
        names: &[],
        verbs: &["patch"],
        why: "marks a pod of Tombolo as not ready when its node has died",
    },
    Permission {
        scope: Scope::Own,
        group: "",
        resources: &["secrets"],
        names: &["tombolo-join"],
        verbs: READ_VERBS,
        why: "reads the join token, or the secret to join with",
    },
    Permission {
        scope: Scope::Own,
        group: "",
        resources: &["secrets"],
        names: &["tombolo-identity"],
        verbs: &["get", "list", "watch", "patch"],
        why: "stores the cluster's identity for all replicas",
    },
    Permission {
        scope: Scope::Own,
        group: "",
        resources: &["configmaps"],
        names: &["tombolo-released-ports"],
        verbs: &["get", "list", "watch", "patch"],
        why: "stores released gateway ports, which are not reused immediately",
    },
    Permission {
        scope: Scope::Own,
        group: "",
        resources: &["configmaps"],
        names: &["tombolo-sidecars"],
        verbs: &["get", "list", "watch", "patch"],
        why: "stores the settings that new sidecars need",
    },
    Permission {
        scope: Scope::Own,
        group: "",
        resources: &["configmaps"],
        names: &[
            "tombolo-state",
            "tombolo-state-a0",
            "tombolo-state-a1",
            "tombolo-state-a2",
            "tombolo-state-a3",
            "tombolo-state-a4",
            "tombolo-state-a5",
            "tombolo-state-a6",
            "tombolo-state-a7",
            "tombolo-state-b0",
            "tombolo-state-b1",
            "tombolo-state-b2",
            "tombolo-state-b3",
            "tombolo-state-b4",
            "tombolo-state-b5",
            "tombolo-state-b6",
            "tombolo-state-b7",
        ],
        verbs: &["get", "patch"],
        why: "stores the state of the clusterset, so that new pods can start without a broker",
    },
    Permission {
        scope: Scope::Own,
        group: "coordination.k8s.io",
        resources: &["leases"],
        names: &[],
        // RBAC cannot restrict `create` by name, because the name is unknown when the request is authorised.
        verbs: &["create"],
        why: "creates the lease for the election",
    },
    Permission {
        scope: Scope::Own,
        group: "",
        resources: &["secrets", "configmaps"],
        names: &[],
        verbs: &["create"],
        why: "creates the Secrets for the identity and for joining, and the ConfigMaps for released gateway ports, the settings of sidecars and the stored state",
    },
];

/// Permissions for `tombolo join`, `upgrade` and `leave`. The installer also needs all permissions of the
/// agent, because RBAC only allows granting permissions that one has.
pub const INSTALLER: &[Permission] = &[
    Permission {
        scope: Scope::Cluster,
        group: "",
        resources: &["namespaces"],
        names: &[],
        verbs: ALL_VERBS,
        why: "creates the namespace of Tombolo, and deletes it when the cluster leaves",
    },
    Permission {
        scope: Scope::Cluster,
        group: "apiextensions.k8s.io",
        resources: &["customresourcedefinitions"],
        names: &[],
        verbs: ALL_VERBS,
        why: "installs the CRDs of the MCS API and of policies; detects other implementations; `leave --purge` deletes unused CRDs",
    },
    Permission {
        scope: Scope::Cluster,
        group: "rbac.authorization.k8s.io",
        resources: &["clusterroles", "clusterrolebindings"],
        names: &[],
        verbs: ALL_VERBS,
        why: "grants the agent its permissions",
    },
    Permission {
        scope: Scope::Own,
        group: "rbac.authorization.k8s.io",
        resources: &["roles", "rolebindings"],
        names: &[],
        verbs: ALL_VERBS,
        why: "grants the agent its permissions in its namespace",
    },
    Permission {
        scope: Scope::Own,
        group: "",
        resources: &["serviceaccounts", "configmaps"],
        names: &[],
        verbs: ALL_VERBS,
        why: "creates the agent's account and configuration",
    },
    Permission {
        scope: Scope::Own,
        group: "",
        resources: &["secrets"],
        names: &["tombolo-identity", "tombolo-join"],
        verbs: &["get", "list", "watch", "patch", "delete"],
        why: "stores the join token; deletes it and the identity when the cluster has left",
    },
    Permission {
        scope: Scope::Own,
        group: "",
        resources: &["secrets"],
        names: &[],
        verbs: &["create"],
        why: "creates the Secret for the join token",
    },
    Permission {
        scope: Scope::Own,
        group: "coordination.k8s.io",
        resources: &["leases"],
        names: &["tombolo-agent"],
        verbs: &["get", "list", "watch", "delete"],
        why: "deletes the agent's lease when the cluster leaves",
    },
    Permission {
        scope: Scope::Own,
        group: "apps",
        resources: &["deployments"],
        names: &[],
        verbs: ALL_VERBS,
        why: "runs the agent, the gateway and the DNS server",
    },
    Permission {
        scope: Scope::Own,
        group: "policy",
        resources: &["poddisruptionbudgets"],
        names: &[],
        verbs: ALL_VERBS,
        why: "prevents node drains from stopping all replicas at once",
    },
    Permission {
        scope: Scope::Own,
        group: "networking.k8s.io",
        resources: &["networkpolicies"],
        names: &[],
        verbs: ALL_VERBS,
        why: "closes ports that are not needed from outside",
    },
    Permission {
        scope: Scope::Own,
        group: "",
        resources: &["pods"],
        names: &[],
        verbs: &["get", "list", "watch", "create", "delete"],
        why: "checks from inside the cluster whether brokers and DNS names are reachable; ends the membership",
    },
    Permission {
        scope: Scope::Cluster,
        group: "networking.istio.io",
        resources: &["gateways"],
        names: &[],
        verbs: &["list"],
        why: "`leave --purge` keeps this CRD while it is in use",
    },
    Permission {
        scope: Scope::Cluster,
        group: "networking.k8s.io",
        resources: &["servicecidrs"],
        names: &[],
        verbs: &["list"],
        why: "checks that the Service range has free addresses and does not overlap with other members",
    },
    Permission {
        scope: Scope::Cluster,
        group: "apps",
        resources: &["deployments", "daemonsets"],
        names: &[],
        verbs: &["get"],
        why: "detects other implementations of the MCS API and the DNS server of the cluster",
    },
    Permission {
        scope: Scope::KubeSystem,
        group: "",
        resources: &["configmaps"],
        // Only these names: other ConfigMaps, such as `aws-auth`, can grant administrator rights.
        names: &["coredns", "coredns-custom", "kube-dns", "node-local-dns"],
        verbs: &["get", "patch"],
        why: "optional: adds clusterset.local to the cluster's DNS configuration, and removes it again",
    },
    Permission {
        scope: Scope::KubeSystem,
        group: "",
        resources: &["configmaps"],
        names: &[],
        verbs: &["create"],
        why: "optional: creates `coredns-custom` on AKS and k3s, and `kube-dns` on GKE if they do not exist; RBAC cannot restrict `create` by name",
    },
];

/// Further permissions for an installation with the service mesh.
pub const MESH_INSTALLER: &[Permission] = &[
    Permission {
        scope: Scope::Cluster,
        group: "admissionregistration.k8s.io",
        resources: &[
            "mutatingadmissionpolicies",
            "mutatingadmissionpolicybindings",
            "mutatingwebhookconfigurations",
            "validatingadmissionpolicies",
            "validatingadmissionpolicybindings",
        ],
        names: &[],
        verbs: ALL_VERBS,
        why: "service mesh: adds sidecars to pods",
    },
    Permission {
        scope: Scope::Own,
        group: "",
        resources: &["secrets"],
        names: &["tombolo-webhook"],
        verbs: &["get", "list", "watch", "patch", "delete"],
        why: "service mesh: stores the certificate of the webhook that adds sidecars in Kubernetes before 1.36",
    },
    Permission {
        scope: Scope::Cluster,
        group: "",
        resources: &["configmaps"],
        names: &[],
        verbs: &["get"],
        why: "service mesh: Kubernetes requires it to create a policy that reads the settings of sidecars from a ConfigMap",
    },
];

/// Permissions of the pod that makes the key of the webhook. Only rendered manifests for Kubernetes before 1.36 have it.
pub const WEBHOOK_KEY: &[Permission] = &[
    Permission {
        scope: Scope::Cluster,
        group: "admissionregistration.k8s.io",
        resources: &["mutatingwebhookconfigurations"],
        names: &["tombolo-sidecar"],
        verbs: &["get", "patch"],
        why: "lets the API server trust the certificate; an admission policy forbids other changes",
    },
    Permission {
        scope: Scope::Own,
        group: "",
        resources: &["secrets"],
        names: &["tombolo-webhook"],
        verbs: &["get"],
        why: "reads the certificate",
    },
    Permission {
        scope: Scope::Own,
        group: "",
        resources: &["secrets"],
        names: &[],
        verbs: &["create"],
        why: "creates the Secret with the key; an admission policy forbids other Secrets",
    },
];

/// Further permissions for an installation with the node agent. Its namespace does not exist yet when they are granted.
pub const NODE_AGENT_INSTALLER: &[Permission] = &[
    Permission {
        scope: Scope::Cluster,
        group: "apps",
        resources: &["daemonsets"],
        names: &["tombolo-node-agent"],
        verbs: ALL_VERBS,
        why: "node agent: runs it on each node",
    },
    Permission {
        scope: Scope::Cluster,
        group: "",
        resources: &["resourcequotas"],
        names: &["tombolo-node-agent"],
        verbs: ALL_VERBS,
        why: "node agent: lets GKE admit its pods with a high priority",
    },
];

/// Permission for Tombolo's own PriorityClass. Without it, `join` warns, and the pods get no priority.
pub const PRIORITY_CLASS: Permission = Permission {
    scope: Scope::Cluster,
    group: "scheduling.k8s.io",
    resources: &["priorityclasses"],
    names: &["tombolo"],
    verbs: ALL_VERBS,
    why: "optional: keeps applications from preempting the pods of Tombolo",
};

/// Permissions for the capture probe of an installation with the service mesh. Without them, `join` only warns.
pub const CAPTURE_PROBE: &[Permission] = &[Permission {
    scope: Scope::Cluster,
    group: "",
    resources: &["pods"],
    names: &[],
    verbs: &["get", "list", "watch", "create", "delete"],
    why: "service mesh, optional: checks in a temporary namespace whether the nodes can redirect connections",
}];

impl Permission {
    /// The permission as an RBAC rule.
    #[must_use]
    pub fn rule(&self) -> PolicyRule {
        let to_strings = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        PolicyRule {
            api_groups: Some(vec![self.group.to_owned()]),
            resources: Some(to_strings(self.resources)),
            resource_names: (!self.names.is_empty()).then(|| to_strings(self.names)),
            verbs: to_strings(self.verbs),
            ..PolicyRule::default()
        }
    }

    /// The access reviews that cover this permission, one per resource, verb and name.
    pub fn access_reviews(&self) -> impl Iterator<Item = AccessReview> + use<> {
        let Self {
            scope,
            group,
            resources,
            names,
            verbs,
            why,
        } = *self;
        // Without names, one review covers all objects.
        let names: Vec<Option<&'static str>> = if names.is_empty() {
            vec![None]
        } else {
            names.iter().copied().map(Some).collect()
        };
        resources.iter().flat_map(move |resource| {
            let names = names.clone();
            verbs.iter().flat_map(move |verb| {
                names.clone().into_iter().map(move |name| AccessReview {
                    scope,
                    group,
                    resource,
                    name,
                    verb,
                    why,
                })
            })
        })
    }
}

/// A single permission to check with an access review.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AccessReview {
    /// Where the permission applies.
    pub scope: Scope,
    /// API group.
    pub group: &'static str,
    /// Plural name of the resource, with the subresource after a slash.
    pub resource: &'static str,
    /// Name of the object; `None` for any.
    pub name: Option<&'static str>,
    /// RBAC verb.
    pub verb: &'static str,
    /// What the permission is needed for.
    pub why: &'static str,
}

impl AccessReview {
    /// For messages, for example `patch clusterroles.rbac.authorization.k8s.io`.
    #[must_use]
    pub fn describe(&self, own_namespace: &str) -> String {
        let group = if self.group.is_empty() {
            String::new()
        } else {
            format!(".{}", self.group)
        };
        let name = self.name.map(|name| format!(" {name}")).unwrap_or_default();
        let location = match self.scope {
            Scope::Cluster => String::new(),
            Scope::Own => format!(" in namespace {own_namespace}"),
            Scope::KubeSystem => " in namespace kube-system".to_owned(),
        };
        format!("{} {}{group}{name}{location}", self.verb, self.resource)
    }
}

/// All permissions needed to install Tombolo, including those granted to the agent. Those for the cluster's DNS are optional:
/// GKE Autopilot denies them to everybody, and `join` prints the manual steps without them.
#[must_use]
pub fn required_to_install() -> Vec<AccessReview> {
    let mut access_reviews: Vec<AccessReview> = Vec::new();
    let all = INSTALLER.iter().chain(AGENT).flat_map(Permission::access_reviews);
    for review in all.filter(|review| review.scope != Scope::KubeSystem) {
        let is_covered_by = |other: &AccessReview| {
            (other.scope, other.group, other.resource, other.verb)
                == (review.scope, review.group, review.resource, review.verb)
                && (other.name.is_none() || other.name == review.name)
        };
        if !access_reviews.iter().any(is_covered_by) {
            access_reviews.push(review);
        }
    }
    access_reviews
}

/// The permissions that an installation with the service mesh needs in addition.
#[must_use]
pub fn required_for_mesh() -> Vec<AccessReview> {
    MESH_INSTALLER
        .iter()
        .flat_map(Permission::access_reviews)
        .collect()
}

/// The further access reviews for an installation with the node agent.
#[must_use]
pub fn required_for_node_agent() -> Vec<AccessReview> {
    NODE_AGENT_INSTALLER
        .iter()
        .flat_map(Permission::access_reviews)
        .collect()
}

/// The further access reviews for an installation with the edge.
#[must_use]
pub fn required_for_edge() -> Vec<AccessReview> {
    EDGE.iter()
        .chain(EDGE_INSTALLER)
        .flat_map(Permission::access_reviews)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_permission_uses_wildcards_or_allows_escalation() {
        for permission in AGENT
            .iter()
            .chain(INSTALLER)
            .chain(MESH_INSTALLER)
            .chain(CAPTURE_PROBE)
            .chain(WEBHOOK_KEY)
            .chain([&PRIORITY_CLASS, &NODE_MODE_PRIORITY_CLASS])
            .chain(NODE_AGENT_INSTALLER)
            .chain(NODE_MODE)
            .chain(NODE_MODE_INSTALLER)
            .chain(EDGE)
            .chain(EDGE_INSTALLER)
        {
            let all = [permission.resources, permission.verbs, &[permission.group]];
            assert!(all.iter().all(|list| !list.contains(&"*")), "{permission:?}");
            assert!(
                !permission.why.is_empty() && !permission.verbs.is_empty(),
                "{permission:?}"
            );
            for verb in ["escalate", "bind", "impersonate"] {
                assert!(!permission.verbs.contains(&verb), "{permission:?}");
            }
        }
    }

    #[test]
    fn agent_reads_only_its_own_secrets() {
        let secrets = AGENT
            .iter()
            .filter(|permission| permission.resources.contains(&"secrets"));
        for permission in secrets {
            assert_eq!(permission.scope, Scope::Own);
            let only_named = !permission.names.is_empty() || permission.verbs == ["create"];
            assert!(only_named, "{permission:?}");
        }
    }

    #[test]
    fn access_reviews_are_unique_and_have_a_description() {
        let access_reviews = required_to_install();
        for (at, review) in access_reviews.iter().enumerate() {
            assert!(!access_reviews[..at].contains(review), "{review:?}");
        }
        let patch = access_reviews
            .iter()
            .find(|review| review.resource == "deployments" && review.verb == "patch")
            .unwrap();
        assert_eq!(
            patch.describe("tombolo-system"),
            "patch deployments.apps in namespace tombolo-system"
        );
        // The agent needs this permission, so the installer must have it too.
        assert!(
            access_reviews
                .iter()
                .any(|review| review.resource == "services" && review.verb == "delete")
        );
    }
}
