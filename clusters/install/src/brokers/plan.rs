//! Decides which brokers should run. Ids are never reused, because the disk of a removed broker may come
//! back.

use std::collections::BTreeSet;

/// The ids known to the broker group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupMembers {
    /// Current members, including those outside this cluster.
    pub members: BTreeSet<u64>,
    /// Members that were removed permanently.
    pub removed: BTreeSet<u64>,
}

/// What to do with the brokers of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerPlan {
    /// Brokers to run, in this order. Missing members come first, because the group has no spare member
    /// before.
    pub to_run: Vec<u64>,
    /// Removed brokers, whose objects and disks are deleted.
    pub to_delete: Vec<u64>,
}

impl BrokerPlan {
    /// Plans a group of `count` brokers. `installed` are the ids with objects in this cluster, `started`
    /// those that have been started.
    #[must_use]
    pub fn new(count: u8, group: &GroupMembers, installed: &BTreeSet<u64>, started: &BTreeSet<u64>) -> Self {
        let GroupMembers { members, removed } = group;
        // Ids from an interrupted run that the group has not accepted yet.
        let interrupted = installed.iter().copied().filter(|id| {
            let is_known = members.contains(id) || removed.contains(id) || started.contains(id);
            !is_known
        });
        let highest = installed.iter().chain(members).chain(removed).max();
        let unused = highest.copied().unwrap_or_default() + 1..;
        let missing = usize::from(count).saturating_sub(members.len());
        let running = installed.intersection(members).copied();
        Self {
            to_run: interrupted.chain(unused).take(missing).chain(running).collect(),
            to_delete: installed.intersection(removed).copied().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_brokers_are_added_and_removed_ones_are_deleted() {
        // Count; members; removed; installed; started; expected `to_run`; expected `to_delete`.
        type Row<'a> = (
            u8,
            &'a [u64],
            &'a [u64],
            &'a [u64],
            &'a [u64],
            &'a [u64],
            &'a [u64],
        );
        let table: &[Row<'_>] = &[
            // Just created. The load balancers of the others exist already.
            (3, &[1], &[], &[1, 2, 3], &[1], &[2, 3, 1], &[]),
            (3, &[1, 2, 3], &[], &[1, 2, 3], &[1, 2, 3], &[1, 2, 3], &[]),
            // A disk was lost, and its broker was removed.
            (3, &[1, 3], &[2], &[1, 2, 3], &[1, 2, 3], &[4, 1, 3], &[2]),
            (3, &[2, 3], &[1], &[1, 2, 3], &[1, 2, 3], &[4, 2, 3], &[1]),
            // The same, interrupted before and after the group accepted broker 4.
            (3, &[1, 3], &[2], &[1, 2, 3, 4], &[1, 2, 3], &[4, 1, 3], &[2]),
            (3, &[1, 3, 4], &[2], &[1, 2, 3, 4], &[1, 2, 3], &[1, 3, 4], &[2]),
            // The broker with the highest id was removed and deleted earlier.
            (3, &[1, 2], &[3, 4], &[1, 2], &[1, 2], &[5, 1, 2], &[]),
            // Another count: more brokers are added, but members are only removed by the operator.
            (5, &[1, 2, 3], &[], &[1, 2, 3], &[1, 2, 3], &[4, 5, 1, 2, 3], &[]),
            (1, &[1, 2, 3], &[], &[1, 2, 3], &[1, 2, 3], &[1, 2, 3], &[]),
            // Brokers outside this cluster are counted, but not changed.
            (3, &[1, 9], &[], &[1], &[1], &[10, 1], &[]),
            // A broker that lags may not know a started one, which must not be added again.
            (3, &[1, 3], &[], &[1, 2, 3], &[1, 2, 3], &[4, 1, 3], &[]),
        ];
        for (count, members, removed, installed, started, to_run, to_delete) in table {
            let set = |ids: &[u64]| ids.iter().copied().collect::<BTreeSet<u64>>();
            let group = GroupMembers {
                members: set(members),
                removed: set(removed),
            };
            let plan = BrokerPlan::new(*count, &group, &set(installed), &set(started));
            assert_eq!(
                (plan.to_run.as_slice(), plan.to_delete.as_slice()),
                (*to_run, *to_delete),
                "{count} of {group:?}"
            );
        }
    }
}
