//! `tombolo join --context`: runs the checks, applies the objects, configures DNS and waits until a name
//! resolves.

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Secret, Service};
use kube::api::Api;
use kube::runtime::wait::await_condition;
use tokio::time::timeout;
use tombolo_kubernetes::api::well_known::CLUSTERSET_PROPERTY;
use tombolo_kubernetes::api::{ClusterProperty, about};

use super::brokers::ingress;
use super::cluster::Cluster;
use super::error::{Error, is_absent};
use super::events::last_warning;
use super::leave::{remove_leaving_annotation, stranded_sidecars};
use super::ownership::read;
use super::pods::{run_probe, wait_for_rollout};
use super::progress::{Change, Progress};
use super::survey::{self, Survey};
use super::webhook_key::new_certificate;
use super::{
    apply, capture, copies, dns, edge, installed_namespace, load_balancer, node_agent, node_mode, priority,
};
use crate::certificate::{WebhookCertificate, WebhookKey};
use crate::dns_hook::{LOCAL_DNS, cloud_dns_steps, may_be_cloud_dns};
use crate::istio::Presence;
use crate::leave_plan::{identity_secret, sidecar_removal};
use crate::objects::{
    GATEWAY_SERVICE, JOIN_SECRET, NAME, Object, WEBHOOK_SECRET, all_object_names, namespace, objects,
    options_config_map, policy_names,
};
use crate::options::{GatewayService, InstallOptions, OptionError};
use crate::ownership::{HELM_RELEASE, Owner};
use crate::permissions::required_for_edge;
use crate::platform::Platform;
use crate::preflight::{self, Finding, MemberRanges, Verdict};
use crate::probe_pod::ProbeRequest;
use crate::values::{stored_cluster_id, stored_mesh};

/// Every clusterset answers this name (MCS DNS specification §2.1). Resolving it in a pod tests the whole DNS
/// path.
pub const RESOLVED_NAME: &str = "dns-version.clusterset.local";

const NODE_AGENT_REMOVED: &str = "pods that were created with the node agent cannot start again after a reboot of their node. Restart \
    those that `kubectl get pods -A -l tombolo.io/sidecar` lists";

const SIDECARS_REPLACED: &str = "running sidecars have certificates of the replaced member, so they reach no other cluster. Restart the \
    pods that `kubectl get pods -A -l tombolo.io/sidecar` lists";

/// The installation to make.
#[derive(Debug, Clone)]
pub struct JoinRequest {
    /// The options, with a join token unless the cluster has already joined.
    pub options: InstallOptions,
    /// The options as YAML, stored for `upgrade`.
    pub stored_options: String,
    /// Known address ranges of other members.
    pub members: Vec<MemberRanges>,
    /// Only report what would be done.
    pub dry_run: bool,
    /// Timeout for the pods to become ready.
    pub within: Duration,
}

/// The result.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JoinReport {
    /// Results of the checks.
    pub findings: Vec<Finding>,
    /// The applied and deleted objects.
    pub objects: Vec<(String, Change)>,
    /// Whether the user still has to change the cluster's DNS configuration.
    pub dns_by_hand: bool,
    /// Whether a pod could resolve a clusterset name.
    pub resolves: bool,
}

