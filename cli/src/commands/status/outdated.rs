//! Findings about the brokers and members that are too old to work with this release. Pure.

use std::collections::BTreeSet;

use tombolo_wire::v1;

use crate::finding::Finding;

/// A problem for each of them that `replies` name.
pub(super) fn findings(replies: &[v1::GroupStatusReply]) -> Vec<Finding> {
    let brokers = replies.iter().filter(|reply| !reply.stores_priorities);
    let members = replies.iter().flat_map(|reply| &reply.members_without_priorities);
    let names: BTreeSet<String> = brokers
        .map(|reply| format!("broker {}", reply.answered_by))
        .chain(members.cloned())
        .collect();

    let finding = |name: String| {
        Finding::problem(
            name,
            "is older than 0.7, and does not work with this release",
            "upgrade it to 0.7 first, with the `tombolo` of 0.7",
        )
    };
    names.into_iter().map(finding).collect()
}
