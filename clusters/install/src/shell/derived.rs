//! Deletes the objects that the agent created in user namespaces. Call this only when no agent is running.

use std::fmt::Debug;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::ready;
use futures_util::{StreamExt, TryStreamExt, stream};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{Api, ApiResource, ListParams, ObjectMeta, Patch, PatchParams};
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::json;
use std::collections::BTreeSet;
use tombolo_clusterset::ClusterId;
use tombolo_kubernetes::api::{ClusterProperty, ServiceExport, ServiceImport, about, well_known};
use tombolo_kubernetes::objects::export;

use super::apply::delete_by;
use super::cluster::Cluster;
use super::error::{Error, is_absent};
use super::progress::Progress;

/// Timeout for each deletion. These objects have no finalizers of Tombolo.
const DELETE_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of parallel deletions. A cluster can have thousands of imports with about five objects each.
const PARALLEL_DELETIONS: usize = 16;
/// Objects per page of a list.
const PAGE: u32 = 500;

/// Deletes EndpointSlices, derived Services and imports, and removes Tombolo's conditions from exports.
/// Returns the names of the deleted objects.
pub(crate) async fn remove(cluster: &Cluster, progress: &mut dyn Progress) -> Result<Vec<String>, Error> {
    let mut removed = Vec::new();
    let slices = format!("{}={}", well_known::SLICE_MANAGED_BY, well_known::SLICE_MANAGER);
    removed.extend(remove_all::<EndpointSlice>(cluster, &slices, |_| true).await?);
    let services = format!(
        "{}={},{}",
        well_known::MANAGED_BY,
        well_known::TOMBOLO,
        well_known::IMPORT
    );
    removed.extend(remove_all::<Service>(cluster, &services, |_| true).await?);
    removed.extend(remove_all::<ServiceImport>(cluster, "", is_managed_by_agent).await?);
    removed.extend(remove_all::<ClusterProperty>(cluster, "", about::is_ours).await?);
    removed.extend(remove_all::<ServiceExport>(cluster, "", export::is_ours).await?);
    let cleared = clear_conditions(cluster).await?;
    progress.done(&format!(
        "deleted {} derived objects and the conditions of {cleared} ServiceExports",
        removed.len()
    ));
    Ok(removed)
}

fn is_managed_by_agent(metadata: &ObjectMeta) -> bool {
    let managers = metadata.managed_fields.iter().flatten();
    managers
        .filter(|entry| entry.subresource.is_none())
        .any(|entry| entry.manager.as_deref() == Some(well_known::FIELD_MANAGER))
}

async fn remove_all<K>(
    cluster: &Cluster,
    labels: &str,
    is_ours: impl Fn(&ObjectMeta) -> bool,
) -> Result<Vec<String>, Error>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug,
{
    let kind = K::kind(&());
    let mut parameters = ListParams::default().limit(PAGE);
    if !labels.is_empty() {
        parameters = parameters.labels(labels);
    }
    let mut found = Vec::new();
    loop {
        let page = match Api::<K>::all(cluster.client()).list_metadata(&parameters).await {
            Ok(page) => page,
            // The CRD is deleted already.
            Err(error) if is_absent(&error) => return Ok(Vec::new()),
            Err(error) => return Err(Error::api(format!("list {kind}"), &error)),
        };
        found.extend(page.items.into_iter().map(|item| item.metadata));
        match page.metadata.continue_.filter(|token| !token.is_empty()) {
            Some(token) => parameters = parameters.continue_token(&token),
            None => break,
        }
    }
    let resource = ApiResource::erase::<K>(&());
    let delete = |metadata: ObjectMeta| {
        let name = metadata.name.unwrap_or_default();
        let (api, what) = match metadata.namespace {
            Some(namespace) => (
                Api::namespaced_with(cluster.watching(), &namespace, &resource),
                format!("{kind} {namespace}/{name}"),
            ),
            None => (
                Api::all_with(cluster.watching(), &resource),
                format!("{kind} {name}"),
            ),
        };
        async move {
            let deleted = delete_by(api, &name, &what, DELETE_TIMEOUT).await?;
            Ok(deleted.map(|_| what))
        }
    };
    let is_ours = found.into_iter().filter(is_ours);
    let deletions = stream::iter(is_ours.map(delete)).buffer_unordered(PARALLEL_DELETIONS);
    deletions
        .try_filter_map(|removed| ready(Ok(removed)))
        .try_collect()
        .await
}

