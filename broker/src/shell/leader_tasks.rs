//! Periodic tasks of the leader: it ends expired leases, keeps the replicated clock, adapts Raft's membership to the
//! state, and hands over if the others cannot work with it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use tokio::time::{Instant, timeout};
use tombolo_clusterset::{ClusterId, Lease};
use tombolo_daemon::Shutdown;
use tombolo_daemon::seam::clock::Clock;

use super::metrics::Metrics;
use super::raft::group::Group;
use super::raft::handover::hand_over;
use super::raft::types::Addresses;
use super::renewals::Leases;
use crate::command::Command;
use crate::lease::{LeaseTable, was_paused};
use crate::silent_brokers::{BrokerChange, SilentBrokers};
use crate::state::State;
use crate::succession::{have_own_majority, is_unreachable};

/// A step towards the intended Raft membership.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    /// Leave the joint configuration of an unfinished membership change.
    LeaveJointConfig,
    /// Start replicating to a new broker.
    AddLearner(u64, Addresses),
    /// Turn a caught-up learner into a voter.
    Promote(u64),
    /// Turn a voter into a learner.
    Demote(u64),
    /// Remove a learner.
    RemoveLearner(u64),
}

/// Runs the leader's periodic tasks.
#[derive(Debug)]
pub struct LeaderTasks {
    /// The group.
    pub group: Arc<Group>,
    /// The lease table.
    pub leases: Arc<Leases>,
    /// The broker's clock.
    pub clock: Arc<dyn Clock>,
    /// Metrics of the leases and of Raft.
    pub metrics: Metrics,
}

/// Voters to remove, with the log index that was the newest when this set last changed.
#[derive(Debug, Default)]
struct Removal {
    voters: BTreeSet<u64>,
    since: u64,
}

/// A recent index of the log. A learner becomes a voter when it has replicated this index.
#[derive(Debug, Default)]
struct Checkpoint(Option<(u64, Instant)>);

impl Checkpoint {
    /// An index that was `applied` at most `age_max` ago.
    fn index(&mut self, applied: u64, now: Instant, age_max: Duration) -> u64 {
        self.0.take_if(|(_, at)| now > *at + age_max);
        self.0.get_or_insert((applied, now)).0
    }
}

impl LeaderTasks {
    /// Runs until shutdown.
    pub async fn run(self, shutdown: Shutdown) {
        let mut ticker = tokio::time::interval(self.group.timing().heartbeat);
        ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut removal = Removal::default();
        let mut checkpoint = Checkpoint::default();
        let mut abstains_until = None;
        let mut silent_brokers = None;
        loop {
            let idle_since = self.clock.now();
            tokio::select! {
                () = shutdown.drain() => return,
                _ = ticker.tick() => {}
            }
            // A paused process receives no renewals. Those that arrived meanwhile are only read after this check.
            let idle = self.clock.now().duration_since(idle_since);
            if was_paused(self.group.timing().lease_term, idle) {
                tracing::warn!(
                    ?idle,
                    "broker was paused; leases were extended. Check whether its host was suspended or lacks CPU time"
                );
                self.leases.end();
            }
            if abstains_until
                .take_if(|until| self.clock.now() >= *until)
                .is_some()
            {
                self.group.raft().runtime_config().elect(true);
            }
            self.publish_metrics();
            let Some(term) = self.group.leader_term() else {
                self.leases.end();
                self.metrics.leases.set(0);
                self.metrics.silent.set(0);
                silent_brokers = None;
                continue;
            };
            self.report_silent_brokers(&mut silent_brokers);
            self.update_lease_table(term);

            // A member may have no way to renew its lease in these cases.
            let others = self.group.other_voters();
            if is_unreachable(&others) {
                self.extend_leases(term);

                if have_own_majority(&others) {
                    // This broker has the longest log, so it would win the next election.
                    abstains_until = Some(self.clock.now() + 2 * self.group.timing().lease_term);
                    self.group.raft().runtime_config().elect(false);

                    hand_over(
                        &self.group,
                        "the other brokers cannot dial this one, or get no entries from it",
                    )
                    .await;
                    self.extend_leases(term);
                    continue;
                }
            }
            if !self.group.has_recent_quorum(self.clock.now()) {
                self.extend_leases(term);
                continue;
            }

            let mut commands = self.expired_leases(term);
            commands.extend(self.clock_command());
            if !commands.is_empty() {
                self.propose_as_leader(term, commands).await;
            }
            self.align_membership(&mut removal, &mut checkpoint).await;
        }
    }

