//! `tombolo leave --context`: removes a cluster from the clusterset and uninstalls Tombolo without
//! interrupting traffic.
//!
//! 0. No pod may have a sidecar. A pod checks that a broker answers. New pods start without a sidecar.
//! 1. *Withdraw*: the agent withdraws all exports, and other clusters move their traffic.
//! 2. *Confirm*: the clusters given with `--peer-context` have removed this cluster from their imports.
//! 3. *Drain*: the cluster's DNS stops forwarding clusterset.local, and the gateways end after their last flows.
//! 4. *Leave*: a pod ends the membership at the brokers, with the cluster's own identity.
//! 5. *Delete*: the derived objects, then the installation. CRDs and the ServiceExports of users are kept.

use std::time::Duration;

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Pod, Secret, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::ResourceExt;
use kube::api::{Api, ListParams, Patch, PatchParams};
use kube::runtime::wait::await_condition;
use serde_json::json;
use tokio::time::{sleep, timeout};
use tombolo_clusterset::mesh::SIDECAR_LABEL;
use tombolo_clusterset::{ClusterId, Label};
use tombolo_kubernetes::api::ServiceExport;
use tombolo_kubernetes::objects::export::is_ours;

use super::cluster::Cluster;
use super::error::{Error, is_absent, watch_failed};
use super::pods::{run_pod, unique_suffix};
use super::progress::{Change, Progress};
use super::upgrade::stored_options;
use super::{
    apply, copies, definitions, derived, dns, edge, floors, installed_namespace, list, node_agent, node_mode,
    priority,
};
use crate::brokers;
use crate::leave_plan::{self, Installed, Standing};
use crate::objects::{FIELD_MANAGER, IDENTITY_SECRET, NAME, Object, node_mode_names, protocols_policy_names};

/// Annotation on Tombolo's Namespace that makes the agent withdraw all exports.
pub const LEAVING_ANNOTATION: &str = "tombolo.io/leaving";

/// Timeout for withdrawing an export. The agent needs less than a second, but may have to elect a leader
/// first.
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for a peer to remove this cluster from its imports.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(60);
/// Waiting time without peers to check. Changes usually reach other clusters in less than a second.
const UNCONFIRMED_GRACE: Duration = Duration::from_secs(10);
/// What the drain may take beyond the termination grace period of the pods.
const DRAIN_RESERVE: Duration = Duration::from_secs(60);
/// Timeout for ending the membership, including the image pull.
const END_MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(180);
/// Timeout for deleting other objects. Deleting a load balancer can take minutes.
const DELETE_TIMEOUT: Duration = Duration::from_secs(300);

/// What to remove.
#[derive(Debug)]
pub struct LeaveRequest {
    /// Namespace of Tombolo.
    pub namespace: Label,
    /// Other members, which must remove this cluster from their imports first.
    pub peers: Vec<Cluster>,
    /// The membership was already ended with `tombolo evict`, so the brokers are not contacted.
    pub evicted: bool,
    /// Also delete unused CRDs.
    pub purge: bool,
    /// Go on although pods have a sidecar.
    pub force: bool,
    /// Only report what would be done.
    pub dry_run: bool,
}

/// The result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaveReport {
    /// Id of the cluster; `None` if its configuration is missing.
    pub cluster: Option<ClusterId>,
    /// The remaining ServiceExports.
    pub exports_kept: Vec<String>,
    /// The deleted objects.
    pub deleted: Vec<String>,
    /// Whether the user still has to change the cluster's DNS configuration.
    pub dns_by_hand: bool,
}

/// A cluster that may leave.
#[derive(Debug)]
pub struct Departure {
    installed: Installed,
    exports: Vec<ServiceExport>,
    standing: Standing,
    /// What users should know before they confirm.
    pub warning: Option<String>,
}

