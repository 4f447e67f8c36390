//! Applies and deletes objects.

use std::time::Duration;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::Client;
use kube::api::{
    Api, ApiResource, DeleteParams, DynamicObject, Patch, PatchParams, PostParams, Preconditions,
    PropagationPolicy,
};
use kube::runtime::wait::{await_condition, conditions};
use serde_json::Value;

use super::cluster::Cluster;
use super::error::{Error, is_absent, is_conflict, watch_failed};
use super::progress::Change;
use crate::objects::{FIELD_MANAGER, NAME, Object};

/// How long the API server may take to serve a new CRD.
const ESTABLISHED_TIMEOUT: Duration = Duration::from_secs(30);

/// Applies `object` and returns what changed. With `dry_run`, nothing is changed.
pub(crate) async fn apply(cluster: &Cluster, object: &Object, dry_run: bool) -> Result<Change, Error> {
    let api = api(cluster.client(), object);
    let before = api
        .get_opt(&object.name)
        .await
        .map_err(|error| Error::api(format!("read {object}"), &error))?;
    if before.as_ref().is_some_and(|before| is_foreign(object, before)) {
        return Ok(Change::Unchanged);
    }
    if before.is_none() && dry_run {
        // A server-side dry run would fail if the namespace does not exist yet.
        return Ok(Change::Created);
    }
    let parameters = PatchParams {
        dry_run,
        ..PatchParams::apply(FIELD_MANAGER).force()
    };
    let after = api
        .patch(&object.name, &parameters, &Patch::Apply(&object.value))
        .await
        .map_err(|error| Error::api(format!("apply {object}"), &error))?;
    let change = match before {
        None => Change::Created,
        Some(before) if without_server_fields(&before) == without_server_fields(&after) => Change::Unchanged,
        Some(_) => Change::Changed,
    };
    if !dry_run && object.kind == "CustomResourceDefinition" {
        wait_until_established(cluster, &object.name).await?;
    }
    Ok(change)
}

/// Creates a CRD. One that exists is not changed, even if it has appeared just now. With `dry_run`, nothing is created.
pub(crate) async fn create_definition(
    cluster: &Cluster,
    definition: &Object,
    dry_run: bool,
) -> Result<Change, Error> {
    let failed = |error: &kube::Error| Error::api(format!("create {definition}"), error);
    let parameters = PostParams {
        dry_run,
        field_manager: Some(FIELD_MANAGER.to_owned()),
    };
    let new = serde_json::from_value(definition.value.clone());
    let new = new.map_err(|error| failed(&kube::Error::SerdeError(error)))?;
    let change = match api(cluster.client(), definition).create(&parameters, &new).await {
        Ok(_) => Change::Created,
        Err(error) if is_conflict(&error) => Change::Unchanged,
        Err(error) => return Err(failed(&error)),
    };
    if !dry_run {
        wait_until_established(cluster, &definition.name).await?;
    }
    Ok(change)
}

/// Whether `found` is a Namespace that Tombolo did not create. It is not changed: the labels would enforce
/// Tombolo's pod security profile on other pods, and `leave` would delete the Namespace with everything in
/// it. The same holds for a PriorityClass, whose value cannot change.
pub(super) fn is_foreign(object: &Object, found: &DynamicObject) -> bool {
    let part_of = found
        .metadata
        .labels
        .as_ref()
        .and_then(|labels| labels.get("app.kubernetes.io/part-of"));
    matches!(object.kind.as_str(), "Namespace" | "PriorityClass") && part_of.map(String::as_str) != Some(NAME)
}

/// Deletes `object` and waits until it is gone. `None` if it did not exist.
pub(crate) async fn delete(
    cluster: &Cluster,
    object: &Object,
    within: Duration,
) -> Result<Option<Change>, Error> {
    delete_by(
        api(cluster.watching(), object),
        &object.name,
        &object.to_string(),
        within,
    )
    .await
}

/// Deletes `object` without waiting. Returns whether it existed. With `dry_run`, nothing is deleted.
pub(crate) async fn delete_if_present(
    cluster: &Cluster,
    object: &Object,
    dry_run: bool,
) -> Result<bool, Error> {
    if dry_run {
        return exists(cluster, object).await;
    }

    let api = api(cluster.client(), object);
    Ok(request_delete(&api, &object.name, &object.to_string())
        .await?
        .is_some())
}

