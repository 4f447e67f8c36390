//! The kinds of objects that the controller watches.

use tombolo_edge_rules::{GATEWAY_API, ISTIO, ISTIO_SECURITY, MESH};

/// A kind of the API server.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Kind {
    pub(crate) name: &'static str,
    pub(crate) group: &'static str,
    pub(crate) plural: &'static str,
    /// The first one that the cluster has counts.
    pub(crate) versions: &'static [&'static str],
    pub(crate) extent: Extent,
}

/// What the controller watches of a kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Extent {
    /// All objects.
    Whole,
    /// Only their metadata.
    Metadata,
    /// The objects that it has created.
    Own,
}

const fn kind(group: &'static str, name: &'static str, plural: &'static str, extent: Extent) -> Kind {
    Kind {
        name,
        group,
        plural,
        versions: &["v1"],
        extent,
    }
}

/// Gateway API had other versions of some kinds before its release 1.6.
const fn of_gateway_api(name: &'static str, plural: &'static str, versions: &'static [&'static str]) -> Kind {
    Kind {
        versions,
        ..kind(GATEWAY_API, name, plural, Extent::Whole)
    }
}

const fn of_mesh(name: &'static str, plural: &'static str) -> Kind {
    Kind {
        versions: &["v1alpha1"],
        ..kind(MESH, name, plural, Extent::Whole)
    }
}

pub(crate) const CLASS: &Kind = &of_gateway_api("GatewayClass", "gatewayclasses", &["v1"]);
pub(crate) const GATEWAY: &Kind = &of_gateway_api("Gateway", "gateways", &["v1"]);
pub(crate) const SET: &Kind = &of_gateway_api("ListenerSet", "listenersets", &["v1"]);
pub(crate) const POLICY: &Kind =
    &of_gateway_api("BackendTLSPolicy", "backendtlspolicies", &["v1", "v1alpha3"]);
pub(crate) const GRANT: &Kind = &of_gateway_api("ReferenceGrant", "referencegrants", &["v1", "v1beta1"]);
pub(crate) const ROUTES: [&Kind; 5] = [
    &of_gateway_api("HTTPRoute", "httproutes", &["v1"]),
    &of_gateway_api("GRPCRoute", "grpcroutes", &["v1"]),
    &of_gateway_api("TLSRoute", "tlsroutes", &["v1", "v1alpha3", "v1alpha2"]),
    &of_gateway_api("TCPRoute", "tcproutes", &["v1", "v1alpha2"]),
    &of_gateway_api("UDPRoute", "udproutes", &["v1", "v1alpha2"]),
];
pub(crate) const ISTIO_GATEWAY: &Kind = &kind(ISTIO, "Gateway", "gateways", Extent::Whole);
const VIRTUAL_SERVICE: &Kind = &kind(ISTIO, "VirtualService", "virtualservices", Extent::Whole);
const SERVICE_ENTRY: &Kind = &kind(ISTIO, "ServiceEntry", "serviceentries", Extent::Whole);
const DESTINATION_RULE: &Kind = &kind(ISTIO, "DestinationRule", "destinationrules", Extent::Whole);
pub(crate) const OWN_POLICIES: [&Kind; 2] = [
    &of_mesh("AccessPolicy", "accesspolicies"),
    &of_mesh("TrafficPolicy", "trafficpolicies"),
];
pub(crate) const ISTIO_POLICIES: [&Kind; 2] = [
    &kind(
        ISTIO_SECURITY,
        "AuthorizationPolicy",
        "authorizationpolicies",
        Extent::Whole,
    ),
    &kind(
        ISTIO_SECURITY,
        "RequestAuthentication",
        "requestauthentications",
        Extent::Whole,
    ),
];
const NAMESPACE: &Kind = &kind("", "Namespace", "namespaces", Extent::Metadata);
pub(crate) const SECRET: &Kind = &kind("", "Secret", "secrets", Extent::Metadata);
pub(crate) const CONFIG_MAP: &Kind = &kind("", "ConfigMap", "configmaps", Extent::Metadata);
pub(crate) const SERVICE: &Kind = &kind("", "Service", "services", Extent::Whole);
pub(crate) const IMPORT: &Kind = &Kind {
    versions: &["v1beta1", "v1alpha1"],
    ..kind(
        "multicluster.x-k8s.io",
        "ServiceImport",
        "serviceimports",
        Extent::Whole,
    )
};
pub(crate) const ACCOUNT: &Kind = &kind("", "ServiceAccount", "serviceaccounts", Extent::Own);
pub(crate) const DEPLOYMENT: &Kind = &kind("apps", "Deployment", "deployments", Extent::Own);
pub(crate) const BUDGET: &Kind = &kind(
    "policy",
    "PodDisruptionBudget",
    "poddisruptionbudgets",
    Extent::Own,
);

/// The kinds that each Gateway gets.
pub(crate) const WORKLOAD: [&Kind; 4] = [SERVICE, ACCOUNT, DEPLOYMENT, BUDGET];

/// The kinds to watch.
pub(crate) fn watched(istio_kinds: bool) -> Vec<&'static Kind> {
    let of_istio = [ISTIO_GATEWAY, VIRTUAL_SERVICE, SERVICE_ENTRY, DESTINATION_RULE]
        .into_iter()
        .chain(ISTIO_POLICIES)
        .filter(|_| istio_kinds);
    let others = [
        CLASS, GATEWAY, SET, POLICY, GRANT, NAMESPACE, SECRET, CONFIG_MAP, IMPORT,
    ];
    others
        .into_iter()
        .chain(ROUTES)
        .chain(OWN_POLICIES)
        .chain(WORKLOAD)
        .chain(of_istio)
        .collect()
}

impl Kind {
    /// Whether its content is fetched only for the objects that a Gateway names.
    pub(crate) fn is_fetched(&self) -> bool {
        self == SECRET || self == CONFIG_MAP
    }

    /// Whether its objects can make the edge serve further calls.
    pub(crate) fn routes_calls(&self) -> bool {
        ROUTES.contains(&self)
            || [GATEWAY, SET, ISTIO_GATEWAY, VIRTUAL_SERVICE, SERVICE_ENTRY].contains(&self)
    }

    /// The kind as a policy that decides about calls to the edge. None for other kinds.
    pub(crate) fn policy(&self) -> Option<tombolo_traffic::Kind> {
        let is_policy = OWN_POLICIES.contains(&self) || ISTIO_POLICIES.contains(&self);
        let mut all = tombolo_traffic::Kind::ALL.into_iter();

        all.find(|kind| is_policy && kind.as_str() == self.name)
    }

    pub(crate) fn api_version(&self, version: &str) -> String {
        match self.group {
            "" => version.to_owned(),
            group => format!("{group}/{version}"),
        }
    }
}
