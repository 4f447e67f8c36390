//! Stored formats of the Raft log, snapshots, back-ups and forwarded proposals.
//!
//! `proto/stored.proto` has the messages. Batches and states carry a format version. A reader rejects a version that it
//! does not know, because brokers that decode only some of the commands would diverge.

mod command;
mod external;
mod format;
mod messages;
mod outcome;
mod records;
mod settings;
mod state;
mod steering;

use tombolo_wire::convert::InvalidField;

pub use command::{decode_batch, encode_batch, encode_commands, encoded_len};
pub use format::{FORMAT, OutdatedBrokers, format_of_commands};
pub use outcome::CommandResult;
pub use state::{decode_state, encode_state};

/// Why stored bytes cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Corrupt {
    /// A newer build wrote the data.
    #[error("{what} has format {found}, this build reads up to {FORMAT}; upgrade this broker")]
    Format {
        /// What was read.
        what: &'static str,
        /// Its format version.
        found: u32,
    },
    /// The bytes are not a valid message.
    #[error("{what} does not decode: {reason}; the file or the peer is damaged")]
    Malformed {
        /// What was read.
        what: &'static str,
        /// What the decoder said.
        reason: String,
    },
}

impl Corrupt {
    pub(crate) fn new(what: &'static str, reason: impl ToString) -> Self {
        Self::Malformed {
            what,
            reason: reason.to_string(),
        }
    }
}

impl From<prost::DecodeError> for Corrupt {
    fn from(error: prost::DecodeError) -> Self {
        Self::new("stored message", error)
    }
}

impl From<InvalidField> for Corrupt {
    fn from(error: InvalidField) -> Self {
        Self::new("stored message", error)
    }
}

impl From<tombolo_clusterset::NameError> for Corrupt {
    fn from(error: tombolo_clusterset::NameError) -> Self {
        Self::new("stored name", error)
    }
}

/// A field that every writer fills.
fn required<T>(field: &'static str, value: Option<T>) -> Result<T, Corrupt> {
    value.ok_or_else(|| Corrupt::new("stored message", format!("field {field} is missing")))
}

/// A digest or an id of fixed length.
fn array<const N: usize>(field: &'static str, bytes: &[u8]) -> Result<[u8; N], Corrupt> {
    bytes.try_into().map_err(|_| {
        Corrupt::new(
            "stored message",
            format!("field {field} has {} bytes, not {N}", bytes.len()),
        )
    })
}
