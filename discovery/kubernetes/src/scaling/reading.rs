//! Converts a HorizontalPodAutoscaler and the scale of a Deployment.

use std::collections::BTreeMap;

use k8s_openapi::api::autoscaling::v1::Scale;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use kube::ResourceExt;
use tombolo_clusterset::operations::scaling::{Autoscaler, ScaleTarget, Workload};

use super::managers::Manager;
use super::problem::Problem;

/// A workload, and the versions of its objects. A write fails if its object has changed since.
#[derive(Debug, Clone)]
pub struct Reading {
    pub(crate) workload: Workload,
    pub(crate) deployment: String,
    pub(crate) scale_version: Option<String>,
    pub(crate) autoscaler_version: Option<String>,
    /// The label selector of its pods.
    pub(crate) selector: Option<String>,
    /// The field managers of the autoscaler.
    pub(crate) autoscaler_entries: Vec<ManagedFieldsEntry>,
    pub(crate) minimum_manager: Option<Manager>,
    pub(crate) replicas_manager: Option<Manager>,
}

impl Reading {
    /// All pods count as scheduled, and the Deployment has no other manager.
    pub(crate) fn new(scale: Scale, hpa: Option<&HorizontalPodAutoscaler>) -> Self {
        let count = |number: i32| number.max(0).unsigned_abs();
        let autoscaler = hpa.and_then(|hpa| {
            let spec = hpa.spec.as_ref()?;
            Some(Autoscaler {
                min: spec.min_replicas.map_or(1, count),
                max: count(spec.max_replicas),
                is_of_keda: hpa
                    .owner_references()
                    .iter()
                    .any(|owner| owner.kind == "ScaledObject"),
            })
        });
        let status = scale.status.unwrap_or_default();

        Self {
            workload: Workload {
                replicas: scale.spec.and_then(|spec| spec.replicas).map_or(0, count),
                created: count(status.replicas),
                unscheduled: 0,
                autoscaler,
            },
            deployment: scale.metadata.name.unwrap_or_default(),
            scale_version: scale.metadata.resource_version,
            autoscaler_version: hpa.and_then(ResourceExt::resource_version),
            selector: status.selector,
            autoscaler_entries: hpa.map(|hpa| hpa.managed_fields().to_vec()).unwrap_or_default(),
            minimum_manager: hpa.and_then(Manager::of_autoscaler),
            replicas_manager: None,
        }
    }

    /// Whether a Service with this selector may select the pods. Only the labels of both selectors can be compared.
    pub(crate) fn may_serve(&self, service: &BTreeMap<String, String>) -> bool {
        let terms = self.selector.iter().flat_map(|text| text.split(','));
        let mut labels = terms.filter_map(|term| term.split_once('='));
        labels.all(|(name, value)| service.get(name).is_none_or(|wanted| wanted == value))
    }
}

/// The Deployment that `hpa` scales.
pub(crate) fn deployment_of(hpa: &HorizontalPodAutoscaler) -> Result<String, Problem> {
    let reference = hpa.spec.as_ref().map(|spec| &spec.scale_target_ref);
    match reference.and_then(|one| ScaleTarget::parse(&format!("{}/{}", one.kind, one.name))) {
        Some(ScaleTarget::Deployment(name)) => Ok(name),
        _ => Err(Problem::NoDeployment(hpa.name_any())),
    }
}

/// Checks that none of `all` autoscalers would undo a write to `deployment`.
pub(crate) fn check_unscaled(deployment: &str, all: &[HorizontalPodAutoscaler]) -> Result<(), Problem> {
    match all
        .iter()
        .find(|hpa| deployment_of(hpa).is_ok_and(|name| name == deployment))
    {
        Some(hpa) => Err(Problem::Autoscaled(hpa.name_any())),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_owner_and_the_target_of_an_autoscaler_are_recognised() {
        for (owner, kind, is_of_keda) in [
            ("ScaledObject", "Deployment", true),
            ("Other", "StatefulSet", false),
        ] {
            let hpa = json!({
                "metadata": {"name": "a", "ownerReferences": [{"kind": owner}]},
                "spec": {"maxReplicas": 9, "scaleTargetRef": {"kind": kind, "name": "web"}},
            });
            let hpa: HorizontalPodAutoscaler = serde_json::from_value(hpa).unwrap();

            let workload = Reading::new(Scale::default(), Some(&hpa)).workload;
            assert_eq!(
                workload.autoscaler,
                Some(Autoscaler {
                    min: 1,
                    max: 9,
                    is_of_keda
                })
            );
            assert_eq!(check_unscaled("web", &[hpa]).is_err(), kind == "Deployment");
        }
    }
}
