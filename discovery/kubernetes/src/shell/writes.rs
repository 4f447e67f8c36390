//! Executes single writes to the API server.

use std::fmt::Debug;
use std::time::Duration;

use k8s_openapi::api::core::v1::{ConfigMap, Namespace as ApiNamespace, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use kube::core::{DynamicObject, NamespaceResourceScope};
use kube::{Api, Client, Resource};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::timeout;
use tombolo_clusterset::mesh::{SETTINGS_CONFIG_MAP, SETTINGS_KEY};
use tombolo_clusterset::{Namespace, ServiceKey};

use crate::api::well_known::{FIELD_MANAGER, MANAGED_BY, RELEASED_PORTS, TOMBOLO};
use crate::api::{ClusterProperty, ServiceExport, ServiceImport};
use crate::cache::policies::resource;
use crate::cache::store::ObjectId;
use crate::failure::Failure;
use crate::objects::{ObjectIdentity, export};
use crate::plan::Action;
use crate::reconciler::WriteResult;

/// Timeout of a write.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Executes one write. `system` is the namespace that Tombolo runs in.
///
/// `time_in_flight` limits the writes that contain gateway ports: Services and the record of released ports. So those of a former
/// leader have ended before the next leader starts.
pub(super) async fn execute(
    client: &Client,
    system: &Namespace,
    action: &Action,
    time_in_flight: Duration,
) -> Result<WriteResult, Failure> {
    let time_limit = match action {
        Action::ApplyService(_) | Action::ReplaceService { .. } | Action::ApplyReleasedPorts { .. } => {
            time_in_flight
        }
        _ => WRITE_TIMEOUT,
    };
    match timeout(time_limit, request(client, system, action)).await {
        Ok(result) => result,
        Err(_) => Err(Failure::Unreachable(format!(
            "no answer within {} s",
            time_limit.as_secs()
        ))),
    }
}

async fn request(client: &Client, system: &Namespace, action: &Action) -> Result<WriteResult, Failure> {
    match action {
        Action::ApplyService(service) => {
            let api = namespaced::<Service>(client, service.import.namespace.as_str());
            let written = apply(&api, &service.name(), &service.manifest()).await?;
            Ok(WriteResult::Service(Box::new(written)))
        }
        Action::ReplaceService { service, uid } => {
            let api = namespaced::<Service>(client, service.import.namespace.as_str());
            let patch = Patch::Merge(service.replacement(uid));
            let params = PatchParams {
                field_manager: Some(FIELD_MANAGER.to_owned()),
                ..PatchParams::default()
            };
            let written = api.patch(&service.name(), &params, &patch).await;
            let written = written.map_err(|error| Failure::of(&error))?;
            Ok(WriteResult::Service(Box::new(written)))
        }
        Action::DeleteService { id, uid } => {
            delete::<Service>(client, id, uid, None).await?;
            let id = id.clone();
            let uid = uid.clone();
            Ok(WriteResult::ServiceDeleted { id, uid })
        }
        Action::ApplyImport(import) => {
            let api = namespaced::<ServiceImport>(client, import.key.namespace.as_str());
            let written = apply(&api, import.key.name.as_str(), &import.manifest()).await?;
            Ok(WriteResult::Import(Box::new(written)))
        }
        Action::ApplyImportStatus { key, status } => {
            let api = namespaced::<ServiceImport>(client, key.namespace.as_str());
            let written = apply_status(&api, key.name.as_str(), &status.manifest(key)).await?;
            Ok(WriteResult::Import(Box::new(written)))
        }
        Action::DeleteImport { key, uid } => {
            let id = ObjectId::new(key.namespace.as_str(), key.name.as_str());
            delete::<ServiceImport>(client, &id, uid, None).await?;
            let uid = uid.clone();
            Ok(WriteResult::ImportDeleted { id, uid })
        }
        Action::ApplySlice(slice) => {
            let api = namespaced::<EndpointSlice>(client, slice.namespace().as_str());
            let written = apply(&api, &slice.name, &slice.manifest()).await?;
            Ok(WriteResult::Slice(Box::new(written)))
        }
        Action::RewriteSlice { slice, moved_after } => {
            let api = namespaced::<EndpointSlice>(client, slice.namespace().as_str());
            let written = apply(&api, &slice.name, &slice.marked_manifest(moved_after)).await?;
            Ok(WriteResult::Slice(Box::new(written)))
        }
        Action::DeleteSlice { id, uid } => {
            delete::<EndpointSlice>(client, id, uid, None).await?;
            let id = id.clone();
            let uid = uid.clone();
            Ok(WriteResult::SliceDeleted { id, uid })
        }
        Action::DeleteInvalidSlice { id, identity } => {
            let ObjectIdentity {
                uid,
                resource_version,
            } = identity;
            delete::<EndpointSlice>(client, id, uid, Some(resource_version)).await?;
            let id = id.clone();
            let uid = uid.clone();
            Ok(WriteResult::SliceDeleted { id, uid })
        }
        Action::CreateExport { key, service_uid } => {
            let api = namespaced::<ServiceExport>(client, key.namespace.as_str());
            let params = PostParams {
                field_manager: Some(FIELD_MANAGER.to_owned()),
                ..PostParams::default()
            };
            let written = api.create(&params, &export::manifest(key, service_uid)).await;
            Ok(WriteResult::Export(Box::new(
                written.map_err(|error| Failure::of(&error))?,
            )))
        }
        Action::DeleteExport { key, has_disk } => delete_export(client, key, *has_disk).await,
        Action::ApplyExportStatus { key, conditions } => {
            let api = namespaced::<ServiceExport>(client, key.namespace.as_str());
            let status = json!({
                "apiVersion": "multicluster.x-k8s.io/v1beta1", "kind": "ServiceExport",
                "metadata": {"name": key.name, "namespace": key.namespace},
                "status": {"conditions": conditions},
            });
            let written = apply_status(&api, key.name.as_str(), &status).await?;
            Ok(WriteResult::Export(Box::new(written)))
        }
        Action::ApplyProperty { name, value } => {
            let property = json!({
                "apiVersion": "about.k8s.io/v1beta1", "kind": "ClusterProperty",
                "metadata": {"name": name, "labels": {MANAGED_BY: TOMBOLO}}, "spec": {"value": value},
            });
            let written = apply(&Api::<ClusterProperty>::all(client.clone()), name, &property).await?;
            Ok(WriteResult::Property(Box::new(written)))
        }
        Action::ApplyReleasedPorts { count, record } => {
            let written = apply_config_map(client, system, RELEASED_PORTS, &json!(record)).await?;
            Ok(WriteResult::Released {
                count: *count,
                map: Box::new(written),
            })
        }
        Action::ApplyPolicyStatus {
            name,
            resource_version,
            status,
        } => {
            let resource = resource(name.kind);
            let api: Api<DynamicObject> =
                Api::namespaced_with(client.clone(), name.namespace.as_str(), &resource);
            let patch = json!({"metadata": {"resourceVersion": resource_version}, "status": status});
            let params = PatchParams {
                field_manager: Some(FIELD_MANAGER.to_owned()),
                ..PatchParams::default()
            };
            let written = api.patch_status(&name.name, &params, &Patch::Merge(patch)).await;
            let written = written.map_err(|error| Failure::of(&error))?;
            Ok(WriteResult::Policy(name.kind, Box::new(written)))
        }
        Action::ApplySidecarSettings(settings) => {
            let text =
                serde_json::to_string(settings).map_err(|error| Failure::Rejected(error.to_string()))?;
            let data = json!({SETTINGS_KEY: text});
            let written = apply_config_map(client, system, SETTINGS_CONFIG_MAP, &data).await?;
            Ok(WriteResult::SidecarSettings(Box::new(written)))
        }
    }
}

/// Reads the current objects first. A watch that lags must not withdraw a service, or delete an export that a user has taken over.
async fn delete_export(client: &Client, key: &ServiceKey, has_disk: bool) -> Result<WriteResult, Failure> {
    let id = ObjectId::new(key.namespace.as_str(), key.name.as_str());
    let namespaces = Api::<ApiNamespace>::all(client.clone());
    let services = namespaced::<Service>(client, &id.namespace);
    let exports = namespaced::<ServiceExport>(client, &id.namespace);

    let current = tokio::try_join!(
        namespaces.get(&id.namespace),
        services.get(&id.name),
        exports.get(&id.name)
    );
    let (namespace, service, found) = current.map_err(|error| Failure::of(&error))?;
    if export::is_wanted(&namespace, &service, has_disk) || !export::is_ours(&found.metadata) {
        return Err(Failure::Conflict);
    }

    let ObjectIdentity {
        uid,
        resource_version,
    } = ObjectIdentity::of(&found.metadata);
    delete::<ServiceExport>(client, &id, &uid, Some(&resource_version)).await?;
    Ok(WriteResult::ExportDeleted { id, uid })
}

async fn apply_config_map(
    client: &Client,
    system: &Namespace,
    name: &str,
    data: &Value,
) -> Result<ConfigMap, Failure> {
    let map = json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": name, "namespace": system}, "data": data,
    });
    apply(&namespaced::<ConfigMap>(client, system.as_str()), name, &map).await
}

