//! What NetworkPolicies mean for a pod with a sidecar.
//!
//! Sidecars connect to the ports of applications, so policies for these ports keep working. A sidecar also needs the server and
//! the gateway in Tombolo's pods, and the pod of a Gateway needs the edge controller.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::ResourceExt;
use tombolo_clusterset::Namespace;
use tombolo_clusterset::mesh::{GATEWAY_PORT, MESH_PORT};
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::pods::{self, NamedPort};
use tombolo_clusterset::network::{Party, PodPort};
use tombolo_kubernetes::network::policy as read;

/// A TCP port of Tombolo's pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServerPort {
    /// Its number.
    pub number: u16,
    /// Its name in the pod.
    name: &'static str,
    /// What a pod needs it for, as the end of a sentence.
    pub purpose: &'static str,
}

/// The ports that a sidecar needs.
pub const SIDECAR_PORTS: [ServerPort; 2] = [
    ServerPort {
        number: MESH_PORT,
        name: "mesh",
        purpose: "from which the sidecar gets its certificate and configuration",
    },
    ServerPort {
        number: GATEWAY_PORT,
        name: "h2",
        purpose: "through which the sidecar calls other clusters",
    },
];

/// The port of the edge controller.
pub const EDGE_PORT: ServerPort = ServerPort {
    number: tombolo_edge_rules::feed::PORT,
    name: "feed",
    purpose: "from which the pod of a Gateway gets its routes",
};

type Labels = BTreeMap<String, String>;

/// The pods that serve sidecars.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MeshServer {
    /// Labels of their namespace.
    pub namespace_labels: Labels,
    /// Their own labels.
    pub pod_labels: Labels,
    /// Their addresses. Empty if they are unknown.
    pub ips: Vec<IpAddr>,
}

impl MeshServer {
    /// The pods of the edge controller, in the same namespace.
    #[must_use]
    pub fn edge_controller(&self) -> Self {
        let meta = crate::objects::meta(None, "", Some("edge-controller"));
        Self {
            namespace_labels: self.namespace_labels.clone(),
            pod_labels: meta.labels.unwrap_or_default(),
            ips: Vec::new(),
        }
    }
}

/// A NetworkPolicy that selects the pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SelectingPolicy {
    /// Its name.
    pub name: String,
    /// Whether it limits incoming connections.
    pub ingress: bool,
    /// Whether it limits outgoing connections.
    pub egress: bool,
}

impl From<&NetworkPolicy> for SelectingPolicy {
    fn from(policy: &NetworkPolicy) -> Self {
        Self {
            name: policy.name_any(),
            ingress: read(policy).ingress.is_some(),
            egress: read(policy).egress.is_some(),
        }
    }
}

/// Whether `policy` of the pod's namespace selects a pod with `labels`.
#[must_use]
pub fn selects(policy: &NetworkPolicy, labels: &Labels) -> bool {
    read(policy).pods.matches(&pods::Labels::new(labels))
}

