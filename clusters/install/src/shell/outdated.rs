//! Reads which release runs in each pod of a cluster, with the permissions of the caller.

use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams};
use tombolo_clusterset::mesh::SIDECAR_LABEL;

use super::cluster::Cluster;
use super::error::{Error, is_forbidden, reason};
use super::list;
use crate::objects::NAME;
use crate::outdated::PodRelease;

/// The pods with a sidecar or a proxy of node mode, those of Gateways, and those of the member in `own_namespace`.
///
/// The inner error says that the caller may not list them. The Job of the brokers' chart has no such permission.
///
/// # Errors
/// If the API server fails for another reason.
pub async fn pods(
    cluster: &Cluster,
    own_namespace: Option<&str>,
) -> Result<Result<Vec<PodRelease>, String>, Error> {
    let api = Api::<Pod>::all(cluster.client());
    let of_tombolo = format!("app.kubernetes.io/part-of={NAME},!{SIDECAR_LABEL}");
    let mut pods = Vec::new();

    for labels in [SIDECAR_LABEL, &of_tombolo] {
        let selected = ListParams::default().labels(labels);
        match list::all(&api, selected, |pod| PodRelease::of(&pod, own_namespace)).await {
            Ok(found) => pods.extend(found),
            Err(error) if is_forbidden(&error) => return Ok(Err(reason(&error))),
            Err(error) => return Err(Error::api("list the pods", &error)),
        }
    }
    Ok(Ok(pods))
}