/// Installs Tombolo and joins the cluster, or updates an existing installation.
///
/// # Errors
/// [`Error::Checks`] if a check fails; nothing is changed in this case. After other errors, the command can
/// be repeated and continues where it stopped.
pub async fn join(
    cluster: &Cluster,
    survey: &Survey,
    request: &JoinRequest,
    progress: &mut dyn Progress,
) -> Result<JoinReport, Error> {
    let options = &request.options;
    installed_namespace::check(cluster, options.namespace.as_str()).await?;
    if options.join.is_none() && !survey.has_identity {
        return Err(Error::Refused {
            reason: format!(
                "the cluster has not joined yet; create a token with `tombolo token create --cluster {0}`, then pass --token and --broker",
                options.cluster
            ),
        });
    }

    let is_copy = survey.has_identity && copies::is_copy(cluster, options.namespace.as_str()).await?;
    if is_copy && !options.join.as_ref().is_some_and(|join| join.replace) {
        return Err(Error::Refused {
            reason: format!(
                "{0} is a copy: its identity belongs to another Kubernetes cluster. If it replaces that one, pass a new token and --replace. Otherwise run `tombolo leave --context {0}`, which does not affect the member",
                cluster.context()
            ),
        });
    }
    if survey.has_identity && !is_copy {
        check_clusterset(cluster, options).await?;
    }
    if survey.has_identity && !is_copy && !may_replace(cluster, options).await? {
        return Err(Error::Refused {
            reason: format!(
                "{0} still has its identity, so --replace has no effect. If it has just joined, run `tombolo join --context {1}` without --token and --replace. If it was evicted or its certificate has expired, run `tombolo evict {0} --yes` and `tombolo leave --context {1} --evicted`, then join with a new token",
                options.cluster,
                cluster.context()
            ),
        });
    }
    if let Some(known) = survey
        .stored_options
        .as_deref()
        .filter(|_| survey.has_identity)
        .and_then(stored_cluster_id)
        && known != options.cluster.as_str()
    {
        return Err(Error::Refused {
            reason: format!(
                "the cluster of context {1} has already joined as {known}, not as {0}; check the context. To change the id of a cluster, run `tombolo leave --context {1}` first. In a copy of {known}, add --evicted, or the command removes the member",
                options.cluster,
                cluster.context()
            ),
        });
    }
    if options.join.is_some() && survey.foreign.is_some() {
        check_join_secret(cluster, options.namespace.as_str()).await?;
    }
    if options.node_agent.is_some() {
        node_agent::check_namespace(cluster, options.namespace.as_str()).await?;
    }
    let mut findings = check(cluster, survey, request, progress).await?;
    if options.mesh && preflight::verdict(&findings) != Verdict::Fail {
        findings.extend(check_capture(cluster, survey, request, progress).await);
    }

    let removes_mesh = !options.mesh && survey.stored_options.as_deref().is_some_and(stored_mesh);
    if removes_mesh && let Some(problem) = stranded_sidecars(cluster).await? {
        findings.push(Finding::warn("sidecars", problem, sidecar_removal()));
    }

    let mut options = options.clone();
    if survey.foreign.is_none() {
        findings.extend(priority::remove_if_forbidden(cluster, &mut options.priority_class, NAME).await?);
    }

    progress.checked(&findings);
    if preflight::verdict(&findings) == Verdict::Fail {
        return Err(Error::Checks(findings));
    }
    let mut report = JoinReport {
        findings,
        objects: Vec::new(),
        dns_by_hand: false,
        resolves: false,
    };
    for newer in &survey.newer_definitions {
        let [found, own] = &newer.releases;
        progress.done(&format!(
            "kept CustomResourceDefinition {}: its release {found} is newer than {own} of this command",
            newer.name
        ));
    }
    let options = &with_webhook(cluster, survey, options).await?;
    let wanted = objects(options)?;
    let mut unneeded = unneeded_objects(&wanted, options, survey);
    let ends_node_mode =
        !options.node_mode && survey.foreign.is_none() && node_mode::is_installed(cluster).await?;
    if ends_node_mode {
        if !request.dry_run {
            node_mode::release_pods(cluster.client(), options.namespace.as_str(), progress).await?;
        }
        unneeded.extend(crate::objects::node_mode_names(options.namespace.as_str()));
        unneeded.extend(priority::of_node_mode(cluster).await?);
    }
    if options.node_agent.is_none() && survey.foreign.is_none() {
        let agents = node_agent::installed_objects(cluster, options.namespace.as_str()).await?;
        if !agents.is_empty() {
            progress.action_required(NODE_AGENT_REMOVED);
        }
        unneeded.extend(agents);
    }
    if !options.edge && survey.foreign.is_none() {
        unneeded.extend(edge::installed_objects(cluster, options.namespace.as_str()).await?);
    }
    if survey.foreign.is_none() {
        let mut monitors = super::monitoring::installed_objects(cluster, options.namespace.as_str()).await?;
        monitors.retain(|old| wanted.iter().all(|new| new.to_string() != old.to_string()));
        unneeded.extend(monitors);
    }
    for definition in absent_istio_definitions(options, survey) {
        let change = apply::create_definition(cluster, definition, request.dry_run).await?;
        progress.object(definition, change);
        report.objects.push((definition.to_string(), change));
    }
    for object in objects_to_apply(wanted, options, &request.stored_options, survey) {
        let change = write(cluster, survey, &object, request.dry_run, progress).await?;
        progress.object(&object, change);
        report.objects.push((object.to_string(), change));
    }
    if is_copy {
        // The agents then join with the new token.
        unneeded.push(identity_secret(options.namespace.as_str()));
    }
    for object in unneeded {
        if apply::delete_if_present(cluster, &object, request.dry_run).await? {
            progress.object(&object, Change::Deleted);
            report.objects.push((object.to_string(), Change::Deleted));
        }
    }
    let own_namespace = options.namespace.as_str();
    if options.dns.hook {
        report.dns_by_hand = hook_dns(cluster, own_namespace, request.dry_run, progress).await?;
    }
    if request.dry_run {
        return Ok(report);
    }
    // An interrupted `leave` may have marked the Namespace. The agent does not export anything while the mark
    // exists.
    if remove_leaving_annotation(cluster, own_namespace).await? {
        progress.done("cancelled an interrupted `leave`");
    }
    if options.node_mode {
        node_mode::set_release(cluster.client(), own_namespace, false).await?;
    }
    wait_for_rollout(cluster, own_namespace, request.within, progress).await?;
    if options.mesh && options.join.as_ref().is_some_and(|join| join.replace) {
        progress.action_required(SIDECARS_REPLACED);
    }
    if ends_node_mode {
        progress.done("each old node agent works until the last connection of its proxies has ended");
    } else if options.node_agent.is_some() {
        node_agent::wait(cluster, own_namespace, request.within, progress).await?;
    }
    if options.edge {
        edge::wait(cluster, own_namespace, request.within, progress).await?;
    }
    wait_for_load_balancer(cluster, options, progress).await?;
    if options.dns.hook && !report.dns_by_hand {
        progress.waiting(&format!("{RESOLVED_NAME} does not resolve from a pod yet"));
        match resolve(cluster, survey.platform, options).await? {
            Resolution::Works => report.resolves = true,
            Resolution::LocalDns => {
                progress.action_required(LOCAL_DNS);
                report.resolves = true;
            }
            Resolution::CloudDns(error) => {
                let steps = cloud_dns_steps(options.dns.internal.as_ref().map(|internal| internal.address));
                progress.action_required(&format!(
                    "the DNS server of the node returned an error: {error}. {steps}"
                ));
                report.dns_by_hand = true;
            }
        }
    }
    Ok(report)
}

