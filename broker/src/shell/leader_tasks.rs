//! Periodic tasks of the leader: it ends expired leases, keeps the replicated clock, adapts Raft's membership to the
//! state, and hands over if the others cannot work with it.

use std::collections::BTreeSet;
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
use crate::raft_membership::{Alignment, GroupView, Step};
use crate::silent_brokers::{BrokerChange, SilentBrokers};
use crate::state::State;
use crate::succession::Duty;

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

impl LeaderTasks {
    /// Runs until shutdown.
    pub async fn run(self, shutdown: Shutdown) {
        let mut ticker = tokio::time::interval(self.group.timing().heartbeat);
        ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut alignment = Alignment::default();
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

            let others = self.group.other_voters();
            match Duty::of(&others, self.group.has_recent_quorum(self.clock.now())) {
                Duty::Lead => {}
                Duty::LeadAndExtendLeases => self.extend_leases(term),
                Duty::WaitForQuorum => {
                    self.extend_leases(term);
                    continue;
                }
                Duty::HandOver => {
                    self.extend_leases(term);
                    // This broker has the longest log, so it would win the next election.
                    abstains_until = Some(self.clock.now() + 2 * self.group.timing().lease_term);
                    self.group.raft().runtime_config().elect(false);

                    let why = "the other brokers cannot dial this one, or get no entries from it";
                    hand_over(&self.group, why).await;
                    self.extend_leases(term);
                    continue;
                }
            }

            let mut commands = self.expired_leases(term);
            commands.extend(self.clock_command());
            if !commands.is_empty() {
                self.propose_as_leader(term, commands).await;
            }
            self.align_membership(&mut alignment).await;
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

    fn group_view(&self) -> GroupView<Addresses> {
        let metrics = self.group.metrics();
        let membership = metrics.membership_config.membership();
        let matched = |id: &u64| {
            let replicated = metrics.replication.as_ref().and_then(|all| *all.get(id)?);
            replicated.map(|log_id| log_id.index)
        };

        self.group.replica().read(|state| {
            let active = state.brokers.active.iter();
            GroupView {
                leader: self.group.id(),
                wanted: active
                    .map(|(id, addresses)| (*id, Addresses::from(addresses)))
                    .collect(),
                voters: membership.voter_ids().collect(),
                nodes: membership.nodes().map(|(id, _)| (*id, matched(id))).collect(),
                is_joint: membership.get_joint_config().len() > 1,
                last_index: metrics.last_log_index.unwrap_or_default(),
                applied: state.applied,
            }
        })
    }

    /// Takes one step towards the intended membership. The next heartbeat takes the next step.
    async fn align_membership(&self, alignment: &mut Alignment) {
        let view = self.group_view();
        let now = self.clock.now().into_std();
        let Some(step) = alignment.next_step(&view, now, self.group.timing().election_max) else {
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
