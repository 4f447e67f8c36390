//! One request to the API server.

use std::time::Duration;

use kube::api::PatchParams;
use tokio::time::timeout;

use crate::failure::Failure;
use crate::scaling::FIELD_MANAGER;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn patch_params() -> PatchParams {
    PatchParams::apply(FIELD_MANAGER)
}

pub(super) async fn request<T>(call: impl Future<Output = kube::Result<T>>) -> Result<T, Failure> {
    match timeout(REQUEST_TIMEOUT, call).await {
        Ok(answer) => answer.map_err(|error| Failure::of(&error)),
        Err(_) => Err(Failure::Unreachable("the API server does not answer".to_owned())),
    }
}
