//! The webhook that takes the place of the mutating policy in Kubernetes before 1.36. It asks the process `mesh`.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use serde_json::{Value, json};
use tombolo_clusterset::mesh::{MESH_SERVICE, WEBHOOK_PORT};
use tombolo_injection::review::PATH;

use super::{
    Group, Injection, POLICY, condition, has_sidecar_of_istio, mutating_selectors, new_pods, object,
};
use crate::certificate::{CERTIFICATE_KEY, PRIVATE_KEY, WebhookCertificate, WebhookKey};
use crate::objects::{Object, meta};

/// The Secret with the certificate of the webhook.
pub(crate) const WEBHOOK_SECRET: &str = "tombolo-webhook";
/// End of the names of the webhooks.
pub(crate) const WEBHOOK_DOMAIN: &str = "sidecar.tombolo.io";
/// How long the API server waits. Each new pod takes as long if the webhook does not answer.
const TIMEOUT_SECONDS: u32 = 5;

pub(crate) fn secret(namespace: &str, certificate: &WebhookCertificate) -> Object {
    let data = [
        (CERTIFICATE_KEY, &certificate.certificate),
        (PRIVATE_KEY, &certificate.key),
    ];
    let data = data.map(|(key, text)| (key.to_owned(), ByteString(text.clone().into_bytes())));
    Object::new(&Secret {
        metadata: meta(Some(namespace), WEBHOOK_SECRET, Some("mesh")),
        type_: Some("kubernetes.io/tls".to_owned()),
        data: Some(BTreeMap::from(data)),
        ..Secret::default()
    })
}

/// The webhooks that add sidecars, and the `further` ones.
pub(super) fn configuration(
    injection: &Injection<'_>,
    key: &WebhookKey,
    further: impl Iterator<Item = Value>,
) -> Object {
    let webhooks = injection.groups().map(|group| webhook(group, injection, key));
    let mut configuration = object(
        "MutatingWebhookConfiguration",
        POLICY,
        "webhooks",
        webhooks.chain(further).collect(),
    );
    // AKS would otherwise change the selectors after each write. They leave out its own namespaces anyway.
    configuration.value["metadata"]["labels"]["admissions.enforcer/disabled"] = "true".into();
    configuration
}

pub(super) fn webhook(group: Group, injection: &Injection<'_>, key: &WebhookKey) -> Value {
    let namespace = injection.namespace;
    // Only the webhook knows whether a sidecar that the pod already has is current.
    let no_other = condition("no-sidecar-of-istio", format!("!{}", has_sidecar_of_istio()));
    let mut selectors = mutating_selectors(group, injection);
    let mut webhook = json!({
        "name": format!("{}.{WEBHOOK_DOMAIN}", group.name()),
        "admissionReviewVersions": ["v1"],
        "clientConfig": {
            "service": { "namespace": namespace, "name": MESH_SERVICE, "port": WEBHOOK_PORT, "path": PATH },
        },
        "rules": new_pods(),
        "namespaceSelector": selectors["namespaceSelector"].take(),
        "objectSelector": selectors["objectSelector"].take(),
        "matchConditions": injection.injectable(no_other),
        "failurePolicy": "Fail",
        // Another webhook may have removed the sidecar.
        "reinvocationPolicy": "IfNeeded",
        "sideEffects": "None",
        "timeoutSeconds": TIMEOUT_SECONDS,
    });

    if let WebhookKey::Given(certificate) = key {
        webhook["clientConfig"]["caBundle"] = BASE64.encode(certificate.certificate.as_bytes()).into();
    }
    webhook
}
