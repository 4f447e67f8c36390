//! Data that a broker reads from its disk and from other brokers: log entries, snapshots, outcomes and Raft messages.
//!
//! Decoded data is encoded and decoded to the same value. A decoded log entry can be applied to a clusterset, and the new
//! state is valid.

use bytes::Bytes;
use prost::Message;
use tombolo_broker::command::Batch;
use tombolo_broker::shell::raft::message::{SnapshotHead, pack, unpack};
use tombolo_broker::shell::raft::types::{EncodedBatch, Outcomes};
use tombolo_broker::state::{State, apply};
use tombolo_broker::stored::{CommandResult, decode_batch, decode_state, encode_batch, encode_state};
use tombolo_wire::v1;

use crate::Target;

/// Decoded commands are a few times larger than their encoding.
pub const TARGET: Target = Target {
    name: "broker_log",
    run,
    input_max: 16 * 1024,
    memory_max: 32 << 20,
};

fn run(input: &[u8]) {
    let Some((what, bytes)) = input.split_first() else {
        return;
    };
    match what % 4 {
        0 => batch(bytes),
        1 => {
            if let Ok(state) = decode_state(Bytes::copy_from_slice(bytes)) {
                let again = decode_state(encode_state(&state).into()).expect("the encoding is valid");
                assert!(again == state, "the snapshot contains another state");
            }
        }
        2 => {
            if let Ok(outcomes) = CommandResult::decode_all(Bytes::copy_from_slice(bytes)) {
                assert_eq!(
                    CommandResult::decode_all(CommandResult::encode_all(&outcomes)),
                    Ok(outcomes)
                );
            }
        }
        _ => raft_message(bytes),
    }
}

fn batch(bytes: &[u8]) {
    let Ok(batch) = decode_batch(Bytes::copy_from_slice(bytes)) else {
        return;
    };
    assert_eq!(decode_batch(encode_batch(&batch)).as_ref(), Ok(&batch));
    let mut state = State::default();
    let Batch { unix_ms, commands } = batch;
    for (index, command) in (1..).zip(commands) {
        let commands = vec![command];
        let applied = apply(&mut state, index, Batch { unix_ms, commands });
        assert_eq!(applied.verdicts.len(), 1);
    }
    let again = decode_state(encode_state(&state).into()).expect("the encoding is valid");
    assert!(again == state, "the snapshot contains another state");
}

fn raft_message(bytes: &[u8]) {
    let Ok(message) = v1::RaftMessage::decode(bytes) else {
        return;
    };
    if let Ok(head) = unpack::<SnapshotHead>(&message) {
        pack(&head).expect("the message can be encoded");
    }
    if let Ok(batch) = unpack::<EncodedBatch>(&message) {
        let again: EncodedBatch =
            unpack(&pack(&batch).expect("the message can be encoded")).expect("the encoding is valid");
        assert!(again == batch);
    }
    if let Ok(outcomes) = unpack::<Outcomes>(&message) {
        let again: Outcomes =
            unpack(&pack(&outcomes).expect("the message can be encoded")).expect("the encoding is valid");
        assert_eq!(again, outcomes);
    }
}
