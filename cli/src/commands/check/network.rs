//! Checks whom gateways would deny in a failover, and what an upgrade from the previous release would change.

use anyhow::Result;
use tombolo_install::shell::changes::changes;
use tombolo_install::shell::upgrade::installed_release;

use super::Findings;
use crate::args::{Clusters, GlobalOptions};
use crate::commands::denied_callers;
use crate::operator::counting::{ClusterAccess, clusters};

pub(super) async fn check(target: &GlobalOptions, args: &Clusters, findings: &mut Findings) {
    if args.contexts.is_empty() {
        return;
    }

    findings.record_check("NetworkPolicies");
    if let Err(error) = find(target, args, findings).await {
        findings.warning(
            "NetworkPolicies",
            format!("they are not checked: {error:#}"),
            "repair this, and check again",
        );
    }
}

async fn find(target: &GlobalOptions, args: &Clusters, findings: &mut Findings) -> Result<()> {
    let members = denied_callers::members(target, args).await?;
    findings.found.extend(denied_callers::in_failover(&members));
    findings.found.extend(denied_callers::not_compared(&members));
    findings
        .found
        .extend(denied_callers::after_upgrade(target, args, &members).await?);

    for access in clusters(target, args).await? {
        if let ClusterAccess::Kubernetes(cluster, system) = &access
            && let Ok(Some(release)) = installed_release(cluster, system.as_str()).await
            && release.is_of_earlier_series()
        {
            for change in changes(cluster).await {
                findings.warning(
                    cluster.context(),
                    format!("after the upgrade, {}", change.detail),
                    change.remedy,
                );
            }
        }
    }
    Ok(())
}