/// Whether the cluster has an object of this kind and name.
pub(crate) async fn exists(cluster: &Cluster, object: &Object) -> Result<bool, Error> {
    let found = api(cluster.client(), object).get_metadata_opt(&object.name).await;
    Ok(found
        .map_err(|error| Error::api(format!("read {object}"), &error))?
        .is_some())
}

/// Deletes `object` without waiting.
pub(crate) async fn delete_without_waiting(cluster: &Cluster, object: &Object) -> Result<(), Error> {
    let api = api(cluster.client(), object);
    request_delete(&api, &object.name, &object.to_string())
        .await
        .map(drop)
}

/// Like [`delete`], with an API of [`Cluster::watching`].
pub(crate) async fn delete_by(
    api: Api<DynamicObject>,
    name: &str,
    what: &str,
    within: Duration,
) -> Result<Option<Change>, Error> {
    let Some(uid) = request_delete(&api, name, what).await? else {
        return Ok(None);
    };
    let removed = tokio::time::timeout(within, await_condition(api, name, conditions::is_deleted(&uid)));
    match removed.await {
        Ok(Ok(_)) => Ok(Some(Change::Deleted)),
        Ok(Err(error)) => Err(watch_failed(what, &error)),
        Err(_) => Err(Error::Late {
            what: format!("the deletion of {what}"),
            seconds: within.as_secs(),
            why:
                "finalizers or dependent objects may block it. Check it with `kubectl get`, then run this command again"
                    .to_owned(),
        }),
    }
}

/// Requests the deletion and returns the object's UID; `None` if it did not exist.
async fn request_delete(api: &Api<DynamicObject>, name: &str, what: &str) -> Result<Option<String>, Error> {
    let failed = |error: &kube::Error| Error::api(format!("delete {what}"), error);
    let Some(found) = api.get_opt(name).await.map_err(|error| failed(&error))? else {
        return Ok(None);
    };
    let uid = found.metadata.uid.clone().unwrap_or_default();
    let parameters = DeleteParams {
        // Delete dependent objects first, so that a Deployment is gone only after its pods.
        propagation_policy: Some(PropagationPolicy::Foreground),
        preconditions: Some(Preconditions {
            uid: Some(uid.clone()),
            ..Preconditions::default()
        }),
        ..DeleteParams::default()
    };
    match api.delete(name, &parameters).await {
        Ok(_) => Ok(Some(uid)),
        Err(error) if is_absent(&error) => Ok(None),
        Err(error) => Err(failed(&error)),
    }
}

pub(crate) fn api(client: Client, object: &Object) -> Api<DynamicObject> {
    let (group, version) = object
        .api_version
        .split_once('/')
        .unwrap_or(("", object.api_version.as_str()));
    let resource = ApiResource {
        group: group.to_owned(),
        version: version.to_owned(),
        api_version: object.api_version.clone(),
        kind: object.kind.clone(),
        plural: object.plural.clone(),
    };
    match &object.namespace {
        Some(namespace) => Api::namespaced_with(client, namespace, &resource),
        None => Api::all_with(client, &resource),
    }
}

async fn wait_until_established(cluster: &Cluster, name: &str) -> Result<(), Error> {
    let api: Api<CustomResourceDefinition> = Api::all(cluster.watching());
    let waited = await_condition(api, name, conditions::is_crd_established());
    match tokio::time::timeout(ESTABLISHED_TIMEOUT, waited).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(watch_failed(&format!("CustomResourceDefinition {name}"), &error)),
        Err(_) => Err(Error::Late {
            what: format!("CustomResourceDefinition {name}"),
            seconds: ESTABLISHED_TIMEOUT.as_secs(),
            why: format!("the API server does not serve it yet; check `kubectl describe crd {name}`"),
        }),
    }
}

/// The object without fields that the API server maintains.
fn without_server_fields(object: &DynamicObject) -> Value {
    let mut metadata = object.metadata.clone();
    metadata.managed_fields = None;
    metadata.resource_version = None;
    metadata.generation = None;
    let mut data = object.data.clone();
    if let Some(fields) = data.as_object_mut() {
        fields.remove("status");
    }
    serde_json::json!({ "metadata": metadata, "data": data })
}
