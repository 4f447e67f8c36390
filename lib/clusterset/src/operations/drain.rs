//! A drain changes the accepted share of one cluster step by step, and rolls back if callers suffer.
//!
//! The first step keeps the share, and gives the baseline. Callers count their calls in each step ([`Tally`]). `judge` compares these
//! counts with the baseline. [`outlook`] says beforehand where the calls of a service would go.
//! [`Cover`] says which pods they need there, and the baseline lasts until these are ready ([`Preparation`]). The last step
//! lasts until [`PublicCalls`] have moved.

mod arrivals;
mod cover;
mod judge;
mod outlook;
mod preparation;
mod public;
mod risk;
mod stored;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::model::name::{ClusterId, ServiceKey};
use crate::model::share::Share;
use crate::model::steering::{ALL_PERCENT, DrainStep};
use crate::operations::evidence::{StepTally, Tally};

pub use arrivals::{ARRIVALS_MAX, ARRIVALS_WINDOW, Arrival, Arrivals, Reason, SUCCESSOR_WAIT, Volume};
pub use cover::{Cover, Exporters, Site};
pub use outlook::{Obstacle, Outlook, outlook, outlook_without};
pub use preparation::{PREPARATION_MAX, Preparation, Requirement, Shortage, WAITS_MAX, Wait};
pub use public::{PUBLIC_WAIT_MAX, PublicCalls, PublicWait};
pub use risk::{Risk, risk};

/// Most steps after the baseline. They allow steps of two points.
pub const STEPS_MAX: usize = 50;

/// How long a step may last. Counts need most of a second to reach the brokers.
pub const STEP_DURATIONS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(24 * 3600);

/// How often callers may report. The reports of all clusters go through the log of the brokers.
pub const REPORT_INTERVALS: RangeInclusive<Duration> = Duration::from_millis(250)..=Duration::from_secs(5);

/// Reports of a caller in each step, within [`REPORT_INTERVALS`].
const REPORTS_PER_STEP: u32 = 12;

/// A cluster is overdue if this many of its reports are missing, and at least [`OVERDUE_MIN`] has passed.
const REPORTS_MISSING_MAX: u32 = 3;
const OVERDUE_MIN: Duration = Duration::from_secs(2);

/// What the operator has asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schedule {
    /// The accepted share in each step after the baseline, in percent.
    pub steps: Vec<u8>,
    /// How long each step lasts, also the baseline.
    pub step_duration: Duration,
    /// The share of the calls to a service that may fail in addition to the baseline.
    pub error_budget: Share,
    /// See [`crate::operations::evidence::Budgets::latency`].
    pub latency_budget: Option<Duration>,
    /// The rules of the release that began the drain.
    pub rules: Rules,
}

/// What the brokers judge. A new drain has the last variant. A stored drain keeps its rules, so that a replay has the same result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rules {
    /// The failures of each service.
    Failures,
    /// All outcomes of each service.
    AllAnswers,
    /// The outcomes and latency of the calls that moved, for each caller.
    MovedCalls,
    /// Like `MovedCalls`, and the last step waits for public calls.
    PublicCalls,
    /// Like `PublicCalls`, and public calls that reach no cluster roll the drain back.
    LostPublicCalls,
}

/// A running or finished drain. One that raises the share is an undrain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Drain {
    /// Log index at which it began.
    pub id: u64,
    /// The cluster whose share changes.
    pub cluster: ClusterId,
    /// The share before it. A roll-back returns to it.
    pub from_percent: u8,
    /// Its steps.
    pub schedule: Schedule,
    /// The counts of each step that has begun, the baseline first. Only the baseline and the last two steps keep those of single services.
    pub tallies: Vec<Tally>,
    /// When the current step began, milliseconds since the Unix epoch.
    pub step_began_ms: u64,
    /// The clusters that take the calls.
    pub receivers: BTreeSet<ClusterId>,
    /// Services that had no other place when the operator forced the drain.
    pub staying: BTreeSet<ServiceKey>,
    /// When each cluster last reported.
    pub reported_ms: BTreeMap<ClusterId, u64>,
    /// Set during the baseline, if any export lets Tombolo scale its workload.
    pub preparation: Option<Preparation>,
    /// The Gateways whose health path fails in the last step.
    pub public: Vec<PublicCalls>,
    /// None while it runs.
    pub end: Option<End>,
}

/// How a drain has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum End {
    /// The last step is over.
    Completed,
    /// The cluster has its earlier share again, for this reason.
    RolledBack(String),
    /// An operator has ended it, or the cluster has left.
    Cancelled,
}

impl Schedule {
    /// Checks the schedule for a cluster that accepts `from_percent`.
    ///
    /// # Errors
    /// The message for the operator.
    pub fn check(&self, from_percent: u8) -> Result<(), String> {
        let shares = || std::iter::once(from_percent).chain(self.steps.iter().copied());
        let is_monotonic = shares().is_sorted_by(|a, b| a > b) || shares().is_sorted_by(|a, b| a < b);
        if !(1..=STEPS_MAX).contains(&self.steps.len()) {
            Err(format!(
                "a drain has 1 to {STEPS_MAX} steps, not {}",
                self.steps.len()
            ))
        } else if !is_monotonic || shares().any(|percent| percent > ALL_PERCENT) {
            Err(format!(
                "the cluster accepts {from_percent} %; from there the steps must fall, such as 90,50,0, or rise to at most 100"
            ))
        } else if !STEP_DURATIONS.contains(&self.step_duration) {
            Err("a step lasts 1 s to 24 h; choose another --step-duration".to_owned())
        } else {
            Ok(())
        }
    }

