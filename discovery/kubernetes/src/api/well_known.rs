//! Names, labels and annotations of Tombolo's own objects. Pure.

use std::net::IpAddr;

use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::BASE32_DNSSEC;
use tombolo_clusterset::model::endpoint::IpFamily;
use tombolo_clusterset::{ClusterId, ServiceKey};

/// Field manager for server-side apply, and reporting controller of Events.
pub const FIELD_MANAGER: &str = "tombolo-agent";

/// Label for objects that Tombolo manages (`app.kubernetes.io` recommended labels).
pub const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
/// Value of [`MANAGED_BY`].
pub const TOMBOLO: &str = "tombolo";
/// Label that tells other controllers not to change an EndpointSlice (`discovery.k8s.io`).
pub const SLICE_MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// Value of [`SLICE_MANAGED_BY`] in slices that Kubernetes writes for Services with a selector.
pub const KUBERNETES_SLICE_MANAGER: &str = "endpointslice-controller.k8s.io";
/// Value of [`SLICE_MANAGED_BY`].
pub const SLICE_MANAGER: &str = "agent.tombolo.io";

/// Label of a ServiceExport that the agent has created, with the value [`TOMBOLO`]. Helm would conflict with [`MANAGED_BY`].
pub const EXPORTED_BY: &str = "tombolo.io/exported-by";
/// Label with the name of the import that a derived Service or stand-in belongs to.
pub const IMPORT: &str = "tombolo.io/import";
/// Label of a stand-in: the cluster of the remote endpoint.
pub const ENDPOINT_CLUSTER: &str = "tombolo.io/endpoint-cluster";
/// Annotation of a stand-in: the first address of the remote endpoint. A label value cannot contain a colon.
pub const ENDPOINT_ADDRESS: &str = "tombolo.io/endpoint-address";

/// Annotation of a stand-in: the pod that it belongs to, at any address.
pub const ENDPOINT_POD: &str = "tombolo.io/endpoint-pod";

/// Annotation of a ServiceImport with short names: the clusters that have had each of them.
pub const NAME_CLAIMS: &str = "tombolo.io/name-claims";
/// Annotation of a ServiceImport: the clusters that have no pods, or have returned with fewer.
pub const OUTAGES: &str = "tombolo.io/outages";
/// Annotation of a derived Service or stand-in: its gateway ports, as JSON.
pub const GATEWAY_PORTS: &str = "tombolo.io/gateway-ports";
/// Label of a gateway slice: the gateway pod that is its endpoint.
pub const GATEWAY_POD: &str = "tombolo.io/gateway-pod";
/// Annotation of a slice that has taken over an endpoint: the last resourceVersion at which the previous slice listed it.
pub const MOVED_AFTER: &str = "tombolo.io/moved-after";

/// Label that no pod has. A derived Service selects it when this cluster stops exporting the service.
pub const NO_POD_LABEL: &str = "tombolo.io/nobody";
/// `targetPort` for a port that no local pod serves. No container port has this name. It has the maximum of 15 characters
/// (`core/v1` ServicePort).
pub const UNSERVED_TARGET_PORT: &str = "tombolo-nowhere";

/// Label with the Service of an EndpointSlice (`discovery.k8s.io`).
pub const SERVICE_NAME: &str = tombolo_discovery::manifest::SERVICE_LABEL;
/// Label that makes kube-proxy ignore an EndpointSlice (`core/v1` IsHeadlessService).
pub const HEADLESS: &str = "service.kubernetes.io/headless";
/// Label with the import of an EndpointSlice (`multicluster.x-k8s.io`).
pub const MCS_SERVICE_NAME: &str = "multicluster.kubernetes.io/service-name";
/// Label with the cluster whose endpoints an EndpointSlice holds (`multicluster.x-k8s.io`).
pub const MCS_SOURCE_CLUSTER: &str = "multicluster.kubernetes.io/source-cluster";

/// ClusterProperty with the cluster's own id (KEP-2149).
pub const CLUSTER_PROPERTY: &str = "cluster.clusterset.k8s.io";
/// ClusterProperty with the id of its clusterset (KEP-2149).
pub const CLUSTERSET_PROPERTY: &str = "clusterset.k8s.io";

/// Label with the region of a node.
pub const NODE_REGION: &str = "topology.kubernetes.io/region";
/// Label with the zone of a node.
pub const NODE_ZONE: &str = "topology.kubernetes.io/zone";

/// Annotation of the system namespace: the cluster is leaving the clusterset, so it exports nothing.
pub const LEAVING: &str = "tombolo.io/leaving";

/// The Service in front of the gateways, in the system namespace.
pub const GATEWAY_SERVICE: &str = "tombolo-gateway";
/// The Lease for leader election.
pub const LEASE: &str = "tombolo-agent";

/// The name of the edge controller's Deployment, Service, account, Secret and Lease.
pub const EDGE_CONTROLLER: &str = "tombolo-edge";

/// The label that selects the pods of one Gateway. Its value is the name of their Deployment.
pub const EDGE_LABEL: &str = "tombolo.io/edge";

/// The Service of a Gateway with a health path has this annotation. Its value is the name of that Gateway.
pub const HEALTH_PATH_OF: &str = "tombolo.io/health-path-of";

