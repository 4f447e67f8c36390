//! Findings about brokers and members of earlier releases. Pure.

use std::collections::BTreeSet;

use tombolo_clusterset::Priority;
use tombolo_clusterset::model::priority::PRIORITY_ANNOTATION;
use tombolo_wire::v1;

use crate::finding::Finding;
use crate::operator::BrokerRecords;

/// The brokers and members that ignore priorities, if some export has one.
pub(super) fn ignored_priorities(records: &BrokerRecords, replies: &[v1::GroupStatusReply]) -> Vec<Finding> {
    let is_stored = records
        .exports
        .values()
        .any(|record| record.export.priority != Priority::FIRST);
    // An earlier broker drops the number, and passes on only the text of the agent's warning.
    let is_dropped = replies
        .iter()
        .flat_map(|reply| &reply.problems)
        .flat_map(|member| &member.problems)
        .any(|problem| problem.message.contains(PRIORITY_ANNOTATION));
    if !is_stored && !is_dropped {
        return Vec::new();
    }

    let brokers = replies.iter().filter(|reply| !reply.stores_priorities);
    let members = replies.iter().flat_map(|reply| &reply.members_without_priorities);
    let names: BTreeSet<String> = brokers
        .map(|reply| format!("broker {}", reply.answered_by))
        .chain(members.cloned())
        .collect();

    let message =
        format!("is older than 0.7 and ignores {PRIORITY_ANNOTATION}, so calls go to the nearest cluster");
    let finding = |name: String| Finding::warning(name, &message, "upgrade it");
    names.into_iter().map(finding).collect()
}
