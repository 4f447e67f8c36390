//! The pod of a broker.

use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ContainerState, Event, Pod};
use kube::ResourceExt;
use kube::api::{Api, ListParams};
use kube::runtime::wait::await_condition;
use tokio::time::timeout;

use crate::brokers::{self, BrokerOptions, SEED_CONTAINER};
use crate::meshed::refused::EVENT_REASON;
use crate::pod_state::{PodState, pod_state};
use crate::shell::cluster::Cluster;
use crate::shell::error::{Error, is_forbidden, watch_failed};

/// Timeout for a pod to become ready, including its disk, the image pull and a leader election.
const READY_TIMEOUT: Duration = Duration::from_secs(300);
/// Time in which the controller tries a dozen times to create a pod.
const CREATION_TIMEOUT: Duration = Duration::from_secs(20);
/// Time in which the scheduler looks at a new pod.
const SCHEDULING_TIMEOUT: Duration = Duration::from_secs(5);
/// Label of a pod with the revision of its StatefulSet.
const REVISION_LABEL: &str = "controller-revision-hash";

pub(super) fn name(id: u64) -> String {
    format!("{}-0", brokers::name(id))
}

/// None if `pod` is not that of a broker.
pub(super) fn id(pod: &Pod) -> Option<u64> {
    brokers::broker_id(pod.name_any().strip_suffix("-0")?)
}

pub(super) async fn find(cluster: &Cluster, own_namespace: &str, id: u64) -> Result<Option<Pod>, Error> {
    let name = name(id);
    let found = Api::<Pod>::namespaced(cluster.client(), own_namespace)
        .get_opt(&name)
        .await;
    found.map_err(|error| Error::api(format!("read pod {own_namespace}/{name}"), &error))
}

pub(super) fn has_revision(pod: &Pod, revision: &str) -> bool {
    pod.labels().get(REVISION_LABEL).map(String::as_str) == Some(revision)
}

/// Whether the scheduler says that the claim of the pod has no volume.
pub(super) async fn waits_for_disk(
    cluster: &Cluster,
    options: &BrokerOptions,
    id: u64,
) -> Result<bool, Error> {
    let api: Api<Pod> = Api::namespaced(cluster.watching(), options.namespace.as_str());
    let has_conditions = |pod: Option<&Pod>| {
        pod.and_then(|pod| pod.status.as_ref()?.conditions.as_ref())
            .is_some()
    };
    let name = name(id);
    let Ok(found) = timeout(SCHEDULING_TIMEOUT, await_condition(api, &name, has_conditions)).await else {
        return Ok(false);
    };
    let found = found.map_err(|error| watch_failed(&format!("pod {name}"), &error))?;
    let state = found.as_ref().map(pod_state);
    Ok(matches!(state, Some(PodState::Waiting(why)) if why.contains("PersistentVolumeClaim")))
}

/// Waits until the pod of the current revision is ready.
pub(super) async fn wait_until_ready(
    cluster: &Cluster,
    options: &BrokerOptions,
    id: u64,
) -> Result<(), Error> {
    wait_for(cluster, options, id, pod_state).await
}

/// Waits until the init container of the current revision runs, or has succeeded.
pub(super) async fn wait_for_seed_container(
    cluster: &Cluster,
    options: &BrokerOptions,
    id: u64,
) -> Result<(), Error> {
    let state_of = |pod: &Pod| match seed_container(pod) {
        Some(state) if state.running.is_some() || has_succeeded(state) => PodState::Ready,
        _ => pod_state(pod),
    };
    wait_for(cluster, options, id, state_of).await
}

/// Whether the init container has succeeded.
pub(super) async fn is_seeded(cluster: &Cluster, options: &BrokerOptions, id: u64) -> Result<bool, Error> {
    let pod = find(cluster, options.namespace.as_str(), id).await?;
    Ok(pod.as_ref().and_then(seed_container).is_some_and(has_succeeded))
}

fn seed_container(pod: &Pod) -> Option<&ContainerState> {
    let statuses = pod.status.as_ref()?.init_container_statuses.as_ref()?;
    statuses
        .iter()
        .find(|status| status.name == SEED_CONTAINER)?
        .state
        .as_ref()
}

fn has_succeeded(state: &ContainerState) -> bool {
    state.terminated.as_ref().is_some_and(|end| end.exit_code == 0)
}

