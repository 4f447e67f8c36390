//! Makes the key of the webhook inside the cluster, for manifests that were rendered without one.

use k8s_openapi::ByteString;
use k8s_openapi::api::admissionregistration::v1::MutatingWebhookConfiguration;
use k8s_openapi::api::core::v1::Secret;
use kube::Client;
use kube::api::{Api, Patch, PatchParams, PostParams};
use serde_json::json;

use super::error::Error;
use crate::certificate::WebhookCertificate;
use crate::objects::{SIDECAR_POLICY, WEBHOOK_SECRET, webhook_secret};

/// Creates the Secret if it is missing, and lets the API server trust its certificate. Returns whether that trust has changed.
///
/// # Errors
/// If a request fails, also because another client was faster. The call can be repeated.
pub async fn reconcile(client: &Client, namespace: &str) -> Result<bool, Error> {
    let certificate = stored_or_new(client, namespace).await?;
    let bundle = Some(ByteString(certificate.certificate.into_bytes()));

    let failed = |error| {
        Error::api(
            format!("update MutatingWebhookConfiguration {SIDECAR_POLICY}"),
            &error,
        )
    };
    let api = Api::<MutatingWebhookConfiguration>::all(client.clone());
    let configuration = api.get(SIDECAR_POLICY).await.map_err(failed)?;

    let webhooks = configuration.webhooks.iter().flatten();
    let changes: Vec<_> = webhooks
        .filter(|webhook| webhook.client_config.ca_bundle != bundle)
        .map(|webhook| json!({ "name": webhook.name, "clientConfig": { "caBundle": bundle } }))
        .collect();
    if changes.is_empty() {
        return Ok(false);
    }

    let patch = Patch::Strategic(json!({ "webhooks": changes }));
    api.patch(SIDECAR_POLICY, &PatchParams::default(), &patch)
        .await
        .map_err(failed)?;
    Ok(true)
}

async fn stored_or_new(client: &Client, namespace: &str) -> Result<WebhookCertificate, Error> {
    let what = format!("Secret {namespace}/{WEBHOOK_SECRET}");
    let api = Api::<Secret>::namespaced(client.clone(), namespace);

    let stored = api.get_opt(WEBHOOK_SECRET).await;
    if let Some(secret) = stored.map_err(|error| Error::api(format!("read {what}"), &error))? {
        return WebhookCertificate::stored(&secret).ok_or_else(|| Error::Refused {
            reason: format!("{what} lacks its certificate or key; delete it"),
        });
    }

    let certificate = new_certificate(namespace)?;
    let failed = |error| Error::api(format!("create {what}"), &error);
    let secret = serde_json::from_value(webhook_secret(namespace, &certificate).value);
    let secret = secret.map_err(kube::Error::SerdeError).map_err(failed)?;

    api.create(&PostParams::default(), &secret)
        .await
        .map_err(failed)?;
    Ok(certificate)
}

pub(super) fn new_certificate(namespace: &str) -> Result<WebhookCertificate, Error> {
    WebhookCertificate::new(namespace).map_err(|error| Error::Stuck {
        what: "making a certificate for the webhook".to_owned(),
        why: error.to_string(),
    })
}
