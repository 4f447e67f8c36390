//! Takes all pods out of node mode before it is removed. Their rules would otherwise outlive their proxies.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Namespace, Pod};
use k8s_openapi::api::rbac::v1::ClusterRole;
use kube::api::{Api, ListParams, Patch, PatchParams};
use kube::{Client, ResourceExt};
use serde_json::json;
use tokio::time::sleep;
use tombolo_clusterset::mesh::node_mode::{
    OBJECT_NAME, RELEASE_ANNOTATION, STATUS_ANNOTATION, node_agent_namespace,
};
use tombolo_clusterset::shortened_list;

use super::cluster::Cluster;
use super::error::{Error, is_absent, is_forbidden};
use super::list;
use super::progress::Progress;
use crate::meshed::pod::{PodFacts, is_ending};

/// A pod needs about 15 s to leave.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(120);
const LOOK_EVERY: Duration = Duration::from_secs(3);

/// Most pods that a message names.
const NAMED_MAX: usize = 5;

pub(super) async fn is_installed(cluster: &Cluster) -> Result<bool, Error> {
    match Api::<ClusterRole>::all(cluster.client())
        .get_metadata_opt(OBJECT_NAME)
        .await
    {
        Ok(found) => Ok(found.is_some()),
        // Such an account cannot have installed it.
        Err(error) if is_forbidden(&error) => Ok(false),
        Err(error) => Err(Error::api(format!("read ClusterRole {OBJECT_NAME}"), &error)),
    }
}

/// Waits until no pod has its new connections redirected to a proxy of a node agent.
///
/// # Errors
/// [`Error::Late`] names the pods whose node agent does not answer.
pub async fn release_pods(
    client: Client,
    own_namespace: &str,
    progress: &mut dyn Progress,
) -> Result<(), Error> {
    set_release(client.clone(), own_namespace, true).await?;
    progress.waiting("the pods are leaving node mode");

    let mut remaining = Vec::new();
    for _ in 0..RELEASE_TIMEOUT.as_secs() / LOOK_EVERY.as_secs() {
        // A pod that has just joined needs a moment to show it.
        sleep(LOOK_EVERY).await;
        remaining = names(&client, |pod| pod.annotations().contains_key(STATUS_ANNOTATION)).await?;
        if remaining.is_empty() {
            break;
        }
    }
    if !remaining.is_empty() {
        return Err(Error::Late {
            what: "the end of node mode".to_owned(),
            seconds: RELEASE_TIMEOUT.as_secs(),
            why: format!(
                "the node agents have not released {}. Replace these pods, or they lose their network",
                shortened_list(&remaining, NAMED_MAX)
            ),
        });
    }
    progress.done("no pod is in node mode any more");

    let waiting = names(&client, |pod| {
        PodFacts::read(pod).is_some_and(|facts| facts.node_mode.has_init_container)
    })
    .await?;
    if !waiting.is_empty() {
        progress.action_required(&format!(
            "pods that were created in node mode cannot start again after a reboot of their node. Replace {}",
            shortened_list(&waiting, NAMED_MAX)
        ));
    }
    Ok(())
}

/// Tells the agents whether all pods must leave.
///
/// # Errors
/// If the API server refuses the annotation.
pub async fn set_release(client: Client, own_namespace: &str, releases: bool) -> Result<(), Error> {
    let name = node_agent_namespace(own_namespace);
    let patch = Patch::Merge(
        json!({ "metadata": { "annotations": { RELEASE_ANNOTATION: releases.then_some("true") } } }),
    );

    match Api::<Namespace>::all(client)
        .patch(&name, &PatchParams::default(), &patch)
        .await
    {
        Err(error) if !is_absent(&error) => Err(Error::api(format!("annotate Namespace {name}"), &error)),
        _ => Ok(()),
    }
}

/// The running pods without a sidecar container for which `holds` is true.
async fn names(client: &Client, holds: fn(&Pod) -> bool) -> Result<Vec<String>, Error> {
    let name = |pod: Pod| {
        let facts = PodFacts::read(&pod).filter(|facts| !facts.has_sidecar_container())?;
        (holds(&pod) && !is_ending(&pod)).then(|| format!("{}/{}", facts.namespace, facts.name))
    };
    let pods = list::all(&Api::<Pod>::all(client.clone()), ListParams::default(), name).await;
    pods.map_err(|error| Error::api("list the pods", &error))
}
