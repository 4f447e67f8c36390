//! Outcomes of a proposal, as the leader returns them to the broker that received the request.

use bytes::Bytes;
use prost::Message as _;
use tombolo_clusterset::DrillId;

use super::messages::{self as stored, outcome::Body};
use super::{Corrupt, required};
use crate::command::Reply;
use crate::state::{Class, Verdict};

/// Result of a command: its reply, or its refusal with the message for the caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandResult {
    /// The command was applied.
    Done(Reply),
    /// The command was refused and changed nothing.
    Refused {
        /// The kind of the refusal.
        class: Class,
        /// What is wrong, where, and what to do.
        message: String,
    },
}

/// Stored numbers of the refusal classes.
const CLASSES: [(u32, Class); 7] = [
    (1, Class::Invalid),
    (2, Class::Unauthenticated),
    (3, Class::Denied),
    (4, Class::NotFound),
    (5, Class::Exists),
    (6, Class::Precondition),
    (7, Class::Exhausted),
];

impl From<Verdict> for CommandResult {
    fn from(verdict: Verdict) -> Self {
        match verdict {
            Ok(reply) => Self::Done(reply),
            Err(refusal) => Self::Refused {
                class: refusal.class(),
                message: refusal.to_string(),
            },
        }
    }
}

impl CommandResult {
    /// Encodes the outcomes of one proposal.
    #[must_use]
    pub fn encode_all(outcomes: &[Self]) -> Bytes {
        let outcomes = outcomes.iter().map(Self::store).collect();
        stored::Outcomes { outcomes }.encode_to_vec().into()
    }

    /// Decodes the outcomes of one proposal.
    ///
    /// # Errors
    /// [`Corrupt`] if they are damaged or of a newer build.
    pub fn decode_all(bytes: Bytes) -> Result<Vec<Self>, Corrupt> {
        stored::Outcomes::decode(bytes)?
            .outcomes
            .into_iter()
            .map(Self::load)
            .collect()
    }

    fn store(&self) -> stored::Outcome {
        let body = match self {
            Self::Done(Reply::Done) => Body::Done(stored::Tick {}),
            Self::Done(Reply::Granted { epoch }) => Body::Granted(*epoch),
            Self::Done(Reply::Issued { certificate }) => Body::Issued(certificate.clone()),
            Self::Done(Reply::Removed { exports }) => Body::Removed(*exports),
            Self::Done(Reply::DrillStarted { id }) => Body::DrillStarted(id.0),
            Self::Refused { class, message } => {
                let number = CLASSES
                    .iter()
                    .find(|(_, known)| known == class)
                    .map_or(0, |(number, _)| *number);
                Body::Refused(stored::Refused {
                    class: number,
                    message: message.clone(),
                })
            }
        };
        stored::Outcome { body: Some(body) }
    }

    fn load(outcome: stored::Outcome) -> Result<Self, Corrupt> {
        Ok(match required("outcome", outcome.body)? {
            Body::Done(stored::Tick {}) => Self::Done(Reply::Done),
            Body::Granted(epoch) => Self::Done(Reply::Granted { epoch }),
            Body::Issued(certificate) => Self::Done(Reply::Issued { certificate }),
            Body::Removed(exports) => Self::Done(Reply::Removed { exports }),
            Body::DrillStarted(id) => Self::Done(Reply::DrillStarted { id: DrillId(id) }),
            Body::Refused(refused) => {
                let class = CLASSES.iter().find(|(number, _)| *number == refused.class);
                // An unknown class of a newer leader is still a refusal.
                let class = class.map_or(Class::Precondition, |(_, class)| *class);
                Self::Refused {
                    class,
                    message: refused.message,
                }
            }
        })
    }
}
