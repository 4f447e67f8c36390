//! Conversions of the calls that have moved.

use tombolo_clusterset::moves::{Cause, MOVES_MAX, Move};

use super::{InvalidField, check_count, cluster_id, service_key};
use crate::v1;

/// The message for so many `calls` of one move.
#[must_use]
pub fn move_message(moved: &Move, calls: u64) -> v1::Move {
    v1::Move {
        service: Some((&moved.service).into()),
        from: moved.from.to_string(),
        to: moved.to.to_string(),
        is_unreachable: moved.cause == Cause::Unreachable,
        calls,
    }
}

/// The moves of a report, each with its calls.
///
/// # Errors
/// A name is invalid, or there are too many.
pub fn reported_moves(sent: &[v1::Move]) -> Result<Vec<(Move, u64)>, InvalidField> {
    check_count("moves", sent.len(), MOVES_MAX)?;

    let parse = |sent: &v1::Move| {
        let moved = Move {
            service: service_key("moves.service", sent.service.as_ref())?,
            from: cluster_id("moves.from", &sent.from)?,
            to: cluster_id("moves.to", &sent.to)?,
            cause: if sent.is_unreachable {
                Cause::Unreachable
            } else {
                Cause::Overflow
            },
        };
        Ok((moved, sent.calls))
    };
    sent.iter().map(parse).collect()
}
