//! The broker group as seen by the other modules: propose commands, read, and find the leader.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tombolo_daemon::seam::clock::Clock;
use tombolo_wire::v1;
use tombolo_wire::v1::peer_client::PeerClient;
use tonic::Code;
use tonic::transport::Channel;

use super::batcher::{Batcher, CommitResult};
use super::entry_time::EntryTime;
use super::reads::Reads;
use super::state_machine::{Raft, Replica};
use super::types::{Metrics, MetricsReceiver};
use crate::attempts::{AttemptError, GroupError, final_error, timeout_error};
use crate::command::Command;
use crate::follower::{LeaderCalls, LogProgress};
use crate::limits::{BATCH_MAX_BYTES, PROPOSE_TIMEOUT};
use crate::shell::config::{Profile, Timing};
use crate::shell::connect::{Lane, Peers};
use crate::state::millis;
use crate::stored::{CommandResult, encode_commands, format_of_commands};
use crate::succession::Voter;

/// Pause before the next attempt, unless the leadership changes earlier.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// The broker group, as seen by one broker.
pub struct Group {
    id: u64,
    raft: Raft,
    replica: Arc<Replica>,
    peers: Arc<Peers>,
    batcher: Batcher,
    reads: Reads,
    profile: Profile,
    /// When this follower last received a message from the leader.
    last_leader_message: Mutex<Option<Instant>>,
    leader_calls: Mutex<LeaderCalls>,
    log_progress: Mutex<LogProgress>,
}

impl std::fmt::Debug for Group {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Group")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

impl Group {
    /// Combines the parts.
    #[must_use]
    pub fn new(
        id: u64,
        raft: Raft,
        replica: Arc<Replica>,
        peers: Arc<Peers>,
        batcher: Batcher,
        reads: Reads,
        profile: Profile,
    ) -> Self {
        Self {
            id,
            raft,
            replica,
            peers,
            batcher,
            reads,
            profile,
            last_leader_message: Mutex::new(None),
            leader_calls: Mutex::default(),
            log_progress: Mutex::default(),
        }
    }

    /// This broker's id.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The openraft instance.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// The applied state.
    #[must_use]
    pub fn replica(&self) -> &Arc<Replica> {
        &self.replica
    }

    /// Timing values of the profile.
    #[must_use]
    pub fn timing(&self) -> Timing {
        self.profile.timing()
    }

    /// Raft's current metrics.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        self.raft.metrics().borrow_watched().clone()
    }

    /// The current voters, as far as this broker knows.
    #[must_use]
    pub fn voters(&self) -> BTreeSet<u64> {
        self.metrics()
            .membership_config
            .membership()
            .voter_ids()
            .collect()
    }