/// Checks whether the cluster may leave. Changes nothing.
///
/// # Errors
/// [`Error::Refused`] with the reason, and what to do.
pub async fn check(cluster: &Cluster, request: &LeaveRequest) -> Result<Departure, Error> {
    let own_namespace = request.namespace.as_str();
    installed_namespace::check(cluster, own_namespace).await?;
    let installed = installed(cluster, own_namespace).await?;
    let mut exports = exports(cluster).await?;
    exports.retain(|export| !is_ours(&export.metadata));

    // A copy has the identity of a member, and must not end that one's membership.
    let standing = match (copies::is_copy(cluster, own_namespace).await?, request.evicted) {
        (true, _) => Standing::Copy,
        (false, true) => Standing::Evicted,
        (false, false) => Standing::Member,
    };
    leave_plan::check(&installed, &exports, request.purge, standing)
        .map_err(|reason| Error::Refused { reason })?;

    let warning = if installed.mesh {
        stranded_sidecars(cluster).await?
    } else {
        None
    };
    if let Some(problem) = &warning
        && !request.force
        && leave_plan::must_remove_sidecars(&installed, standing)
    {
        let remedy = leave_plan::sidecar_removal();
        return Err(Error::Refused {
            reason: format!(
                "nothing was removed, because {problem}. To avoid that, {remedy}. To leave anyway, pass --force"
            ),
        });
    }

    Ok(Departure {
        installed,
        exports,
        standing,
        warning,
    })
}

/// Removes the cluster from the clusterset and uninstalls Tombolo.
///
/// # Errors
/// After an error, the command can be repeated and continues where it stopped.
pub async fn leave(
    cluster: &Cluster,
    request: &LeaveRequest,
    progress: &mut dyn Progress,
) -> Result<LeaveReport, Error> {
    let own_namespace = request.namespace.as_str();
    let Departure {
        installed,
        exports,
        standing,
        warning,
    } = check(cluster, request).await?;
    let is_member = standing == Standing::Member;

    let mut report = LeaveReport {
        cluster: installed.cluster.clone(),
        exports_kept: exports.iter().map(export_name).collect(),
        deleted: Vec::new(),
        dns_by_hand: false,
    };
    let policies = leave_plan::policies(&installed, own_namespace);
    let purged = if request.purge {
        definitions::own(cluster, progress).await?
    } else {
        Vec::new()
    };
    let mut plan = edge::installed_objects(cluster, own_namespace).await?;
    plan.extend(super::monitoring::installed_objects(cluster, own_namespace).await?);
    let has_node_mode = node_mode::is_installed(cluster).await?;
    if has_node_mode {
        plan.extend(node_mode_names(own_namespace));
    }
    let node_agents = node_agent::installed_objects(cluster, own_namespace).await?;
    plan.extend(node_agents.iter().cloned());
    plan.extend(protocols_policy(cluster).await?);
    plan.extend(leave_plan::objects(&installed, own_namespace, purged));
    if !priority::can_be_deleted(cluster, NAME).await? {
        plan.retain(|object| object.kind != "PriorityClass");
    }
    plan.extend(priority::of_node_mode(cluster).await?);

    if request.dry_run {
        if let Some(warning) = &warning {
            progress.action_required(warning);
        }
        report.dns_by_hand = dns::unhook(cluster, true, progress).await?;
        for object in policies.iter().chain(&plan) {
            // The agent's own objects would be deleted before their definitions.
            if leave_plan::defines_policies(object) && is_kept(cluster, object, progress).await? {
                continue;
            }
            if apply::exists(cluster, object).await? {
                progress.object(object, Change::Deleted);
            }
        }
        return Ok(report);
    }
    if is_member && installed.has_identity && installed.runs {
        check_brokers(cluster, own_namespace, &installed, progress).await?;
    }

    remove(cluster, &policies, DELETE_TIMEOUT, progress, &mut report).await?;
    if has_node_mode {
        match node_mode::release_pods(cluster.client(), own_namespace, progress).await {
            Err(Error::Late { why, .. }) if request.force => progress.action_required(&why),
            released => released?,
        }

        progress.done(
            "node agents and their Namespace stay until the last connection of their proxies has ended",
        );
        for object in &node_agents {
            if apply::delete_if_present(cluster, object, false).await? {
                progress.object(object, Change::Deleted);
                report.deleted.push(object.to_string());
            }
            plan.retain(|other| other.to_string() != object.to_string());
        }
    }
    // Pods may have got a sidecar since the check.
    if installed.mesh
        && let Some(warning) = stranded_sidecars(cluster).await?
    {
        progress.action_required(&warning);
    }
    if installed.runs && is_member {
        withdraw(cluster, own_namespace, progress).await?;
        confirm(request, installed.cluster.as_ref(), progress).await?;
    }
    report.dns_by_hand = dns::unhook(cluster, false, progress).await?;
    // Delete the Deployment first, so that the gateways drain while the cluster is still a member.
    let (deployment, others): (Vec<Object>, Vec<Object>) =
        plan.into_iter().partition(|object| object.kind == "Deployment");
    let drain_timeout = installed.grace_period + DRAIN_RESERVE;
    remove(cluster, &deployment, drain_timeout, progress, &mut report).await?;
    floors::release(cluster, own_namespace, progress).await;
    if installed.has_identity {
        if standing == Standing::Copy {
            progress.done("skipped the brokers: the cluster is a copy of a member");
        } else if request.evicted {
            progress.done("skipped the brokers: the cluster was already evicted");
        } else {
            end_membership(cluster, own_namespace, &installed, progress).await?;
        }
        remove(
            cluster,
            &[leave_plan::identity_secret(own_namespace)],
            DELETE_TIMEOUT,
            progress,
            &mut report,
        )
        .await?;
    }
    report.deleted.extend(derived::remove(cluster, progress).await?);
    remove(cluster, &others, DELETE_TIMEOUT, progress, &mut report).await?;
    if !installed.owns_namespace {
        remove_leaving_annotation(cluster, own_namespace).await?;
    }
    Ok(report)
}

