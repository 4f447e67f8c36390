//! The permissions of the edge controller.

use super::{ALL_VERBS, Permission, READ_VERBS, Scope};

const GATEWAY_API: &str = "gateway.networking.k8s.io";
const OWN: &[&str] = &["tombolo-edge"];

const fn everywhere(
    group: &'static str,
    resources: &'static [&'static str],
    verbs: &'static [&'static str],
    why: &'static str,
) -> Permission {
    Permission {
        scope: Scope::Cluster,
        group,
        resources,
        names: &[],
        verbs,
        why,
    }
}

const fn at_home(permission: Permission, names: &'static [&'static str]) -> Permission {
    Permission {
        scope: Scope::Own,
        names,
        ..permission
    }
}

/// Permissions of the edge controller. An admission policy limits its writes to its own objects.
pub const EDGE: &[Permission] = &[
    everywhere(
        GATEWAY_API,
        &[
            "gatewayclasses",
            "gateways",
            "listenersets",
            "httproutes",
            "grpcroutes",
            "tlsroutes",
            "tcproutes",
            "udproutes",
            "referencegrants",
            "backendtlspolicies",
        ],
        READ_VERBS,
        "reads Gateways and their routes",
    ),
    everywhere(
        GATEWAY_API,
        &[
            "gatewayclasses/status",
            "gateways/status",
            "listenersets/status",
            "httproutes/status",
            "grpcroutes/status",
            "tlsroutes/status",
            "tcproutes/status",
            "udproutes/status",
            "backendtlspolicies/status",
        ],
        &["patch"],
        "writes their addresses and conditions",
    ),
    everywhere(
        GATEWAY_API,
        &["gatewayclasses"],
        &["create"],
        "creates the classes of Tombolo",
    ),
    everywhere(
        "networking.istio.io",
        &[
            "gateways",
            "virtualservices",
            "serviceentries",
            "destinationrules",
        ],
        READ_VERBS,
        "reads Istio's Gateways and the hosts of egress gateways, if Istio's kinds apply",
    ),
    everywhere(
        "mesh.tombolo.io",
        &["accesspolicies", "trafficpolicies"],
        READ_VERBS,
        "sends each route together with its policies",
    ),
    everywhere(
        "security.istio.io",
        &["authorizationpolicies", "requestauthentications"],
        READ_VERBS,
        "does the same with Istio's policies, if Istio's kinds apply",
    ),
    everywhere(
        "multicluster.x-k8s.io",
        &["serviceimports"],
        READ_VERBS,
        "checks that backends exist",
    ),
    everywhere(
        "",
        &["namespaces"],
        READ_VERBS,
        "finds the namespaces whose routes a listener allows",
    ),
    everywhere(
        "",
        &["secrets", "configmaps"],
        READ_VERBS,
        "watches their metadata, and reads those that a Gateway may use: certificates, authorities and parameters",
    ),
    everywhere(
        "",
        &["services", "serviceaccounts"],
        ALL_VERBS,
        "gives each Gateway an address and an identity",
    ),
    everywhere(
        "apps",
        &["deployments"],
        ALL_VERBS,
        "runs the pods of each Gateway",
    ),
    everywhere(
        "policy",
        &["poddisruptionbudgets"],
        ALL_VERBS,
        "prevents node drains from stopping all pods of a Gateway",
    ),
    everywhere(
        "authentication.k8s.io",
        &["tokenreviews"],
        &["create"],
        "checks which Gateway a pod belongs to",
    ),
    at_home(
        everywhere(
            "",
            &["secrets"],
            &["create"],
            "stores the certificate by which edge pods know it",
        ),
        &[],
    ),
    at_home(
        everywhere(
            "coordination.k8s.io",
            &["leases"],
            &["create"],
            "creates the lease for the election",
        ),
        &[],
    ),
    at_home(
        everywhere(
            "coordination.k8s.io",
            &["leases"],
            &["get", "update"],
            "elects the replica that writes",
        ),
        OWN,
    ),
];

/// What an installation with the edge needs besides [`EDGE`].
pub const EDGE_INSTALLER: &[Permission] = &[
    everywhere(
        GATEWAY_API,
        &["gatewayclasses"],
        &["delete"],
        "edge: deletes its classes when it is removed",
    ),
    at_home(
        everywhere(
            "",
            &["secrets"],
            &["delete"],
            "edge: deletes the certificate of its controller",
        ),
        OWN,
    ),
    at_home(
        everywhere(
            "coordination.k8s.io",
            &["leases"],
            &["list", "watch", "delete"],
            "edge: deletes its lease",
        ),
        OWN,
    ),
];
