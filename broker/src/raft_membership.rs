//! The steps by which a leader adapts Raft's membership to the brokers in the state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// A step towards the intended membership. `A` is the addresses of a broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step<A> {
    /// Leave the joint configuration of an unfinished membership change.
    LeaveJointConfig,
    /// Start replicating to a new broker.
    AddLearner(u64, A),
    /// Turn a caught-up learner into a voter.
    Promote(u64),
    /// Turn a voter into a learner.
    Demote(u64),
    /// Remove a learner.
    RemoveLearner(u64),
}

/// The group, as its leader sees it.
#[derive(Debug)]
pub struct GroupView<A> {
    /// Id of the leader.
    pub leader: u64,
    /// The brokers in the state.
    pub wanted: BTreeMap<u64, A>,
    /// Raft's voters.
    pub voters: BTreeSet<u64>,
    /// Raft's voters and learners, each with the last entry that it is known to have.
    pub nodes: BTreeMap<u64, Option<u64>>,
    /// Whether a change of the membership is unfinished.
    pub is_joint: bool,
    /// The last entry of the leader's log.
    pub last_index: u64,
    /// The last entry in the state.
    pub applied: u64,
}

impl<A> GroupView<A> {
    fn has_entry(&self, id: u64, index: u64) -> bool {
        self.nodes.get(&id).is_some_and(|matched| *matched >= Some(index))
    }
}

/// What the leader remembers between steps.
#[derive(Debug, Default)]
pub struct Alignment {
    /// A recent entry, and when it was chosen. A learner becomes a voter when it has this entry.
    checkpoint: Option<(u64, Instant)>,
    /// The voters to remove.
    leaving: BTreeSet<u64>,
    /// The newest entry when `leaving` last changed. A voter that has it counts as alive.
    leaving_since: u64,
}

impl Alignment {
    /// The next step. Brokers are added before others are removed, so that a replacement never makes the group smaller.
    /// A new voter lags by at most `lag_max`.
    pub fn next_step<A: Clone>(
        &mut self,
        group: &GroupView<A>,
        now: Instant,
        lag_max: Duration,
    ) -> Option<Step<A>> {
        self.checkpoint.take_if(|(_, at)| now > *at + lag_max);
        let (recent, _) = *self.checkpoint.get_or_insert((group.applied, now));
        let demoted = self.voter_to_demote(group);

        if group.is_joint {
            return Some(Step::LeaveJointConfig);
        }
        if group.wanted.is_empty() {
            return None;
        }
        if let Some((id, addresses)) = group.wanted.iter().find(|(id, _)| !group.nodes.contains_key(id)) {
            return Some(Step::AddLearner(*id, addresses.clone()));
        }

        let learners = || {
            group
                .nodes
                .keys()
                .copied()
                .filter(|id| !group.voters.contains(id))
        };
        let promoted = learners().find(|id| group.wanted.contains_key(id) && group.has_entry(*id, recent));
        let removed = learners().find(|id| !group.wanted.contains_key(id));

        promoted
            .map(Step::Promote)
            .or(demoted.map(Step::Demote))
            .or(removed.map(Step::RemoveLearner))
    }

    /// A voter is only removed while a majority of the remaining voters is alive, because a group without a majority
    /// could not change its membership again.
    fn voter_to_demote<A>(&mut self, group: &GroupView<A>) -> Option<u64> {
        let voters = group.voters.iter().copied();
        let (staying, leaving): (BTreeSet<u64>, _) = voters.partition(|id| group.wanted.contains_key(id));
        if self.leaving != leaving {
            self.leaving = leaving;
            // The state is read after the log, and its newer entries may include the removal itself.
            self.leaving_since = group.last_index.max(group.applied);
        }

        let is_alive = |id: &u64| *id == group.leader || group.has_entry(*id, self.leaving_since);
        let alive = staying.iter().copied().filter(is_alive).count();
        self.leaving
            .first()
            .copied()
            .filter(|_| 2 * alive > staying.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAG_MAX: Duration = Duration::from_secs(1);

    /// Broker 1 leads, and has applied entry 10. The `current` nodes have that entry, and the others entry 9.
    fn group(wanted: &[u64], voters: &[u64], learners: &[u64], current: &[u64]) -> GroupView<()> {
        let node = |id: &u64| (*id, Some(9 + u64::from(current.contains(id))));
        GroupView {
            leader: 1,
            wanted: wanted.iter().map(|id| (*id, ())).collect(),
            voters: voters.iter().copied().collect(),
            nodes: voters.iter().chain(learners).map(node).collect(),
            is_joint: false,
            last_index: 10,
            applied: 10,
        }
    }

    fn first_step(group: &GroupView<()>) -> Option<Step<()>> {
        Alignment::default().next_step(group, Instant::now(), LAG_MAX)
    }

    #[test]
    fn membership_changes_one_step_at_a_time() {
        for (mut group, expected) in [
            (group(&[], &[1], &[], &[]), None),
            (group(&[1], &[1], &[], &[]), None),
            (group(&[1, 2], &[1], &[], &[]), Some(Step::AddLearner(2, ()))),
            (group(&[1, 2], &[1], &[2], &[]), None),
            (group(&[1, 2], &[1], &[2], &[2]), Some(Step::Promote(2))),
            (group(&[1, 3], &[1, 2], &[], &[]), Some(Step::AddLearner(3, ()))),
            (group(&[1, 3], &[1, 2], &[3], &[3]), Some(Step::Promote(3))),
            (group(&[1, 3], &[1, 2, 3], &[], &[3]), Some(Step::Demote(2))),
            (group(&[1, 3], &[1, 3], &[2], &[]), Some(Step::RemoveLearner(2))),
        ] {
            assert_eq!(first_step(&group), expected, "{group:?}");

            group.is_joint = true;
            assert_eq!(first_step(&group), Some(Step::LeaveJointConfig));
        }
    }

    #[test]
    fn no_voter_is_removed_while_the_remaining_voters_have_no_majority() {
        for (group, demoted) in [
            (group(&[1, 3], &[1, 2, 3], &[], &[2]), None),
            (group(&[1, 3], &[1, 2, 3], &[], &[3]), Some(2)),
            (group(&[2], &[1, 2], &[], &[]), None),
            (group(&[2], &[1, 2], &[], &[2]), Some(1)),
            (group(&[1, 2, 3], &[1, 2, 3, 4], &[], &[2]), Some(4)),
        ] {
            assert_eq!(first_step(&group), demoted.map(Step::Demote), "{group:?}");
        }
    }

    #[test]
    fn a_learner_needs_a_recent_entry_but_not_the_newest() {
        for (after, expected) in [(LAG_MAX, Some(Step::Promote(2))), (2 * LAG_MAX, None)] {
            let start = Instant::now();
            let mut alignment = Alignment::default();
            let mut group = group(&[1, 2], &[1], &[2], &[]);
            assert_eq!(alignment.next_step(&group, start, LAG_MAX), None);

            group.applied = 20;
            group.nodes.insert(2, Some(10));
            assert_eq!(alignment.next_step(&group, start + after, LAG_MAX), expected);
        }
    }

    #[test]
    fn a_voter_is_alive_once_it_has_the_entry_of_the_removal() {
        let now = Instant::now();
        let mut alignment = Alignment::default();
        let mut group = group(&[1, 3], &[1, 2, 3], &[], &[3]);
        group.applied = 11;
        assert_eq!(alignment.next_step(&group, now, LAG_MAX), None);

        group.last_index = 20;
        group.nodes.insert(3, Some(11));
        assert_eq!(alignment.next_step(&group, now, LAG_MAX), Some(Step::Demote(2)));
    }
}
