//! Confirms by a direct read that pods leave node mode. A lagging watch must neither open a pod nor start one without its proxy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Namespace, Pod};
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tombolo_clusterset::mesh::node_mode::{NodePod, Versions};
use tombolo_daemon::supervise::TaskError;

use super::watches::{namespace_state, version};
use crate::node_mode::{Namespaces, NodeTable};

/// Most looks find no pod, and send no request.
const LOOK_EVERY: Duration = Duration::from_secs(1);

const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// Pause after a failed read.
const RETRY_AFTER: Duration = Duration::from_secs(5);

pub(super) async fn confirm(client: &Client, table: &watch::Sender<NodeTable>) {
    loop {
        sleep(LOOK_EVERY).await;
        let mut confirmed = BTreeMap::new();
        let mut due = BTreeMap::new();
        {
            let table = table.borrow();
            for pod in table.leaving() {
                match table.current_confirmation(pod) {
                    Some(versions) => _ = confirmed.insert(pod.uid.clone(), versions),
                    None => _ = due.insert(pod.uid.clone(), pod.clone()),
                }
            }
        }

        if !due.is_empty() {
            let reading = timeout(READ_TIMEOUT, read(client, table, due, &mut confirmed)).await;
            if let Err(error) = reading.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                tracing::warn!(%error, "cannot confirm that pods leave node mode; retrying");
                sleep(RETRY_AFTER).await;
            }
        }
        if *table.borrow().confirmed != confirmed {
            table.send_modify(|table| table.confirmed = Arc::new(confirmed));
        }
    }
}

/// Adds those of the `due` pods to `confirmed` that ask for no proxy now.
async fn read(
    client: &Client,
    table: &watch::Sender<NodeTable>,
    mut due: BTreeMap<String, NodePod>,
    confirmed: &mut BTreeMap<String, Versions>,
) -> Result<(), TaskError> {
    let names: BTreeSet<String> = due.values().map(|pod| pod.namespace.clone()).collect();
    let newest = ListParams::default();
    let all = Api::<Namespace>::all(client.clone())
        .list_metadata(&newest)
        .await?;
    let namespaces: Namespaces = all
        .iter()
        .map(|one| (one.name_any(), namespace_state(one)))
        .collect();

    for name in names {
        let pods = Api::<Pod>::namespaced(client.clone(), &name)
            .list_metadata(&newest)
            .await?;
        let versions = Versions {
            namespaces: version(all.metadata.resource_version.as_deref()),
            pods: version(pods.metadata.resource_version.as_deref()),
        };

        for current in pods {
            let Some(mut pod) = current.uid().and_then(|uid| due.remove(&uid)) else {
                continue;
            };
            pod.labels.clone_from(current.labels());
            if !table.borrow().asks_for_proxy(&pod, &namespaces) {
                confirmed.insert(pod.uid, versions);
            }
        }
    }
    Ok(())
}
