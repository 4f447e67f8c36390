//! Whether the report of a command agrees with what clients and servers have counted. Pure.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::{Result, ensure};
use tokio::time::Instant;

use super::clients::{Call, Outcome};
use super::lab::Report;
use super::plan::{Breakage, Caller, Operation, Plan, Restriction};
use super::servers::DELAY;

/// Calls got worse if the share of unsuccessful ones has risen by more than this.
const TOLERANCE: f64 = 0.05;

/// What a command says if the answers are inside connections.
const BLIND: &str = "cannot see errors inside these connections";

/// The counts of one run.
#[derive(Debug)]
pub(super) struct Observation {
    pub(super) calls: Vec<Call>,
    /// The calls that began in this time show the state before the command.
    pub(super) before: Range<Instant>,
    /// The same after the failover time, for a command that has reported a success.
    pub(super) after: Range<Instant>,
    /// The requests that west has got in that time.
    pub(super) in_west: u64,
}

/// # Errors
/// Names what is false.
pub(super) fn judge(plan: &Plan, report: &Report, seen: &Observation) -> Result<()> {
    let calls =
        |time: &Range<Instant>| Vec::from_iter(seen.calls.iter().filter(|call| time.contains(&call.began)));
    let before = calls(&seen.before);

    if report.code != 0 {
        return judge_failure(plan, report, seen);
    }

    // A pool without a sidecar shows only its first calls. Calls that time out before the command
    // leave nothing to compare with.
    let is_visible = |caller: Caller| plan.reads(caller) || !caller.has_pool;
    let lacks_baseline = before.iter().any(|call| call.outcome == Outcome::Late);
    let is_inconclusive = report.text.contains("inconclusive: ");
    ensure!(
        !is_inconclusive || lacks_baseline || !plan.callers.iter().copied().any(is_visible),
        "it is inconclusive, although it sees the calls"
    );

    let after = calls(&seen.after);
    let is_hidden = |call: &Call| {
        let is_inside = match call.outcome {
            Outcome::Status(200) => !is_visible(call.caller),
            Outcome::Status(_) => !plan.reads(call.caller),
            Outcome::Broken | Outcome::Late => false,
        };
        is_inside && report.text.contains(BLIND)
    };
    let [was, is] = [&before, &after].map(|calls| {
        let unsuccessful = calls
            .iter()
            .filter(|call| !is_good(plan, call) && !is_hidden(call));
        unsuccessful.count() as f64 / calls.len() as f64
    });
    ensure!(
        is <= was + TOLERANCE || is_inconclusive,
        "it reports a success, but calls went from {:?} to {:?}",
        outcomes(&before),
        outcomes(&after)
    );

    let is_named = report.text.contains("  shop/web from ");
    let claims_empty = plan.operation == Operation::DrainAndClose || report.text.contains("west is drained");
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
    let is_worse = has_cause && seen.calls.iter().any(|call| !is_good(plan, call));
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
    let is_slow = plan.breakage == Some(Breakage::Slowness) && call.took >= DELAY;
    call.outcome == Outcome::Status(200) && !is_slow
}

fn outcomes(calls: &[&Call]) -> BTreeMap<Outcome, usize> {
    let mut counts = BTreeMap::new();
    for call in calls {
        *counts.entry(call.outcome).or_default() += 1;
    }
    counts
}