fn namespaced<K>(client: &Client, namespace: &str) -> Api<K>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
{
    Api::namespaced(client.clone(), namespace)
}

async fn apply<K>(api: &Api<K>, name: &str, manifest: &Value) -> Result<K, Failure>
where
    K: Clone + Debug + DeserializeOwned,
{
    api.patch(name, &apply_params(), &Patch::Apply(manifest))
        .await
        .map_err(|error| Failure::of(&error))
}

/// Applies a status. This never creates the object.
async fn apply_status<K>(api: &Api<K>, name: &str, manifest: &impl Serialize) -> Result<K, Failure>
where
    K: Clone + Debug + DeserializeOwned,
{
    let manifest = serde_json::to_value(manifest).map_err(|error| Failure::Rejected(error.to_string()))?;
    api.patch_status(name, &apply_params(), &Patch::Apply(&manifest))
        .await
        .map_err(|error| Failure::of(&error))
}

/// Server-side apply that takes over fields from other field managers.
fn apply_params() -> PatchParams {
    PatchParams::apply(FIELD_MANAGER).force()
}

/// Deletes the object with this UID and, if given, this resourceVersion. An object that does not exist counts as deleted.
async fn delete<K>(client: &Client, id: &ObjectId, uid: &str, version: Option<&String>) -> Result<(), Failure>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned,
{
    let params = DeleteParams {
        preconditions: Some(Preconditions {
            uid: Some(uid.to_owned()),
            resource_version: version.cloned(),
        }),
        ..DeleteParams::background()
    };
    match namespaced::<K>(client, &id.namespace)
        .delete(&id.name, &params)
        .await
    {
        Ok(_) => Ok(()),
        Err(error) => match Failure::of(&error) {
            Failure::NotFound => Ok(()),
            failure => Err(failure),
        },
    }
}
