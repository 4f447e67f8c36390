//! Finds the tool that also manages the replicas of a workload, from the field managers of Kubernetes.
//!
//! Server-side apply records only the fields that a manifest has. Other requests also record the defaults of omitted fields. So for
//! those, a value of 1 leaves open whether the manifest has the field.

use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use kube::ResourceExt;
use serde_json::Value;
use tombolo_clusterset::model::capacity::Deployer;
use tombolo_clusterset::model::name::excerpt;
use tombolo_clusterset::operations::scaling::Workload;

/// It differs from that of the agent's other writes, so that neither removes the other's conditions.
pub(crate) const FIELD_MANAGER: &str = "tombolo-scaler";

/// `kubectl apply` and Argo CD keep the manifest here, unless they use server-side apply.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The field manager of a tool that applies manifests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Manager {
    pub(crate) deployer: Deployer,
    /// Whether it is no manager any more after Tombolo has written the field.
    pub(crate) is_hidden_by_writes: bool,
    name: String,
    field: &'static str,
}

impl Manager {
    /// None for autoscalers and for single changes, such as `kubectl scale`.
    fn new(name: &str, field: &'static str, is_server_side: bool) -> Option<Self> {
        let deployer = match name {
            "helm" => Deployer::Helm,
            "kustomize-controller" | "helm-controller" => Deployer::Flux,
            "kubectl-client-side-apply" => Deployer::Kubectl,
            "kubectl" if is_server_side => Deployer::Kubectl,
            _ if name.starts_with("argocd") => Deployer::ArgoCd,
            _ if is_server_side => Deployer::Other,
            _ => return None,
        };

        Some(Self {
            deployer,
            is_hidden_by_writes: field == "replicas" || !is_server_side,
            name: excerpt(name),
            field,
        })
    }

    /// The manager of `minReplicas`.
    pub(crate) fn of_autoscaler(hpa: &HorizontalPodAutoscaler) -> Option<Self> {
        let manifest = hpa.annotations().get(LAST_APPLIED);
        let manifest = manifest.and_then(|text| serde_json::from_str::<Value>(text).ok());
        let is_in_manifest = manifest.map(|one| one.pointer("/spec/minReplicas").is_some());

        hpa.managed_fields().iter().find_map(|entry| {
            let fields = &entry.fields_v1.as_ref()?.0;
            let is_owner = fields.pointer("/f:spec/f:minReplicas").is_some();
            let has_field = match is_server_side(entry) {
                true => is_owner,
                false => is_in_manifest.unwrap_or(is_owner),
            };
            if !has_field {
                return None;
            }
            Self::new(entry.manager.as_ref()?, "minReplicas", is_server_side(entry))
        })
    }

    /// The manager of `replicas`, from a cause of a refused apply such as `conflict with "helm" using apps/v1`.
    pub(crate) fn of_conflict(cause: &str, workload: &Workload) -> Option<Self> {
        let (name, rest) = cause.strip_prefix("conflict with \"")?.split_once('"')?;
        let is_server_side = !rest.contains(" using ");

        // Manifests with an autoscaler rarely have the field.
        if !is_server_side && workload.autoscaler.is_some() && workload.replicas == 1 {
            return None;
        }
        Self::new(name, "replicas", is_server_side)
    }

    /// For the status of the export.
    pub(crate) fn warning(&self) -> String {
        let Self {
            deployer,
            name,
            field,
            ..
        } = self;
        format!(
            "{} (field manager {name} of {field}); {}",
            deployer.warning(),
            deployer.remedy()
        )
    }
}

/// The `entries` of an object without Tombolo's. Tools with server-side apply get back what they had `before` Tombolo's write.
/// None: Tombolo has no entry.
///
/// Helm refuses an upgrade that would change a field of another manager.
pub(crate) fn without_own_entry(
    entries: &[ManagedFieldsEntry],
    before: &[ManagedFieldsEntry],
) -> Option<Vec<ManagedFieldsEntry>> {
    let is_own = |entry: &ManagedFieldsEntry| entry.manager.as_deref() == Some(FIELD_MANAGER);
    if !entries.iter().any(is_own) {
        return None;
    }

    let applied = before.iter().filter(|entry| is_server_side(entry));
    let updated = entries
        .iter()
        .filter(|entry| !is_server_side(entry) && !is_own(entry));
    Some(applied.chain(updated).cloned().collect())
}

fn is_server_side(entry: &ManagedFieldsEntry) -> bool {
    entry.operation.as_deref() == Some("Apply")
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tombolo_clusterset::operations::scaling::Autoscaler;

    use super::*;

    #[test]
    fn the_manager_of_the_minimum_is_a_tool_whose_manifest_has_it() {
        // The manager, its operation and its field; the last applied `spec`; the result.
        for (name, operation, field, applied, expected) in [
            ("helm", "Apply", "f:minReplicas", None, Some(Deployer::Helm)),
            ("helm", "Apply", "f:maxReplicas", None, None),
            ("pulumi", "Apply", "f:minReplicas", None, Some(Deployer::Other)),
            ("kubectl-edit", "Update", "f:minReplicas", None, None),
            (
                "argocd-controller",
                "Update",
                "f:minReplicas",
                Some(json!({})),
                None,
            ),
            (
                "argocd-controller",
                "Update",
                "f:maxReplicas",
                Some(json!({"minReplicas": 1})),
                Some(Deployer::ArgoCd),
            ),
        ] {
            let annotations = applied.map(|spec| json!({LAST_APPLIED: json!({"spec": spec}).to_string()}));
            let entry = json!({"manager": name, "operation": operation, "fieldsV1": {"f:spec": {field: {}}}});
            let hpa = json!({"metadata": {"annotations": annotations, "managedFields": [entry]}});

            let found = Manager::of_autoscaler(&serde_json::from_value(hpa).unwrap());
            assert_eq!(found.map(|one| one.deployer), expected, "{name} {field}");
        }
    }

    #[test]
    fn a_conflict_names_the_manager_of_the_replicas() {
        let hpa = Autoscaler {
            min: 1,
            max: 9,
            is_of_keda: false,
        };

        for (manager, autoscaler, expected) in [
            (r#""kustomize-controller""#, Some(hpa), Some(Deployer::Flux)),
            (
                r#""argocd-controller" using apps/v1"#,
                None,
                Some(Deployer::ArgoCd),
            ),
            (r#""argocd-controller" using apps/v1"#, Some(hpa), None),
            (r#""kubectl" with subresource "scale" using apps/v1"#, None, None),
            (
                r#""tombolo-scaler" with subresource "scale" using apps/v1"#,
                None,
                None,
            ),
        ] {
            let workload = Workload {
                replicas: 1,
                created: 1,
                unscheduled: 0,
                autoscaler,
            };
            let found = Manager::of_conflict(&format!("conflict with {manager}"), &workload);
            assert_eq!(found.map(|one| one.deployer), expected, "{manager}");
        }
    }
}