    /// Proposes commands as the leader of `term`. They are never forwarded, because another leader may have received
    /// renewals that this broker has not.
    async fn propose_as_leader(&self, term: u64, commands: Vec<Command>) {
        if self.group.leader_term() != Some(term) {
            return;
        }
        match timeout(self.task_timeout(), self.group.propose_locally(commands)).await {
            Ok(Ok(_)) => {}
            Ok(Err(why)) => tracing::warn!(?why, "leader command was not committed; retrying"),
            Err(_) => tracing::warn!("leader command was not committed in time; retrying"),
        }
    }

    /// How long one task may block the others.
    fn task_timeout(&self) -> Duration {
        self.group.timing().lease_term
    }

    fn report_silent_brokers(&self, silent_brokers: &mut Option<SilentBrokers>) {
        let now = self.clock.now().into_std();
        let silent_brokers = silent_brokers.get_or_insert_with(|| SilentBrokers::begin(now));
        let others = self.group.other_brokers().into_iter();
        let others = others.map(|(id, answered)| (id, answered.map(Instant::into_std)));
        for change in silent_brokers.update(now, self.group.timing().lease_term, others) {
            match change {
                BrokerChange::Silent(broker) => tracing::warn!(broker, "broker stopped answering"),
                BrokerChange::Answering(broker) => tracing::info!(broker, "broker answers again"),
            }
        }
        self.metrics
            .silent
            .set(i64::try_from(silent_brokers.len()).unwrap_or(i64::MAX));
    }

    fn update_lease_table(&self, term: u64) {
        let now = self.clock.now().into_std();
        let alive: Vec<ClusterId> = self.group.replica().read(|state| {
            let alive = state
                .members
                .values()
                .filter(|member| member.view.lease == Lease::Alive);
            alive.map(|member| member.view.id.clone()).collect()
        });
        let leases = alive.len();
        if self.leases.with(term, |table| table.align(now, &alive)).is_none() {
            tracing::info!(leases, "this broker is the leader; every lease has one full term");
            let table = LeaseTable::begin(self.group.timing().lease_term, now, alive);
            self.leases.begin(term, table);
        }
        self.metrics.leases.set(i64::try_from(leases).unwrap_or(i64::MAX));
    }

    fn expired_leases(&self, term: u64) -> Vec<Command> {
        let now = self.clock.now().into_std();
        let expired = self.leases.with(term, |table| table.expired(now));
        let lose = |cluster: ClusterId| {
            tracing::info!(%cluster, "lease lost: no renewal for a full term");
            Command::LoseLease { cluster }
        };
        expired.unwrap_or_default().into_iter().map(lose).collect()
    }

    fn extend_leases(&self, term: u64) {
        let now = self.clock.now().into_std();
        self.leases.with(term, |table| table.extend_all(now));
    }

    /// An entry is due if something has expired, or if the replicated clock needs a correction. Any entry makes that.
    fn clock_command(&self) -> Option<Command> {
        let time = self.group.entry_time(&*self.clock);
        let expiry_ms = self.group.replica().read(State::next_expiry_ms);

        (time.correction_ms.is_some() || expiry_ms.is_some_and(|expiry_ms| expiry_ms <= time.unix_ms))
            .then_some(Command::Tick)
    }

