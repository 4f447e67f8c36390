//! Finds out whether the namespace or Service that a command names exists. What the caller may not read is not judged.

use k8s_openapi::api::core::v1::{Namespace as NamespaceObject, Service};
use kube::ResourceExt;
use kube::api::Api;
use tombolo_clusterset::mesh::{ENABLED, MESH_LABEL};
use tombolo_clusterset::{Namespace, ServiceKey};
use tombolo_kubernetes::api::ServiceImport;

use super::cluster::Cluster;
use super::error::{Error, is_forbidden};
use super::ownership::read;
use crate::meshed::request::NamespaceLabel;

/// Why the pods of `namespace` get no sidecars. None if it has a label that requests them.
///
/// # Errors
/// If the API server does not answer.
pub async fn why_unmeshed(cluster: &Cluster, namespace: &Namespace) -> Result<Option<String>, Error> {
    let context = cluster.context();
    let api = Api::<NamespaceObject>::all(cluster.client());

    match api.get_opt(namespace.as_str()).await {
        Ok(None) => Ok(Some(format!("there is no namespace {namespace} in {context}"))),
        Ok(Some(found)) => Ok(NamespaceLabel::of(found.labels()).is_none().then(|| {
            format!(
                "the namespace {namespace} has no label for sidecars; run `kubectl --context {context} label namespace {namespace} {MESH_LABEL}={ENABLED}`, and restart its pods"
            )
        })),
        Err(error) if is_forbidden(&error) => Ok(None),
        Err(error) => Err(Error::api(format!("read Namespace {namespace}"), &error)),
    }
}

/// Whether the cluster has neither a Service nor a ServiceImport of this name.
///
/// # Errors
/// If the API server does not answer.
pub async fn lacks_service(cluster: &Cluster, service: &ServiceKey) -> Result<bool, Error> {
    let namespace = service.namespace.as_str();
    let name = service.name.as_str();
    let found = tokio::try_join!(
        read::<Service>(cluster, namespace, name),
        read::<ServiceImport>(cluster, namespace, name)
    );

    match found {
        Ok((own, imported)) => Ok(own.is_none() && imported.is_none()),
        Err(Error::Forbidden { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}