/// Writes one object of the installation. With `dry_run`, nothing is changed.
async fn write(
    cluster: &Cluster,
    survey: &Survey,
    object: &Object,
    dry_run: bool,
    progress: &mut dyn Progress,
) -> Result<Change, Error> {
    // Helm never updates definitions, but manifests may contain them.
    let is_from_manifests =
        (survey.foreign.as_ref()).is_some_and(|foreign| foreign.owner == Owner::Manifests);
    if is_from_manifests && object.kind == "CustomResourceDefinition" {
        return apply::create_definition(cluster, object, dry_run).await;
    }

    // The API server would refuse a dry run of the changed Service.
    if load_balancer::delete_if_kind_changes(cluster, object, dry_run, progress).await? && dry_run {
        return Ok(Change::Created);
    }
    apply::apply(cluster, object, dry_run).await
}

/// Adds the domain to the cluster's DNS. Returns true if the user must do something, which includes asking for permission.
async fn hook_dns(
    cluster: &Cluster,
    namespace: &str,
    dry_run: bool,
    progress: &mut dyn Progress,
) -> Result<bool, Error> {
    match dns::hook(cluster, namespace, dry_run, progress).await {
        Err(Error::Forbidden { doing, reason }) => {
            progress.action_required(&format!(
                "not allowed to {doing}: {reason}. An administrator can run `tombolo install dns --context {} --tombolo-namespace {namespace}`",
                cluster.context()
            ));
            Ok(true)
        }
        result => result,
    }
}