    /// Whether this broker is the leader, as far as it knows.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.leader_term().is_some()
    }

    /// The term in which this broker is the leader, as far as it knows.
    #[must_use]
    pub fn leader_term(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        leader_of(&metrics)
            .filter(|(id, _)| *id == self.id)
            .map(|_| metrics.current_term)
    }

    /// Id of the leader, and a client for small calls. None if this broker is the leader or there is none.
    #[must_use]
    pub fn leader_client(&self) -> Option<(u64, PeerClient<Channel>)> {
        let (id, address) = leader_of(&self.raft.metrics().borrow_watched())?;
        (id != self.id).then(|| (id, self.peers.client(id, address, Lane::Control)))
    }

    /// Records that the leader sent a message at `now`, with its commit index.
    pub fn record_leader_message(&self, committed: u64, now: Instant) {
        *self.last_leader_message.lock() = Some(now);
        self.log_progress
            .lock()
            .record(committed, self.applied(), now.into_std());
    }

    /// Records the time of the group in a heartbeat. 0 means that it has none.
    pub fn record_leader_time(&self, unix_ms: u64, arrived: Instant) {
        if unix_ms != 0 {
            self.peers.group_clock.lock().set(unix_ms, arrived.into_std());
        }
    }

    /// The time that an entry of this leader would get now.
    #[must_use]
    pub fn entry_time(&self, clock: &dyn Clock) -> EntryTime {
        EntryTime::now(clock, &self.peers, &self.replica)
    }

    /// Records a call of this follower to `leader`.
    pub fn record_leader_call(&self, leader: u64, began: Instant, now: Instant, is_answered: bool) {
        self.leader_calls
            .lock()
            .record(leader, began.into_std(), now.into_std(), is_answered);
    }

    /// Whether this follower's calls to `leader` fail.
    #[must_use]
    pub fn cannot_dial(&self, leader: u64) -> bool {
        self.leader_calls
            .lock()
            .cannot_dial(leader, self.timing().lease_term)
    }

    /// Whether this follower lacks entries that it should have by now.
    #[must_use]
    pub fn is_behind(&self, now: Instant) -> bool {
        self.log_progress
            .lock()
            .is_behind(self.applied(), now.into_std(), self.timing().lease_term)
    }

    fn applied(&self) -> u64 {
        self.replica.read(|state| state.applied)
    }

    /// What this broker knows about its place in the group. The times of disk and clock are 0.
    #[must_use]
    pub fn health(&self, now: Instant) -> v1::BrokerHealth {
        let leader = self.metrics().current_leader.filter(|id| *id != self.id);
        let round_trip = leader.and_then(|id| self.leader_calls.lock().round_trip(id));

        v1::BrokerHealth {
            profile: self.profile.as_str().to_owned(),
            misses_leader: !self.is_leader() && !self.has_recent_quorum(now),
            cannot_dial_leader: leader.is_some_and(|id| self.cannot_dial(id)),
            is_behind: self.is_behind(now),
            round_trip_ms: round_trip.map_or(0, millis),
            ..Default::default()
        }
    }

    /// The other voters, as this leader sees them.
    #[must_use]
    pub fn other_voters(&self) -> Vec<Voter> {
        let metrics = self.metrics();
        let voter = |id: u64| {
            let answer = self.peers.last_answer(id);
            let answer = answer.filter(|answer| answer.at.elapsed() <= self.timing().election_max);
            let matched = metrics.replication.as_ref().and_then(|all| *all.get(&id)?);

            Voter {
                id,
                is_answering: answer.is_some(),
                cannot_dial_leader: answer.is_some_and(|answer| answer.cannot_dial_leader),
                gets_no_entries: self.peers.gets_no_entries(id, self.timing().lease_term),
                matched: matched.map_or(0, |log_id| log_id.index),
            }
        };

        let voters = metrics.membership_config.membership().voter_ids();
        voters.filter(|id| *id != self.id).map(voter).collect()
    }

    /// Waits until this broker is not the leader, or until Raft has stopped.
    pub async fn until_not_leader(&self) {
        let mut metrics = self.raft.metrics();
        while metrics.borrow_and_update().current_leader == Some(self.id) {
            if metrics.changed().await.is_err() {
                return;
            }
        }
    }

    /// Waits until there is a leader other than `leader`, or until Raft has stopped.
    pub async fn until_other_leader(&self, leader: u64) {
        until_other_leader(self.raft.metrics(), leader).await;
    }

    /// Address of the leader that this broker follows, and the time of its last message.
    #[must_use]
    pub fn followed_leader(&self) -> Option<(SocketAddr, Instant)> {
        let (id, address) = leader_of(&self.raft.metrics().borrow_watched())?;
        let last_leader_message = *self.last_leader_message.lock();
        last_leader_message
            .filter(|_| id != self.id)
            .map(|last_leader_message| (address, last_leader_message))
    }

    /// Whether `id` is in Raft's membership, as a voter or a learner.
    #[must_use]
    pub fn is_member(&self, id: u64) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().get_node(&id).is_some()
    }

    /// The other brokers of the group, each with the time of its last answer to this broker.
    #[must_use]
    pub fn other_brokers(&self) -> Vec<(u64, Option<Instant>)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let nodes = metrics.membership_config.membership().nodes();
        let others = nodes.map(|(id, _)| *id).filter(|id| *id != self.id);
        others
            .map(|id| (id, self.peers.last_answer(id).map(|answer| answer.at)))
            .collect()
    }

    /// Records that broker `id` reads stored formats up to `format`.
    pub fn record_format(&self, id: u64, format: u32) {
        self.peers.record_format(id, format);
    }

    /// Whether this broker's applied state is close to that of a quorum. Only then are lost leases in it reliable.
    #[must_use]
    pub fn is_fresh(&self, now: Instant) -> bool {
        // Without an applied entry of this term, entries committed earlier may be missing here (Raft §8).
        let term = self.raft.metrics().borrow_watched().current_term;
        self.replica.term() == Some(term) && self.has_recent_quorum(now) && !self.is_behind(now)
    }

    /// Whether a quorum was in contact recently, with this leader or with the leader that this broker follows. No other
    /// leader can have been elected since.
    #[must_use]
    pub fn has_recent_quorum(&self, now: Instant) -> bool {
        let age = match self.is_leader() {
            true => self.quorum_age(),
            false => self.last_leader_message.lock().map(|at| now.duration_since(at)),
        };
        age.is_some_and(|age| age <= self.timing().election_max)
    }

    /// The time since a quorum has acknowledged this leader.
    #[must_use]
    pub fn quorum_age(&self) -> Option<Duration> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();

        match metrics.membership_config.membership().voter_ids().eq([self.id]) {
            true => Some(Duration::ZERO),
            false => Some(metrics.last_quorum_acked.as_ref()?.elapsed()),
        }
    }

    /// Proposes `commands` together, in order, to the current leader. Waits until they are committed and applied there.
    ///
    /// # Errors
    /// [`GroupError`]. A refused command is an outcome, not an error.
    pub async fn propose(&self, commands: Vec<Command>) -> Result<CommitResult, GroupError> {
        self.propose_until(commands, sleep(PROPOSE_TIMEOUT)).await
    }

    /// The same for changes that may be too large for a time limit. An attempt lasts while the leader has a quorum.
    ///
    /// # Errors
    /// As [`Self::propose`].
    pub async fn propose_large(
        &self,
        commands: Vec<Command>,
        clock: &dyn Clock,
    ) -> Result<CommitResult, GroupError> {
        let without_quorum = async {
            sleep(PROPOSE_TIMEOUT).await;
            while self.has_recent_quorum(clock.now()) {
                sleep(self.timing().heartbeat).await;
            }
        };
        self.propose_until(commands, without_quorum).await
    }

    /// No further attempt begins after [`PROPOSE_TIMEOUT`], and the last one ends with `end`.
    async fn propose_until(
        &self,
        commands: Vec<Command>,
        end: impl Future<Output = ()>,
    ) -> Result<CommitResult, GroupError> {
        let began = Instant::now();
        let may_be_repeated = commands.iter().all(Command::may_be_repeated);
        let mut is_in_progress = false;
        let attempts = async {
            let mut metrics = self.raft.metrics();
            while began.elapsed() < PROPOSE_TIMEOUT {
                let leader = leader_of(&metrics.borrow_and_update());
                is_in_progress = leader.is_some();
                let attempt = match leader {
                    None => Err(AttemptError::NotLeader),
                    Some((id, _)) if id == self.id => self.batcher.propose(commands.clone()).await,
                    Some((id, address)) if may_be_repeated => {
                        let forwarded = self.forward(id, address, &commands);
                        until_leader_changes(self.raft.metrics(), id, forwarded).await
                    }
                    Some((id, address)) => self.forward(id, address, &commands).await,
                };
                let failure = match attempt {
                    Ok(decided) => return Ok(decided),
                    Err(failure) => failure,
                };

                let is_one_way = began.elapsed() >= self.timing().lease_term && self.still_follows(leader);
                if let Some(error) = final_error(&failure, may_be_repeated, is_one_way) {
                    return Err(error);
                }
                match failure {
                    AttemptError::Lost(why) => tracing::debug!(why, "proposal lost; retrying"),
                    _ => is_in_progress = false,
                }
                next_attempt(&mut metrics).await;
            }
            Err(GroupError::Unanswered)
        };

        tokio::select! {
            answer = attempts => return answer,
            () = end => {}
        }
        Err(timeout_error(is_in_progress, may_be_repeated))
    }

    /// Whether the messages of `leader` still arrive.
    fn still_follows(&self, leader: Option<(u64, SocketAddr)>) -> bool {
        self.followed_leader().is_some_and(|(address, last_message)| {
            leader.is_some_and(|(_, asked)| asked == address)
                && last_message.elapsed() < self.timing().election_min
        })
    }

    /// Proposes on this broker only, for requests that another broker forwarded.
    ///
    /// # Errors
    /// [`AttemptError`] says whether the proposal may have been written.
    pub async fn propose_locally(&self, commands: Vec<Command>) -> Result<CommitResult, AttemptError> {
        if !self.is_leader() {
            return Err(AttemptError::NotLeader);
        }
        self.batcher.propose(commands).await
    }

    /// The read index of this broker as the leader.
    ///
    /// # Errors
    /// [`AttemptError`]
    pub async fn read_index_locally(&self) -> Result<u64, AttemptError> {
        self.reads.index().await
    }

    /// Waits until this broker has applied everything that was committed when the call began.
    ///
    /// # Errors
    /// [`GroupError::Unanswered`] if no quorum confirms the index in time.
    pub async fn catch_up(&self) -> Result<(), GroupError> {
        let attempts = async {
            let mut metrics = self.raft.metrics();
            loop {
                let leader = leader_of(&metrics.borrow_and_update());
                let index = match leader {
                    None => Err(AttemptError::NotLeader),
                    Some((id, _)) if id == self.id => self.reads.index().await,
                    Some((id, address)) => {
                        let asked = async {
                            let mut leader = self.peers.client(id, address, Lane::Control);
                            let asked = leader.read_index(v1::ReadIndexRequest {}).await;
                            asked
                                .map(|reply| reply.into_inner().log_index)
                                .map_err(|status| error_of(&status))
                        };
                        until_leader_changes(self.raft.metrics(), id, asked).await
                    }
                };
                match index {
                    Ok(index) => return self.wait_applied(index).await,
                    Err(why) => tracing::debug!(?why, "no read index yet; retrying"),
                }
                next_attempt(&mut metrics).await;
            }
        };
        timeout(PROPOSE_TIMEOUT, attempts)
            .await
            .map_err(|_| GroupError::Unanswered)
    }

    /// Waits until this broker has applied the entry at `index`.
    pub async fn wait_applied(&self, index: u64) {
        let mut applied = self.replica.applied();
        // The sender lives as long as the replica, so this cannot fail.
        let _ = applied.wait_for(|applied| *applied >= index).await;
    }

    async fn forward(
        &self,
        id: u64,
        address: SocketAddr,
        commands: &[Command],
    ) -> Result<CommitResult, AttemptError> {
        if self.peers.cannot_read(id, format_of_commands(commands)) {
            return Ok(CommitResult::refused(commands, id));
        }

        let command = encode_commands(commands);
        if command.len() > BATCH_MAX_BYTES {
            return Err(AttemptError::TooLarge(command.len()));
        }
        let request = v1::ForwardRequest { command };
        let reply = self.peers.client(id, address, Lane::Bulk).forward(request).await;
        let reply = reply.map_err(|status| error_of(&status))?.into_inner();
        let outcomes = CommandResult::decode_all(reply.outcome)
            .map_err(|error| AttemptError::Lost(error.to_string()))?;
        // Wait, so that the next read on this broker includes this write.
        self.wait_applied(reply.log_index).await;
        Ok(CommitResult {
            outcomes,
            index: reply.log_index,
        })
    }
}

