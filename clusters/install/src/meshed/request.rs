//! Who requests a sidecar for a pod. These are the rules of the admission policies (`objects/sidecars.rs`).

use std::collections::BTreeMap;
use std::fmt;

use tombolo_clusterset::mesh::node_mode::NODE;
use tombolo_clusterset::mesh::{DISABLED, ENABLED, MESH_LABEL};

use super::Mesh;
use super::pod::PodFacts;
use crate::istio::INJECTION_LABEL;

/// The label by which a namespace requests sidecars.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NamespaceLabel {
    /// The label of Tombolo.
    Own,
    /// The label of Istio. It counts only with Istio's kinds.
    Istio,
    /// The label of Tombolo, for node mode.
    Node,
}

impl NamespaceLabel {
    /// The one among the `labels` of a namespace that decides.
    #[must_use]
    pub fn of(labels: &BTreeMap<String, String>) -> Option<Self> {
        let value = |name: &str| labels.get(name).map(String::as_str);
        match (value(MESH_LABEL), value(INJECTION_LABEL)) {
            (Some(ENABLED), _) => Some(Self::Own),
            (Some(DISABLED), _) => None,
            (Some(NODE), _) => Some(Self::Node),
            (_, Some(ENABLED)) => Some(Self::Istio),
            _ => None,
        }
    }
}

impl fmt::Display for NamespaceLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Own => write!(f, "{MESH_LABEL}={ENABLED}"),
            Self::Node => write!(f, "{MESH_LABEL}={NODE}"),
            Self::Istio => write!(f, "{INJECTION_LABEL}={ENABLED}"),
        }
    }
}

/// Who requests a sidecar for a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Request {
    ByNamespace(NamespaceLabel),
    ByPod,
    /// The pod's own label requests node mode.
    NodeModeByPod,
    /// The namespace requests it, but Tombolo's label excepts the pod.
    Excepted,
    /// The namespace requests it, but Istio's label or annotation excepts the pod.
    ExceptedForIstio,
    /// Only Istio's label requests it, and the installation does not have Istio's kinds.
    OnlyOfIstio,
    Nobody,
    /// It depends on whether the installation has Istio's kinds, which the caller may not read.
    Unknown,
}

impl Request {
    pub(super) fn is_for_node_mode(self) -> bool {
        matches!(
            self,
            Self::NodeModeByPod | Self::ByNamespace(NamespaceLabel::Node)
        )
    }
}

impl Mesh {
    pub(super) fn request(&self, pod: &PodFacts) -> Request {
        if pod.namespace == self.system_namespace || pod.namespace.as_str() == "kube-system" {
            return Request::Nobody;
        }
        let namespace = self.namespaces.get(&pod.namespace).copied();
        let with = request(namespace, pod, true);
        let without = request(namespace, pod, false);
        match self.istio_kinds {
            Some(true) => with,
            Some(false) => without,
            None if with == without => with,
            None => Request::Unknown,
        }
    }
}

fn request(namespace: Option<NamespaceLabel>, pod: &PodFacts, istio_kinds: bool) -> Request {
    match (namespace, pod.labels.get(MESH_LABEL).map(String::as_str)) {
        (Some(NamespaceLabel::Own), Some(ENABLED)) => Request::ByNamespace(NamespaceLabel::Own),
        (_, Some(ENABLED)) => Request::ByPod,
        (_, Some(NODE)) => Request::NodeModeByPod,
        (None, _) => Request::Nobody,
        (Some(NamespaceLabel::Istio), _) if !istio_kinds => Request::OnlyOfIstio,
        (Some(_), Some(DISABLED)) => Request::Excepted,
        (Some(NamespaceLabel::Node), _) => Request::ByNamespace(NamespaceLabel::Node),
        (Some(_), _) if istio_kinds && pod.is_excepted_for_istio => Request::ExceptedForIstio,
        (Some(label), _) => Request::ByNamespace(label),
    }
}
