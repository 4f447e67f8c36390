//! Linearizable reads. One quorum round serves all reads that were requested before it began.

use openraft::ReadPolicy;
use openraft::errors::{LinearizableReadError, RaftError};
use tokio::sync::{mpsc, oneshot};

use super::state_machine::Raft;
use crate::attempts::AttemptError;

/// Reads that wait for a quorum round: every stream of a broker may need one.
const READS_MAX: usize = 1_024;

type Answer = oneshot::Sender<Result<u64, AttemptError>>;

/// Requests the read index from this broker while it is the leader.
#[derive(Debug, Clone)]
pub struct Reads {
    requests: mpsc::Sender<Answer>,
}

impl Reads {
    /// Returns the handle and the task that contacts the quorum.
    pub fn new(raft: Raft) -> (Self, impl Future<Output = ()> + Send) {
        let (requests, incoming) = mpsc::channel(READS_MAX);
        (Self { requests }, confirm(raft, incoming))
    }

    /// The commit index, confirmed by a quorum after this call began.
    ///
    /// # Errors
    /// If this broker is not the leader, or no quorum answers.
    pub async fn index(&self) -> Result<u64, AttemptError> {
        let (answer, index) = oneshot::channel();
        self.requests
            .try_send(answer)
            .map_err(|_| AttemptError::Overloaded)?;
        index.await.unwrap_or(Err(AttemptError::NotLeader))
    }
}

async fn confirm(raft: Raft, mut incoming: mpsc::Receiver<Answer>) {
    while let Some(first) = incoming.recv().await {
        let mut waiting = vec![first];
        // Only reads that were requested before the round begins may share it.
        while let Ok(next) = incoming.try_recv() {
            waiting.push(next);
        }
        let index = match raft.ensure_linearizable(ReadPolicy::ReadIndex).await {
            Ok(log_id) => Ok(log_id.index()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_))) => {
                Err(AttemptError::NotLeader)
            }
            Err(error) => Err(AttemptError::Lost(error.to_string())),
        };
        for answer in waiting {
            // A caller that gave up has dropped its receiver.
            let _ = answer.send(index.clone());
        }
    }
}
