//! `multicluster.x-k8s.io`: ServiceExport and ServiceImport (KEP-1645, `mcs-api` v0.5.2).
//!
//! v1alpha1 and v1beta1 have the same schema, so these types read both. Tombolo writes v1beta1. The CRDs are generated from
//! the `…Definition` types. Objects may omit their spec, which the generated types would not accept.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, ObjectMeta};
use kube::api::TypeMeta;
use kube::{CustomResource, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Exports the Service with the same name and namespace to the other clusters. The spec is optional and usually omitted.
#[derive(Resource, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[resource(inherit = ServiceExportDefinition)]
pub struct ServiceExport {
    /// apiVersion and kind.
    #[serde(flatten)]
    pub types: Option<TypeMeta>,
    pub metadata: ObjectMeta,
    /// Labels and annotations for the imports.
    #[serde(default)]
    pub spec: ServiceExportSpec,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<ServiceExportStatus>,
}

/// What a ServiceExport asks for.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "multicluster.x-k8s.io",
    version = "v1beta1",
    kind = "ServiceExport",
    root = "ServiceExportDefinition",
    namespaced,
    status = "ServiceExportStatus",
    derive = "PartialEq",
    shortname = "svcex",
    shortname = "svcexport",
    doc = "The Service with the same name and namespace is offered to the other clusters.",
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
pub struct ServiceExportSpec {
    /// Labels that the imports get.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "super::schema::string_map")]
    pub exported_labels: Option<BTreeMap<String, String>>,
    /// Annotations that the imports get.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "super::schema::string_map")]
    pub exported_annotations: Option<BTreeMap<String, String>>,
}

/// What became of a ServiceExport.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceExportStatus {
    /// Valid, Ready and Conflict.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "super::schema::conditions")]
    pub conditions: Vec<Condition>,
}

/// A service of the clusterset that this cluster imports.
#[derive(Resource, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[resource(inherit = ServiceImportDefinition)]
pub struct ServiceImport {
    /// apiVersion and kind.
    #[serde(flatten)]
    pub types: Option<TypeMeta>,
    pub metadata: ObjectMeta,
    #[serde(default)]
    pub spec: Option<ServiceImportSpec>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<ServiceImportStatus>,
}

/// How an import is used.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "multicluster.x-k8s.io",
    version = "v1beta1",
    kind = "ServiceImport",
    root = "ServiceImportDefinition",
    namespaced,
    status = "ServiceImportStatus",
    derive = "PartialEq",
    shortname = "svcim",
    shortname = "svcimport",
    doc = "A service imported from the clusters of a clusterset.",
    printcolumn = r#"{"name": "Type", "type": "string", "jsonPath": ".spec.type", "description": "The type of this ServiceImport"}"#,
    printcolumn = r#"{"name": "IP", "type": "string", "jsonPath": ".spec.ips", "description": "The VIP for this ServiceImport"}"#,
    printcolumn = r#"{"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"}"#
)]
#[serde(rename_all = "camelCase")]
pub struct ServiceImportSpec {
    /// Ports of the clusterset IP.
    #[schemars(schema_with = "super::schema::atomic_list::<ImportPort>")]
    pub ports: Vec<ImportPort>,
    /// The clusterset IPs, in the order of `ipFamilies`. None when the import is headless.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 2))]
    pub ips: Vec<String>,
    /// ClusterSetIP or Headless.
    #[serde(rename = "type")]
    #[schemars(schema_with = "import_type")]
    pub import_type: String,
    /// ClientIP or None.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "super::schema::text")]
    pub session_affinity: Option<String>,
    /// How ClientIP affinity works.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "super::schema::required::<SessionAffinityConfig>")]
    pub session_affinity_config: Option<SessionAffinityConfig>,
    /// The families of this import.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 2))]
    pub ip_families: Vec<String>,
    /// Cluster, or Local: only to endpoints on the client's own node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "super::schema::text")]
    pub internal_traffic_policy: Option<String>,
    /// A preference among endpoints, PreferClose for example.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "super::schema::text")]
    pub traffic_distribution: Option<String>,
}

/// A port of an import.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ImportPort {
    /// Its name, unique within the import; none counts as a name too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "super::schema::text")]
    pub name: Option<String>,
    /// TCP, UDP or SCTP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "super::schema::text")]
    pub protocol: Option<String>,
    /// What is spoken on it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "super::schema::text")]
    pub app_protocol: Option<String>,
    /// Its number.
    pub port: i32,
}

/// How session affinity works.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SessionAffinityConfig {
    /// Of ClientIP.
    #[serde(rename = "clientIP", default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "super::schema::required::<ClientIpConfig>")]
    pub client_ip: Option<ClientIpConfig>,
}

/// How ClientIP affinity works.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClientIpConfig {
    /// How long a client sticks to its endpoint, seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "super::schema::required::<i32>")]
    pub timeout_seconds: Option<i32>,
}

/// Where an import comes from, and whether it can be used.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceImportStatus {
    /// The clusters that offer it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "super::schema::clusters::<ClusterStatus>")]
    pub clusters: Vec<ClusterStatus>,
    /// Ready.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "super::schema::conditions")]
    pub conditions: Vec<Condition>,
    /// Whether EndpointSlices exist for this import: Present or Absent.
    #[serde(
        rename = "endpointSliceObjects",
        default,
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(schema_with = "slice_presence")]
    pub endpoint_slice_objects: Option<String>,
}

/// The `endpointSliceObjects` of every import of Tombolo, because it writes EndpointSlices for all of them.
pub const SLICES_PRESENT: &str = "Present";

/// One cluster that offers an import.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterStatus {
    /// Its name, an RFC 1123 label.
    pub cluster: String,
}

fn import_type(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({"type": "string", "enum": ["ClusterSetIP", "Headless"]})
}

fn slice_presence(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({"type": "string", "enum": [SLICES_PRESENT, "Absent"]})
}