/// Waits until `pod_state` says that the pod of the current revision is ready.
async fn wait_for(
    cluster: &Cluster,
    options: &BrokerOptions,
    id: u64,
    pod_state: fn(&Pod) -> PodState,
) -> Result<(), Error> {
    // Check the revision, because the pod of an earlier version may still be ready before it is replaced.
    let revision = revision(cluster, options, id).await?;
    check_admission(cluster, options, id).await?;

    let own_namespace = options.namespace.as_str();
    let api: Api<Pod> = Api::namespaced(cluster.watching(), own_namespace);
    let name = name(id);
    let is_finished = move |pod: Option<&Pod>| {
        pod.is_some_and(|pod| has_revision(pod, &revision) && !matches!(pod_state(pod), PodState::Waiting(_)))
    };
    let state = match timeout(READY_TIMEOUT, await_condition(api, &name, is_finished)).await {
        Ok(Ok(pod)) => pod.as_ref().map(pod_state),
        Ok(Err(error)) => return Err(watch_failed(&format!("pod {name}"), &error)),
        Err(_) => find(cluster, own_namespace, id).await?.as_ref().map(pod_state),
    };
    let what = format!("broker {id}");
    match state {
        Some(PodState::Ready) => Ok(()),
        Some(PodState::Waiting(why)) => Err(Error::Late {
            what,
            seconds: READY_TIMEOUT.as_secs(),
            why,
        }),
        Some(PodState::Stuck(why) | PodState::Failed(why) | PodState::Succeeded(why)) => {
            Err(Error::Stuck { what, why })
        }
        None => Err(Error::Stuck {
            what,
            why: format!(
                "pod {name} does not exist; check `kubectl -n {own_namespace} describe statefulset`"
            ),
        }),
    }
}

/// Fails if the pod does not appear, and the API server has refused it.
async fn check_admission(cluster: &Cluster, options: &BrokerOptions, id: u64) -> Result<(), Error> {
    let namespace = options.namespace.as_str();
    let name = name(id);
    let pods: Api<Pod> = Api::namespaced(cluster.watching(), namespace);
    let exists = await_condition(pods, &name, |pod: Option<&Pod>| pod.is_some());
    if let Ok(found) = timeout(CREATION_TIMEOUT, exists).await {
        return found
            .map(drop)
            .map_err(|error| watch_failed(&format!("pod {name}"), &error));
    }

    let fields = format!("reason={EVENT_REASON},involvedObject.name={}", brokers::name(id));
    let events = Api::<Event>::namespaced(cluster.client(), namespace);
    let events = match events.list(&ListParams::default().fields(&fields)).await {
        Ok(events) => events.items,
        Err(error) if is_forbidden(&error) => return Ok(()),
        Err(error) => return Err(Error::api(format!("list the events of {namespace}"), &error)),
    };

    let newest = events
        .into_iter()
        .max_by_key(|event| event.last_timestamp.clone());
    match newest.and_then(|event| event.message) {
        None => Ok(()),
        Some(message) => Err(Error::Stuck {
            what: format!("broker {id}"),
            why: format!(
                "{message}; the settings of its pod are in the ConfigMap {namespace}/{}",
                brokers::OPTIONS_CONFIG_MAP
            ),
        }),
    }
}

/// The current revision of broker `id`, once the controller has processed the applied StatefulSet.
pub(super) async fn revision(cluster: &Cluster, options: &BrokerOptions, id: u64) -> Result<String, Error> {
    let api: Api<StatefulSet> = Api::namespaced(cluster.watching(), options.namespace.as_str());
    let name = brokers::name(id);
    let is_processed = |set: Option<&StatefulSet>| {
        set.is_some_and(|set| {
            let status = set.status.as_ref();
            status.and_then(|status| status.observed_generation) >= set.metadata.generation
                && status.is_some_and(|status| status.update_revision.is_some())
        })
    };
    match timeout(READY_TIMEOUT, await_condition(api, &name, is_processed)).await {
        Ok(Ok(set)) => Ok(set
            .and_then(|set| set.status?.update_revision)
            .unwrap_or_default()),
        Ok(Err(error)) => Err(watch_failed(&format!("StatefulSet {name}"), &error)),
        Err(_) => Err(Error::Late {
            what: format!("StatefulSet {name}"),
            seconds: READY_TIMEOUT.as_secs(),
            why: "the controller has not processed it; check the kube-controller-manager of the cluster"
                .to_owned(),
        }),
    }
}
