//! What the progress and the end of a drain look like. Pure.

use std::collections::BTreeMap;

use serde::Serialize;
use tombolo_clusterset::drain::{Drain, End, Tally};
use tombolo_clusterset::steering::ALL_PERCENT;
use tombolo_clusterset::{ClusterId, shortened_list};

use super::DrainTarget;
use crate::output::{Tone, format_duration, paint};

/// Most names in one message.
const NAMED_MAX: usize = 10;

/// A step that is this late gets a line about the reason, milliseconds.
const LATE_MS: u64 = 4_000;

/// Fewer moved calls than this cannot roll a drain back, so they prove nothing.
const MOVED_MIN: u64 = 5;

/// What has been printed about a running drain.
#[derive(Debug, Default)]
pub(super) struct Progress {
    begun: usize,
    ended: usize,
    is_late: bool,
}

/// JSON kind `drain`.
#[derive(Debug, Serialize)]
pub(super) struct Outcome {
    cluster: String,
    /// `completed`, `rolled back` or `cancelled`.
    result: &'static str,
    /// Why it was rolled back; else null.
    reason: Option<String>,
    /// The share that the cluster accepts now.
    accepted_percent: u8,
    /// The baseline first. Empty if no step was needed.
    steps: Vec<Step>,
    /// Whether the counts show that the moved calls work.
    conclusive: bool,
    /// Why they do not.
    #[serde(skip)]
    doubt: Option<&'static str>,
    /// Services that had no other place.
    staying: Vec<String>,
    /// Members that keep sending calls.
    outdated_members: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Step {
    accepted_percent: u8,
    requests: u64,
    connections: u64,
    failures: u64,
    /// The calls that each cluster has served.
    served: BTreeMap<String, u64>,
}

impl Progress {
    /// The lines about what has happened since the last call.
    pub(super) fn new_lines(&mut self, drain: &Drain, unix_ms: u64) -> Vec<String> {
        let mut lines = Vec::new();
        if self.begun == 0 {
            let duration = u64::try_from(drain.schedule.step_duration.as_millis()).unwrap_or(u64::MAX);
            lines.push(format!(
                "The brokers run a baseline and the steps, for {} each. They go on if this command ends.",
                format_duration(duration)
            ));
        }
        for (number, tally) in drain.tallies.iter().enumerate().skip(self.ended) {
            if number >= self.begun {
                let name = match number {
                    0 => "baseline".to_owned(),
                    _ => format!("step {number} of {}", drain.schedule.steps.len()),
                };
                let percent = drain.percent_at(number);
                lines.push(format!(
                    "{}: {} accepts {percent} %",
                    paint(Tone::Bold, &name),
                    drain.cluster
                ));
                (self.begun, self.is_late) = (number + 1, false);
            }
            if number < drain.step_number() || drain.end.is_some() {
                lines.push(counts_line(drain, tally));
                self.ended = number + 1;
            }
        }
        let is_late = drain.end.is_none() && unix_ms >= drain.step_ends_ms().saturating_add(LATE_MS);
        if is_late && !std::mem::replace(&mut self.is_late, true) {
            let overdue: Vec<_> = drain.overdue(unix_ms).collect();
            lines.push(match overdue.as_slice() {
                [] => "  paused: the brokers were away".to_owned(),
                overdue => format!(
                    "  paused: waiting for reports of {}",
                    shortened_list(overdue, NAMED_MAX)
                ),
            });
        }
        lines
    }
}

fn counts_line(drain: &Drain, tally: &Tally) -> String {
    if tally.total.calls == 0 {
        return "  no calls".to_owned();
    }
    let mut served = tally.served.clone();
    let all = served.values().map(|calls| *calls as f64).sum::<f64>().max(1.0);
    let own = (drain.cluster.clone(), served.remove(&drain.cluster).unwrap_or(0));
    let shares = [own].into_iter().chain(served);
    let shares: Vec<String> = shares
        .map(|(cluster, calls)| format!("{cluster} {:.0} %", calls as f64 * 100.0 / all))
        .collect();
    format!(
        "  {} calls, {} failed; served by {}",
        tally.total.calls,
        tally.total.failures,
        shortened_list(&shares, NAMED_MAX)
    )
}

/// Why `tallies`, the baseline first, do not show that the moved calls work.
fn doubt(cluster: &ClusterId, lowers_share: bool, tallies: &[Tally]) -> Option<&'static str> {
    let judged = || tallies.iter().skip(1);
    let served = judged().flat_map(|tally| &tally.served);
    let moved: u64 = served
        .filter(|(id, _)| (*id != cluster) == lowers_share)
        .map(|(_, calls)| calls)
        .sum();
    let calls: u64 = judged().map(|tally| tally.total.calls).sum();
    let failures: u64 = judged().map(|tally| tally.total.failures).sum();
    if tallies.last().is_none_or(|last| last.total.calls == 0) {
        Some("no gateway or sidecar saw a call in the last step")
    } else if moved < MOVED_MIN {
        Some("too few calls have moved to judge their new place")
    } else {
        (failures > calls / 2).then_some("most calls have failed, so the baseline could hide a fault")
    }
}

