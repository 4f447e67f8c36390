//! What the mesh needs to know about a pod.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Pod, PodSpec};
use tombolo_clusterset::Namespace;
use tombolo_clusterset::mesh::node_mode::{ProxyStatus, STATUS_ANNOTATION};
use tombolo_clusterset::mesh::{
    EXCLUDE_INBOUND_PORTS, EXCLUDE_OUTBOUND_PORTS, EXCLUDE_OUTBOUND_RANGES, PodSetting, SIDECAR_LABEL,
};
use tombolo_injection::parts::RULES;

use super::probe_ports;
use crate::istio;
use crate::objects::SIDECAR;
use crate::pod_state::{PodState, pod_state};

/// A pod, reduced to what the mesh needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodFacts {
    /// Its namespace.
    pub namespace: Namespace,
    /// Its name.
    pub name: String,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// Its addresses.
    pub ips: Vec<IpAddr>,
    /// The TCP ports that its containers declare.
    pub ports: BTreeSet<u16>,
    /// The ports to which the kubelet sends HTTP requests.
    pub probe_ports: BTreeSet<u16>,
    /// Connections without the sidecar.
    pub excluded: Exclusions,
    /// Its sidecar, or its proxy in node mode.
    pub sidecar: Option<Sidecar>,
    /// What it has of node mode.
    pub node_mode: NodeFacts,
    /// Why such a pod never has a sidecar.
    pub unsupported: Option<&'static str>,
    /// Whether Istio's label or annotation excepts it from the sidecars of its namespace.
    pub is_excepted_for_istio: bool,
    /// The exclusions that only an annotation of Istio asks for, each as a sentence.
    pub unread_exclusions: Vec<String>,
}

/// The values of the pod's annotations that exclude connections. Empty without the annotation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Exclusions {
    /// Ports of the pod.
    pub inbound_ports: String,
    /// Ports of others.
    pub outbound_ports: String,
    /// Addresses of others.
    pub outbound_ranges: String,
}

/// What a pod without a sidecar container has of node mode.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeFacts {
    /// What its node agent has reported.
    pub status: Option<ProxyStatus>,
    /// Whether its applications wait for the proxy when they start.
    pub has_init_container: bool,
}

impl NodeFacts {
    fn read(pod: &Pod) -> Self {
        let status = pod
            .metadata
            .annotations
            .as_ref()
            .and_then(|all| all.get(STATUS_ANNOTATION));
        let mut init_containers = pod
            .spec
            .iter()
            .flat_map(|spec| spec.init_containers.iter().flatten());

        Self {
            status: status.and_then(|status| serde_json::from_str(status).ok()),
            has_init_container: init_containers.any(|container| container.name == RULES),
        }
    }

    fn proxy(&self) -> Option<Sidecar> {
        let status = self.status.as_ref()?;
        Some(Sidecar {
            version: status.label()?.to_owned(),
            waits_for: status.problem().map(str::to_owned),
        })
    }
}

/// The sidecar of a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sidecar {
    /// Its version.
    pub version: String,
    /// Why it is not ready. None if it is ready.
    pub waits_for: Option<String>,
}

impl PodFacts {
    /// Whether its sidecar runs in the pod itself.
    #[must_use]
    pub fn has_sidecar_container(&self) -> bool {
        self.sidecar.is_some() && self.node_mode.status.is_none()
    }

