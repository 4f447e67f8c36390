//! Combines proposals into log entries. Proposals that arrive during a write go into the next one. A single proposal
//! is written at once, without a delay.

use std::sync::Arc;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use tokio::sync::{mpsc, oneshot};
use tombolo_daemon::seam::clock::Clock;

use super::entry_time::EntryTime;
use super::state_machine::{Raft, Replica};
use super::types::EncodedBatch;
use crate::attempts::AttemptError;
use crate::command::{Batch, Command};
use crate::limits::{BATCH_MAX_BYTES, BATCH_MAX_COMMANDS, PROPOSALS_MAX};
use crate::shell::connect::Peers;
use crate::shell::metrics::Metrics;
use crate::state::Refusal;
use crate::stored::{CommandResult, encode_batch, encoded_len, format_of_commands};

/// The result of a committed and applied proposal. All its commands are in one log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitResult {
    /// CommandResult of each command, in order.
    pub outcomes: Vec<CommandResult>,
    /// Index of the log entry. 0 if nothing was written, because a broker of the group could not read it.
    pub index: u64,
}

impl CommitResult {
    /// The result of `commands` that are not written, because the broker `outdated` cannot read them.
    pub(super) fn refused(commands: &[Command], outdated: u64) -> Self {
        let refusal = CommandResult::from(Err(Refusal::BrokerOutdated(outdated)));

        Self {
            outcomes: vec![refusal; commands.len()],
            index: 0,
        }
    }

    /// Whether a broker of the group can read the commands only after its upgrade.
    #[must_use]
    pub fn needs_upgrade(&self) -> bool {
        self.index == 0
    }
}

struct Proposal {
    commands: Vec<Command>,
    size: Size,
    answer: oneshot::Sender<Result<CommitResult, AttemptError>>,
}

/// Accepts proposals while this broker is the leader.
#[derive(Debug, Clone)]
pub struct Batcher {
    proposals: mpsc::Sender<Proposal>,
}

impl Batcher {
    /// Returns the batcher and its write task.
    pub fn new(
        raft: Raft,
        peers: Arc<Peers>,
        replica: Arc<Replica>,
        clock: Arc<dyn Clock>,
        metrics: Metrics,
    ) -> (Self, impl Future<Output = ()> + Send) {
        let (proposals, incoming) = mpsc::channel(PROPOSALS_MAX);
        let writer = write_batches(raft, peers, replica, clock, metrics, incoming);
        (Self { proposals }, writer)
    }

    /// Proposes `commands` together, in order, on this broker.
    ///
    /// # Errors
    /// [`AttemptError`] says whether the proposal may have been written.
    pub async fn propose(&self, commands: Vec<Command>) -> Result<CommitResult, AttemptError> {
        let size = Size::of(&commands);
        // An entry that does not fit in an append would stop the replication.
        if size.bytes > BATCH_MAX_BYTES {
            return Err(AttemptError::TooLarge(size.bytes));
        }
        let (answer, committed) = oneshot::channel();
        self.proposals
            .try_send(Proposal {
                commands,
                size,
                answer,
            })
            .map_err(|error| match error {
                mpsc::error::TrySendError::Full(_) => AttemptError::Overloaded,
                mpsc::error::TrySendError::Closed(_) => AttemptError::NotLeader,
            })?;
        committed
            .await
            .unwrap_or_else(|_| Err(AttemptError::Lost("this broker is stopping".to_owned())))
    }
}

/// A running broker of the group that cannot read `commands`.
fn outdated_broker(raft: &Raft, peers: &Peers, commands: &[Command]) -> Option<u64> {
    let format = format_of_commands(commands);
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let brokers = metrics.membership_config.membership().nodes();

    brokers
        .map(|(id, _)| *id)
        .find(|id| peers.cannot_read(*id, format))
}