/// The label `app.kubernetes.io/managed-by` of the objects that it creates, and its field manager.
pub const EDGE_MANAGER: &str = "edge.tombolo.io";
/// The ConfigMap with released gateway ports that are in quarantine.
pub const RELEASED_PORTS: &str = "tombolo-released-ports";
/// The ConfigMap with the stored state of the clusterset. The names of those with its exports begin with it.
pub const STATE_CONFIG_MAP: &str = "tombolo-state";
/// The Secret with the cluster's identity.
pub const IDENTITY_SECRET: &str = "tombolo-identity";
/// Annotation of that Secret: the UID of [`IDENTIFYING_NAMESPACE`] in the cluster that the identity belongs to.
pub const BOUND_TO: &str = "tombolo.io/cluster-uid";
/// Every cluster has this Namespace, and a restore does not replace it.
pub const IDENTIFYING_NAMESPACE: &str = "kube-system";
/// The Secret with the join token.
pub const JOIN_SECRET: &str = "tombolo-join";

/// Maximum length of an object name that is a DNS subdomain (RFC 1123, `core/v1`).
const NAME_MAX: usize = 253;

/// Length of the hash in a derived name. 100 bits are enough to avoid collisions among 10,000 services.
const HASH_CHARS: usize = 20;

/// Length of the hash that distinguishes the slices of one import from one cluster: 40 bits.
const SLICE_HASH_CHARS: usize = 8;

fn hash(text: &str, chars: usize) -> String {
    // This encoding uses only lower-case letters and digits, which are valid in object names.
    let mut encoded = BASE32_DNSSEC.encode(digest(&SHA256, text.as_bytes()).as_ref());
    encoded.truncate(chars);
    encoded
}

/// Name of the derived Service of an import. It is the same in every cluster and never equals the name of the user's
/// Service.
#[must_use]
pub fn derived_service(import: &ServiceKey) -> String {
    format!("tombolo-{}", hash(&import.to_string(), HASH_CHARS))
}

/// Name of the stand-in Service for one remote endpoint of a headless import.
#[must_use]
pub fn stand_in(import: &ServiceKey, cluster: &ClusterId, endpoint: IpAddr) -> String {
    format!(
        "tombolo-ep-{}",
        hash(&format!("{import} {cluster} {endpoint}"), HASH_CHARS)
    )
}

/// Name of the slice that mirrors part `part` of the slice `origin` of `cluster`. So a changed endpoint there changes one
/// slice here.
#[must_use]
pub fn mirrored_slice(
    import: &ServiceKey,
    cluster: &ClusterId,
    family: IpFamily,
    origin: &str,
    part: usize,
) -> String {
    let derived = derived_service(import);
    let shard = hash(&format!("{origin} {part}"), SLICE_HASH_CHARS);
    shorten(format!("{derived}-{cluster}-{}-{shard}", family_suffix(family)))
}

/// Name of the slice in which the gateway pod `pod` forwards to `cluster`.
#[must_use]
pub fn gateway_slice(import: &ServiceKey, cluster: &ClusterId, family: IpFamily, pod: &str) -> String {
    let derived = derived_service(import);
    shorten(format!("{derived}-{cluster}-{}-{pod}", family_suffix(family)))
}

/// Name of the copy of `slice` for the user's Service.
#[must_use]
pub fn failover_slice(slice: &str) -> String {
    shorten(format!("{slice}-failover"))
}

/// Name of the slice in which a derived Service or a stand-in finds the gateway pod `pod`.
#[must_use]
pub fn pod_slice(service: &str, family: IpFamily, pod: &str) -> String {
    shorten(format!("{service}-{}-{pod}", family_suffix(family)))
}

fn family_suffix(family: IpFamily) -> &'static str {
    match family {
        IpFamily::V4 => "v4",
        IpFamily::V6 => "v6",
    }
}

/// Shortens a name that is too long, and appends a hash of the whole name.
fn shorten(name: String) -> String {
    if name.len() <= NAME_MAX {
        return name;
    }
    let hash = hash(&name, HASH_CHARS);
    let head: String = name.chars().take(NAME_MAX - HASH_CHARS - 1).collect();
    format!("{}-{hash}", head.trim_end_matches(['-', '.']))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str) -> ServiceKey {
        ServiceKey::parse(text).unwrap()
    }

    #[test]
    fn names_are_stable_and_short_enough() {
        let name = derived_service(&key("shop/checkout"));
        assert_eq!(name, derived_service(&key("shop/checkout")));
        assert_eq!((name.len(), name.len() <= 63), (28, true));
        assert_ne!(name, derived_service(&key("shop/checkou")));
        // Names must not change in an upgrade: all existing objects would be orphaned.
        assert_eq!(name, "tombolo-3nu2t9bf4ftusco59ue7");
    }

    #[test]
    fn slice_names_are_distinct_and_short_enough() {
        let import = key("shop/checkout");
        let cluster = ClusterId::parse("east").unwrap();
        let of = |family, origin, part| mirrored_slice(&import, &cluster, family, origin, part);
        let all = [
            of(IpFamily::V4, "a", 0),
            of(IpFamily::V6, "a", 0),
            of(IpFamily::V4, "b", 0),
            of(IpFamily::V4, "a", 1),
            gateway_slice(&import, &cluster, IpFamily::V4, "tombolo-1"),
        ];
        let distinct: std::collections::BTreeSet<&String> = all.iter().collect();
        assert_eq!(distinct.len(), all.len());
        let long = gateway_slice(&import, &cluster, IpFamily::V4, &"p".repeat(250));
        assert_eq!(long.len(), NAME_MAX);
        assert_ne!(
            long,
            gateway_slice(&import, &cluster, IpFamily::V4, &"p".repeat(251))
        );
    }
}
