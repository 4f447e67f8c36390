//! The last report of each agent about its callers, for `drain`, `drill` and `status`. A broker keeps only the reports that were sent to
//! it, and only in memory.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tombolo_clusterset::ClusterId;
use tombolo_wire::v1;

use crate::state::millis;

/// A report is kept for so long. The command of a drill reads it after the recovery, which can take a quarter of an hour.
const KEPT: Duration = Duration::from_secs(20 * 60);

/// Most agents of one cluster. The oldest report makes room.
const AGENTS_MAX: usize = 16;

/// The reports by cluster and sender.
#[derive(Debug, Default)]
pub struct ReportedCallers(BTreeMap<ClusterId, BTreeMap<u64, (Instant, v1::CallerReport)>>);

impl ReportedCallers {
    /// Replaces the report of its sender. The calls of a drill stay until the sender reports another drill.
    pub fn insert(&mut self, cluster: ClusterId, mut report: v1::CallerReport, now: Instant) {
        self.expire(now);
        let agents = self.0.entry(cluster).or_default();

        if let Some((_, old)) = agents.remove(&report.sender).filter(|_| report.drill.is_none()) {
            report.drill = old.drill;
            report.is_drill_complete = old.is_drill_complete;
        }
        agents.insert(report.sender, (now, report));

        let oldest = agents.iter().min_by_key(|(_, (at, _))| *at);
        if let Some((&sender, _)) = oldest.filter(|_| agents.len() > AGENTS_MAX) {
            agents.remove(&sender);
        }
    }

    /// All reports, for an operator. They have only the calls of `drill`.
    pub fn all(&mut self, drill: u64, now: Instant) -> Vec<v1::MemberCallers> {
        self.expire(now);

        let mut all = Vec::new();
        for (cluster, agents) in &self.0 {
            all.extend(agents.values().map(|(at, report)| {
                let mut report = report.clone();
                report.drill.take_if(|calls| calls.drill != drill);
                v1::MemberCallers {
                    cluster: cluster.to_string(),
                    age_ms: millis(now.saturating_duration_since(*at)),
                    report: Some(report),
                }
            }));
        }
        all
    }

    fn expire(&mut self, now: Instant) {
        self.0.retain(|_, agents| {
            agents.retain(|_, (at, _)| now.saturating_duration_since(*at) < KEPT);
            !agents.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_are_limited_and_keep_the_calls_of_a_drill() {
        let west = ClusterId::parse("west").expect("an id");
        let begin = Instant::now();
        let mut table = ReportedCallers::default();
        let mut insert = |sender: u64, drill: Option<u64>| {
            let report = v1::CallerReport {
                sender,
                drill: drill.map(|drill| v1::DrillCalls {
                    drill,
                    ..v1::DrillCalls::default()
                }),
                ..v1::CallerReport::default()
            };
            table.insert(west.clone(), report, begin + Duration::from_secs(sender));
        };
        (0..20).for_each(|sender| insert(sender, Some(7)));
        insert(19, None);

        let mut with_calls = |drill, now| {
            let reports = table.all(drill, now).into_iter().filter_map(|one| one.report);
            reports.filter(|report| report.drill.is_some()).count()
        };
        assert_eq!(with_calls(7, begin), AGENTS_MAX);
        assert_eq!(with_calls(8, begin), 0);
        assert_eq!(with_calls(7, begin + 2 * KEPT), 0);
    }
}
