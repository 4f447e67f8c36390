//! Whether the report of a command agrees with what clients and servers have counted. Pure.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::{Result, ensure};
use tokio::time::Instant;
use tombolo_lab::Report;
use tombolo_lab::client::{Call, Outcome};

use super::plan::{Breakage, Caller, DELAY, Operation, Plan, Restriction, WEST};

/// Calls got worse if the share of unsuccessful ones has risen by more than this.
const TOLERANCE: f64 = 0.05;

/// What a command says if the answers are inside connections.
const BLIND: &str = "cannot see errors inside these connections";

/// The counts of one run.
#[derive(Debug)]
pub(super) struct Observation {
    pub(super) calls: Vec<(Caller, Call)>,
    /// The calls that began in this time show the state before the command.
    pub(super) before: Range<Instant>,
    /// The same after the failover time, for a command that has reported a success.
    pub(super) after: Range<Instant>,
    /// The requests that west has got in that time.
    pub(super) in_west: usize,
}

/// # Errors
/// Names what is false.
pub(super) fn judge(plan: &Plan, report: &Report, seen: &Observation) -> Result<()> {
    let calls = |time: &Range<Instant>| {
        Vec::from_iter(seen.calls.iter().filter(|(_, call)| time.contains(&call.began)))
    };
    let before = calls(&seen.before);

    if report.code != 0 {
        return judge_failure(plan, report, seen);
    }

    // A pool without a sidecar shows only its first calls. Calls that time out before the command
    // leave nothing to compare with.
    let is_visible = |caller: Caller| plan.reads(caller) || !caller.has_pool;
    let lacks_baseline = before.iter().any(|(_, call)| call.outcome == Outcome::Abandoned);
    let is_inconclusive = report.text.contains("inconclusive: ");
    ensure!(
        !is_inconclusive || lacks_baseline || !plan.callers.iter().copied().any(is_visible),
        "it is inconclusive, although it sees the calls"
    );

    let after = calls(&seen.after);
    let is_hidden = |caller: Caller, call: &Call| {
        let is_inside = match call.outcome {
            Outcome::Served => !is_visible(caller),
            Outcome::Failed(_) => !plan.reads(caller),
            Outcome::Broken(_) | Outcome::Abandoned => false,
        };
        is_inside && report.text.contains(BLIND)
    };
    let [was, is] = [&before, &after].map(|calls| {
        let unsuccessful = calls
            .iter()
            .filter(|(caller, call)| !is_good(plan, call) && !is_hidden(*caller, call));
        unsuccessful.count() as f64 / calls.len() as f64
    });
    ensure!(
        is <= was + TOLERANCE || is_inconclusive,
        "it reports a success, but calls went from {:?} to {:?}",
        outcomes(&before),
        outcomes(&after)
    );

    let is_named = report.text.contains("  shop/web from ");
    let claims_empty = plan.operation == Operation::DrainAndClose
        || report.text.contains(&format!("{} is drained", WEST.name));
    let is_excepted = is_named && plan.restriction == Some(Restriction::Canary);
    let may_arrive = match plan.operation {
        Operation::Drain | Operation::DrainAndClose => is_excepted || (is_named && !claims_empty),
        Operation::Undrain => true,
        Operation::Drill(_) => false,
    };
    ensure!(
        may_arrive || seen.in_west == 0,
        "west has still got {} requests",
        seen.in_west
    );
    Ok(())
}

/// A command may fail if calls got worse, or if they could not move.
fn judge_failure(plan: &Plan, report: &Report, seen: &Observation) -> Result<()> {
    let has_cause = plan.breakage.is_some() || plan.restriction.is_some();
    let is_worse = has_cause && seen.calls.iter().any(|(_, call)| !is_good(plan, call));
    let is_stranded = plan.restriction == Some(Restriction::Grant);

    // Callers avoid a receiver that refuses connections, so none of their calls fails.
    let refuses = matches!(plan.breakage, Some(Breakage::Stop | Breakage::Denial));
    let is_refused = refuses && (report.text.contains("not take") || !report.text.contains("rolled back"));

    ensure!(
        is_worse || is_stranded || is_refused,
        "it reports a failure, but calls did not get worse: {:?}",
        outcomes(&Vec::from_iter(&seen.calls))
    );
    Ok(())
}

/// A busy machine delays calls too, so only the delay of a slow server counts.
fn is_good(plan: &Plan, call: &Call) -> bool {
    let is_slow = plan.breakage == Some(Breakage::Slowness) && call.wait >= DELAY;
    call.outcome == Outcome::Served && !is_slow
}

fn outcomes(calls: &[&(Caller, Call)]) -> BTreeMap<Outcome, usize> {
    let mut counts = BTreeMap::new();
    for (_, call) in calls {
        *counts.entry(call.outcome.clone()).or_default() += 1;
    }
    counts
}
