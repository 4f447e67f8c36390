//! What callers tell operators outside the brokers' log: what still arrives at drained clusters, and the real calls of a drill.
//!
//! Each report replaces the previous one of its sender, so a repeated or lost one does no harm.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::operations::drain::Arrivals;
use crate::operations::drill::{DrillCalls, DrillId};

/// The arrivals of a sender count for so long. It reports twice a second.
const ARRIVALS_VALID: Duration = Duration::from_secs(3);

/// Most senders of one table: the sidecars of a large cluster.
const SENDERS_MAX: usize = 20_000;

/// The report of a gateway or a sidecar. An agent sends the sum of these.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CallerReport {
    /// A random number of the sending process.
    pub sender: u64,
    /// What it sends to drained clusters.
    pub arrivals: Arrivals,
    /// All its calls in the newest drill.
    pub drill: Option<DrillCalls>,
}

/// The last report of each sender.
#[derive(Debug, Default)]
pub struct CallerReports(BTreeMap<u64, (Instant, CallerReport)>);

impl CallerReports {
    /// Replaces the report of its sender.
    pub fn insert(&mut self, report: CallerReport, now: Instant) {
        if self.0.len() < SENDERS_MAX || self.0.contains_key(&report.sender) {
            self.0.insert(report.sender, (now, report));
        }
    }

    /// The current arrivals and the calls of `drill`. Reports that have neither are forgotten.
    pub fn sum(&mut self, drill: Option<DrillId>, now: Instant) -> (Arrivals, Option<DrillCalls>) {
        let mut arrivals = Arrivals::default();
        let mut calls = drill.map(DrillCalls::new);

        self.0.retain(|_, (at, report)| {
            let is_current = now.saturating_duration_since(*at) < ARRIVALS_VALID;
            if is_current {
                arrivals.add_all(&report.arrivals);
            }

            let of_drill = report.drill.as_ref().filter(|own| Some(own.drill) == drill);
            if let (Some(calls), Some(own)) = (&mut calls, of_drill) {
                calls.add(own);
            }
            is_current || of_drill.is_some()
        });
        (arrivals, calls)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{id, key};
    use crate::operations::drain::{Arrival, Reason, Volume};

    fn report(sender: u64, open: u64) -> CallerReport {
        let mut report = CallerReport {
            sender,
            drill: Some(DrillCalls {
                resets: open,
                ..DrillCalls::new(DrillId(1))
            }),
            ..CallerReport::default()
        };
        let arrival = Arrival {
            reason: Reason::OpenConnection,
            cluster: id("west"),
            service: key("shop/web"),
        };
        report.arrivals.add(arrival, Volume { calls: 0, open });
        report
    }

    #[test]
    fn arrivals_expire_and_the_calls_of_a_drill_stay() {
        let begin = Instant::now();
        let mut reports = CallerReports::default();
        reports.insert(report(1, 9), begin);
        reports.insert(report(1, 2), begin);
        reports.insert(report(2, 3), begin + ARRIVALS_VALID / 2);

        let mut sum = |drill, after| {
            let (arrivals, calls) = reports.sum(Some(DrillId(drill)), begin + after);
            let open: u64 = arrivals.iter().map(|(_, volume)| volume.open).sum();
            (open, calls.unwrap().resets)
        };
        assert_eq!(sum(1, ARRIVALS_VALID / 2), (5, 5));
        assert_eq!(sum(1, ARRIVALS_VALID), (3, 5));
        assert_eq!(sum(2, 2 * ARRIVALS_VALID), (0, 0));
    }
}
