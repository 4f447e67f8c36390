//! Lets a rollout of the node agents complete while old agents still serve their last connections.
//!
//! The status of a DaemonSet counts the oldest pod of each node, even a terminating one (`updateDaemonSetStatus` in Kubernetes).
//! Helm, Flux and kubectl would wait for up to a day. So an old agent gets the revision of its ready successor.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Patch, PatchParams};
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{Config, Event, watcher};
use kube::{Api, ResourceExt};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::shell::watches::PAGE_SIZE;
use crate::shell::watches::WATCH_SECONDS;

const REVISION_LABEL: &str = "controller-revision-hash";
const SELECTOR: &str = "app.kubernetes.io/component=node-agent";

/// Time for the watch to show a write. Otherwise the write is repeated.
const WRITE_PAUSE: Duration = Duration::from_secs(3);

/// By the name of the pod.
type Agents = BTreeMap<String, Agent>;

#[derive(Debug)]
struct Agent {
    node: String,
    revision: String,
    is_ready: bool,
    is_terminating: bool,
}

impl Agent {
    fn read(pod: Pod) -> Option<(String, Self)> {
        let mut conditions = pod.status?.conditions?.into_iter();
        let agent = Self {
            node: pod.spec?.node_name?,
            revision: pod.metadata.labels?.remove(REVISION_LABEL)?,
            is_ready: conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True"),
            is_terminating: pod.metadata.deletion_timestamp.is_some(),
        };
        Some((pod.metadata.name?, agent))
    }
}

/// The old agents whose revision must change, each with its new one. A node with two agents that stay is still being updated.
fn due_revisions(agents: &Agents) -> Vec<(String, String)> {
    let mut staying: BTreeMap<&str, Vec<&Agent>> = BTreeMap::new();
    for agent in agents.values().filter(|agent| !agent.is_terminating) {
        staying.entry(&agent.node).or_default().push(agent);
    }

    let due = |(name, old): (&String, &Agent)| match staying.get(old.node.as_str())?[..] {
        [new] if new.is_ready && new.revision != old.revision => Some((name.clone(), new.revision.clone())),
        _ => None,
    };
    agents.iter().filter_map(due).collect()
}

/// Follows the pods of `api` until the task is dropped.
pub(super) async fn complete(api: Api<Pod>) {
    let (agents, mut changes) = watch::channel(Agents::new());

    let writing = async {
        loop {
            let due = due_revisions(&changes.borrow_and_update());
            if due.is_empty() && changes.changed().await.is_err() {
                return;
            }
            for (pod, revision) in due {
                let patch = Patch::Merge(json!({ "metadata": { "labels": { REVISION_LABEL: revision } } }));
                match api.patch_status(&pod, &PatchParams::default(), &patch).await {
                    Ok(_) => {}
                    Err(kube::Error::Api(status)) if status.is_not_found() => {}
                    Err(error) => {
                        tracing::warn!(%error, pod, "cannot mark an old node agent as replaced; retrying")
                    }
                }
            }
            sleep(WRITE_PAUSE).await;
        }
    };
    tokio::join!(follow(api.clone(), agents), writing);
}

async fn follow(api: Api<Pod>, agents: watch::Sender<Agents>) {
    let config = Config::default()
        .labels(SELECTOR)
        .timeout(WATCH_SECONDS)
        .page_size(PAGE_SIZE);
    let mut events = pin!(watcher(api, config).default_backoff());
    let mut listed = Agents::new();

    while let Some(event) = events.next().await {
        match event {
            Ok(Event::Init) => listed.clear(),
            Ok(Event::InitApply(pod)) => listed.extend(Agent::read(pod)),
            Ok(Event::InitDone) => drop(agents.send_replace(std::mem::take(&mut listed))),
            Ok(Event::Apply(pod)) => agents.send_modify(|all| all.extend(Agent::read(pod))),
            Ok(Event::Delete(pod)) => agents.send_modify(|all| drop(all.remove(&pod.name_any()))),
            Err(error) => tracing::warn!(%error, "the watch of the node agents has failed; retrying"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_ready_successor_on_the_same_node_replaces_an_agent() {
        let agents = [
            ("done", "1", true, true),
            ("done", "2", true, false),
            ("starting", "1", true, true),
            ("starting", "2", false, false),
            ("surging", "0", true, true),
            ("surging", "1", true, false),
            ("surging", "2", true, false),
            ("alone", "1", true, true),
        ]
        .map(|(node, revision, is_ready, is_terminating)| {
            let agent = Agent {
                node: node.to_owned(),
                revision: revision.to_owned(),
                is_ready,
                is_terminating,
            };
            (format!("{node}-{revision}"), agent)
        });

        assert_eq!(
            due_revisions(&agents.into()),
            [("done-1".to_owned(), "2".to_owned())]
        );
    }
}