pub(super) fn outdated_note(members: &[String]) -> Option<String> {
    (!members.is_empty()).then(|| {
        format!(
            "too old to follow a drain: {}; callers there keep their traffic where it is until `tombolo upgrade`",
            shortened_list(members, NAMED_MAX)
        )
    })
}

impl Outcome {
    /// The cluster has the requested share without any step.
    pub(super) fn without_steps(watched: &DrainTarget) -> Self {
        Self {
            cluster: watched.cluster.to_string(),
            result: "completed",
            reason: None,
            accepted_percent: watched.accepted_percent,
            steps: Vec::new(),
            conclusive: false,
            doubt: None,
            staying: Vec::new(),
            outdated_members: watched.outdated.clone(),
        }
    }

    pub(super) fn of(watched: &DrainTarget, drain: &Drain) -> Self {
        let step = |(number, tally): (usize, &Tally)| Step {
            accepted_percent: drain.percent_at(number),
            requests: tally.requests,
            connections: tally.total.calls.saturating_sub(tally.requests),
            failures: tally.total.failures,
            served: (tally.served.iter().map(|(id, calls)| (id.to_string(), *calls))).collect(),
        };
        let (result, reason) = match &drain.end {
            Some(End::RolledBack(reason)) => ("rolled back", Some(reason.clone())),
            Some(End::Cancelled) => ("cancelled", None),
            Some(End::Completed) | None => ("completed", None),
        };
        let doubt = doubt(&drain.cluster, drain.lowers_share(), &drain.tallies);
        Self {
            result,
            reason,
            accepted_percent: drain.accepted_percent(),
            steps: drain.tallies.iter().enumerate().map(step).collect(),
            conclusive: doubt.is_none(),
            doubt,
            staying: drain.staying.iter().map(ToString::to_string).collect(),
            ..Self::without_steps(watched)
        }
    }

    pub(super) fn text(&self) -> String {
        let cluster = &self.cluster;
        let state = match self.accepted_percent {
            0 => format!("{cluster} is drained"),
            ALL_PERCENT => format!("{cluster} accepts all calls"),
            percent => format!("{cluster} accepts {percent} % of its calls"),
        };
        if self.result != "completed" {
            let reason = self
                .reason
                .as_deref()
                .unwrap_or("an operator ran `tombolo undrain`");
            return format!("{}: {reason}\n{state}", paint(Tone::Bad, self.result));
        }
        let mut lines = vec![paint(Tone::Good, &state)];
        let judged = || self.steps.iter().skip(1);
        let requests: u64 = judged().map(|step| step.requests).sum();
        let connections: u64 = judged().map(|step| step.connections).sum();
        if self.conclusive {
            lines.push(format!("evidence: the status of {requests} HTTP requests, and whether {connections} connections were accepted"));
        }
        lines.extend(
            self.doubt
                .map(|doubt| paint(Tone::Warn, &format!("inconclusive: {doubt}"))),
        );
        if !self.staying.is_empty() {
            let services = shortened_list(&self.staying, NAMED_MAX);
            lines.push(paint(Tone::Warn, &format!("it still gets calls to {services}")));
        }
        if self.accepted_percent < ALL_PERCENT {
            lines.extend(outdated_note(&self.outdated_members).map(|note| paint(Tone::Warn, &note)));
            lines.push(format!(
                "open connections stay; `tombolo undrain {cluster}` brings the calls back"
            ));
        }
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_calls_that_moved_and_succeeded_are_evidence() {
        let [west, east] = ["west", "east"].map(|name| ClusterId::parse(name).expect("valid"));
        let doubt_after = |lowers_share, in_west: u64, in_east: u64, failures| {
            let mut step = Tally::default();
            (step.total.calls, step.total.failures) = (in_west + in_east, failures);
            step.served = [(west.clone(), in_west), (east.clone(), in_east)].into();
            doubt(&west, lowers_share, &[Tally::default(), step]).unwrap_or("none")
        };
        assert_eq!(doubt_after(true, 10, 10, 1), "none");
        assert_eq!(doubt_after(false, 20, 0, 0), "none");
        assert!(doubt_after(true, 0, 0, 0).contains("saw a call"));
        assert!(doubt_after(true, 20, 4, 0).contains("too few"));
        assert!(doubt_after(false, 4, 20, 0).contains("too few"));
        assert!(doubt_after(false, 20, 0, 20).contains("most calls"));
    }
}
