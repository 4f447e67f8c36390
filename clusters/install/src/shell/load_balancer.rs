//! Replaces a Service whose kind of load balancer changes.

use std::time::Duration;

use k8s_openapi::api::core::v1::Service;
use kube::api::Api;

use super::apply;
use super::cluster::Cluster;
use super::error::Error;
use super::progress::Progress;
use crate::load_balancer::needs_new_service;
use crate::objects::Object;

/// A cloud can take minutes to delete a load balancer.
const DELETE_TIMEOUT: Duration = Duration::from_secs(300);

/// Deletes the existing Service if `wanted` is one with another kind of load balancer. Returns whether it is. With `dry_run`,
/// nothing is deleted.
pub(super) async fn delete_if_kind_changes(
    cluster: &Cluster,
    wanted: &Object,
    dry_run: bool,
    progress: &mut dyn Progress,
) -> Result<bool, Error> {
    let ("Service", Some(namespace)) = (wanted.kind.as_str(), &wanted.namespace) else {
        return Ok(false);
    };
    let failed = |error: &kube::Error| Error::api(format!("read {wanted}"), error);

    let api = Api::<Service>::namespaced(cluster.client(), namespace);
    let existing = api.get_opt(&wanted.name).await.map_err(|error| failed(&error))?;
    let service = serde_json::from_value(wanted.value.clone());
    let service = service.map_err(|error| failed(&kube::Error::SerdeError(error)))?;
    if !existing.is_some_and(|existing| needs_new_service(&existing, &service)) {
        return Ok(false);
    }

    progress.done(&format!(
        "{wanted} gets another kind of load balancer, so it is created anew and its address changes"
    ));
    if !dry_run {
        progress.waiting(&format!("the load balancer of {wanted} is being deleted"));
        apply::delete(cluster, wanted, DELETE_TIMEOUT).await?;
    }
    Ok(true)
}
