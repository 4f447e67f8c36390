//! Conversions of the calls that have moved.

use tombolo_clusterset::balance::moves::{Cause, MOVES_MAX, Move, MovedCalls, RecentCalls, Successes};

use super::{InvalidField, check_count, cluster_id, service_key};
use crate::v1;

/// The report of these moves, each with its calls.
#[must_use]
pub fn moves_report<'m>(moves: impl Iterator<Item = (&'m Move, &'m MovedCalls)>) -> v1::CallerReport {
    let mut report = v1::CallerReport::default();

    for (moved, calls) in moves {
        let list = match moved.cause {
            Cause::OpenConnections => &mut report.open_connections,
            Cause::Refusal => &mut report.refusals,
            Cause::Dead => &mut report.dead_clusters,
            Cause::Overflow | Cause::Ejection | Cause::Unreachable => &mut report.moves,
        };
        list.push(move_message(moved, calls));
    }
    report
}

fn move_message(moved: &Move, calls: &MovedCalls) -> v1::Move {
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
pub fn reported_moves(report: &v1::CallerReport) -> Result<Vec<(Move, MovedCalls)>, InvalidField> {
    let others = [
        (&report.open_connections, Cause::OpenConnections),
        (&report.refusals, Cause::Refusal),
        (&report.dead_clusters, Cause::Dead),
    ];
    let count = report.moves.len() + others.iter().map(|(list, _)| list.len()).sum::<usize>();
    check_count("moves", count, MOVES_MAX)?;

    let moves = report.moves.iter().map(|sent| parse_move(sent, cause_of(sent)));
    let others = others
        .into_iter()
        .flat_map(|(list, cause)| list.iter().map(move |sent| parse_move(sent, cause)));
    moves.chain(others).collect()
}

fn cause_of(sent: &v1::Move) -> Cause {
    if sent.is_unreachable {
        Cause::Unreachable
    } else if sent.is_ejection {
        Cause::Ejection
    } else {
        Cause::Overflow
    }
}

fn parse_move(sent: &v1::Move, cause: Cause) -> Result<(Move, MovedCalls), InvalidField> {
    let moved = Move {
        service: service_key("moves.service", sent.service.as_ref())?,
        from: cluster_id("moves.from", &sent.from)?,
        to: cluster_id("moves.to", &sent.to)?,
        cause,
    };
    let calls = MovedCalls {
        new: sent.calls,
        recent: sent.recent.map(recent_calls),
    };
    Ok((moved, calls))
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
