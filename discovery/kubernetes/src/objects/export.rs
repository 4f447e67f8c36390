//! The ServiceExports that the agent creates in a namespace with the label for failover.

use k8s_openapi::api::core::v1::{Namespace, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::model::policy::{FAILOVER_CLUSTERSET, FAILOVER_LABEL};

use crate::api::ServiceExport;
use crate::api::well_known::{EXPORTED_BY, MANAGED_BY, TOMBOLO};
use crate::observe::{self, LAST_APPLIED, annotation, is_own_service, label};

/// The export of the Service `key`, which has this UID. It has none of the Service's labels, so no GitOps tool prunes it.
#[must_use]
pub fn manifest(key: &ServiceKey, service_uid: &str) -> ServiceExport {
    let owner = OwnerReference {
        api_version: "v1".to_owned(),
        kind: "Service".to_owned(),
        name: key.name.to_string(),
        uid: service_uid.to_owned(),
        ..OwnerReference::default()
    };

    ServiceExport {
        types: Some(kube::api::TypeMeta::resource::<ServiceExport>()),
        metadata: ObjectMeta {
            name: Some(key.name.to_string()),
            namespace: Some(key.namespace.to_string()),
            labels: Some([(EXPORTED_BY.to_owned(), TOMBOLO.to_owned())].into()),
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        },
        ..ServiceExport::default()
    }
}

/// Whether the export is Tombolo's. A user takes it over by removing the mark, or by applying a manifest of it with kubectl or Helm.
#[must_use]
pub fn is_ours(export: &ObjectMeta) -> bool {
    let is_declared = annotation(export, LAST_APPLIED).is_some() || label(export, MANAGED_BY).is_some();
    label(export, EXPORTED_BY) == Some(TOMBOLO) && !is_declared
}

/// Whether the namespace has the label.
#[must_use]
pub fn has_failover_label(namespace: &Namespace) -> bool {
    label(&namespace.metadata, FAILOVER_LABEL) == Some(FAILOVER_CLUSTERSET)
}

/// Whether the label of `namespace` asks for an export of `service`.
#[must_use]
pub fn is_wanted(namespace: &Namespace, service: &Service, has_disk: bool) -> bool {
    has_failover_label(namespace)
        && !is_own_service(&service.metadata)
        && observe::service(service).is_ok_and(|service| service.fails_over_if(!has_disk))
}
