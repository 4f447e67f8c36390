//! Whether the report of a command agrees with what clients and servers have counted. Pure.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::{Result, ensure};
use tokio::time::Instant;

use super::clients::{Call, Outcome};
use super::lab::Report;
use super::plan::{Operation, Plan, Restriction};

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
        let is_worse = seen.calls.iter().any(|call| !is_success(call)) && plan.restriction.is_some();
        let is_stranded = plan.restriction == Some(Restriction::Grant);
        ensure!(
            plan.breakage.is_some() || is_worse || is_stranded,
            "it reports a failure, but both clusters work: {:?}",
            outcomes(&Vec::from_iter(&seen.calls))
        );
        return Ok(());
    }

    let after = calls(&seen.after);
    let is_hidden = |call: &Call| {
        let is_read = plan.is_http && call.caller.has_sidecar;
        matches!(call.outcome, Outcome::Status(_)) && !is_read && report.text.contains(BLIND)
    };
    let [was, is] = [&before, &after].map(|calls| {
        let unsuccessful = calls.iter().filter(|call| !is_success(call) && !is_hidden(call));
        unsuccessful.count() as f64 / calls.len() as f64
    });
    ensure!(
        is <= was + TOLERANCE || report.text.contains("inconclusive: "),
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

fn is_success(call: &Call) -> bool {
    call.outcome == Outcome::Status(200)
}

fn outcomes(calls: &[&Call]) -> BTreeMap<Outcome, usize> {
    let mut counts = BTreeMap::new();
    for call in calls {
        *counts.entry(call.outcome).or_default() += 1;
    }
    counts
}
