//! Answers node agents, and writes what they report into their pods. Every replica does so for the node agents that ask it.

mod leaving;
mod rollouts;
mod setup;
mod watches;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Patch, PatchParams};
use kube::runtime::events::{Event, EventType, Recorder, Reporter};
use kube::{Api, Client, Resource};
use serde_json::json;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use tombolo_clusterset::Namespace;
use tombolo_clusterset::mesh::SIDECAR_LABEL;
use tombolo_clusterset::mesh::node_mode::{
    NodePod, NodePods, PodReport, ProxyStatus, STATUS_ANNOTATION, node_agent_namespace,
};
use tombolo_clusterset::model::name::excerpt;
use tombolo_daemon::seam::Seams;
use tombolo_daemon::seam::clock::unix_ms;
use tombolo_discovery::shell::platform::{NodeAgents, PodIdentity, PodTokens};

use super::token_reviews::TokenReviews;
use crate::api::well_known::FIELD_MANAGER;
use crate::node_mode::{NodeTable, TICKET_PREFIX};

/// Most pods that are written at the same time.
const WRITES_MAX: usize = 8;

/// Time limit for the status of one pod, including its wait for others.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct NodeMode {
    client: Client,
    table: watch::Sender<NodeTable>,
    tokens: Arc<TokenReviews>,
    recorder: Recorder,
    writes: Semaphore,
    seams: Seams,
}

impl std::fmt::Debug for NodeMode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeMode").finish_non_exhaustive()
    }
}

impl NodeMode {
    pub(super) fn new(
        client: &Client,
        system: &Namespace,
        own_pod: &str,
        tokens: Arc<TokenReviews>,
        seams: &Seams,
    ) -> Self {
        let reporter = Reporter {
            controller: FIELD_MANAGER.to_owned(),
            instance: Some(own_pod.to_owned()),
        };

        Self {
            client: client.clone(),
            table: watch::Sender::new(NodeTable {
                system: system.clone(),
                pods: None,
                namespaces: None,
                confirmed: Arc::default(),
                key: None,
            }),
            tokens,
            recorder: Recorder::new(client.clone(), reporter),
            writes: Semaphore::new(WRITES_MAX),
            seams: seams.clone(),
        }
    }

    /// Keeps the table up to date until the task is dropped.
    pub(super) async fn run(self: Arc<Self>) {
        let of_agents = node_agent_namespace(self.table.borrow().system.as_str());
        tokio::join!(
            rollouts::complete(Api::namespaced(self.client.clone(), &of_agents)),
            watches::pods(&self.client, &self.table),
            watches::namespaces(&self.client, &self.table),
            leaving::confirm(&self.client, &self.table),
            setup::keep(&self.client, &self.table),
        );
    }

    fn now_unix(&self) -> u64 {
        unix_ms(self.seams.clock.wall()) / 1_000
    }

    async fn write(&self, pod: &NodePod, status: Option<&ProxyStatus>) -> Result<(), kube::Error> {
        let _permit = self.writes.acquire().await;
        // With the UID, the patch fails for a later pod of the same name.
        let patch = Patch::Merge(json!({ "metadata": {
            "uid": pod.uid,
            "labels": { SIDECAR_LABEL: status.and_then(ProxyStatus::label) },
            "annotations": { STATUS_ANNOTATION: status.map(|status| json!(status).to_string()) },
        } }));
        let api = Api::<Pod>::namespaced(self.client.clone(), &pod.namespace);
        let written = api
            .patch_status(&pod.name, &PatchParams::default(), &patch)
            .await?;

        let known = pod.status.as_ref().and_then(ProxyStatus::problem);
        let Some(problem) = status
            .and_then(ProxyStatus::problem)
            .filter(|problem| known != Some(problem))
        else {
            return Ok(());
        };
        let waits = pod.has_init_container && matches!(status, Some(ProxyStatus::NotJoined { .. }));
        let remedy = match waits {
            true => {
                ". The pod waits; to start it without the mesh, give it the label tombolo.io/mesh=disabled"
            }
            false => "",
        };
        let event = Event {
            type_: EventType::Warning,
            reason: "MeshProxyUnavailable".to_owned(),
            note: Some(format!("the pod has no working proxy: {problem}{remedy}")),
            action: "JoinMesh".to_owned(),
            secondary: None,
        };
        self.recorder.publish(&event, &written.object_ref(&())).await
    }
}

impl PodTokens for NodeMode {
    fn identify(&self, token: String) -> BoxFuture<'_, Result<PodIdentity, String>> {
        match token.starts_with(TICKET_PREFIX) {
            true => Box::pin(std::future::ready(
                self.table.borrow().identify(&token, self.now_unix()),
            )),
            false => self.tokens.identify(token),
        }
    }

    fn node_agents(self: Arc<Self>) -> Option<Arc<dyn NodeAgents>> {
        Some(self)
    }
}

impl NodeAgents for NodeMode {
    fn authenticate<'a>(&'a self, node: &'a str, token: String) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let caller = self.tokens.review_in_time(token).await?;
            match self.table.borrow().is_agent_of(node, &caller) {
                true => Ok(()),
                false => Err(format!(
                    "{}/{} is no known node agent of the node {}",
                    caller.namespace,
                    caller.pod,
                    excerpt(node)
                )),
            }
        })
    }

    fn pods(&self, node: &str) -> Result<(NodePods, BoxFuture<'static, ()>), String> {
        let mut changes = self.table.subscribe();
        let table = self.table.borrow();
        let list = table.list(node, self.now_unix())?;

        let pods = table.on(node).cloned();
        let namespaces = table.namespaces.clone();
        let confirmed = Arc::clone(&table.confirmed);
        let node = node.to_owned();
        // `Arc` compares the pointers first, so a change on another node costs little.
        let has_changed = move |table: &NodeTable| {
            table.on(&node) != pods.as_ref() || table.namespaces != namespaces || table.confirmed != confirmed
        };
        Ok((
            list,
            Box::pin(async move { drop(changes.wait_for(has_changed).await) }),
        ))
    }

    fn record<'a>(&'a self, node: &'a str, report: PodReport) -> BoxFuture<'a, Result<(), String>> {
        let pod = self.table.borrow().pod(node, &report.uid).cloned();

        Box::pin(async move {
            let pod =
                pod.ok_or_else(|| format!("the node has no pod with the UID {}", excerpt(&report.uid)))?;
            let reason = match timeout(WRITE_TIMEOUT, self.write(&pod, report.status.as_ref())).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(error)) => error.to_string(),
                Err(_) => "the API server does not answer in time".to_owned(),
            };
            Err(format!(
                "cannot record the status of {}/{}: {reason}",
                pod.namespace, pod.name
            ))
        })
    }
}
