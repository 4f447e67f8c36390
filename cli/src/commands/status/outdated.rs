//! Findings about the brokers and members that run an older release. Pure.

use std::collections::BTreeSet;

use tombolo_clusterset::ClusterView;
use tombolo_clusterset::model::platform::Platform;
use tombolo_wire::v1;

use crate::finding::Finding;

const REMEDY: &str = "upgrade it to 0.7 first, with the `tombolo` of 0.7";

/// The ids of the brokers that are too old.
pub(super) fn brokers(replies: &[v1::GroupStatusReply]) -> BTreeSet<u64> {
    let outdated = replies.iter().filter(|reply| !reply.stores_priorities);
    outdated.map(|reply| reply.answered_by).collect()
}

/// A problem for each broker and member that is too old.
pub(super) fn findings(replies: &[v1::GroupStatusReply]) -> Vec<Finding> {
    let of_broker = |id| {
        Finding::problem(
            format!("broker {id}"),
            "is older than 0.7, so brokers of this release refuse every change, also of exports and their ready pods",
            REMEDY,
        )
    };
    let of_member = |member: &String| {
        Finding::problem(
            member.as_str(),
            "is older than 0.7, and does not work with this release",
            REMEDY,
        )
    };

    let members = replies.iter().flat_map(|reply| &reply.members_without_priorities);
    let members = BTreeSet::from_iter(members).into_iter().map(of_member);
    brokers(replies)
        .into_iter()
        .map(of_broker)
        .chain(members)
        .collect()
}

/// A warning for each member that has not stated its platform. Only a Kubernetes cluster has NetworkPolicies for it to pass.
pub(super) fn without_platform(members: &[&ClusterView]) -> Vec<Finding> {
    if !members
        .iter()
        .any(|member| member.platform == Some(Platform::Kubernetes))
    {
        return Vec::new();
    }

    let warning = |member: &&ClusterView| {
        Finding::warning(
            member.id.as_str(),
            "runs 0.7, so its callers still pass the NetworkPolicies of other clusters as Tombolo does",
            "upgrade it",
        )
    };
    members
        .iter()
        .filter(|member| member.platform.is_none())
        .map(warning)
        .collect()
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::Lease;

    use super::*;
    use crate::commands::get::fixtures::member;

    fn view(name: &str) -> ClusterView {
        member(name, "eu", 11, Lease::Alive).1
    }

    #[test]
    fn a_member_without_a_platform_is_named_only_beside_kubernetes() {
        let old = view("old");

        for (platform, expected) in [
            (Some(Platform::Kubernetes), vec!["old"]),
            (Some(Platform::Machine), vec![]),
            (None, vec![]),
        ] {
            let other = ClusterView {
                platform,
                ..view("other")
            };
            let findings = without_platform(&[&old, &other]);

            assert_eq!(
                Vec::from_iter(findings.iter().map(|one| one.about.as_str())),
                expected
            );
            assert!(!findings.iter().any(Finding::is_problem));
        }
    }
}