/// Converts the status of a forwarded request back to an error: the reverse of [`status_of`].
fn error_of(status: &tonic::Status) -> AttemptError {
    match status.code() {
        Code::FailedPrecondition => AttemptError::NotLeader,
        Code::ResourceExhausted => AttemptError::Overloaded,
        _ => AttemptError::Lost(format!("{:?}: {}", status.code(), status.message())),
    }
}

/// Converts an error to the status for the broker that forwarded the request.
#[must_use]
pub fn status_of(attempt: &AttemptError) -> tonic::Status {
    match attempt {
        AttemptError::NotLeader => {
            tonic::Status::failed_precondition("this broker is not the leader; ask the leader")
        }
        AttemptError::Overloaded => {
            tonic::Status::resource_exhausted("too many writes wait; try again later")
        }
        AttemptError::TooLarge(bytes) => {
            tonic::Status::invalid_argument(GroupError::TooLarge(*bytes).to_string())
        }
        AttemptError::Lost(why) => tonic::Status::unavailable(why.clone()),
    }
}

/// Id and peer address of the leader.
fn leader_of(metrics: &Metrics) -> Option<(u64, SocketAddr)> {
    let id = metrics.current_leader?;
    let node = metrics.membership_config.membership().get_node(&id)?;
    Some((id, node.peer.parse().ok()?))
}

