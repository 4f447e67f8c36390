//! Starts the servers of one cluster, and exports them.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, Secret, ServiceAccount};
use kube::ResourceExt;
use kube::api::Api;
use kube::runtime::wait::await_condition;
use tokio::time::timeout;
use tombolo_clusterset::mesh::SIDECAR_LABEL;

use super::{Site, Verification};
use crate::objects::{Object, meta};
use crate::pod_state::{PodState, pod_state};
use crate::shell::apply::apply;
use crate::shell::error::{Error, watch_failed};
use crate::shell::ownership::read;
use crate::verify::objects::{self, MESHED_SERVER};

/// How long the controller manager may take to give a new namespace its ServiceAccount. Pods are refused until then.
const ACCOUNT_TIMEOUT: Duration = Duration::from_secs(20);
/// Time limit for a server, including a new node and the pull of the image.
const READY_TIMEOUT: Duration = Duration::from_secs(240);

/// Creates the namespace, the servers and their exports, and waits until the servers are ready.
pub(super) async fn start(verification: &Verification, site: &Site) -> Result<(), Error> {
    let namespace = verification.namespace.as_str();
    if verification.is_temporary {
        apply(&site.cluster, &objects::namespace(namespace, &site.member), false).await?;
        copy_pull_secrets(verification, site).await?;
        wait_for_account(site, namespace).await?;
    }

    let servers = objects::servers(namespace, &site.member);
    let mut all = verification.services(site);
    all.extend(servers.iter().map(Object::new));
    for object in &all {
        apply(&site.cluster, object, false).await?;
    }

    for server in &servers {
        wait_until_ready(site, namespace, &server.name_any()).await?;
    }
    Ok(())
}

/// A pod can use only the Secrets of its own namespace. Like the kubelet, this skips one that does not exist.
async fn copy_pull_secrets(verification: &Verification, site: &Site) -> Result<(), Error> {
    for name in &site.member.pod_settings.pull_secrets {
        if let Some(secret) = read::<Secret>(&site.cluster, &verification.system_namespace, name).await? {
            let metadata = meta(Some(&verification.namespace), name, None);
            apply(&site.cluster, &Object::new(&Secret { metadata, ..secret }), false).await?;
        }
    }
    Ok(())
}

async fn wait_for_account(site: &Site, namespace: &str) -> Result<(), Error> {
    let what = format!("ServiceAccount {namespace}/default in {}", site.cluster.context());
    let api = Api::<ServiceAccount>::namespaced(site.cluster.watching(), namespace);
    let exists = await_condition(api, "default", |account: Option<&ServiceAccount>| {
        account.is_some()
    });

    match timeout(ACCOUNT_TIMEOUT, exists).await {
        Ok(waited) => waited.map(drop).map_err(|error| watch_failed(&what, &error)),
        Err(_) => Err(Error::Late {
            what,
            seconds: ACCOUNT_TIMEOUT.as_secs(),
            why: "check the kube-controller-manager of the cluster".to_owned(),
        }),
    }
}

async fn wait_until_ready(site: &Site, namespace: &str, name: &str) -> Result<(), Error> {
    let context = site.cluster.context();
    let what = format!("the server {namespace}/{name} in {context}");
    let api = Api::<Pod>::namespaced(site.cluster.watching(), namespace);
    let has_settled =
        |pod: Option<&Pod>| pod.is_none_or(|pod| !matches!(pod_state(pod), PodState::Waiting(_)));

    let pod = match timeout(READY_TIMEOUT, await_condition(api, name, has_settled)).await {
        Ok(waited) => waited.map_err(|error| watch_failed(&what, &error))?,
        Err(_) => read::<Pod>(&site.cluster, namespace, name).await?,
    };
    let has_sidecar = pod
        .as_ref()
        .is_some_and(|pod| pod.labels().contains_key(SIDECAR_LABEL));

    let why = match pod.as_ref().map(pod_state) {
        Some(PodState::Ready) if has_sidecar || name != MESHED_SERVER => return Ok(()),
        Some(PodState::Ready) => format!("it has got no sidecar; see `tombolo check --context {context}`"),
        Some(PodState::Waiting(why)) => {
            let seconds = READY_TIMEOUT.as_secs();
            return Err(Error::Late { what, seconds, why });
        }
        Some(PodState::Stuck(why) | PodState::Failed(why) | PodState::Succeeded(why)) => why,
        None => "the pod was deleted".to_owned(),
    };
    Err(Error::Stuck { what, why })
}
