//! Looks for brokers, members and sidecars that are too old for an upgrade. [`Evidence`] decides.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use tombolo_install::brokers::Installed;
use tombolo_install::outdated::{BrokerReply, Evidence};
use tombolo_install::preflight::{Finding, Verdict, verdict};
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
use crate::args::GlobalOptions;
use crate::commands::status::{groups, query_brokers};
use crate::operator::BrokerConnector;

/// Replaces the installation of the release `from`, unless a program is too old for that. The check needs no operator's identity,
/// but uses one if it has it.
pub(super) async fn replace_release(
    target: &GlobalOptions,
    cluster: &Cluster,
    survey: &Survey,
    request: &JoinRequest,
    from: Release,
) -> Result<JoinReport, Error> {
    let evidence = Evidence {
        installed_brokers: BTreeMap::new(),
        replies: ask_operators_brokers(target).await,
        pods: pods(cluster, Some(request.options.namespace.as_str())).await?,
    };
    let mut checks = evidence.findings();
    if from.is_of_earlier_series() {
        checks.extend(changes(cluster).await);
    }

    let mut progress = ProgressLines {
        dry_run: request.dry_run,
    };
    progress.checked(&checks);
    if verdict(&checks) == Verdict::Fail {
        return Err(Error::Checks(checks));
    }

    let mut outcome = join(cluster, survey, request, &mut progress).await;
    if let Ok(JoinReport { findings, .. }) | Err(Error::Checks(findings)) = &mut outcome {
        findings.extend(checks);
    }
    outcome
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