/// A member ignores a token, so one of another clusterset would join nothing. The agent publishes its trust domain in a ClusterProperty.
async fn check_clusterset(cluster: &Cluster, options: &InstallOptions) -> Result<(), Error> {
    let Some((wanted, _)) = options.root() else {
        return Ok(());
    };
    let property = match Api::<ClusterProperty>::all(cluster.client())
        .get_opt(CLUSTERSET_PROPERTY)
        .await
    {
        Ok(property) => property.filter(|property| about::is_ours(&property.metadata)),
        Err(error) if is_absent(&error) => None,
        Err(error) => {
            return Err(Error::api(
                format!("read ClusterProperty {CLUSTERSET_PROPERTY}"),
                &error,
            ));
        }
    };

    match property.and_then(|property| property.spec) {
        Some(current) if current.value != wanted => Err(Error::Refused {
            reason: format!(
                "{0} is a member of the clusterset {1}, but the token is for {wanted}. To move the cluster, run `tombolo leave --context {0}`, with --evicted if the brokers of {1} are gone. Then join again",
                cluster.context(),
                current.value
            ),
        }),
        _ => Ok(()),
    }
}

/// Helm could not upgrade its release after `join` has changed its Secret.
async fn check_join_secret(cluster: &Cluster, namespace: &str) -> Result<(), Error> {
    let secret = read::<Secret>(cluster, namespace, JOIN_SECRET).await?;

    match secret.and_then(|secret| secret.metadata.annotations?.remove(HELM_RELEASE)) {
        Some(release) => Err(Error::Refused {
            reason: format!(
                "the Helm release {release} owns the Secret {JOIN_SECRET}; pass the token with `helm upgrade {release} CHART --namespace {namespace} --reset-then-reuse-values --set join.token=TOKEN`. `tombolo install dns` sets up the DNS"
            ),
        }),
        None => Ok(()),
    }
}

/// Whether a cluster with an identity may join with `replace`. This is only allowed if the stored token is
/// the same, because then the identity comes from an interrupted run of this command.
async fn may_replace(cluster: &Cluster, options: &InstallOptions) -> Result<bool, Error> {
    let Some(join) = options.join.as_ref().filter(|join| join.replace) else {
        return Ok(true);
    };
    let own_namespace = options.namespace.as_str();
    let stored = Api::<Secret>::namespaced(cluster.client(), own_namespace)
        .get_opt(JOIN_SECRET)
        .await
        .map_err(|error| Error::api(format!("read Secret {own_namespace}/{JOIN_SECRET}"), &error))?;
    let token = stored.and_then(|secret| secret.data?.remove("token"));
    Ok(token.is_some_and(|token| token.0 == join.token.as_bytes()))
}

/// The options with a certificate for the webhook, if the cluster needs one. The installed certificate is kept.
async fn with_webhook(
    cluster: &Cluster,
    survey: &Survey,
    mut options: InstallOptions,
) -> Result<InstallOptions, Error> {
    if !options.mesh || !preflight::needs_webhook(&survey.version.1) {
        return Ok(options);
    }
    let own_namespace = options.namespace.as_str();
    let installed = Api::<Secret>::namespaced(cluster.client(), own_namespace)
        .get_opt(WEBHOOK_SECRET)
        .await
        .map_err(|error| Error::api(format!("read Secret {own_namespace}/{WEBHOOK_SECRET}"), &error))?;
    let certificate = match installed.as_ref().and_then(WebhookCertificate::stored) {
        Some(certificate) => certificate,
        None => new_certificate(own_namespace)?,
    };
    options.webhook = Some(WebhookKey::Given(certificate));
    Ok(options)
}

