//! Finds the callers that gateways deny: in a failover, or after an upgrade from the previous release.

mod failover;
#[cfg(test)]
mod tests;
mod upgrade;

use anyhow::Result;
use tombolo_clusterset::mesh::calls::CallCount;
use tombolo_install::shell::workloads;
use tombolo_observability::report::{self, Report};
use tombolo_traffic_api::Policies;

pub(super) use self::failover::{findings as in_failover, not_compared};
use self::upgrade::Traffic;
use super::access::Pods;
use crate::args::{Clusters, GlobalOptions};
use crate::finding::Finding;
use crate::operator::counting::{ClusterAccess, clusters};
use crate::operator::networks;
use crate::operator::view::View;
use crate::policies::network::Member;

/// The end of a sentence about a caller, and what to do.
type Cause = (String, &'static str);

/// The members of the contexts in `args`.
pub(super) async fn members(target: &GlobalOptions, args: &Clusters) -> Result<Vec<Member>> {
    networks::members(&View::gather_in(target, args).await?, args).await
}

/// A warning for each present caller of `members` that an upgrade refuses. `args` names their contexts.
pub(super) async fn after_upgrade(
    target: &GlobalOptions,
    args: &Clusters,
    members: &[Member],
) -> Result<Vec<Finding>> {
    let mut findings = Vec::new();

    for (cluster, member) in clusters(target, args).await?.iter().zip(members) {
        // A member of the previous release has no platform.
        if member
            .snapshot
            .clusters
            .values()
            .any(|view| view.platform.is_none())
        {
            findings.extend(upgrade::findings(members, member, &traffic(cluster).await?));
        }
    }
    Ok(findings)
}

async fn traffic(access: &ClusterAccess) -> Result<Traffic> {
    let ClusterAccess::Kubernetes(cluster, system) = access else {
        return Ok(Traffic::default());
    };
    let istio_kinds = workloads::has_istio_kinds(cluster, system).await?;
    let objects = workloads::access_policies(cluster, None, istio_kinds).await?;
    let pods = Pods::Kubernetes(workloads::pods(cluster, None).await?);

    let answer = access.calls(None).await?;
    let served = answer.calls.into_iter().filter(|row| !row.call.refused);
    let with_workloads = |CallCount { call, .. }| {
        let workloads = pods.called(&call);
        (call, workloads)
    };
    let reports = access.answers::<Report>(report::PATH).await?;
    let edges = reports
        .into_iter()
        .flat_map(|report| report.edges)
        .map(|(edge, _)| edge);

    Ok(Traffic {
        served: served.map(with_workloads).collect(),
        imported: edges
            .filter(|edge| edge.to.is_some() && edge.caller != "drill")
            .map(|edge| edge.service)
            .collect(),
        policies: Some(Policies::for_any_caller(&objects)),
        trust_domain: answer.trust_domain,
    })
}
