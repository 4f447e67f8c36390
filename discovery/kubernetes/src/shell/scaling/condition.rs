//! Writes the condition `Scalable` of a ServiceExport.

use kube::api::Patch;
use kube::{Api, Client};
use serde_json::json;
use tombolo_clusterset::ServiceKey;

use super::request::{patch_params, request};
use crate::api::ServiceExport;
use crate::conditions::{Statement, status_of};
use crate::failure::Failure;
use crate::scaling::Status;

const TYPE: &str = "Scalable";

/// None removes the condition.
pub(super) async fn write(
    client: &Client,
    key: &ServiceKey,
    status: Option<&Status>,
    now: jiff::Timestamp,
) -> Result<(), Failure> {
    let api = Api::<ServiceExport>::namespaced(client.clone(), key.namespace.as_str());
    let Some(export) = request(api.get_opt(key.name.as_str())).await? else {
        return Ok(());
    };
    let old = export
        .status
        .unwrap_or_default()
        .conditions
        .into_iter()
        .find(|one| one.type_ == TYPE);

    let new = status.map(|status| {
        let statement = Statement {
            name: TYPE,
            status: status_of(status.is_met),
            reason: status.reason,
            message: &status.message,
        };
        statement.after(old.as_slice(), now)
    });
    if new == old {
        return Ok(());
    }

    let applied = json!({
        "apiVersion": "multicluster.x-k8s.io/v1beta1", "kind": "ServiceExport",
        "metadata": {"name": key.name, "namespace": key.namespace},
        "status": {"conditions": new.as_slice()},
    });
    request(api.patch_status(key.name.as_str(), &patch_params().force(), &Patch::Apply(applied)))
        .await
        .map(drop)
}
