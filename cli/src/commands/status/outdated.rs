//! Findings about the brokers and members that are too old to work with this release. Pure.

use std::collections::BTreeSet;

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
