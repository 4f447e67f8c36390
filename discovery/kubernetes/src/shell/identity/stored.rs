//! Migrates the Secret of an identity from before 0.4, which names no Kubernetes cluster.

use k8s_openapi::api::core::v1::Secret;
use kube::Api;
use kube::api::{Patch, PatchParams};
use tokio::time::timeout;

use super::REQUEST_TIMEOUT;
use crate::api::well_known::{BOUND_TO, IDENTITY_SECRET};

/// Binds the Secret to the cluster `uid`.
pub(super) async fn bind(secrets: &Api<Secret>, uid: &str) -> Result<(), String> {
    let patch = Patch::Merge(serde_json::json!({ "metadata": { "annotations": { BOUND_TO: uid } } }));
    let failed = |reason: String| format!("cannot write the Secret {IDENTITY_SECRET}: {reason}");
    let parameters = PatchParams::default();

    match timeout(
        REQUEST_TIMEOUT,
        secrets.patch(IDENTITY_SECRET, &parameters, &patch),
    )
    .await
    {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(failed(error.to_string())),
        Err(_) => Err(failed("the API server does not answer".to_owned())),
    }
}
