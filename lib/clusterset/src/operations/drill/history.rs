//! The records of past drills, and what they say about each export.
//!
//! A record begins with its drill, and gets its result from the command that has judged it. A *proof* is a drill that has passed, and
//! has seen calls answered elsewhere. A failure *stands* until the same drill passes with as much evidence.
//!
//! For example, a drill of `shop/cart` in `east` fails on Monday, and is skipped on Tuesday. The failure then still stands, and
//! the last proof is that of the week before.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Drill;
use crate::model::name::{ClusterId, ServiceKey};

const DAY_MS: u64 = 24 * 3_600_000;

/// A proof is overdue after this time. A monthly schedule keeps it.
pub const PROOF_VALID_MS: u64 = 35 * DAY_MS;

/// Metrics and warnings forget an export that had no drill for so long.
const RECENT_MS: u64 = 90 * DAY_MS;

/// One drill, or one scheduled attempt that was skipped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DrillRecord {
    /// Its id is 0 if it was skipped.
    pub drill: Drill,
    /// When it began on the brokers' clock, milliseconds since the Unix epoch.
    pub unix_ms: u64,
    /// Who has started it.
    pub starter: Starter,
    /// None while it runs, and if its command has died.
    pub result: Option<RecordedResult>,
    /// Whether it has failed, and the same drill has passed since.
    pub is_repaired: bool,
}

/// Who starts a drill.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Starter {
    /// The name in the operator's certificate.
    pub operator: String,
    /// Whether the command had `--scheduled`.
    pub is_scheduled: bool,
}

/// What the command has found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordedResult {
    /// The verdict.
    pub outcome: Outcome,
    /// Empty for a proof.
    pub why: String,
    /// The time until another cluster served.
    pub failover: Option<Duration>,
    /// The real calls that were judged.
    pub real_calls: u64,
    /// Those of them that failed or got no answer.
    pub real_failures: u64,
}

/// How an attempt has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// It has passed, with evidence.
    Passed,
    /// It has passed, but it only connected, or could not move the real callers.
    Unproven,
    /// Calls got worse.
    Failed,
    /// It has shown nothing.
    Inconclusive,
    /// It did not begin.
    Skipped,
}

/// The records that decide about one service, target and kind.
#[derive(Debug, Clone, Copy)]
pub struct Standing<'r> {
    /// The newest record.
    pub last: &'r DrillRecord,
    /// The newest scheduled one.
    pub scheduled: Option<&'r DrillRecord>,
    /// The newest one that has passed with evidence.
    pub proof: Option<&'r DrillRecord>,
    /// The newest failure that is not repaired.
    pub failure: Option<&'r DrillRecord>,
}

/// The standings by service, target and the name of the kind.
pub type Standings<'r> = BTreeMap<(&'r ServiceKey, &'r ClusterId, &'static str), Standing<'r>>;

/// `records` has the oldest first.
pub fn standings<'r>(records: impl IntoIterator<Item = &'r DrillRecord>) -> Standings<'r> {
    let mut all = Standings::new();

    for record in records {
        let drill = &record.drill;
        let key = (&drill.service, &drill.target, drill.kind.as_str());
        let standing = all.entry(key).or_insert(Standing {
            last: record,
            scheduled: None,
            proof: None,
            failure: None,
        });

        standing.last = record;
        if record.starter.is_scheduled {
            standing.scheduled = Some(record);
        }
        if record.outcome() == Some(Outcome::Passed) {
            standing.proof = Some(record);
        }
        if record.outcome() == Some(Outcome::Failed) && !record.is_repaired {
            standing.failure = Some(record);
        }
    }
    all
}

/// Whether each of `records` is a part of a standing. These records alone give the same standings.
#[must_use]
pub fn are_decisive(records: &[DrillRecord]) -> Vec<bool> {
    let parts = standings(records)
        .into_values()
        .flat_map(|one| [Some(one.last), one.scheduled, one.proof, one.failure]);
    let decisive: BTreeSet<_> = parts.flatten().map(std::ptr::from_ref).collect();

    let is_decisive = |record| decisive.contains(&std::ptr::from_ref(record));
    records.iter().map(is_decisive).collect()
}

/// Marks the failures among `earlier` that `record` has shown to be repaired.
pub fn mark_repairs(earlier: &mut [DrillRecord], record: &DrillRecord) {
    for failed in earlier {
        failed.is_repaired |= record.repairs(failed);
    }
}

impl DrillRecord {
    /// The record of a drill that begins. The brokers set its time.
    #[must_use]
    pub fn new(drill: Drill, starter: Starter) -> Self {
        Self {
            drill,
            unix_ms: 0,
            starter,
            result: None,
            is_repaired: false,
        }
    }

    /// A drill that only connects, or that has no real calls, could not have seen the fault of a drill that had requests.
    fn repairs(&self, failed: &Self) -> bool {
        let (Some(now), Some(then)) = (&self.result, &failed.result) else {
            return false;
        };
        let subject = |drill: &Drill| (drill.kind.as_str(), drill.port);

        matches!(
            (then.outcome, now.outcome),
            (Outcome::Failed, Outcome::Passed | Outcome::Unproven)
        ) && (&self.drill.service, &self.drill.target) == (&failed.drill.service, &failed.drill.target)
            && subject(&self.drill) == subject(&failed.drill)
            && (self.drill.http_get.is_some() || failed.drill.http_get.is_none())
            && (now.real_calls > now.real_failures || then.real_calls == 0)
    }

    /// None if it has no result.
    #[must_use]
    pub fn outcome(&self) -> Option<Outcome> {
        self.result.as_ref().map(|result| result.outcome)
    }

    /// The outcome as commands print it.
    #[must_use]
    pub fn verdict(&self) -> &'static str {
        match self.outcome() {
            Some(Outcome::Passed) => "passed",
            Some(Outcome::Unproven) => "unproven",
            Some(Outcome::Failed) => "failed",
            Some(Outcome::Inconclusive) => "inconclusive",
            Some(Outcome::Skipped) => "skipped",
            None => "unjudged",
        }
    }

    /// Why it is no proof. Empty if it is one.
    #[must_use]
    pub fn why(&self) -> &str {
        let unjudged = "it still runs, or its command has ended early";
        self.result.as_ref().map_or(unjudged, |result| &result.why)
    }

    /// Whether metrics and warnings still show it.
    #[must_use]
    pub fn is_recent(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.unix_ms) <= RECENT_MS
    }
}

impl RecordedResult {
    /// A result without figures.
    #[must_use]
    pub fn new(outcome: Outcome, why: String) -> Self {
        Self {
            outcome,
            why,
            failover: None,
            real_calls: 0,
            real_failures: 0,
        }
    }
}