/// Applies an empty list with the agent's field manager. This removes the agent's conditions and keeps those
/// of others.
async fn clear_conditions(cluster: &Cluster) -> Result<usize, Error> {
    let exports = match Api::<ServiceExport>::all(cluster.client())
        .list(&ListParams::default())
        .await
    {
        Ok(list) => list.items,
        Err(error) if is_absent(&error) => return Ok(0),
        Err(error) => return Err(Error::api("list ServiceExports", &error)),
    };
    let mut cleared = 0;
    for export in exports {
        let is_ours = export
            .status
            .as_ref()
            .is_some_and(|status| !status.conditions.is_empty());
        let (Some(namespace), name, true) = (export.namespace(), export.name_any(), is_ours) else {
            continue;
        };
        let empty = json!({
            "apiVersion": ServiceExport::api_version(&()),
            "kind": ServiceExport::kind(&()),
            "metadata": { "name": name },
            // An omitted list would result in `status: null`, which the CRD does not allow.
            "status": { "conditions": [] },
        });
        let api: Api<ServiceExport> = Api::namespaced(cluster.client(), &namespace);
        let parameters = PatchParams::apply(well_known::FIELD_MANAGER).force();
        match api.patch_status(&name, &parameters, &Patch::Apply(&empty)).await {
            Ok(_) => cleared += 1,
            Err(error) if is_absent(&error) => {}
            Err(error) => {
                return Err(Error::api(
                    format!("clear the conditions of {namespace}/{name}"),
                    &error,
                ));
            }
        }
    }
    Ok(cleared)
}

/// Waits until no import in `peer` lists the cluster `leaver`.
pub(crate) async fn wait_until_unused(peer: &Cluster, leaver: &ClusterId) -> Result<(), Error> {
    let mut events = pin!(watcher(imports(peer), watcher::Config::default()).default_backoff());
    let mut listing_imports = BTreeSet::new();
    let mut complete = false;
    while let Some(event) = events.next().await {
        let key = |import: &ServiceImport| (import.namespace(), import.name_any());
        match event {
            Ok(Event::Init) => {
                listing_imports.clear();
                complete = false;
            }
            Ok(Event::InitApply(import) | Event::Apply(import)) => {
                if lists_cluster(&import, leaver) {
                    listing_imports.insert(key(&import));
                } else {
                    listing_imports.remove(&key(&import));
                }
            }
            Ok(Event::Delete(import)) => {
                listing_imports.remove(&key(&import));
            }
            Ok(Event::InitDone) => complete = true,
            Err(watcher::Error::InitialListFailed(kube::Error::Api(status))) if status.code == 403 => {
                return Err(Error::Forbidden {
                    doing: format!("list ServiceImports of {}", peer.context()),
                    reason: status.message,
                });
            }
            // The watcher retries with back-off. The caller has a timeout.
            Err(_) => complete = false,
        }
        if complete && listing_imports.is_empty() {
            return Ok(());
        }
    }
    Ok(())
}

fn lists_cluster(import: &ServiceImport, leaver: &ClusterId) -> bool {
    let clusters = import.status.as_ref().map(|status| status.clusters.as_slice());
    clusters
        .unwrap_or_default()
        .iter()
        .any(|entry| entry.cluster == leaver.as_str())
}

/// The ServiceImports of a cluster.
fn imports(cluster: &Cluster) -> Api<ServiceImport> {
    Api::all(cluster.watching())
}