/// Whether `policies`, which all select a pod in `namespace`, keep it from reaching `port` of `server` in `system`. A connection is
/// allowed if one rule of any policy allows it.
#[must_use]
pub fn block_server(
    policies: &[&NetworkPolicy],
    [namespace, system]: [&Namespace; 2],
    server: &MeshServer,
    port: ServerPort,
) -> bool {
    let namespace_labels = pods::Labels::new(&server.namespace_labels);
    let party = Party {
        namespace: Some((system, Some(&namespace_labels))),
        labels: Some(&pods::Labels::new(&server.pod_labels)),
        is_in_block: &|block| server.ips.is_empty() || server.ips.iter().any(|ip| block.contains(*ip)),
    };
    let port = PodPort {
        protocol: Protocol::Tcp,
        number: port.number,
        names: &[NamedPort {
            name: port.name.into(),
            protocol: Protocol::Tcp,
            number: port.number,
        }],
    };

    let lists = Vec::from_iter(policies.iter().filter_map(|policy| read(policy).egress));
    !lists.is_empty()
        && !lists
            .iter()
            .flatten()
            .any(|rule| rule.allows(namespace, &party, port))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn policy(spec: Value) -> NetworkPolicy {
        serde_json::from_value(json!({"metadata": {"name": "a"}, "spec": spec})).unwrap()
    }

    fn block_server(policies: &[&NetworkPolicy], server: &MeshServer, port: ServerPort) -> bool {
        let namespaces = ["shop", "tombolo-system"].map(|name| name.parse().unwrap());
        super::block_server(policies, namespaces.each_ref(), server, port)
    }

    fn labels(name: &str, value: &str) -> Labels {
        BTreeMap::from([(name.to_owned(), value.to_owned())])
    }

    #[test]
    fn sidecars_need_egress_to_the_mesh_port() {
        let server = MeshServer {
            namespace_labels: labels("kubernetes.io/metadata.name", "tombolo-system"),
            pod_labels: labels("app.kubernetes.io/name", "tombolo"),
            ips: vec!["10.1.0.7".parse().unwrap()],
        };
        let egress = |rules: Value| json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": rules});
        let system =
            json!({"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "tombolo-system"}}});
        let port = |port: Value| json!([{"ports": [{"port": port}]}]);
        for (spec, blocked) in [
            (json!({"podSelector": {}}), false),
            (json!({"podSelector": {}, "policyTypes": ["Ingress"]}), false),
            (egress(json!([])), true),
            (egress(json!([{}])), false),
            (egress(json!([{"to": [system]}])), false),
            (
                egress(json!([{"to": [system], "ports": [{"port": 10000, "endPort": 32767}]}])),
                true,
            ),
            (egress(json!([{"to": [{"podSelector": {}}]}])), true),
            (
                egress(
                    json!([{"to": [{"namespaceSelector": {}, "podSelector": {"matchLabels": {"app": "web"}}}]}]),
                ),
                true,
            ),
            (
                egress(json!([{"to": [{"ipBlock": {"cidr": "10.0.0.0/8"}}]}])),
                false,
            ),
            (
                egress(json!([{"to": [{"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.1.0.0/16"]}}]}])),
                true,
            ),
            (egress(port(json!(7450))), false),
            (egress(port(json!("mesh"))), false),
            (egress(port(json!(443))), true),
            (
                egress(json!([{"ports": [{"port": 7000, "endPort": 8000}]}])),
                false,
            ),
            (
                egress(json!([{"ports": [{"port": 7450, "protocol": "UDP"}]}])),
                true,
            ),
        ] {
            let policy = policy(spec);
            assert_eq!(
                block_server(&[&policy], &server, SIDECAR_PORTS[0]),
                blocked,
                "{policy:?}"
            );
        }
        let none = policy(egress(json!([])));
        let all = policy(egress(json!([{}])));
        assert!(
            !block_server(&[&none, &all], &server, SIDECAR_PORTS[0]),
            "one policy is enough to allow"
        );
    }

    #[test]
    fn policy_of_the_guide_allows_every_port_that_pods_need() {
        let page = include_str!("../../../../docs/tasks/network-policies.md");
        let (_, rest) = page.split_once("```yaml\n").unwrap();
        let policy: NetworkPolicy = serde_saphyr::from_str(rest.split_once("```").unwrap().0).unwrap();
        let server = MeshServer {
            namespace_labels: labels("kubernetes.io/metadata.name", "tombolo-system"),
            ..MeshServer::default()
        };

        for port in SIDECAR_PORTS {
            assert!(!block_server(&[&policy], &server, port), "{port:?}");
        }
        assert!(!block_server(&[&policy], &server.edge_controller(), EDGE_PORT));

        let admin = ServerPort {
            number: 7412,
            ..EDGE_PORT
        };
        assert!(block_server(&[&policy], &server, admin));
    }

    #[test]
    fn policies_select_pods_by_label() {
        let pod = labels("app", "web");
        for (selector, expected) in [
            (json!({}), true),
            (json!({"matchLabels": {"app": "web"}}), true),
            (json!({"matchLabels": {"app": "db"}}), false),
            (
                json!({"matchExpressions": [{"key": "app", "operator": "NotIn", "values": ["web"]}]}),
                false,
            ),
        ] {
            assert_eq!(
                selects(&policy(json!({"podSelector": selector})), &pod),
                expected,
                "{selector}"
            );
        }
    }
}