    /// None if the API server would not accept the pod's namespace.
    #[must_use]
    pub fn read(pod: &Pod) -> Option<Self> {
        let meta = &pod.metadata;
        let labels = meta.labels.clone().unwrap_or_default();
        let annotation = |setting: PodSetting| {
            let value = meta.annotations.as_ref()?.get(setting.annotation)?;
            Some(value.trim().to_owned())
        };
        let default_spec = PodSpec::default();
        let spec = pod.spec.as_ref().unwrap_or(&default_spec);
        let has_sidecar = spec
            .init_containers
            .iter()
            .flatten()
            .any(|container| container.name == SIDECAR);
        let ips = pod
            .status
            .iter()
            .flat_map(|status| status.pod_ips.iter().flatten());
        let ports = spec
            .containers
            .iter()
            .flat_map(|container| container.ports.iter().flatten());
        let ports = ports.filter(|port| port.protocol.as_deref().is_none_or(|protocol| protocol == "TCP"));
        let inject = labels.get(istio::INJECT);
        let inject = inject.or_else(|| meta.annotations.as_ref()?.get(istio::INJECT));
        let node_mode = if has_sidecar {
            NodeFacts::default()
        } else {
            NodeFacts::read(pod)
        };
        Some(Self {
            namespace: Namespace::parse(meta.namespace.as_deref()?).ok()?,
            name: meta.name.clone()?,
            ips: ips.filter_map(|ip| ip.ip.parse().ok()).collect(),
            ports: ports
                .filter_map(|port| u16::try_from(port.container_port).ok())
                .collect(),
            probe_ports: probe_ports::of(spec),
            excluded: Exclusions {
                inbound_ports: annotation(EXCLUDE_INBOUND_PORTS).unwrap_or_default(),
                outbound_ports: annotation(EXCLUDE_OUTBOUND_PORTS).unwrap_or_default(),
                outbound_ranges: annotation(EXCLUDE_OUTBOUND_RANGES).unwrap_or_default(),
            },
            sidecar: has_sidecar
                .then(|| Sidecar {
                    version: labels.get(SIDECAR_LABEL).cloned().unwrap_or_default(),
                    waits_for: waits_for(pod),
                })
                .or_else(|| node_mode.proxy()),
            node_mode,
            unsupported: unsupported(spec),
            is_excepted_for_istio: inject.is_some_and(|value| value == istio::NO_INJECTION),
            unread_exclusions: meta
                .annotations
                .as_ref()
                .map(unread_exclusions)
                .unwrap_or_default(),
            labels,
        })
    }
}

/// Whether the pod has ended or is about to end.
#[must_use]
pub fn is_ending(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    pod.metadata.deletion_timestamp.is_some() || matches!(phase, Some("Succeeded" | "Failed"))
}

fn unsupported(spec: &PodSpec) -> Option<&'static str> {
    if spec.host_network == Some(true) {
        return Some("uses the network of its node, where connections cannot be redirected");
    }
    let mut containers = spec
        .containers
        .iter()
        .chain(spec.init_containers.iter().flatten());
    if containers.any(|container| container.name == istio::PROXY) {
        return Some("has the sidecar of Istio; restart the pod once Istio does not add one any more");
    }
    let system = spec.os.as_ref().map_or("linux", |os| os.name.as_str());
    (system != "linux").then_some("does not run on Linux")
}

fn unread_exclusions(annotations: &BTreeMap<String, String>) -> Vec<String> {
    let is_set = |name: &str| {
        annotations
            .get(name)
            .is_some_and(|value| !value.trim().is_empty())
    };
    let all = istio::EXCLUSIONS.iter();
    all.filter(|(of_istio, own)| is_set(of_istio) && !is_set(own.annotation))
        .map(|(of_istio, own)| format!("its annotation {of_istio} has no effect; use {}", own.annotation))
        .collect()
}

/// Why the sidecar is not ready.
fn waits_for(pod: &Pod) -> Option<String> {
    let status = |name: &str| {
        let statuses = pod.status.as_ref()?.init_container_statuses.as_ref()?;
        statuses.iter().find(|status| status.name == name)
    };
    if status(SIDECAR).is_some_and(|status| status.ready) {
        return None;
    }
    let is_running = |name: &str| {
        status(name).is_some_and(|status| status.state.as_ref().is_some_and(|state| state.running.is_some()))
    };
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref());
    let place = node
        .map(|node| format!(" on the node {node}"))
        .unwrap_or_default();
    let rules = format!("the pod waits for its firewall rules{place}");

    for (container, what) in [
        (RULES, rules.as_str()),
        (SIDECAR, "the sidecar waits for its certificate or configuration"),
    ] {
        if is_running(container) {
            return Some(format!(
                "{what}; see `kubectl -n {} logs {} -c {container}`",
                pod.metadata.namespace.as_deref().unwrap_or_default(),
                pod.metadata.name.as_deref().unwrap_or_default(),
            ));
        }
    }
    Some(match pod_state(pod) {
        PodState::Waiting(why) | PodState::Stuck(why) | PodState::Failed(why) if !why.is_empty() => why,
        _ => "the sidecar does not run".to_owned(),
    })
}
