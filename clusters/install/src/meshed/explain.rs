//! Explains the sidecar of one pod.

use k8s_openapi::api::networking::v1::NetworkPolicy;
use tombolo_clusterset::mesh::{ENABLED, MESH_LABEL};
use tombolo_kubernetes::api::well_known::EDGE_LABEL;

use super::modes::PortMode;
use super::network::{EDGE_PORT, MeshServer, SIDECAR_PORTS, SelectingPolicy, block_server, selects};
use super::pod::{Exclusions, PodFacts};
use super::request::{NamespaceLabel, Request};
use super::{Mesh, MeshedPod};

/// Why a pod has a sidecar or none, and what it means for connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodExplanation {
    /// The pod.
    pub pod: MeshedPod,
    /// The label that requests the sidecar. None if there is none.
    pub requested_by: Option<String>,
    /// What callers of each port must use. Empty without a sidecar.
    pub ports: Vec<PortMode>,
    /// Connections without the sidecar.
    pub excluded: Exclusions,
    /// The NetworkPolicies that select the pod.
    pub network_policies: Vec<SelectingPolicy>,
    /// What is wrong, each as a sentence.
    pub warnings: Vec<String>,
    /// What may be wrong, each as a sentence.
    pub risks: Vec<String>,
}

/// Explains `pod`. `policies` are the NetworkPolicies of its namespace.
#[must_use]
pub fn explain(
    mesh: &Mesh,
    pod: &PodFacts,
    policies: &[NetworkPolicy],
    server: &MeshServer,
) -> PodExplanation {
    let requested_by = match mesh.request(pod) {
        Request::ByNamespace(label) => Some(format!("the label {label} of its namespace")),
        Request::ByPod => Some(format!("its label {MESH_LABEL}={ENABLED}")),
        Request::NodeModeByPod => Some(format!("its label {}", NamespaceLabel::Node)),
        Request::Excepted
        | Request::ExceptedForIstio
        | Request::OnlyOfIstio
        | Request::Nobody
        | Request::Unknown => None,
    };
    let selecting: Vec<&NetworkPolicy> = policies
        .iter()
        .filter(|policy| selects(policy, &pod.labels))
        .collect();
    let needs_server = pod.sidecar.is_some() || (requested_by.is_some() && pod.unsupported.is_none());
    let is_edge = pod.labels.contains_key(EDGE_LABEL);
    let controller = server.edge_controller();
    let of_sidecar = SIDECAR_PORTS.iter().filter(|_| needs_server || is_edge);
    let needed = of_sidecar.map(|port| (server, *port));
    let needed = needed.chain(is_edge.then_some((&controller, EDGE_PORT)));

    let mut warnings = Vec::new();
    let namespaces = [&pod.namespace, &mesh.system_namespace];
    for (_, port) in needed.filter(|(server, port)| block_server(&selecting, namespaces, server, *port)) {
        warnings.push(format!(
            "the NetworkPolicies deny egress to port {} of the pods in namespace {}, {}; allow it",
            port.number, mesh.system_namespace, port.purpose
        ));
    }
    let modes = mesh.modes.as_ref().filter(|_| pod.sidecar.is_some());
    let ports = modes.map(|modes| modes.of(pod)).unwrap_or_default();
    let unread = pod
        .sidecar
        .as_ref()
        .map(|_| pod.unread_exclusions.clone())
        .unwrap_or_default();
    PodExplanation {
        pod: mesh.describe(pod),
        requested_by,
        ports,
        excluded: pod.excluded.clone(),
        network_policies: selecting.into_iter().map(SelectingPolicy::from).collect(),
        warnings,
        risks: unread,
    }
}
