//! Checks the node agents, and finds their objects for deleting.

use std::collections::BTreeSet;
use std::time::Duration;

use http::StatusCode;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Namespace, Pod};
use kube::ResourceExt;
use kube::api::{Api, ListParams};
use kube::runtime::wait::await_condition;
use tokio::time::timeout;
use tombolo_clusterset::shortened_list;

use super::cluster::Cluster;
use super::error::{Error, is_absent, is_forbidden, watch_failed};
use super::list;
use super::progress::Progress;
use crate::objects::{NAME, NODE_AGENT, Object, POD_SECURITY, node_agent_names, node_agent_namespace};
use crate::pod_state::failure;

/// The longest wait of `join`. A node that is down never gets its agent.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(90);

/// The remedy for [`waiting_nodes`].
pub const MAKE_ROOM: &str = "free the requests of one node agent there, or replace these nodes; an old agent serves its pods meanwhile";

/// Most nodes that a message names.
const NAMED_MAX: usize = 10;

/// Waits until each node has an agent of this version. Agents that cannot work are an error; slow or lost nodes are none.
pub(super) async fn wait(
    cluster: &Cluster,
    own_namespace: &str,
    within: Duration,
    progress: &mut dyn Progress,
) -> Result<(), Error> {
    let namespace = node_agent_namespace(own_namespace);
    let what = format!("DaemonSet {namespace}/{NODE_AGENT}");
    progress.waiting("not all nodes have their node agent yet");
    let api = Api::<DaemonSet>::namespaced(cluster.watching(), &namespace);
    let complete = await_condition(api, NODE_AGENT, |set: Option<&DaemonSet>| {
        set.is_some_and(is_rolled_out)
    });
    if let Ok(waited) = timeout(within.min(ROLLOUT_TIMEOUT), complete).await {
        waited.map_err(|error| watch_failed(&what, &error))?;
        progress.done("all nodes have their node agent");
        return Ok(());
    }
    let advice = advice(cluster, own_namespace);
    if let Some(problem) = problem(cluster, own_namespace).await? {
        let why = format!("{problem}; {advice}");
        return Err(Error::Stuck { what, why });
    }
    if let Some(waiting) = waiting_nodes(cluster, own_namespace).await? {
        progress.action_required(&format!("{waiting}; {MAKE_ROOM}"));
        return Ok(());
    }
    progress.action_required(&format!(
        "some nodes have no node agent yet, so new pods with a sidecar wait there; {advice}"
    ));
    Ok(())
}

/// Where users find the cause of a [`problem`].
#[must_use]
pub fn advice(cluster: &Cluster, own_namespace: &str) -> String {
    let context = cluster.context();
    let namespace = node_agent_namespace(own_namespace);
    format!("check `kubectl --context {context} -n {namespace} describe daemonset,pods`")
}

/// Why an agent cannot work. None if no such agent is installed, or if the account may not see it.
///
/// # Errors
/// If the API server does not answer.
pub async fn problem(cluster: &Cluster, own_namespace: &str) -> Result<Option<String>, Error> {
    let namespace = node_agent_namespace(own_namespace);
    let read = async {
        let set = Api::<DaemonSet>::namespaced(cluster.client(), &namespace)
            .get(NODE_AGENT)
            .await?;
        let status = set.status.unwrap_or_default();
        let refused = status.desired_number_scheduled - status.current_number_scheduled;
        if refused > 0 {
            return Ok(Some(format!("{refused} nodes have no pod of the node agent")));
        }
        let pods = Api::<Pod>::namespaced(cluster.client(), &namespace);
        Ok(first_problem(
            &list::all(&pods, ListParams::default(), Some).await?,
        ))
    };
    match read.await {
        Err(kube::Error::Api(status)) if status.code == StatusCode::FORBIDDEN.as_u16() => Ok(None),
        Err(error) if is_absent(&error) => Ok(None),
        read => read.map_err(|error| Error::api(format!("read the node agents in {namespace}"), &error)),
    }
}

