//! The broker group as seen by the other modules: propose commands, read, and find the leader.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tombolo_wire::v1;
use tonic::Code;

use super::batcher::{AttemptError, Batcher, CommitResult};
use super::reads::Reads;
use super::state_machine::Replica;
use super::types::{Metrics, Raft};
use crate::command::Command;
use crate::limits::{BATCH_MAX_BYTES, PROPOSE_TIMEOUT};
use crate::shell::config::Timing;
use crate::shell::connect::Peers;
use crate::stored::{Outcome, encode_commands, limit, refuse};

/// Pause before the next attempt, unless the leadership changes earlier.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// Why a proposal or a read failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// There is no leader, or the leader has no quorum.
    #[error("no quorum of brokers answered within {} s; check that more than half of them run and reach each other", PROPOSE_TIMEOUT.as_secs())]
    Unanswered,
    /// Too many proposals are waiting.
    #[error("the broker is overloaded: too many writes wait; try again later")]
    Overloaded,
    /// The proposal is too large. Nothing was written.
    #[error("the change has {0} bytes, but one write can have at most {BATCH_MAX_BYTES}; split it")]
    TooLarge(usize),
    /// It is unknown whether the proposal was written, so it must not be repeated blindly.
    #[error(
        "the answer was lost ({0}); check with `tombolo status` whether the change was made before you repeat it"
    )]
    Unknown(String),
}

/// The broker group, as seen by one broker.
pub struct Group {
    id: u64,
    raft: Raft,
    replica: Arc<Replica>,
    peers: Arc<Peers>,
    batcher: Batcher,
    reads: Reads,
    timing: Timing,
    /// When this follower last received a message from the leader.
    last_leader_message: Mutex<Option<Instant>>,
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
        timing: Timing,
    ) -> Self {
        Self {
            id,
            raft,
            replica,
            peers,
            batcher,
            reads,
            timing,
            last_leader_message: Mutex::new(None),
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
        self.timing
    }

    /// Raft's current metrics.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        self.raft.metrics().borrow().clone()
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
        let metrics = metrics.borrow();
        leader_of(&metrics)
            .filter(|(id, _)| *id == self.id)
            .map(|_| metrics.current_term)
    }

    /// A client for the leader; None if this broker is the leader or there is none.
    #[must_use]
    pub fn leader_client(&self) -> Option<v1::peer_client::PeerClient<tonic::transport::Channel>> {
        let (id, address) = leader_of(&self.raft.metrics().borrow())?;
        (id != self.id).then(|| self.peers.client(id, address))
    }

    /// Records that the leader sent a message at `now`.
    pub fn record_leader_message(&self, now: Instant) {
        *self.last_leader_message.lock() = Some(now);
    }

    /// Address of the leader that this broker follows, and the time of its last message.
    #[must_use]
    pub fn followed_leader(&self) -> Option<(SocketAddr, Instant)> {
        let (id, address) = leader_of(&self.raft.metrics().borrow())?;
        let last_leader_message = *self.last_leader_message.lock();
        last_leader_message
            .filter(|_| id != self.id)
            .map(|last_leader_message| (address, last_leader_message))
    }

    /// Whether `id` is in Raft's membership, as a voter or a learner.
    #[must_use]
    pub fn is_member(&self, id: u64) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        metrics.membership_config.membership().get_node(&id).is_some()
    }

    /// The other brokers of the group, each with the time of its last answer to this broker.
    #[must_use]
    pub fn other_brokers(&self) -> Vec<(u64, Option<Instant>)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let nodes = metrics.membership_config.membership().nodes();
        let others = nodes.map(|(id, _)| *id).filter(|id| *id != self.id);
        others.map(|id| (id, self.peers.last_answer(id))).collect()
    }

    /// Records that broker `id` reads stored formats up to `format`.
    pub fn record_format(&self, id: u64, format: u32) {
        self.peers.record_format(id, format);
    }

    /// Whether this broker's applied state is close to that of a quorum. Only then are lost leases in it reliable.
    #[must_use]
    pub fn is_fresh(&self, now: Instant) -> bool {
        // Without an applied entry of this term, entries committed earlier may be missing here (Raft §8).
        self.replica.term() == Some(self.metrics().current_term) && self.has_recent_quorum(now)
    }

    /// Whether a quorum was in contact recently, with this leader or with the leader that this broker follows.
    #[must_use]
    pub fn has_recent_quorum(&self, now: Instant) -> bool {
        let metrics = self.metrics();
        if leader_of(&metrics).is_none_or(|(id, _)| id != self.id) {
            return self
                .last_leader_message
                .lock()
                .is_some_and(|last_leader_message| {
                    now.duration_since(last_leader_message) <= self.timing.fresh_within()
                });
        }
        let alone = metrics.membership_config.membership().voter_ids().count() == 1;
        let within = |age: Duration| age <= self.timing.fresh_within();
        // If the disk hangs, Raft's core blocks: it contacts no broker and its metrics stay unchanged. So check the
        // answers, too.
        let answers = || {
            self.other_brokers()
                .into_iter()
                .filter_map(|(_, answered)| answered)
        };
        let any_recent_answer = || answers().any(|answered| within(now.duration_since(answered)));
        let acknowledged = metrics.millis_since_quorum_ack.map(Duration::from_millis);
        alone || acknowledged.is_some_and(within) && any_recent_answer()
    }

    /// Proposes `commands` together, in order, to the current leader. Waits until they are committed and applied there.
    ///
    /// # Errors
    /// [`GroupError`]. A refused command is an outcome, not an error.
    pub async fn propose(&self, commands: Vec<Command>) -> Result<CommitResult, GroupError> {
        let may_be_repeated = commands.iter().all(Command::may_be_repeated);
        let mut is_in_progress = false;
        let attempts = async {
            let mut metrics = self.raft.metrics();
            loop {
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
                match attempt {
                    Ok(decided) => return Ok(decided),
                    Err(AttemptError::Overloaded) => return Err(GroupError::Overloaded),
                    Err(AttemptError::TooLarge(bytes)) => return Err(GroupError::TooLarge(bytes)),
                    Err(AttemptError::Lost(why)) if !may_be_repeated => return Err(GroupError::Unknown(why)),
                    Err(AttemptError::Lost(why)) => tracing::debug!(why, "proposal lost; retrying"),
                    Err(AttemptError::NotLeader) => is_in_progress = false,
                }
                next_attempt(&mut metrics).await;
            }
        };
        match timeout(PROPOSE_TIMEOUT, attempts).await {
            Ok(answer) => answer,
            Err(_) => Err(timeout_error(is_in_progress, may_be_repeated)),
        }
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
                            let mut leader = self.peers.client(id, address);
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
        let mut commands = commands.to_vec();
        let format = self
            .peers
            .common_format(std::iter::once(id), || self.replica.format());
        commands.iter_mut().for_each(|command| limit(command, format));
        if let Some(outcomes) = refuse(&commands, format) {
            return Ok(CommitResult { outcomes, index: 0 });
        }
        let command = encode_commands(&commands);
        if command.len() > BATCH_MAX_BYTES {
            return Err(AttemptError::TooLarge(command.len()));
        }
        let request = v1::ForwardRequest { command };
        let reply = self.peers.client(id, address).forward(request).await;
        let reply = reply.map_err(|status| error_of(&status))?.into_inner();
        let outcomes =
            Outcome::decode_all(reply.outcome).map_err(|error| AttemptError::Lost(error.to_string()))?;
        // Wait, so that the next read on this broker includes this write.
        self.wait_applied(reply.log_index).await;
        Ok(CommitResult {
            outcomes,
            index: reply.log_index,
        })
    }
}