async fn write_batches(
    raft: Raft,
    peers: Arc<Peers>,
    replica: Arc<Replica>,
    clock: Arc<dyn Clock>,
    metrics: Metrics,
    mut incoming: mpsc::Receiver<Proposal>,
) {
    let mut left_over = None;
    loop {
        let first = match left_over.take() {
            Some(first) => first,
            None => match incoming.recv().await {
                Some(first) => first,
                None => return,
            },
        };
        let mut batch;
        (batch, left_over) = gather(first, || incoming.try_recv().ok());
        // Skip callers that gave up. They assume that nothing was written.
        batch.retain(|proposal| !proposal.answer.is_closed());

        let mut commands = Vec::new();
        let mut answers = Vec::with_capacity(batch.len());
        for proposal in batch {
            if let Some(outdated) = outdated_broker(&raft, &peers, &proposal.commands) {
                let refused = CommitResult::refused(&proposal.commands, outdated);
                // The caller may have given up; nothing was written.
                let _ = proposal.answer.send(Ok(refused));
                continue;
            }
            answers.push((proposal.commands.len(), proposal.answer));
            commands.extend(proposal.commands);
        }
        if answers.is_empty() {
            continue;
        }

        let time = EntryTime::now(&*clock, &peers, &replica);
        commands.extend(time.correction_ms.map(|to_ms| Command::CorrectClock { to_ms }));
        let encoded = encode_batch(&Batch {
            unix_ms: time.unix_ms,
            commands,
        });
        let written = raft.client_write(EncodedBatch(encoded)).await;
        metrics
            .proposal_seconds
            .observe((clock.now() - time.at).as_secs_f64());
        match written {
            Ok(response) => {
                if let Some(to_ms) = time.correction_ms {
                    tracing::warn!(
                        from_ms = time.unix_ms,
                        to_ms,
                        "set the replicated clock to this broker's wall clock"
                    );
                    peers.group_clock.lock().set(to_ms, time.at.into_std());
                }

                let index = response.log_id.index;
                let mut outcomes = response.data.0.into_iter();
                for (commands, answer) in answers {
                    let outcomes = outcomes.by_ref().take(commands).collect();
                    // The caller may have given up; the entry is committed anyway.
                    let _ = answer.send(Ok(CommitResult { outcomes, index }));
                }
            }
            Err(error) => {
                let error = match error {
                    RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => AttemptError::NotLeader,
                    RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => {
                        AttemptError::Lost("the leadership changed during the write".to_owned())
                    }
                    other => AttemptError::Lost(other.to_string()),
                };
                for (_, answer) in answers {
                    let _ = answer.send(Err(error.clone()));
                }
            }
        }
    }
}

/// Collects the next batch: `first` and the proposals after it. The first proposal
/// that does not fit is returned separately, and starts the next batch.
fn gather(first: Proposal, mut next: impl FnMut() -> Option<Proposal>) -> (Vec<Proposal>, Option<Proposal>) {
    let mut size = first.size;
    let mut batch = vec![first];
    while let Some(next) = next() {
        size = size + next.size;
        if !size.fits() {
            return (batch, Some(next));
        }
        batch.push(next);
    }
    (batch, None)
}

/// Size of a batch.
#[derive(Clone, Copy)]
struct Size {
    commands: usize,
    bytes: usize,
}

impl Size {
    fn of(commands: &[Command]) -> Self {
        Self {
            commands: commands.len(),
            bytes: commands.iter().map(encoded_len).sum(),
        }
    }

    fn fits(self) -> bool {
        self.commands <= BATCH_MAX_COMMANDS && self.bytes <= BATCH_MAX_BYTES
    }
}

impl std::ops::Add for Size {
    type Output = Self;
    fn add(self, other: Self) -> Self {
        Self {
            commands: self.commands + other.commands,
            bytes: self.bytes + other.bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proposal(commands: usize, bytes: usize) -> Proposal {
        Proposal {
            commands: Vec::new(),
            size: Size { commands, bytes },
            answer: oneshot::channel().0,
        }
    }

    #[test]
    fn a_batch_ends_before_a_proposal_that_exceeds_its_limits() {
        let half = BATCH_MAX_BYTES / 2;
        let most = BATCH_MAX_BYTES;
        let table: [(&[(usize, usize)], usize); 6] = [
            (&[(1, 10)], 1),
            (&[(1, half), (1, half), (1, 1)], 2),
            (&[(1, half), (1, half + 1)], 1),
            (&[(1, 1), (1, most), (1, 1)], 1),
            (&[(BATCH_MAX_COMMANDS, 1), (1, 1)], 1),
            (&[(2 * BATCH_MAX_COMMANDS, 1), (1, 1)], 1),
        ];
        for (sizes, taken) in table {
            let mut waiting = sizes.iter().map(|(commands, bytes)| proposal(*commands, *bytes));
            let first = waiting.next().unwrap();
            let (batch, left_over) = gather(first, || waiting.next());
            let begun = usize::from(left_over.is_some());
            assert_eq!(
                (batch.len(), begun),
                (taken, usize::from(sizes.len() > taken)),
                "{sizes:?}"
            );
            assert_eq!(
                waiting.count(),
                sizes.len() - taken - begun,
                "no proposal is lost"
            );
        }
    }

    #[tokio::test]
    async fn a_proposal_too_large_for_a_log_entry_is_refused_before_it_is_written() {
        let (proposals, mut incoming) = mpsc::channel(1);
        let report = Command::ReportDrill {
            cluster: tombolo_clusterset::ClusterId::parse("west").unwrap(),
            drill: tombolo_clusterset::DrillId(1),
            report: vec![0; BATCH_MAX_BYTES].into(),
        };
        let refused = Batcher { proposals }.propose(vec![report]).await;
        assert!(
            matches!(refused, Err(AttemptError::TooLarge(bytes)) if bytes > BATCH_MAX_BYTES),
            "{refused:?}"
        );
        assert!(incoming.recv().await.is_none());
    }
}
