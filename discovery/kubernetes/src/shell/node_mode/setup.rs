//! Keeps the two objects that node mode needs: the key of tickets, and the settings in the namespace of the node agents.

use std::time::Duration;

use aws_lc_rs::hmac;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::api::{ObjectMeta, Patch, PatchParams, PostParams};
use kube::{Api, Client};
use tokio::sync::watch;
use tokio::time::sleep;
use tombolo_clusterset::mesh::SETTINGS_CONFIG_MAP;
use tombolo_clusterset::mesh::node_mode::{OBJECT_NAME, node_agent_namespace};
use tombolo_daemon::supervise::{TaskError, TaskResult};

use crate::api::well_known::FIELD_MANAGER;
use crate::node_mode::NodeTable;

/// A new root is trusted for hours before it is needed, so the copy of the settings may be this late.
const REFRESH_EVERY: Duration = Duration::from_secs(30);

/// Pause after a failure. New node agents wait for the settings.
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// Every so many failures in a row are logged. The first ones are usual while a cluster joins.
const WARN_EVERY: u32 = 15;

const KEY_FIELD: &str = "ticket-key";
const KEY_BYTES: usize = 32;

pub(super) async fn keep(client: &Client, table: &watch::Sender<NodeTable>) {
    let mut failures = 0_u32;

    loop {
        match refresh(client, table).await {
            Ok(()) => failures = 0,
            Err(error) => {
                failures += 1;
                if failures.is_multiple_of(WARN_EVERY) {
                    tracing::warn!(%error, "cannot write the Secret or the ConfigMap {OBJECT_NAME}, which node agents need");
                }
            }
        }
        sleep(if failures == 0 { REFRESH_EVERY } else { RETRY_AFTER }).await;
    }
}

async fn refresh(client: &Client, table: &watch::Sender<NodeTable>) -> TaskResult {
    let system = table.borrow().system.to_string();
    let key = key(Api::namespaced(client.clone(), &system)).await?;
    table.send_modify(|table| table.key = Some(key));

    let settings = Api::<ConfigMap>::namespaced(client.clone(), &system)
        .get(SETTINGS_CONFIG_MAP)
        .await?;
    let copy = ConfigMap {
        metadata: metadata(),
        data: settings.data,
        ..ConfigMap::default()
    };
    Api::<ConfigMap>::namespaced(client.clone(), &node_agent_namespace(&system))
        .patch(
            OBJECT_NAME,
            &PatchParams::apply(FIELD_MANAGER).force(),
            &Patch::Apply(copy),
        )
        .await?;
    Ok(())
}

/// If two replicas create the key at once, one fails and reads it the next time.
async fn key(secrets: Api<Secret>) -> Result<hmac::Key, TaskError> {
    let secret = match secrets.get_opt(OBJECT_NAME).await? {
        Some(secret) => secret,
        None => {
            let mut bytes = vec![0; KEY_BYTES];
            aws_lc_rs::rand::fill(&mut bytes).map_err(|_| "the system has no random numbers")?;
            let secret = Secret {
                metadata: metadata(),
                data: Some([(KEY_FIELD.to_owned(), ByteString(bytes))].into()),
                ..Secret::default()
            };
            secrets.create(&PostParams::default(), &secret).await?
        }
    };

    let bytes = secret
        .data
        .unwrap_or_default()
        .remove(KEY_FIELD)
        .filter(|bytes| bytes.0.len() == KEY_BYTES);
    Ok(hmac::Key::new(
        hmac::HMAC_SHA256,
        &bytes.ok_or("the Secret has no valid key; delete it")?.0,
    ))
}

fn metadata() -> ObjectMeta {
    ObjectMeta {
        name: Some(OBJECT_NAME.to_owned()),
        ..ObjectMeta::default()
    }
}