/// Waits for the answer of `leader`, but only until there is another leader. A vanished leader would not answer for a
/// long time.
async fn until_leader_changes<T>(
    metrics: MetricsReceiver,
    leader: u64,
    answer: impl Future<Output = Result<T, AttemptError>>,
) -> Result<T, AttemptError> {
    tokio::select! {
        biased;
        answer = answer => answer,
        () = until_other_leader(metrics, leader) => Err(AttemptError::Lost(format!("broker {leader} is not the leader any more and did not answer"))),
    }
}

async fn until_other_leader(mut metrics: MetricsReceiver, leader: u64) {
    while leader_of(&metrics.borrow_and_update()).is_none_or(|(id, _)| id == leader) {
        if metrics.changed().await.is_err() {
            return;
        }
    }
}

async fn next_attempt(metrics: &mut MetricsReceiver) {
    // Try again after either event.
    let _ = timeout(RETRY_AFTER, metrics.changed()).await;
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use openraft::type_config::TypeConfigExt;
    use openraft::{Membership, WatchSender};

    use super::*;
    use crate::shell::raft::types::{Addresses, BrokerRaft, StoredMembership};

    #[tokio::test]
    async fn a_forwarded_request_ends_when_another_leader_is_elected() {
        let addresses = |id: u64| Addresses {
            api: format!("127.0.0.{id}:7400"),
            peer: format!("127.0.0.{id}:7401"),
        };
        let nodes: BTreeMap<u64, Addresses> = (1..=3).map(|id| (id, addresses(id))).collect();
        let voters = vec![BTreeSet::from([1, 2, 3])];
        let mut metrics = Metrics::new_initial(3);
        metrics.membership_config = Arc::new(StoredMembership::new(
            None,
            Membership::new(voters, nodes).unwrap(),
        ));
        metrics.current_leader = Some(1);
        let (sender, receiver) = BrokerRaft::watch_channel(metrics.clone());
        let elect = |current_leader| {
            sender
                .send(Metrics {
                    current_leader,
                    ..metrics.clone()
                })
                .unwrap()
        };
        let vanished = std::future::pending::<Result<(), AttemptError>>();
        let mut asked = std::pin::pin!(until_leader_changes(receiver.clone(), 1, vanished));
        for leader in [Some(1), None, Some(1)] {
            elect(leader);
            assert!(futures_util::poll!(&mut asked).is_pending(), "{leader:?}");
        }
        elect(Some(2));
        assert!(matches!(asked.await, Err(AttemptError::Lost(_))));
        let answered = async { Ok(7) };
        assert!(
            matches!(until_leader_changes(receiver, 1, answered).await, Ok(7)),
            "an available answer is used"
        );
    }
}