/// The error after [`PROPOSE_TIMEOUT`]. An attempt in progress may still be committed.
fn timeout_error(is_in_progress: bool, may_be_repeated: bool) -> GroupError {
    if is_in_progress && !may_be_repeated {
        return GroupError::Unknown(format!("no answer within {} s", PROPOSE_TIMEOUT.as_secs()));
    }
    GroupError::Unanswered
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
    mut metrics: watch::Receiver<Metrics>,
    leader: u64,
    answer: impl Future<Output = Result<T, AttemptError>>,
) -> Result<T, AttemptError> {
    let another = metrics.wait_for(|metrics| leader_of(metrics).is_some_and(|(id, _)| id != leader));
    tokio::select! {
        biased;
        answer = answer => answer,
        _ = another => Err(AttemptError::Lost(format!("broker {leader} is not the leader any more and did not answer"))),
    }
}

async fn next_attempt(metrics: &mut watch::Receiver<Metrics>) {
    // Try again after either event.
    let _ = timeout(RETRY_AFTER, metrics.changed()).await;
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use openraft::Membership;

    use super::*;
    use crate::shell::raft::types::{Addresses, StoredMembership};

    #[tokio::test]
    async fn a_forwarded_request_ends_when_another_leader_is_elected() {
        let addresses = |id: u64| Addresses {
            api: format!("127.0.0.{id}:7400"),
            peer: format!("127.0.0.{id}:7401"),
        };
        let nodes: BTreeMap<u64, Addresses> = (1..=3).map(|id| (id, addresses(id))).collect();
        let voters = vec![BTreeSet::from([1, 2, 3])];
        let mut metrics = Metrics::new_initial(3);
        metrics.membership_config = Arc::new(StoredMembership::new(None, Membership::new(voters, nodes)));
        metrics.current_leader = Some(1);
        let (sender, receiver) = watch::channel(metrics);
        let vanished = std::future::pending::<Result<(), AttemptError>>();
        let mut asked = std::pin::pin!(until_leader_changes(receiver.clone(), 1, vanished));
        for leader in [Some(1), None, Some(1)] {
            sender.send_modify(|metrics| metrics.current_leader = leader);
            assert!(futures_util::poll!(&mut asked).is_pending(), "{leader:?}");
        }
        sender.send_modify(|metrics| metrics.current_leader = Some(2));
        assert!(matches!(asked.await, Err(AttemptError::Lost(_))));
        let answered = async { Ok(7) };
        assert!(
            matches!(until_leader_changes(receiver, 1, answered).await, Ok(7)),
            "an available answer is used"
        );
    }

    #[test]
    fn a_timeout_of_a_proposal_in_progress_has_an_unknown_result() {
        for (is_in_progress, may_be_repeated, is_unknown) in [
            (true, false, true),
            (true, true, false),
            (false, false, false),
            (false, true, false),
        ] {
            let error = timeout_error(is_in_progress, may_be_repeated);
            assert_eq!(
                matches!(error, GroupError::Unknown(_)),
                is_unknown,
                "{is_in_progress} {may_be_repeated}"
            );
        }
    }
}
