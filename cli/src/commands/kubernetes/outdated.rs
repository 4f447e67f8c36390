//! Looks for brokers, members and sidecars that are too old for an upgrade. [`Evidence`] decides.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use anyhow::{Result, bail};
use ipnet::IpNet;
use tombolo_install::brokers::Installed;
use tombolo_install::outdated::{BrokerReply, Evidence};
use tombolo_install::preflight::{Finding, REFUSED_CALLERS, Verdict, verdict};
use tombolo_install::shell::changes::changes;
use tombolo_install::shell::cluster::Cluster;
use tombolo_install::shell::error::Error;
use tombolo_install::shell::join::{JoinReport, JoinRequest, join};
use tombolo_install::shell::outdated::pods;
use tombolo_install::shell::progress::Progress;
use tombolo_install::shell::survey::Survey;
use tombolo_install::versions::Release;
use tombolo_wire::v1;

use super::progress::ProgressLines;
use crate::args::{Clusters, GlobalOptions, KubeLocation};
use crate::commands::denied_callers;
use crate::commands::status::{groups, query_brokers};
use crate::operator::BrokerConnector;
use crate::output::confirm;

/// The installation that a command replaces.
#[derive(Debug, Clone, Copy)]
pub(super) struct Replacement<'a> {
    /// Its release.
    pub(super) from: Release,
    pub(super) location: &'a KubeLocation,
    pub(super) consent: Consent,
}

/// Whether the user accepts that present callers are refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Consent {
    Given,
    /// The command asks for it.
    Asked,
    /// The command has no flag for it.
    Missing,
}

/// Replaces an installation, unless a program is too old for that. The check needs no operator's identity,
/// but uses one if it has it.
pub(super) async fn replace_release(
    target: &GlobalOptions,
    cluster: &Cluster,
    survey: &Survey,
    request: &JoinRequest,
    replacement: Replacement<'_>,
) -> Result<JoinReport, Error> {
    let Replacement {
        from,
        location,
        consent,
    } = replacement;
    let evidence = Evidence {
        installed_brokers: BTreeMap::new(),
        replies: ask_operators_brokers(target).await,
        pods: pods(cluster, Some(request.options.namespace.as_str())).await?,
    };
    let mut checks = evidence.findings();
    if from.is_of_earlier_series() {
        let clusters = Clusters {
            contexts: vec![cluster.context().to_owned()],
            kubeconfig: location.kubeconfig.clone(),
            tombolo_namespace: location.namespace.as_str().parse().map_err(refused)?,
        };
        checks.extend(changes(cluster).await);
        checks.extend(refused_callers(target, &clusters, &request.options.gateway.client_ranges).await);
    }

    let mut progress = ProgressLines {
        dry_run: request.dry_run,
    };
    progress.checked(&checks);
    if verdict(&checks) == Verdict::Fail {
        return Err(Error::Checks(checks));
    }
    if !request.dry_run && checks.iter().any(|finding| finding.check == REFUSED_CALLERS) {
        ask(consent, cluster.context()).map_err(refused)?;
    }

    let mut outcome = join(cluster, survey, request, &mut progress).await;
    if let Ok(JoinReport { findings, .. }) | Err(Error::Checks(findings)) = &mut outcome {
        findings.extend(checks);
    }
    outcome
}

/// The present callers that this release refuses. If they cannot be read, any of them may be.
async fn refused_callers(
    target: &GlobalOptions,
    clusters: &Clusters,
    client_ranges: &[IpNet],
) -> Vec<Finding> {
    let read = async {
        let mut members = denied_callers::members(target, clusters).await?;
        for site in members
            .iter_mut()
            .filter_map(|member| member.network.site.as_mut())
        {
            Arc::make_mut(site).client_ranges = client_ranges.to_vec();
        }
        denied_callers::after_upgrade(target, clusters, &members).await
    };

    let mut findings = match read.await {
        Ok(found) => Vec::from_iter(found.into_iter().map(|one| {
            Finding::warn(
                REFUSED_CALLERS,
                format!("{}: {}", one.about, one.message),
                one.advice,
            )
        })),
        Err(error) => vec![Finding::warn(
            REFUSED_CALLERS,
            format!("the present callers are not known: {error:#}"),
            "the changelog says which callers the upgrade refuses",
        )],
    };

    findings.extend(client_ranges.is_empty().then(|| {
        Finding::warn(
            "outside-hosts",
            "hosts outside the cluster can no longer call imports at the gateways' pods, and the installed release does not record such calls",
            "if a machine or load balancer does that on purpose, list it and the nodes in gateway.clientRanges",
        )
    }));
    findings
}

fn refused(error: impl Display) -> Error {
    let reason = format!("{error:#}");
    Error::Refused { reason }
}

fn ask(consent: Consent, context: &str) -> Result<()> {
    let what = "upgrade can refuse the callers that the warnings name";

    match consent {
        Consent::Given => Ok(()),
        Consent::Asked => confirm(context, what),
        Consent::Missing => bail!("this {what}; run `tombolo upgrade --context {context}` first"),
    }
}

/// The findings for `install broker`. `connector` has all brokers of the group, if one of them answers.
pub(super) async fn check_for_brokers(
    cluster: &Cluster,
    existing: &Installed,
    connector: Option<&BrokerConnector>,
) -> Result<Vec<Finding>> {
    let statuses = match connector {
        Some(connector) => {
            let brokers = BTreeSet::from_iter(connector.brokers.iter().cloned());
            query_brokers(&brokers, connector).await
        }
        None => Vec::new(),
    };

    let evidence = Evidence {
        installed_brokers: existing.releases(),
        replies: Ok(statuses.into_iter().map(reply).collect()),
        pods: pods(cluster, None).await?,
    };
    Ok(evidence.findings())
}

async fn ask_operators_brokers(target: &GlobalOptions) -> Result<Vec<BrokerReply>, String> {
    // Without these flags, the brokers would be those of `tombolo up`, which is another clusterset.
    if !target.is_remote() {
        return Err("neither --identity nor TOMBOLO_IDENTITY names an operator".to_owned());
    }
    BrokerConnector::from_target(target).map_err(|error| format!("{error:#}"))?;

    Ok(groups(target).await.into_iter().map(reply).collect())
}

/// Priorities came with 0.7, so a program that lacks them is too old.
fn reply(status: v1::GroupStatusReply) -> BrokerReply {
    BrokerReply {
        id: status.answered_by,
        is_outdated: !status.stores_priorities,
        outdated_members: status.members_without_priorities,
        group: status.brokers.iter().map(|broker| broker.id).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_or_member_without_priorities_is_outdated() {
        let of_old_broker = reply(v1::GroupStatusReply::default());
        assert!(of_old_broker.is_outdated);

        let of_new_broker = reply(v1::GroupStatusReply {
            stores_priorities: true,
            members_without_priorities: vec!["east".to_owned()],
            ..v1::GroupStatusReply::default()
        });
        assert!(!of_new_broker.is_outdated);
        assert_eq!(of_new_broker.outdated_members, ["east"]);
    }
}
