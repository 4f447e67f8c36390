//! The bodies of Raft messages, in postcard. A new field follows the others, because a reader ignores what it does not know.
//!
//! Errors are gRPC statuses. A reply is still wrapped in `Ok`, because brokers of 0.7 read that byte.

use std::convert::Infallible;

use openraft::raft::{AppendError, AppendResult, ConflictHint};
use postcard::{DeserializerError, SerializerError, UnexpectedEnd};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tombolo_wire::v1;

use super::types::{BrokerRaft, LogId, RAFT_FORMAT, SnapshotMeta, Vote};
use crate::stored::FORMAT;

/// Why a message body cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// The sender's build encodes messages in another way.
    #[error("the Raft message has format {0}, this build uses {RAFT_FORMAT}; upgrade the older broker")]
    Format(u32),
    /// The bytes are not a valid message.
    #[error("the Raft message does not decode: {0}")]
    Malformed(#[from] DeserializerError<UnexpectedEnd, Infallible>),
    /// The value has a part that the format cannot hold.
    #[error("the Raft message does not encode: {0}")]
    Unencodable(#[from] SerializerError<Infallible, Infallible>),
    /// The reply is not wrapped in `Ok`.
    #[error("the other broker has sent an error instead of a reply; see its log")]
    Failed,
    /// The reply does not fit its request.
    #[error("the other broker reports a conflict before the first entry of the log")]
    Conflict,
}

/// First part of a streamed snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub struct SnapshotHead {
    /// Vote of the sending leader.
    pub vote: Vote,
    /// Metadata of the snapshot.
    pub meta: SnapshotMeta,
}

/// The reply to an append.
#[derive(Debug, Serialize, Deserialize)]
enum AppendReply {
    Success,
    PartialSuccess(Option<LogId>),
    /// The follower's optional hint follows.
    Conflict,
    HigherVote(Vote),
}

/// Encodes a request.
///
/// # Errors
/// If the encoder fails.
pub fn pack<T: Serialize>(body: &T) -> Result<v1::RaftMessage, BodyError> {
    Ok(v1::RaftMessage {
        format: RAFT_FORMAT,
        body: postcard::to_vec(body)?.into(),
        reads_format: FORMAT,
        ..Default::default()
    })
}

/// Decodes a request.
///
/// # Errors
/// [`BodyError`]
pub fn unpack<T: DeserializeOwned>(message: &v1::RaftMessage) -> Result<T, BodyError> {
    Ok(postcard::from_bytes(body_of(message)?)?)
}

/// Encodes a reply.
///
/// # Errors
/// If the encoder fails.
pub fn pack_reply<T: Serialize>(body: &T) -> Result<v1::RaftMessage, BodyError> {
    pack(&Ok::<_, ()>(body))
}

/// Decodes a reply.
///
/// # Errors
/// [`BodyError`]
pub fn unpack_reply<T: DeserializeOwned>(message: &v1::RaftMessage) -> Result<T, BodyError> {
    unpack::<Result<T, ()>>(message)?.map_err(|()| BodyError::Failed)
}

/// Encodes the reply to an append whose last entry is `last`.
///
/// # Errors
/// If the encoder fails.
pub fn pack_append_reply(
    result: AppendResult<BrokerRaft>,
    last: Option<LogId>,
) -> Result<v1::RaftMessage, BodyError> {
    match result {
        Ok(matched) if matched == last => pack_reply(&AppendReply::Success),
        Ok(matched) => pack_reply(&AppendReply::PartialSuccess(matched)),
        Err(AppendError::Conflict { hint, .. }) => {
            pack_reply(&(AppendReply::Conflict, hint.map(|hint| hint.log_ids)))
        }
        Err(AppendError::HigherVote(vote)) => pack_reply(&AppendReply::HigherVote(vote)),
    }
}

/// Decodes the reply to an append of the entries after `previous`, up to `last`.
///
/// # Errors
/// [`BodyError`]
pub fn unpack_append_reply(
    message: &v1::RaftMessage,
    previous: Option<LogId>,
    last: Option<LogId>,
) -> Result<AppendResult<BrokerRaft>, BodyError> {
    let (reply, rest) = postcard::take_from_bytes::<Result<AppendReply, ()>>(body_of(message)?)?;

    Ok(match reply.map_err(|()| BodyError::Failed)? {
        AppendReply::Success => Ok(last),
        AppendReply::PartialSuccess(matched) => Ok(matched.clamp(previous, last)),
        AppendReply::Conflict => Err(AppendError::Conflict {
            log_id: previous.ok_or(BodyError::Conflict)?,
            hint: postcard::from_bytes::<Option<_>>(rest)?.map(ConflictHint::new),
        }),
        AppendReply::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
    })
}

fn body_of(message: &v1::RaftMessage) -> Result<&[u8], BodyError> {
    match message.format {
        RAFT_FORMAT => Ok(&message.body),
        other => Err(BodyError::Format(other)),
    }
}

#[cfg(test)]
mod tests {
    use openraft::raft::VoteRequest;

    use super::*;
    use crate::shell::raft::types::LeaderId;

    fn message(body: &'static [u8]) -> v1::RaftMessage {
        v1::RaftMessage {
            format: RAFT_FORMAT,
            body: body.into(),
            ..Default::default()
        }
    }

    fn id(index: u64) -> Option<LogId> {
        Some(LogId::new(LeaderId { term: 4, node_id: 1 }, index))
    }

    #[test]
    fn a_vote_keeps_its_bytes() {
        let mut request = VoteRequest::<BrokerRaft>::new(Vote::new(5, 2), id(9));
        let table: [(_, &[u8]); 2] = [
            (None, &[5, 2, 0, 1, 4, 1, 9, 0]),
            (
                Some(Vote::new_committed(4, 1)),
                &[5, 2, 0, 1, 4, 1, 9, 1, 4, 1, 1],
            ),
        ];

        for (transfer_from, bytes) in table {
            request.leadership_transfer_from = transfer_from;
            assert_eq!(pack(&request).unwrap().body, bytes);
            assert_eq!(
                unpack::<VoteRequest<BrokerRaft>>(&message(bytes)).unwrap(),
                request
            );
        }
    }

    #[test]
    fn replies_to_appends_keep_their_bytes() {
        let conflict = |hint| {
            let log_id = id(7).unwrap();
            Err(AppendError::Conflict { log_id, hint })
        };
        let hint = ConflictHint::new(id(3).into_iter().collect());
        let table: [(AppendResult<BrokerRaft>, &[u8]); 5] = [
            (Ok(id(9)), &[0, 0]),
            (Ok(id(8)), &[0, 1, 1, 4, 1, 8]),
            (conflict(None), &[0, 2, 0]),
            (conflict(Some(hint)), &[0, 2, 1, 1, 4, 1, 3]),
            (Err(AppendError::HigherVote(Vote::new(5, 2))), &[0, 3, 5, 2, 0]),
        ];
        let unpacked = |message: &v1::RaftMessage| unpack_append_reply(message, id(7), id(9));

        for (result, bytes) in table {
            let packed = pack_append_reply(result.clone(), id(9)).unwrap();
            assert_eq!(packed.body, bytes, "{result:?}");
            assert_eq!(unpacked(&packed).unwrap(), result);
        }
        assert!(matches!(unpacked(&message(&[1, 1, 2])), Err(BodyError::Failed)));
    }
}
