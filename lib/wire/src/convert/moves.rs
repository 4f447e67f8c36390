//! Conversions of the calls that have moved.

use tombolo_clusterset::moves::{Cause, MOVES_MAX, Move, MovedCalls, RecentCalls, Successes};

use super::{InvalidField, check_count, cluster_id, service_key};
use crate::v1;

/// The message for the `calls` of one move.
#[must_use]
pub fn move_message(moved: &Move, calls: &MovedCalls) -> v1::Move {
    v1::Move {
        service: Some((&moved.service).into()),
        from: moved.from.to_string(),
        to: moved.to.to_string(),
        is_unreachable: moved.cause == Cause::Unreachable,
        is_ejection: moved.cause == Cause::Ejection,
        calls: calls.new,
        recent: calls.recent.map(|recent| v1::RecentCalls {
            all: recent.all,
            moved: recent.moved,
            from_calls: recent.from.calls,
            from_succeeded: recent.from.succeeded,
            to_calls: recent.to.calls,
            to_succeeded: recent.to.succeeded,
        }),
    }
}

/// The moves of a report, each with its calls.
///
/// # Errors
/// A name is invalid, or there are too many.
pub fn reported_moves(sent: &[v1::Move]) -> Result<Vec<(Move, MovedCalls)>, InvalidField> {
    check_count("moves", sent.len(), MOVES_MAX)?;

    let parse = |sent: &v1::Move| {
        let moved = Move {
            service: service_key("moves.service", sent.service.as_ref())?,
            from: cluster_id("moves.from", &sent.from)?,
            to: cluster_id("moves.to", &sent.to)?,
            cause: if sent.is_unreachable {
                Cause::Unreachable
            } else if sent.is_ejection {
                Cause::Ejection
            } else {
                Cause::Overflow
            },
        };
        let calls = MovedCalls {
            new: sent.calls,
            recent: sent.recent.map(recent_calls),
        };
        Ok((moved, calls))
    };
    sent.iter().map(parse).collect()
}

fn recent_calls(sent: v1::RecentCalls) -> RecentCalls {
    RecentCalls {
        all: sent.all,
        moved: sent.moved,
        from: Successes {
            calls: sent.from_calls,
            succeeded: sent.from_succeeded,
        },
        to: Successes {
            calls: sent.to_calls,
            succeeded: sent.to_succeeded,
        },
    }
}
