//! openraft's type parameters.

use std::fmt;

use bytes::Bytes;
use openraft::type_config::alias;
use serde::de::{Deserialize, Deserializer, Visitor};
use serde::ser::{Serialize, Serializer};

use crate::command::BrokerAddresses;
use crate::stored::CommandResult;

openraft::declare_raft_types!(
    /// Types of the broker group.
    pub BrokerRaft:
        D = EncodedBatch,
        R = Outcomes,
        NodeId = u64,
        Node = Addresses,
);

/// A term and its leader.
pub type LeaderId = alias::LeaderIdOf<BrokerRaft>;
/// The broker that another one has voted for.
pub type Vote = alias::VoteOf<BrokerRaft>;
/// Term and index of a log entry.
pub type LogId = alias::LogIdOf<BrokerRaft>;
/// A log entry.
pub type Entry = alias::EntryOf<BrokerRaft>;
/// A membership with the log entry that set it.
pub type StoredMembership = alias::StoredMembershipOf<BrokerRaft>;
/// Metadata of a snapshot.
pub type SnapshotMeta = alias::SnapshotMetaOf<BrokerRaft>;
/// A snapshot with its bytes.
pub type Snapshot = alias::SnapshotOf<BrokerRaft, Bytes>;
/// Raft's metrics.
pub type Metrics = openraft::RaftMetrics<BrokerRaft>;
/// Follows Raft's metrics.
pub type MetricsReceiver = alias::WatchReceiverOf<BrokerRaft, Metrics>;

/// Version of the encoding of openraft's types, on the wire and in the log.
pub const RAFT_FORMAT: u32 = 1;

/// A broker's addresses in Raft's membership.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Addresses {
    /// "ip:port" for agents and operators.
    pub api: String,
    /// "ip:port" for the other brokers.
    pub peer: String,
}

impl From<&BrokerAddresses> for Addresses {
    fn from(addresses: &BrokerAddresses) -> Self {
        Self {
            api: addresses.api.to_string(),
            peer: addresses.peer.to_string(),
        }
    }
}

/// A batch as stored in the log, encoded by `stored::encode_batch`. Raft does not decode it.
#[derive(Clone, PartialEq, Eq)]
pub struct EncodedBatch(pub Bytes);

impl fmt::Debug for EncodedBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EncodedBatch({} bytes)", self.0.len())
    }
}

impl fmt::Display for EncodedBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl Serialize for EncodedBatch {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for EncodedBatch {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Raw;
        impl Visitor<'_> for Raw {
            type Value = EncodedBatch;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("the bytes of a batch")
            }
            fn visit_bytes<E>(self, bytes: &[u8]) -> Result<EncodedBatch, E> {
                Ok(EncodedBatch(Bytes::copy_from_slice(bytes)))
            }
            fn visit_byte_buf<E>(self, bytes: Vec<u8>) -> Result<EncodedBatch, E> {
                Ok(EncodedBatch(bytes.into()))
            }
        }
        deserializer.deserialize_byte_buf(Raw)
    }
}

/// Outcomes of the commands of one entry, in order. Empty for Raft's own entries.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(into = "Vec<u8>", try_from = "Vec<u8>")]
pub struct Outcomes(pub Vec<CommandResult>);

impl From<Outcomes> for Vec<u8> {
    fn from(outcomes: Outcomes) -> Self {
        CommandResult::encode_all(&outcomes.0).to_vec()
    }
}

impl TryFrom<Vec<u8>> for Outcomes {
    type Error = crate::stored::Corrupt;
    fn try_from(encoded: Vec<u8>) -> Result<Self, Self::Error> {
        CommandResult::decode_all(encoded.into()).map(Self)
    }
}
