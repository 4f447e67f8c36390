//! `about.k8s.io`: ClusterProperty (KEP-2149), a property that identifies or describes a cluster.

mod stored;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::TypeMeta;
use kube::{CustomResource, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::well_known::{MANAGED_BY, TOMBOLO};

/// A property of the cluster. The object's name is the name of the property.
#[derive(Resource, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[resource(inherit = ClusterPropertyDefinition)]
pub struct ClusterProperty {
    /// apiVersion and kind.
    #[serde(flatten)]
    pub types: Option<TypeMeta>,
    pub metadata: ObjectMeta,
    #[serde(default)]
    pub spec: Option<ClusterPropertySpec>,
}

/// Whether Tombolo created the ClusterProperty with this metadata.
#[must_use]
pub fn is_ours(meta: &ObjectMeta) -> bool {
    let manager = meta.labels.as_ref().and_then(|labels| labels.get(MANAGED_BY));

    manager.is_some_and(|manager| manager == TOMBOLO) || stored::is_written_only_by_agents(meta)
}

/// The value of a property.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "about.k8s.io",
    version = "v1beta1",
    kind = "ClusterProperty",
    root = "ClusterPropertyDefinition",
    plural = "clusterproperties",
    status = "ClusterPropertyStatus",
    derive = "PartialEq",
    category = "multicluster",
    doc = "Something that identifies or describes this cluster, for tools that work across clusters.",
    annotation(
        "api-approved.kubernetes.io",
        "https://github.com/kubernetes/enhancements/pull/3084"
    ),
    printcolumn(name = "value", type_ = "string", json_path = ".spec.value"),
    printcolumn(name = "age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
pub struct ClusterPropertySpec {
    /// Its value.
    #[schemars(length(min = 1))]
    pub value: String,
}

/// Nothing yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterPropertyStatus {}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::well_known::FIELD_MANAGER;

    #[test]
    fn properties_of_others_are_not_ours() {
        let spec = json!({"f:spec": {"f:value": {}}});
        let rest = json!({"f:spec": {".": {}}});
        let label = json!({"f:metadata": {"f:labels": {"f:team": {}}}});
        let agent = |fields: &serde_json::Value| json!({"manager": FIELD_MANAGER, "fieldsV1": fields});
        let other = |fields: &serde_json::Value| json!({"manager": "kubectl", "fieldsV1": fields});
        let table = [
            (
                json!({"labels": {MANAGED_BY: TOMBOLO}, "managedFields": [other(&spec)]}),
                true,
            ),
            (json!({"managedFields": [agent(&spec)]}), true),
            (json!({"managedFields": [agent(&spec), other(&label)]}), true),
            (json!({"managedFields": [agent(&spec), other(&rest)]}), false),
            (json!({"managedFields": [other(&spec)]}), false),
            (json!({}), false),
        ];
        for (meta, expected) in table {
            let read: ObjectMeta = serde_json::from_value(meta.clone()).unwrap();
            assert_eq!(is_ours(&read), expected, "{meta}");
        }
    }
}