/// Removes the annotation [`LEAVING_ANNOTATION`] from Tombolo's Namespace. Returns whether it was set.
pub(crate) async fn remove_leaving_annotation(cluster: &Cluster, own_namespace: &str) -> Result<bool, Error> {
    let api = Api::<Namespace>::all(cluster.client());
    let failed = |error: &kube::Error| {
        Error::api(
            format!("remove the annotation {LEAVING_ANNOTATION} from Namespace {own_namespace}"),
            error,
        )
    };
    let found = api.get_opt(own_namespace).await.map_err(|error| failed(&error))?;
    if !found.is_some_and(|namespace| namespace.annotations().contains_key(LEAVING_ANNOTATION)) {
        return Ok(false);
    }
    let unmarked = json!({ "metadata": { "annotations": { LEAVING_ANNOTATION: null } } });
    api.patch(own_namespace, &PatchParams::default(), &Patch::Merge(unmarked))
        .await
        .map_err(|error| failed(&error))?;
    Ok(true)
}

/// What happens to the running sidecars when the mesh is removed. None if there are none.
pub(super) async fn stranded_sidecars(cluster: &Cluster) -> Result<Option<String>, Error> {
    let api = Api::<Pod>::all(cluster.client());
    let with_sidecar = ListParams::default().labels(SIDECAR_LABEL);
    let pods = list::all(&api, with_sidecar, leave_plan::name_if_running).await;
    let pods = pods.map_err(|error| Error::api("list the pods with a sidecar", &error))?;

    Ok(leave_plan::stranded_sidecars(&pods, cluster.context()))
}

