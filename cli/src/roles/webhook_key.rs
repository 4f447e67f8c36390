//! The pod that makes the key of the webhook. It keeps running, because a tool may delete the Secret or replace the webhook.

use std::time::Duration;

use anyhow::Result;
use tokio::time::{sleep, timeout};
use tombolo_clusterset::Namespace;
use tombolo_install::shell::webhook_key::reconcile;

/// Labelled pods are refused for up to this time after the webhook has lost its certificate.
const INTERVAL: Duration = Duration::from_secs(2);
/// Time limit for one round, in case the API server disappears.
const ROUND_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) async fn run(namespace: &Namespace) -> Result<()> {
    super::run("webhook-key", "", |_, shutdown| async move {
        tokio::select! {
            failure = maintain(namespace) => failure,
            () = shutdown.drain() => Ok(()),
        }
    })
    .await
}

async fn maintain(namespace: &Namespace) -> Result<()> {
    let client = tombolo_kubernetes::client().await?;

    loop {
        match timeout(ROUND_TIMEOUT, reconcile(&client, namespace.as_str())).await {
            Ok(Ok(true)) => tracing::info!("the API server now trusts the certificate of the webhook"),
            Ok(Ok(false)) => {}
            Ok(Err(error)) => tracing::warn!(%error, "cannot maintain the key of the webhook; retrying"),
            Err(_) => tracing::warn!("the API server does not answer; retrying"),
        }
        sleep(INTERVAL).await;
    }
}