/// Names the nodes that have no room for their new agent. None also if the account may not see the agents.
///
/// # Errors
/// If the API server does not answer.
pub async fn waiting_nodes(cluster: &Cluster, own_namespace: &str) -> Result<Option<String>, Error> {
    let namespace = node_agent_namespace(own_namespace);
    let pods = Api::<Pod>::namespaced(cluster.client(), &namespace);

    match list::all(&pods, ListParams::default().fields("spec.nodeName="), full_node).await {
        Ok(nodes) if nodes.is_empty() => Ok(None),
        Ok(nodes) => Ok(Some(format!(
            "the new node agent has no room on {}",
            shortened_list(&nodes, NAMED_MAX)
        ))),
        Err(error) if is_forbidden(&error) => Ok(None),
        Err(error) => Err(Error::api(format!("read the node agents in {namespace}"), &error)),
    }
}

/// A DaemonSet names the node of each pod in its affinity.
fn full_node(pod: Pod) -> Option<String> {
    let conditions = pod.status?.conditions?;
    conditions
        .iter()
        .find(|one| one.reason.as_deref() == Some("Unschedulable"))?;

    let required = pod
        .spec?
        .affinity?
        .node_affinity?
        .required_during_scheduling_ignored_during_execution?;
    required
        .node_selector_terms
        .into_iter()
        .next()?
        .match_fields?
        .pop()?
        .values?
        .pop()
}

/// Why one of the agents `pods` does not work, or why its node has none.
fn first_problem(pods: &[Pod]) -> Option<String> {
    let node = |pod: &Pod| pod.spec.as_ref()?.node_name.clone();
    let failing = |pod| {
        Some(format!(
            "the node agent on {} fails: {}",
            node(pod)?,
            failure(pod)?
        ))
    };
    let served: BTreeSet<String> = pods.iter().filter_map(node).collect();

    pods.iter().find_map(failing).or_else(|| {
        let empty = pods
            .iter()
            .cloned()
            .filter_map(full_node)
            .find(|full| !served.contains(full))?;
        Some(format!(
            "{empty} has no node agent and no room for one, so its pods in node mode have no network"
        ))
    })
}

/// Refuses a namespace that would refuse the agents. Tombolo does not change the pod security level of one that the user has made.
pub(super) async fn check_namespace(cluster: &Cluster, own_namespace: &str) -> Result<(), Error> {
    let found = namespace(cluster, own_namespace).await?;
    if let Some(ending) = found
        .as_ref()
        .filter(|found| found.metadata.deletion_timestamp.is_some())
    {
        return Err(Error::Refused {
            reason: format!(
                "Namespace {} is being deleted. Node agents stay in it until the last connection of their proxies ends; wait, or \
                 restart the pods that were in node mode",
                ending.name_any()
            ),
        });
    }

    let Some(namespace) = found.filter(|namespace| !is_ours(namespace)) else {
        return Ok(());
    };
    match namespace.labels().get(POD_SECURITY).map(String::as_str) {
        Some("privileged") => Ok(()),
        _ => Err(Error::Refused {
            reason: format!(
                "the node agent needs the pod security level `privileged` in its namespace, which Tombolo has not created; run \
                 `kubectl --context {} label --overwrite namespace {} {POD_SECURITY}=privileged`",
                cluster.context(),
                namespace.name_any()
            ),
        }),
    }
}

async fn namespace(cluster: &Cluster, own_namespace: &str) -> Result<Option<Namespace>, Error> {
    let name = node_agent_namespace(own_namespace);
    let found = Api::<Namespace>::all(cluster.client()).get_opt(&name).await;
    found.map_err(|error| Error::api(format!("read Namespace {name}"), &error))
}

fn is_ours(namespace: &Namespace) -> bool {
    namespace
        .labels()
        .get("app.kubernetes.io/part-of")
        .is_some_and(|name| name == NAME)
}

fn is_rolled_out(set: &DaemonSet) -> bool {
    set.status.as_ref().is_some_and(|status| {
        let wanted = Some(status.desired_number_scheduled);
        status.observed_generation >= set.metadata.generation
            && status.updated_number_scheduled == wanted
            && status.number_available == wanted
    })
}

/// The objects of the node agents, in the order for deleting. A Namespace that the user has created stays.
pub(super) async fn installed_objects(cluster: &Cluster, own_namespace: &str) -> Result<Vec<Object>, Error> {
    let Some(namespace) = namespace(cluster, own_namespace).await? else {
        return Ok(Vec::new());
    };
    let all = node_agent_names(own_namespace).into_iter().rev();
    Ok(all
        .filter(|object| is_ours(&namespace) || object.kind != "Namespace")
        .collect())
}