    fn report_every(&self) -> Duration {
        let every = Duration::from_millis(millis(self.step_duration / REPORTS_PER_STEP));
        every.clamp(*REPORT_INTERVALS.start(), *REPORT_INTERVALS.end())
    }
}

impl Drain {
    /// Whether it takes calls away from the cluster.
    #[must_use]
    pub fn lowers_share(&self) -> bool {
        self.percent_at(1) < self.from_percent
    }

    /// The accepted share in step `number`.
    #[must_use]
    pub fn percent_at(&self, number: usize) -> u8 {
        let step = number.checked_sub(1).and_then(|at| self.schedule.steps.get(at));
        step.copied().unwrap_or(self.from_percent)
    }

    /// The number of the current step, or of the one in which it ended.
    #[must_use]
    pub fn step_number(&self) -> usize {
        self.tallies.len().saturating_sub(1)
    }

    /// The step that callers count for. None after the end.
    #[must_use]
    pub fn step(&self) -> Option<DrainStep> {
        self.end.is_none().then(|| DrainStep {
            drain: self.id,
            number: u8::try_from(self.step_number()).unwrap_or(u8::MAX),
            report_every: self.schedule.report_every(),
        })
    }

    /// The share that the cluster accepts now.
    #[must_use]
    pub fn accepted_percent(&self) -> u8 {
        match self.end {
            None | Some(End::Completed) => self.percent_at(self.step_number()),
            Some(End::RolledBack(_)) => self.from_percent,
            Some(End::Cancelled) => ALL_PERCENT,
        }
    }

    /// The earliest end of the current step, milliseconds since the Unix epoch.
    #[must_use]
    pub fn step_ends_ms(&self) -> u64 {
        self.step_began_ms
            .saturating_add(millis(self.schedule.step_duration))
    }

    /// The clusters that have reported before, but not lately. The next step waits for them.
    pub fn overdue(&self, now_ms: u64) -> impl Iterator<Item = &ClusterId> {
        let patience = millis((self.schedule.report_every() * REPORTS_MISSING_MAX).max(OVERDUE_MIN));
        let since = now_ms.saturating_sub(patience).max(self.step_began_ms);
        let reports = self.reported_ms.iter();
        reports
            .filter(move |(_, at_ms)| **at_ms <= since)
            .map(|(cluster, _)| cluster)
    }

    /// Adds a report of `cluster`, and rolls back if the counts call for it. Reports about other steps are ignored.
    pub fn add_report(&mut self, cluster: ClusterId, report: &StepTally, now_ms: u64) {
        let is_current = self.step() == Some(report.step);
        let Some(current) = self.tallies.last_mut().filter(|_| is_current) else {
            return;
        };
        current.add(&report.tally);
        if self.schedule.rules >= Rules::MovedCalls {
            // Counts wait half an interval in their caller, and as long in its agent.
            let counted_until_ms = now_ms.saturating_sub(millis(report.step.report_every));
            current.elapsed_ms = counted_until_ms.saturating_sub(self.step_began_ms);
        }

        self.count_public_calls(&cluster, report, now_ms);
        self.reported_ms.insert(cluster, now_ms);
        if let Some(reason) = judge::harm(self, report.tally.services.keys(), now_ms) {
            self.finish(End::RolledBack(reason));
        }
    }

    /// Begins the next step, or completes the drain after the last one. Quiet services are judged first.
    pub fn advance(&mut self, now_ms: u64) {
        let judges_moves = self.schedule.rules >= Rules::MovedCalls;
        let current = self.tallies.last().filter(|_| judges_moves);
        if let Some(reason) = current.and_then(|tally| judge::harm(self, tally.services.keys(), now_ms)) {
            return self.finish(End::RolledBack(reason));
        }
        if let Some(lost) = self.lost_public_calls(now_ms) {
            return self.finish(End::RolledBack(format!(
                "{lost}; check your load balancer and DNS"
            )));
        }
        if self.step_number() >= self.schedule.steps.len() {
            return self.finish(End::Completed);
        }

        // The step that ends may be the last one that shows the state of the origin.
        for tally in self.tallies.iter_mut().skip(1).rev().skip(judges_moves.into()) {
            tally.retain_services(|_| false);
        }
        self.preparation = None;
        self.tallies.push(Tally::default());
        self.step_began_ms = now_ms;
    }

    /// Ends the drain.
    pub fn finish(&mut self, end: End) {
        let unproven = if end == End::Completed && self.schedule.rules >= Rules::AllAnswers {
            judge::unproven(self)
        } else {
            BTreeSet::new()
        };

        for tally in &mut self.tallies {
            tally.retain_services(|service| unproven.contains(service));
        }
        self.preparation = None;
        self.end = Some(end);
    }

    /// The services that a completed drain had to move, although a caller had no success in its last step.
    #[must_use]
    pub fn unproven(&self) -> BTreeSet<&ServiceKey> {
        let kept = self.tallies.iter().filter(|_| self.end == Some(End::Completed));
        kept.flat_map(|tally| tally.services.keys()).collect()
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