    /// Takes one step towards the intended membership. The next heartbeat takes the next step.
    async fn align_membership(&self, removal: &mut Removal, checkpoint: &mut Checkpoint) {
        let metrics = self.group.metrics();
        let membership = metrics.membership_config.membership();
        let (wanted, applied): (BTreeMap<u64, Addresses>, u64) = self.group.replica().read(|state| {
            let active = state.brokers.active.iter();
            let wanted = active.map(|(id, addresses)| (*id, addresses.into()));
            (wanted.collect(), state.applied)
        });
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let nodes: BTreeSet<u64> = membership.nodes().map(|(id, _)| *id).collect();
        let last = metrics.last_log_index.unwrap_or_default();
        let matched = |id: &u64| {
            let replicated = metrics
                .replication
                .as_ref()
                .and_then(|all| all.get(id).copied().flatten());
            replicated.map(|log_id| log_id.index)
        };
        let recent = checkpoint.index(applied, self.clock.now(), self.group.timing().election_max);
        let caught_up = |id: &u64| matched(id).is_some_and(|index| index >= recent);
        let to_remove: BTreeSet<u64> = voters
            .iter()
            .filter(|id| !wanted.contains_key(id))
            .copied()
            .collect();
        if removal.voters != to_remove {
            *removal = Removal {
                voters: to_remove,
                // Entries applied since `metrics` was read may include the removal itself.
                since: last.max(applied),
            };
        }
        let since = removal.since;
        let is_alive = |id: &u64| *id == self.group.id() || matched(id).is_some_and(|index| index >= since);
        let is_joint = membership.get_joint_config().len() > 1;
        let Some(step) = next_step(is_joint, &wanted, &voters, &nodes, caught_up, is_alive) else {
            return;
        };
        if step == Step::Demote(self.group.id()) {
            hand_over(&self.group, "this broker is being removed").await;
            if !self.group.is_leader() {
                return;
            }
        }

        tracing::info!(?step, "changing the broker group");
        let raft = self.group.raft();
        let change = async {
            match step {
                Step::LeaveJointConfig => {
                    raft.change_membership(ChangeMembers::AddVoterIds(BTreeSet::new()), true)
                        .await
                }
                Step::AddLearner(id, node) => raft.add_learner(id, node, false).await,
                Step::Promote(id) => {
                    raft.change_membership(ChangeMembers::AddVoterIds([id].into()), true)
                        .await
                }
                Step::Demote(id) => {
                    raft.change_membership(ChangeMembers::RemoveVoters([id].into()), true)
                        .await
                }
                Step::RemoveLearner(id) => {
                    raft.change_membership(ChangeMembers::RemoveNodes([id].into()), true)
                        .await
                }
            }
        };
        match timeout(self.task_timeout(), change).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => {
                tracing::warn!(%error, "broker group could not be changed; retrying");
            }
            Err(_) => tracing::warn!("broker group was not changed in time; retrying"),
        }
    }

    fn publish_metrics(&self) {
        let raft = self.group.metrics();
        self.metrics.term.set(raft.current_term);
        self.metrics.leader.set(raft.current_leader.unwrap_or_default());
        self.metrics
            .last_log_index
            .set(raft.last_log_index.unwrap_or_default());
        self.metrics
            .applied_index
            .set(raft.last_applied.map_or(0, |log_id| log_id.index));
    }
}

