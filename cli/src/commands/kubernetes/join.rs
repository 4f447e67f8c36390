//! `tombolo join --context`: installs Tombolo into a Kubernetes cluster and joins it to the clusterset.

use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use serde::Serialize;
use serde_json::json;
use tombolo_clusterset::{ClusterId, Label};
use tombolo_daemon::address::HostPort;
use tombolo_install::options::InstallOptions;
use tombolo_install::preflight::{Finding, MemberRanges, Ranges, Verdict, verdict};
use tombolo_install::shell::cluster::Cluster;
use tombolo_install::shell::error::Error;
use tombolo_install::shell::join::{JoinReport, JoinRequest, RESOLVED_NAME, join};
use tombolo_install::shell::progress::Change;
use tombolo_install::shell::survey::{Survey, ranges_of};
use tombolo_install::shell::upgrade::installed_release;
use tombolo_trust::JoinToken;

use super::options::surveyed_layers;
use super::outdated::{Consent, Replacement, replace_release};
use super::progress::ProgressLines;
use crate::args::{GlobalOptions, JoinKube, KubeLocation};
use crate::operator::view::View;
use crate::output::{print, warn};

/// The result in the format of `-o json`.
#[derive(Debug, Serialize)]
pub(super) struct JoinResult {
    pub(super) cluster: String,
    pub(super) context: String,
    pub(super) dry_run: bool,
    pub(super) checks: Vec<Finding>,
    pub(super) objects: Vec<AppliedObject>,
    /// Whether the operator still has to change the cluster's DNS configuration.
    pub(super) dns_by_hand: bool,
    /// Whether a pod could resolve a clusterset name.
    pub(super) resolves: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct AppliedObject {
    object: String,
    change: Change,
}

/// Arguments of `join` besides [`JoinKube`].
#[derive(Debug)]
pub(crate) struct MembershipArgs {
    pub(crate) token: Option<String>,
    pub(crate) brokers: Vec<HostPort>,
    /// The brokers given with `--also-broker`.
    pub(crate) also_brokers: Vec<HostPort>,
    pub(crate) replace: bool,
}

pub(crate) async fn run(
    target: &GlobalOptions,
    context: &str,
    kube: &JoinKube,
    join_args: MembershipArgs,
) -> Result<ExitCode> {
    let cluster = Cluster::connect(context, kube.location.kubeconfig.as_deref()).await?;
    let survey = Survey::collect(&cluster, kube.location.namespace.as_str()).await?;
    let mut layers = surveyed_layers(&survey, &kube.flags)?;
    if survey.foreign.is_some() && kube.flags.cloud.is_some() {
        warn("--cloud has no effect, because `join` has not made this installation");
    }
    if let Some(id) = cluster_id(kube, join_args.token.as_deref())? {
        layers = layers.over_value(json!({ "cluster": id.to_string() }));
    }
    if kube.no_dns {
        layers = layers.over_value(json!({ "dns": { "hook": false } }));
    }
    if join_args.replace && join_args.token.is_none() {
        warn("--replace has no effect without a token");
    }
    // A member does not read the brokers that come with a token.
    let uses_token = join_args.token.is_some() && (!survey.has_identity || join_args.replace);
    if !uses_token && !join_args.also_brokers.is_empty() {
        let also_brokers: Vec<String> = join_args.also_brokers.iter().map(ToString::to_string).collect();
        layers = layers.over_value(json!({ "brokers": also_brokers }));
    }
    if let Some(token) = &join_args.token {
        if join_args.brokers.is_empty() {
            bail!(
                "--token needs --broker: pass the API address of a broker that the cluster can reach, for example 203.0.113.9:7400"
            );
        }
        let brokers: Vec<String> = join_args.brokers.iter().map(ToString::to_string).collect();
        layers = layers.over_value(json!({
            "join": { "token": token, "brokers": brokers, "replace": join_args.replace },
        }));
    }
    let stored_options = layers.stored_options()?;
    let options = InstallOptions::new(kube.location.namespace.clone(), layers)?;
    let mut members = match members_at_brokers(target).await {
        Ok(members) => members,
        // A member must be able to get a repair or new broker addresses while no broker answers.
        Err(error) if survey.has_identity && !uses_token => {
            warn(&format!(
                "the address ranges of other members are not compared: {error:#}"
            ));
            Vec::new()
        }
        Err(error) => return Err(error),
    };
    members.extend(peer_contexts(kube, options.network.as_ref()).await?);
    let is_new = join_args.token.is_some() && !survey.has_identity && !join_args.replace;
    if is_new
        && members
            .iter()
            .any(|member| member.cluster == options.cluster.as_str())
    {
        bail!(
            "{0} is already a member. If {context} replaces that cluster, pass --replace. If it is another cluster, create a token with another id: tombolo token create --cluster ID",
            options.cluster
        );
    }
    let request = JoinRequest {
        members,
        stored_options,
        options,
        dry_run: kube.wait.dry_run,
        within: kube.wait.timeout,
    };
    let outcome = install(target, &cluster, &survey, &request, &kube.location).await;
    finish(target, &cluster, &request, outcome)
}

/// `join` applies the objects of this release. In a cluster of an earlier one, that is an upgrade, and needs the same checks.
async fn install(
    target: &GlobalOptions,
    cluster: &Cluster,
    survey: &Survey,
    request: &JoinRequest,
    location: &KubeLocation,
) -> Result<JoinReport, Error> {
    if survey.stored_options.is_some()
        && survey.foreign.is_none()
        && let Some(from) = installed_release(cluster, request.options.namespace.as_str()).await?
        && from.is_of_earlier_series()
    {
        let consent = Consent::Missing;
        return replace_release(
            target,
            cluster,
            survey,
            request,
            Replacement {
                from,
                location,
                consent,
            },
        )
        .await;
    }

    let mut progress = ProgressLines {
        dry_run: request.dry_run,
    };
    join(cluster, survey, request, &mut progress).await
}

/// Prints the result. Failed checks were already printed.
pub(super) fn finish(
    target: &GlobalOptions,
    cluster: &Cluster,
    request: &JoinRequest,
    outcome: Result<JoinReport, Error>,
) -> Result<ExitCode> {
    let report = match outcome {
        Ok(report) => report,
        Err(Error::Checks(findings)) => JoinReport {
            findings,
            ..JoinReport::default()
        },
        Err(error) => return Err(error.into()),
    };
    let JoinReport {
        findings,
        objects,
        dns_by_hand,
        resolves,
    } = report;
    let is_refused = verdict(&findings) == Verdict::Fail;
    let outcome = JoinResult {
        cluster: request.options.cluster.to_string(),
        context: cluster.context().to_owned(),
        dry_run: request.dry_run,
        checks: findings,
        objects: objects
            .into_iter()
            .map(|(object, change)| AppliedObject { object, change })
            .collect(),
        dns_by_hand,
        resolves,
    };
    print(target.output, "join", &outcome, |outcome| {
        if is_refused {
            "the cluster cannot join, because checks failed; nothing changed".to_owned()
        } else {
            summary(outcome, request)
        }
    })?;
    Ok(if is_refused {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    })
}

fn summary(outcome: &JoinResult, request: &JoinRequest) -> String {
    let count = |change: Change| {
        outcome
            .objects
            .iter()
            .filter(|object| object.change == change)
            .count()
    };
    let created = count(Change::Created);
    let changed = count(Change::Changed);
    let deleted = match count(Change::Deleted) {
        0 => String::new(),
        deleted => format!(", {deleted} deleted"),
    };
    if outcome.dry_run {
        return format!("nothing changed; {created} objects would be created and {changed} changed{deleted}");
    }
    let name = if outcome.resolves {
        format!("; {RESOLVED_NAME} resolves from a pod")
    } else if outcome.dns_by_hand {
        "; to resolve clusterset.local, change the DNS configuration as described above".to_owned()
    } else {
        String::new()
    };
    format!(
        "{} is installed in {} (namespace {}): {created} objects created, {changed} changed{deleted}{name}",
        outcome.cluster, outcome.context, request.options.namespace
    )
}

/// The id given with `--cluster`, or the id in the token.
fn cluster_id(kube: &JoinKube, token: Option<&str>) -> Result<Option<ClusterId>> {
    if kube.cluster.is_some() {
        return Ok(kube.cluster.clone());
    }
    let token = token
        .map(JoinToken::parse)
        .transpose()
        .context("the token is invalid")?;
    Ok(token.map(|token| token.cluster().clone()))
}

/// Address ranges of other members, if an operator identity is given.
async fn members_at_brokers(target: &GlobalOptions) -> Result<Vec<MemberRanges>> {
    let mut members = Vec::new();
    if target.identity.is_some() {
        let records = View::gather(target).await?.records;
        members.extend(records.members.values().map(|member| {
            MemberRanges {
                cluster: member.view.id.to_string(),
                network: member.view.network.to_string(),
                ranges: Ranges::default(),
                endpoints: records
                    .exports
                    .values()
                    .filter(|record| record.export.cluster == member.view.id)
                    .flat_map(|record| &record.export.slices)
                    .flat_map(|slice| &slice.endpoints)
                    .map(|endpoint| endpoint.address)
                    .collect(),
            }
        }));
    }
    Ok(members)
}

/// Address ranges of the clusters of `--peer-context`.
async fn peer_contexts(kube: &JoinKube, network: Option<&Label>) -> Result<Vec<MemberRanges>> {
    let mut members = Vec::new();
    let Some(network) = network else {
        if !kube.compare.is_empty() {
            warn("--peer-context has no effect without --network");
        }
        return Ok(members);
    };
    for context in &kube.compare {
        let cluster = Cluster::connect(context, kube.location.kubeconfig.as_deref()).await?;
        members.push(MemberRanges {
            cluster: context.clone(),
            // `--peer-context` implies that both clusters use this network.
            network: network.to_string(),
            ranges: ranges_of(&cluster).await?,
            endpoints: Vec::new(),
        });
    }
    Ok(members)
}
