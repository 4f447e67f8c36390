//! Follows pods and namespaces. While a watch is broken, the table keeps what it has.

use std::pin::pin;
use std::sync::Arc;

use futures_util::StreamExt;
use k8s_openapi::api::core::v1::{Namespace, Pod};
use kube::core::{ApiResource, DynamicObject};
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{Config, Event, watcher};
use kube::{Api, Client, ResourceExt};
use serde_json::json;
use tokio::sync::watch;
use tombolo_clusterset::mesh::MESH_LABEL;
use tombolo_clusterset::mesh::node_mode::{NamespaceState, NodePod, RELEASE_ANNOTATION};

use crate::node_mode::{Namespaces, NodeTable, PodsByNode};
use crate::shell::watches::PAGE_SIZE;
use crate::shell::watches::{PODS_WITH_ADDRESS, WATCH_SECONDS};

pub(super) async fn pods(client: &Client, table: &watch::Sender<NodeTable>) {
    let mut listed = PodsByNode::new();
    let change = |pod, exists| {
        table.send_if_modified(|table| table.pods.as_mut().is_some_and(|pods| set_pod(pods, pod, exists)))
    };

    let config = Config::default().fields(PODS_WITH_ADDRESS);
    follow(
        client,
        ApiResource::erase::<Pod>(&()),
        config,
        |event| match event {
            Event::Init => listed.clear(),
            Event::InitApply(pod) => _ = set_pod(&mut listed, pod, true),
            Event::InitDone => table.send_modify(|table| table.pods = Some(std::mem::take(&mut listed))),
            Event::Apply(pod) => _ = change(pod, true),
            Event::Delete(pod) => _ = change(pod, false),
        },
    )
    .await;
}

pub(super) async fn namespaces(client: &Client, table: &watch::Sender<NodeTable>) {
    let mut known = Namespaces::default();

    follow(
        client,
        ApiResource::erase::<Namespace>(&()),
        Config::default(),
        |event| {
            match event {
                Event::Init => return known = Namespaces::default(),
                Event::InitApply(namespace) => return set_namespace(&mut known, &namespace),
                Event::InitDone => {}
                Event::Apply(namespace) => set_namespace(&mut known, &namespace),
                Event::Delete(namespace) => _ = known.remove(&namespace.name_any()),
            }
            if table.borrow().namespaces.as_deref() != Some(&known) {
                table.send_modify(|table| table.namespaces = Some(Arc::new(known.clone())));
            }
        },
    )
    .await;
}

async fn follow(
    client: &Client,
    kind: ApiResource,
    config: Config,
    mut apply: impl FnMut(Event<DynamicObject>),
) {
    let config = config.timeout(WATCH_SECONDS).page_size(PAGE_SIZE);
    let mut events = pin!(watcher(Api::all_with(client.clone(), &kind), config).default_backoff());

    while let Some(event) = events.next().await {
        match event {
            Ok(event) => apply(event),
            Err(error) => {
                tracing::warn!(%error, kind = kind.kind, "a watch for node mode has failed; retrying")
            }
        }
    }
}

/// Returns whether anything has changed.
fn set_pod(all: &mut PodsByNode, object: DynamicObject, exists: bool) -> bool {
    let object = json!(object);
    let (Some(node), Some(pod)) = (
        object["spec"]["nodeName"].as_str(),
        tombolo_injection::node_mode::read(&object),
    ) else {
        return false;
    };
    // Most changes of a pod do not concern its node agent.
    let known = all.get(node).and_then(|pods| pods.get(&pod.uid));
    let known = known.map(|known| NodePod {
        version: pod.version,
        ..known.clone()
    });
    if known.as_ref() == exists.then_some(&pod) {
        return false;
    }

    let pods = Arc::make_mut(all.entry(node.to_owned()).or_default());
    match exists {
        true => pods.insert(pod.uid.clone(), pod),
        false => pods.remove(&pod.uid),
    };
    if pods.is_empty() {
        all.remove(node);
    }
    true
}

fn set_namespace(known: &mut Namespaces, namespace: &DynamicObject) {
    let name = namespace.name_any();
    let state = namespace_state(namespace);
    let says_same =
        |old: &NamespaceState| old.label == state.label && old.releases_pods == state.releases_pods;

    if !known.get(&name).is_some_and(says_same) {
        known.insert(name, state);
    }
}

pub(super) fn namespace_state(namespace: &impl ResourceExt) -> NamespaceState {
    NamespaceState {
        version: version(namespace.resource_version().as_deref()),
        label: namespace.labels().get(MESH_LABEL).cloned(),
        releases_pods: namespace.annotations().contains_key(RELEASE_ANNOTATION),
    }
}

/// Kubernetes promises that the versions of one kind are rising numbers (KEP-5504).
pub(super) fn version(text: Option<&str>) -> u64 {
    text.and_then(|text| text.parse().ok()).unwrap_or(0)
}
