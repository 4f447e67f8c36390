//! Recognises a cluster that was restored from the back-up of a member.

use k8s_openapi::api::core::v1::{Namespace, Secret};
use kube::ResourceExt;
use kube::api::Api;
use tombolo_kubernetes::api::well_known::{BOUND_TO, IDENTIFYING_NAMESPACE};

use super::cluster::Cluster;
use super::error::Error;
use crate::objects::IDENTITY_SECRET;

/// Whether the identity in `namespace` belongs to another Kubernetes cluster.
pub(super) async fn is_copy(cluster: &Cluster, namespace: &str) -> Result<bool, Error> {
    let secret = Api::<Secret>::namespaced(cluster.client(), namespace)
        .get_metadata_opt(IDENTITY_SECRET)
        .await
        .map_err(|error| Error::api(format!("read Secret {namespace}/{IDENTITY_SECRET}"), &error))?;
    let Some(bound) = secret.and_then(|secret| secret.annotations().get(BOUND_TO).cloned()) else {
        return Ok(false);
    };

    let identifying = Api::<Namespace>::all(cluster.client())
        .get_metadata(IDENTIFYING_NAMESPACE)
        .await
        .map_err(|error| Error::api(format!("read Namespace {IDENTIFYING_NAMESPACE}"), &error))?;
    Ok(identifying.uid() != Some(bound))
}