/// Runs the checks that can fail. The check of the brokers needs a pod and runs only if all others pass.
async fn check(
    cluster: &Cluster,
    survey: &Survey,
    request: &JoinRequest,
    progress: &mut dyn Progress,
) -> Result<Vec<Finding>, Error> {
    let mut missing = Vec::new();
    if request.options.edge {
        // These are many, so the survey does not ask for them in advance.
        missing = survey::missing(cluster, request.options.namespace.as_str(), required_for_edge()).await?;
    }
    let survey = &Survey {
        missing: [survey.missing.clone(), missing].concat(),
        ..survey.clone()
    };
    let mut findings = survey.findings(&request.options, &request.members);
    if request.options.dns.hook {
        findings.extend(
            dns::check_pods(cluster)
                .await?
                .map(|finding| finding.tolerated_if(survey.has_identity)),
        );
    }
    if let Some(foreign) = &survey.foreign {
        let finding = foreign.check(&request.stored_options, request.options.namespace.as_str());
        findings.push(finding.map_err(OptionError::from)?);
    }
    let Some(join) = &request.options.join else {
        return Ok(findings);
    };
    if request.dry_run || preflight::verdict(&findings) == Verdict::Fail {
        let why = if request.dry_run {
            "a dry run does not start pods"
        } else {
            "other checks failed"
        };
        findings.push(Finding::warn("brokers", format!("not checked: {why}"), ""));
        return Ok(findings);
    }
    let probe_request = ProbeRequest {
        brokers: join.brokers.clone(),
        root: request.options.root(),
        name: None,
    };
    let namespace_object = namespace(&request.options);
    let created =
        survey.foreign.is_none() && apply::apply(cluster, &namespace_object, false).await? == Change::Created;
    progress.waiting(
        "for a pod that tries to reach the brokers; a new node or the pull of the image can take minutes",
    );
    let stored = run_probe(cluster, &request.options, &probe_request).await;
    let finding = match stored {
        Ok(answers) => preflight::brokers(&answers.brokers),
        Err(error @ Error::Stuck { .. }) => Finding::fail(
            "brokers",
            error.to_string(),
            "check that the nodes can pull --image (pull secrets, architecture)",
        ),
        Err(error) => return Err(error),
    };
    let failed = finding.verdict == Verdict::Fail;
    findings.push(finding);
    if failed && created {
        // Delete the namespace that this check created.
        apply::delete(cluster, &namespace_object, DELETE_NAMESPACE_TIMEOUT).await?;
    }
    Ok(findings)
}

/// Checks whether sidecars will work on the nodes of the cluster.
async fn check_capture(
    cluster: &Cluster,
    survey: &Survey,
    request: &JoinRequest,
    progress: &mut dyn Progress,
) -> Vec<Finding> {
    let mut findings = match &survey.nodes {
        // Each node agent checks its own kernel.
        _ if request.options.node_agent.is_some() => Vec::new(),
        _ if request.dry_run => vec![Finding::warn(
            "capture",
            "not checked: a dry run does not start pods",
            "",
        )],
        Ok(nodes) => {
            progress.waiting("for pods that try whether the nodes can redirect connections");
            capture::probe(cluster, &request.options, nodes).await
        }
        Err(reason) => vec![Finding::unanswered("capture", reason)],
    };
    findings.extend(capture::cilium(cluster).await);
    findings
}

/// How long the cloud may take to assign an address to the load balancer.
const LOAD_BALANCER_TIMEOUT: Duration = Duration::from_secs(120);

/// Addresses of LocalDNS in pods on AKS.
const LOCAL_DNS_SERVERS: [&str; 2] = ["169.254.10.10:", "169.254.10.11:"];

/// Timeout for deleting a namespace with one finished pod.
const DELETE_NAMESPACE_TIMEOUT: Duration = Duration::from_secs(60);

/// The definitions of Istio's kinds that the options need and the cluster lacks.
fn absent_istio_definitions<'a>(options: &InstallOptions, survey: &'a Survey) -> Vec<&'a Object> {
    let all = survey.istio_definitions.iter().flatten();
    let absent = all.filter(|(_, presence)| options.istio_kinds && *presence == Presence::Absent);
    absent.map(|(definition, _)| definition).collect()
}

/// The objects to apply. Newer CRDs in the cluster are kept. Of an installation by Helm or git, only the
/// definitions and the Secret with the token.
fn objects_to_apply(
    wanted: Vec<Object>,
    options: &InstallOptions,
    stored_options: &str,
    survey: &Survey,
) -> Vec<Object> {
    let ours = |object: &Object| match object.kind.as_str() {
        "CustomResourceDefinition" => {
            let mut newer = survey.newer_definitions.iter();
            !newer.any(|newer| newer.name == object.name)
        }
        _ => survey.foreign.is_none() || (object.kind == "Secret" && object.name == JOIN_SECRET),
    };
    let mut all: Vec<Object> = wanted.into_iter().filter(ours).collect();
    if survey.foreign.is_some() {
        return all;
    }

    // After an interruption, a Deployment without stored options would look like one from git.
    let first_deployment = all.iter().position(|object| object.kind == "Deployment");
    let at = first_deployment.filter(|_| survey.stored_options.is_none());
    all.insert(
        at.unwrap_or(all.len()),
        options_config_map(options, stored_options),
    );
    all
}