/// The admission policy that only the chart has. An account for `join` need not be allowed to see it.
async fn protocols_policy(cluster: &Cluster) -> Result<Vec<Object>, Error> {
    let mut found = Vec::new();

    for object in protocols_policy_names() {
        match apply::exists(cluster, &object).await {
            Ok(true) => found.push(object),
            Ok(false) | Err(Error::Forbidden { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

/// Reads the existing installation.
async fn installed(cluster: &Cluster, own_namespace: &str) -> Result<Installed, Error> {
    let failed = |what: &str, error: &kube::Error| {
        Error::api(format!("read {what} in namespace {own_namespace}"), error)
    };
    let deployment = Api::<Deployment>::namespaced(cluster.client(), own_namespace)
        .get_opt(NAME)
        .await
        .map_err(|error| failed("Deployment tombolo", &error))?;
    let config = Api::<ConfigMap>::namespaced(cluster.client(), own_namespace)
        .get_opt(NAME)
        .await
        .map_err(|error| failed("ConfigMap tombolo", &error))?;
    let identity = Api::<Secret>::namespaced(cluster.client(), own_namespace)
        .get_metadata_opt(IDENTITY_SECRET)
        .await
        .map_err(|error| failed("Secret tombolo-identity", &error))?;
    let namespace = Api::<Namespace>::all(cluster.client())
        .get_opt(own_namespace)
        .await
        .map_err(|error| Error::api(format!("read Namespace {own_namespace}"), &error))?;
    let services = Api::<Service>::namespaced(cluster.client(), own_namespace)
        .list_metadata(&ListParams::default())
        .await
        .map_err(|error| failed("Services", &error))?;
    let has_brokers = services
        .iter()
        .any(|service| service.name_any().starts_with(brokers::NAME));
    Ok(Installed::new(
        deployment.as_ref(),
        config.as_ref(),
        // Keep the namespace if it also contains brokers.
        namespace.as_ref().filter(|_| !has_brokers),
        stored_options(cluster, own_namespace).await?.as_deref(),
        identity.is_some(),
    ))
}

async fn exports(cluster: &Cluster) -> Result<Vec<ServiceExport>, Error> {
    match Api::<ServiceExport>::all(cluster.client())
        .list(&ListParams::default())
        .await
    {
        Ok(list) => Ok(list.items),
        // The CRDs were never installed, or are already deleted.
        Err(error) if is_absent(&error) => Ok(Vec::new()),
        Err(error) => Err(Error::api("list ServiceExports", &error)),
    }
}

fn export_name(export: &ServiceExport) -> String {
    let text = |name: &Option<String>| name.clone().unwrap_or_default();
    format!(
        "{}/{}",
        text(&export.metadata.namespace),
        text(&export.metadata.name)
    )
}

/// Makes the agent withdraw all exports, and waits until it has done so.
async fn withdraw(cluster: &Cluster, own_namespace: &str, progress: &mut dyn Progress) -> Result<(), Error> {
    let mark = json!({ "metadata": { "annotations": { LEAVING_ANNOTATION: "true" } } });
    let parameters = PatchParams {
        field_manager: Some(FIELD_MANAGER.to_owned()),
        ..PatchParams::default()
    };
    Api::<Namespace>::all(cluster.client())
        .patch(own_namespace, &parameters, &Patch::Merge(mark))
        .await
        .map_err(|error| Error::api(format!("annotate Namespace {own_namespace}"), &error))?;
    progress.done("asked the agent to withdraw all exports");
    for export in exports(cluster).await? {
        let name = export_name(&export);
        progress.waiting(&format!("{name} is not withdrawn yet"));
        let api: Api<ServiceExport> = Api::namespaced(
            cluster.watching(),
            export.metadata.namespace.as_deref().unwrap_or_default(),
        );
        let withdrawn = |export: Option<&ServiceExport>| export.is_none_or(|export| !is_ready(export));
        let key = export.metadata.name.clone().unwrap_or_default();
        let waited = timeout(WITHDRAW_TIMEOUT, await_condition(api, &key, withdrawn)).await;
        match waited {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => return Err(watch_failed(&format!("ServiceExport {name}"), &error)),
            Err(_) => {
                return Err(Error::Late {
                    what: format!("the withdrawal of {name}"),
                    seconds: WITHDRAW_TIMEOUT.as_secs(),
                    why: "the agents have no leader, or cannot reach a broker. If this cannot be fixed, run `tombolo evict`, then run this command with --evicted".to_owned(),
                });
            }
        }
    }
    Ok(())
}

fn is_ready(export: &ServiceExport) -> bool {
    let conditions: &[Condition] = export.status.as_ref().map_or(&[], |status| &status.conditions);
    conditions
        .iter()
        .any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// Waits until no peer lists this cluster in its imports.
async fn confirm(
    request: &LeaveRequest,
    leaver: Option<&ClusterId>,
    progress: &mut dyn Progress,
) -> Result<(), Error> {
    let Some(leaver) = leaver else { return Ok(()) };
    if request.peers.is_empty() {
        progress.waiting(&format!(
            "{} s for other clusters to receive the change (pass --peer-context to check them instead)",
            UNCONFIRMED_GRACE.as_secs()
        ));
        sleep(UNCONFIRMED_GRACE).await;
        return Ok(());
    }
    for peer in &request.peers {
        progress.waiting(&format!("{} still uses {leaver}", peer.context()));
        let unused = timeout(CONFIRM_TIMEOUT, derived::wait_until_unused(peer, leaver)).await;
        match unused {
            Ok(outcome) => outcome?,
            Err(_) => {
                return Err(Error::Late {
                    what: format!("the confirmation of {}", peer.context()),
                    seconds: CONFIRM_TIMEOUT.as_secs(),
                    why: format!(
                        "it still lists {leaver} in the status of an import; check that its agent can reach a broker"
                    ),
                });
            }
        }
        progress.done(&format!("{} does not use {leaver} any more", peer.context()));
    }
    Ok(())
}

async fn check_brokers(
    cluster: &Cluster,
    own_namespace: &str,
    installed: &Installed,
    progress: &mut dyn Progress,
) -> Result<(), Error> {
    progress.waiting("for a pod that tries to reach the brokers");
    let pod = leave_plan::leave_check_pod(installed, own_namespace, &unique_suffix());

    match run_pod(cluster, &pod, END_MEMBERSHIP_TIMEOUT).await {
        Err(Error::Stuck { why, .. }) => Err(Error::Refused {
            reason: format!(
                "nothing was removed, because {why}. If the brokers have moved, run `tombolo join --context {} --also-broker HOST:PORT`. Otherwise repair them, or run this command with --evicted and `tombolo evict` later",
                cluster.context()
            ),
        }),
        result => result.map(drop),
    }
}

async fn end_membership(
    cluster: &Cluster,
    own_namespace: &str,
    installed: &Installed,
    progress: &mut dyn Progress,
) -> Result<(), Error> {
    progress.waiting("the brokers are ending the membership");
    let pod = leave_plan::leave_pod(installed, own_namespace, &unique_suffix());
    let message = run_pod(cluster, &pod, END_MEMBERSHIP_TIMEOUT).await;
    match message {
        Ok(_) => progress.done("ended the membership at the brokers"),
        Err(Error::Stuck { what, why }) => {
            return Err(Error::Stuck {
                what,
                why: format!(
                    "{why}. Fix this and run this command again, or run `tombolo evict` and then this command with --evicted. If `tombolo get clusters` does not list the cluster, --evicted alone is enough"
                ),
            });
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

async fn remove(
    cluster: &Cluster,
    objects: &[Object],
    within: Duration,
    progress: &mut dyn Progress,
    report: &mut LeaveReport,
) -> Result<(), Error> {
    for object in objects {
        if object.kind == "Deployment" && object.name == NAME {
            progress.waiting("the gateways are draining");
        }
        if object.kind == "CustomResourceDefinition" && is_kept(cluster, object, progress).await? {
            continue;
        }
        if let Some(change) = apply::delete(cluster, object, within).await? {
            progress.object(object, change);
            report.deleted.push(object.to_string());
        }
    }
    Ok(())
}

/// Whether `definition` must stay, because it has objects. Reports it if so.
async fn is_kept(cluster: &Cluster, definition: &Object, progress: &mut dyn Progress) -> Result<bool, Error> {
    let is_used = definitions::has_objects(cluster, &definition.name).await?;
    if is_used {
        progress.done(&format!("kept {definition}, because it is still in use"));
    }
    Ok(is_used)
}