/// The next step towards the `wanted` membership. Brokers are added before others are removed, so that a replacement
/// never makes the group smaller. A voter is only removed while a majority of the remaining voters is alive, because
/// a group without a majority could not change its membership again.
fn next_step(
    is_joint: bool,
    wanted: &BTreeMap<u64, Addresses>,
    voters: &BTreeSet<u64>,
    nodes: &BTreeSet<u64>,
    caught_up: impl Fn(&u64) -> bool,
    is_alive: impl Fn(&u64) -> bool,
) -> Option<Step> {
    if is_joint {
        return Some(Step::LeaveJointConfig);
    }
    if wanted.is_empty() {
        return None;
    }
    let add = wanted
        .iter()
        .find(|(id, _)| !nodes.contains(id))
        .map(|(id, node)| Step::AddLearner(*id, node.clone()));
    let promote = || {
        wanted
            .keys()
            .find(|id| nodes.contains(id) && !voters.contains(id) && caught_up(id))
    };
    let (staying, leaving): (Vec<&u64>, Vec<&u64>) = voters.iter().partition(|id| wanted.contains_key(id));
    let alive = staying.iter().filter(|id| is_alive(id)).count();
    let demote = || leaving.first().copied().filter(|_| 2 * alive > staying.len());
    let forget = || {
        nodes
            .iter()
            .find(|id| !wanted.contains_key(id) && !voters.contains(id))
    };
    add.or_else(|| promote().map(|id| Step::Promote(*id)))
        .or_else(|| demote().map(|id| Step::Demote(*id)))
        .or_else(|| forget().map(|id| Step::RemoveLearner(*id)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(wanted: &[u64], voters: &[u64], nodes: &[u64], caught_up: &[u64]) -> Option<Step> {
        let wanted = wanted.iter().map(|id| (*id, Addresses::default())).collect();
        let set = |ids: &[u64]| ids.iter().copied().collect();
        let caught_up = |id: &u64| caught_up.contains(id);
        next_step(false, &wanted, &set(voters), &set(nodes), caught_up, |_| true)
    }

    #[test]
    fn membership_changes_one_step_at_a_time() {
        let learner = |id| Some(Step::AddLearner(id, Addresses::default()));
        let table = [
            (step(&[], &[1], &[1], &[]), None),
            (step(&[1], &[1], &[1], &[]), None),
            (step(&[1, 2], &[1], &[1], &[]), learner(2)),
            (step(&[1, 2], &[1], &[1, 2], &[]), None),
            (step(&[1, 2], &[1], &[1, 2], &[2]), Some(Step::Promote(2))),
            (step(&[1, 3], &[1, 2], &[1, 2], &[]), learner(3)),
            (step(&[1, 3], &[1, 2, 3], &[1, 2, 3], &[]), Some(Step::Demote(2))),
            (
                step(&[1, 3], &[1, 3], &[1, 2, 3], &[]),
                Some(Step::RemoveLearner(2)),
            ),
        ];
        for (found, expected) in table {
            assert_eq!(found, expected);
        }
        let none = BTreeSet::new();
        let leave_joint = next_step(true, &BTreeMap::new(), &none, &none, |_| false, |_| true);
        assert_eq!(
            leave_joint,
            Some(Step::LeaveJointConfig),
            "an unfinished change is completed first"
        );
    }

    #[test]
    fn no_voter_is_removed_while_the_remaining_voters_have_no_majority() {
        let demoted = |wanted: &[u64], voters: &[u64], alive: &[u64]| {
            let wanted = wanted.iter().map(|id| (*id, Addresses::default())).collect();
            let voters = voters.iter().copied().collect();
            next_step(
                false,
                &wanted,
                &voters,
                &voters,
                |_| true,
                |id| alive.contains(id),
            )
        };
        assert_eq!(demoted(&[1, 3], &[1, 2, 3], &[1, 2]), None);
        assert_eq!(demoted(&[1, 3], &[1, 2, 3], &[1, 3]), Some(Step::Demote(2)));
        assert_eq!(demoted(&[2], &[1, 2], &[1]), None);
        assert_eq!(demoted(&[2], &[1, 2], &[1, 2]), Some(Step::Demote(1)));
        let four = [1, 2, 3, 4];
        assert_eq!(demoted(&[1, 2, 3], &four, &[1, 2]), Some(Step::Demote(4)));
    }
}