/// Objects of earlier options that are not needed any more. An unused load balancer would stay open and cost
/// money.
fn unneeded_objects(wanted: &[Object], options: &InstallOptions, survey: &Survey) -> Vec<Object> {
    if survey.foreign.is_some() {
        return Vec::new();
    }
    let wanted: BTreeSet<String> = wanted.iter().map(ToString::to_string).collect();
    let mut all = all_object_names(options.namespace.as_str());
    all.retain(|object| matches!(object.kind.as_str(), "Service" | "NetworkPolicy"));
    // Otherwise, the user may not be allowed to read them.
    if options.mesh || survey.stored_options.as_deref().is_some_and(stored_mesh) {
        all.extend(policy_names(options.namespace.as_str()));
    }
    all.retain(|object| !wanted.contains(&object.to_string()));
    all
}

/// Waits for the address of the gateways' load balancer. Without one, other clusters cannot connect to this
/// one.
async fn wait_for_load_balancer(
    cluster: &Cluster,
    options: &InstallOptions,
    progress: &mut dyn Progress,
) -> Result<(), Error> {
    if options.gateway.service != GatewayService::LoadBalancer || !options.gateway.advertise.is_empty() {
        return Ok(());
    }
    progress.waiting("the load balancer of the gateways has no address yet");
    let api: Api<Service> = Api::namespaced(cluster.watching(), options.namespace.as_str());
    let has_address = |service: Option<&Service>| service.is_some_and(|service| !ingress(service).is_empty());
    match timeout(
        LOAD_BALANCER_TIMEOUT,
        await_condition(api, GATEWAY_SERVICE, has_address),
    )
    .await
    {
        Ok(Ok(_)) => {}
        // Not an error, because the cluster has joined.
        Ok(Err(_)) | Err(_) => {
            let warning = last_warning(cluster, options.namespace.as_str(), GATEWAY_SERVICE).await;
            progress.action_required(&format!(
                "the load balancer of the gateways has no address yet, so other clusters cannot connect to this one. Check `kubectl --context {} -n {} describe service {GATEWAY_SERVICE}`. \
                 If no controller serves it, run this command again with --values, and set another gateway.loadBalancerClass, or gateway.service: NodePort{warning}",
                cluster.context(),
                options.namespace
            ));
        }
    }
    Ok(())
}

/// Which server answered a pod that asked for a name of the clusterset.
enum Resolution {
    /// The server that `join` has configured.
    Works,
    /// The cache of AKS on the node. It answers, but may keep old answers.
    LocalDns,
    /// Cloud DNS, with this error. It can be active even if kube-dns is installed, and has no ConfigMap.
    CloudDns(String),
}

/// Resolves a name of clusterset.local in a pod.
async fn resolve(
    cluster: &Cluster,
    platform: Platform,
    options: &InstallOptions,
) -> Result<Resolution, Error> {
    let probe_request = ProbeRequest {
        name: Some(RESOLVED_NAME.to_owned()),
        ..ProbeRequest::default()
    };
    let answer = run_probe(cluster, options, &probe_request).await?.name;
    let error = match answer {
        Some(answer) => match answer.error {
            None if LOCAL_DNS_SERVERS
                .iter()
                .any(|server| answer.server.starts_with(server)) =>
            {
                return Ok(Resolution::LocalDns);
            }
            None => return Ok(Resolution::Works),
            Some(error) if may_be_cloud_dns(platform, &answer.server) => {
                return Ok(Resolution::CloudDns(error));
            }
            Some(error) => format!("{} returned an error: {error}", answer.server),
        },
        None => {
            "the probe returned no result; check that --image has the same version as this command".to_owned()
        }
    };
    Err(Error::Stuck {
        what: format!("the resolution of {RESOLVED_NAME} in a pod"),
        why: format!(
            "{error}; check the cluster's DNS and the Service tombolo-dns, then run this command again"
        ),
    })
}
