//! The workloads that Istio's security kinds mean.

use std::collections::BTreeMap;

use serde::Deserialize;
use tombolo_clusterset::{Namespace, ServiceKey, ServiceName};
use tombolo_traffic::gateway::GATEWAY_LABEL;
use tombolo_traffic::mtls::{Covers, EdgeTarget};
use tombolo_traffic::{Kind, ObjectName};

use super::access_fields::{everything, is_root};
use crate::finding::Findings;
use crate::schema::{Field, HasShape, Shape, declare_fields};

pub(super) const SELECTOR: Shape = Selector::SHAPE;

pub(super) const TARGET: &[Field] = TargetRef::FIELDS;

/// `selector`, `targetRefs` and the older `targetRef`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Selection {
    selector: Selector,
    target_refs: Vec<TargetRef>,
    target_ref: Option<TargetRef>,
}

declare_fields! {
    #[derive(Default)]
    #[serde(default)]
    struct Selector {
        match_labels: BTreeMap<String, String>,
    }

    #[derive(Clone, Default)]
    #[serde(default)]
    struct TargetRef {
        group: String,
        kind: String = Shape::Name,
        name: String = Shape::Name,
        namespace: String,
    }
}

impl Selection {
    /// Whether it names a Gateway, or has a label of the pods of one.
    pub(super) fn is_of_edge(&self) -> bool {
        let mut targets = self.target_refs.iter().chain(&self.target_ref);
        let mut labels = self.selector.match_labels.iter();
        targets.any(|target| target.kind == "Gateway")
            || labels.any(|(name, value)| {
                name == GATEWAY_LABEL || name == "istio" || value.ends_with("ingressgateway")
            })
    }

    /// The workloads that an object in `namespace` means.
    pub(super) fn covers(&self, namespace: &Namespace, findings: &mut Findings) -> Vec<Covers> {
        let labels = &self.selector.match_labels;
        let targets: Vec<&TargetRef> = self.target_refs.iter().chain(&self.target_ref).collect();
        match (labels.is_empty(), targets.is_empty()) {
            (true, true) => vec![everything(namespace)],
            (false, true) => {
                let namespace = (!is_root(namespace)).then(|| namespace.clone());
                vec![Covers::Pods(namespace, labels.clone(), None)]
            }
            (false, false) => {
                findings.problem("spec.targetRefs", "cannot be set together with `selector`");
                Vec::new()
            }
            (true, false) => targets
                .into_iter()
                .filter_map(|target| target.covers(namespace, findings))
                .collect(),
        }
    }
}

impl TargetRef {
    /// None if the target is not protected by sidecars.
    fn covers(&self, namespace: &Namespace, findings: &mut Findings) -> Option<Covers> {
        const PATH: &str = "spec.targetRefs";
        if !self.namespace.is_empty() && self.namespace != namespace.as_str() {
            findings.problem(PATH, "cannot name an object of another namespace");
            return None;
        }
        match (self.group.as_str(), self.kind.as_str()) {
            (_, "Gateway" | "ServiceEntry") if self.name.is_empty() => {
                findings.problem(PATH, "needs a `name`");
                None
            }
            ("" | "core", "Service") => match ServiceName::parse(&self.name) {
                Ok(name) => Some(Covers::Service(ServiceKey::new(namespace.clone(), name), None)),
                Err(error) => {
                    findings.problem(PATH, format!("has an invalid name: {error}"));
                    None
                }
            },
            // In Istio's ambient mode, these are the proxies of all services.
            ("gateway.networking.k8s.io", "GatewayClass")
                if self.name == "istio-waypoint" && is_root(namespace) =>
            {
                Some(Covers::Mesh)
            }
            ("gateway.networking.k8s.io", "Gateway") => {
                let text = format!(
                    "has no effect for the Gateway {}, unless the edge of Tombolo serves it",
                    self.name
                );
                findings.warning(PATH, text);
                let labels = [(GATEWAY_LABEL.to_owned(), self.name.clone())];
                Some(Covers::Pods(Some(namespace.clone()), labels.into(), None))
            }
            ("networking.istio.io", "ServiceEntry") => {
                let text = format!(
                    "has no effect for the ServiceEntry {}, unless it names an egress gateway",
                    self.name
                );
                findings.warning(PATH, text);
                Some(Covers::Edge(EdgeTarget::Route(ObjectName {
                    kind: Kind::ServiceEntry,
                    namespace: namespace.clone(),
                    name: self.name.as_str().into(),
                })))
            }
            (
                "gateway.networking.k8s.io" | "networking.istio.io",
                "Gateway" | "GatewayClass" | "ServiceEntry",
            ) => {
                let text = format!(
                    "has no effect for the {} {}, which has no sidecar",
                    self.kind, self.name
                );
                findings.warning(PATH, text);
                None
            }
            (group, kind) => {
                let text = format!("names a {kind} of the group '{group}'; use a Service");
                findings.problem(PATH, text);
                None
            }
        }
    }
}
