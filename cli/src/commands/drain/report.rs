//! What the progress and the end of a drain look like. Pure.

use serde::Serialize;
use tombolo_clusterset::model::policy::follows_drains;
use tombolo_clusterset::model::steering::ALL_PERCENT;
use tombolo_clusterset::operations::drain::{Drain, End, PUBLIC_WAIT_MAX, Wait};
use tombolo_clusterset::operations::evidence::Tally;
use tombolo_clusterset::{ClusterId, shortened_list};

use super::own_names::OwnNames;
use super::{DrainTarget, routes};
use crate::commands::counts::{Counts, evidence};
use crate::commands::refusals;
use crate::commands::remainder::Remainder;
use crate::output::{Tone, format_exact, paint};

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
    waits: Vec<Wait>,
    public_waits: Vec<String>,
}

/// JSON kind `drain`.
#[derive(Debug, Serialize)]
pub(super) struct DrainResult {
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
    doubt: Option<String>,
    /// Why public calls were not judged, for each Gateway.
    #[serde(rename = "unjudged_public_calls")]
    pub(super) unjudged: Vec<String>,
    /// The brokers that run in the cluster; null if no `--context` names it.
    brokers: Option<Vec<String>>,
    /// Services that had no other place.
    staying: Vec<String>,
    /// Members that are older than 0.7, and may keep sending calls.
    outdated_members: Vec<String>,
    /// Services whose export ignores drains.
    excepted: Vec<String>,
    /// Services with a route whose subset only this cluster has.
    pinned: Vec<String>,
    /// The calls to own names; null if no `--context` names the cluster.
    own_names: Option<OwnNames>,
    /// The warnings about clusters that have refused calls at their limit.
    refusals: Vec<String>,
    /// What still arrives; null unless the cluster accepts no calls.
    pub(super) remainder: Option<Remainder>,
}

#[derive(Debug, Serialize)]
struct Step {
    accepted_percent: u8,
    #[serde(flatten)]
    counts: Counts,
}

impl Progress {
    /// The pods for which the baseline waits, as far as they have changed.
    fn pod_lines(&mut self, drain: &Drain) -> Vec<String> {
        let waits = drain.preparation.clone().unwrap_or_default().waits;
        let before = std::mem::replace(&mut self.waits, waits);

        let has_given_up = drain.end.is_some() && drain.step_number() == 0;
        if self.waits.is_empty() && !before.is_empty() && !has_given_up {
            return vec!["  the pods are ready".to_owned()];
        }

        let changed = self.waits.iter().filter(|wait| !before.contains(wait));
        changed.map(|wait| format!("  waiting: {wait}")).collect()
    }

    /// The lines about what has happened since the last call.
    pub(super) fn new_lines(&mut self, drain: &Drain, unix_ms: u64) -> Vec<String> {
        let mut lines = Vec::new();
        if self.begun == 0 {
            lines.push(format!(
                "The brokers run a baseline and the steps, for {} each. They go on if this command ends.",
                format_exact(drain.schedule.step_duration)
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
                self.begun = number + 1;
                self.is_late = false;
            }
            if number == 0 {
                lines.extend(self.pod_lines(drain));
            }
            if number < drain.step_number() || drain.end.is_some() {
                lines.push(format!("  {}", Counts::of(tally).line(&drain.cluster)));
                self.ended = number + 1;
            }
        }
        if drain.end.is_none() && unix_ms >= drain.step_ends_ms() {
            let waits = drain.public_waits(unix_ms);
            let before = std::mem::replace(
                &mut self.public_waits,
                waits.iter().map(ToString::to_string).collect(),
            );
            let new = self.public_waits.iter().filter(|wait| !before.contains(wait));
            lines.extend(
                new.map(|wait| format!("  waiting for up to {}: {wait}", format_exact(PUBLIC_WAIT_MAX))),
            );
        }

        let is_late = drain.end.is_none()
            && !drain.awaits_pods()
            && drain.public_waits(unix_ms.saturating_sub(LATE_MS)).is_empty()
            && unix_ms >= drain.step_ends_ms().saturating_add(LATE_MS);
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

/// Why `drain` does not show that the moved calls work.
fn doubt_about(drain: &Drain) -> Option<String> {
    let unproven: Vec<String> = drain.unproven().iter().map(ToString::to_string).collect();
    let of_services = (!unproven.is_empty()).then(|| {
        let services = shortened_list(&unproven, NAMED_MAX);
        format!("callers of {services} had no success in the last step; check whether they hang or fail")
    });

    public_doubt(&unjudged_public_calls(drain))
        .or_else(|| doubt(&drain.cluster, drain.lowers_share(), &drain.tallies).map(str::to_owned))
        .or(of_services)
}

/// Why `tallies`, the baseline first, do not show that the moved calls work.
fn doubt(cluster: &ClusterId, lowers_share: bool, tallies: &[Tally]) -> Option<&'static str> {
    let served = tallies.iter().skip(1).flat_map(|tally| &tally.served);
    let moved: u64 = served
        .filter(|(id, _)| (*id != cluster) == lowers_share)
        .map(|(_, calls)| calls)
        .sum();
    let last = tallies.last().map(|last| last.total).unwrap_or_default();

    if last.calls == 0 {
        Some("no gateway or sidecar saw a call in the last step")
    } else if moved < MOVED_MIN {
        Some("too few calls have moved to judge their new place")
    } else {
        (last.unsuccessful() > last.calls / 2)
            .then_some("most calls did not succeed, so the baseline could hide a fault")
    }
}

fn unjudged_public_calls(drain: &Drain) -> Vec<String> {
    match drain.end {
        Some(End::Completed) => drain
            .public_waits(u64::MAX)
            .iter()
            .map(ToString::to_string)
            .collect(),
        _ => Vec::new(),
    }
}

fn public_doubt(unjudged: &[String]) -> Option<String> {
    let waits = shortened_list(unjudged, NAMED_MAX);
    (!unjudged.is_empty())
        .then(|| format!("at the end of the drain, {waits}; check your load balancer and DNS"))
}

fn switch_off_line(cluster: &str, brokers: Option<&[String]>) -> String {
    let unused = "Tombolo sees no more calls there";
    match brokers {
        Some([]) => format!(
            "{unused}, so you can switch {cluster} off, unless pods there still serve callers that it cannot see: \
             those without a sidecar, and those of names that do not fail over"
        ),
        None => format!(
            "{unused}, so you can switch {cluster} off, unless it runs brokers or its pods call Services by their own names; `--context` checks that"
        ),
        Some(brokers) => paint(
            Tone::Warn,
            &format!("{unused}, but {}", brokers_note(cluster, brokers)),
        ),
    }
}

pub(super) fn brokers_note(cluster: &str, brokers: &[String]) -> String {
    format!(
        "{cluster} runs the brokers {}; without a majority of the brokers, calls go on, but changes and `tombolo undrain` wait",
        shortened_list(brokers, NAMED_MAX)
    )
}

pub(super) fn outdated_note(members: &[String]) -> Option<String> {
    (!members.is_empty()).then(|| {
        format!(
            "older than 0.7: {}; callers there may ignore the drain; upgrade these clusters to 0.7 first",
            shortened_list(members, NAMED_MAX)
        )
    })
}

impl DrainResult {
    /// The cluster has the requested share without any step.
    pub(super) fn without_steps(watched: &DrainTarget) -> Self {
        let pinned = routes::pinning(&watched.view, &watched.cluster);
        let exports = watched.view.records.exports.values().map(|record| &record.export);
        let excepted =
            exports.filter(|export| export.cluster == watched.cluster && !follows_drains(&export.spec));
        let last = watched.last.as_ref().filter(|_| watched.accepted_percent == 0);
        let unjudged = last.map(unjudged_public_calls).unwrap_or_default();

        Self {
            doubt: last.and_then(doubt_about),
            own_names: watched.own_names.clone(),
            refusals: watched.refusals.sentences(),
            unjudged,
            excepted: excepted.map(|export| export.key.to_string()).collect(),
            pinned: pinned.keys().map(ToString::to_string).collect(),
            remainder: None,
            brokers: watched
                .view
                .of_cluster(&watched.cluster)
                .ok()
                .map(|one| one.brokers.clone()),
            cluster: watched.cluster.to_string(),
            result: "completed",
            reason: None,
            accepted_percent: watched.accepted_percent,
            steps: Vec::new(),
            conclusive: false,
            staying: (watched
                .last
                .iter()
                .filter(|_| watched.accepted_percent < ALL_PERCENT))
            .flat_map(|drain| &drain.staying)
            .map(ToString::to_string)
            .collect(),
            outdated_members: watched.outdated.clone(),
        }
    }

    pub(super) fn of(watched: &DrainTarget, drain: &Drain) -> Self {
        let step = |(number, tally): (usize, &Tally)| Step {
            accepted_percent: drain.percent_at(number),
            counts: Counts::of(tally),
        };
        let (result, reason) = match &drain.end {
            Some(End::RolledBack(reason)) => ("rolled back", Some(reason.clone())),
            Some(End::Cancelled) => ("cancelled", None),
            Some(End::Completed) | None => ("completed", None),
        };
        let unjudged = unjudged_public_calls(drain);
        let doubt = doubt_about(drain);

        Self {
            unjudged,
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
        let state = match (&self.remainder, self.accepted_percent) {
            (Some(remainder), _) if remainder.is_empty() && self.has_own_callers() => {
                format!("{cluster} accepts 0 % of its calls, but some of its own callers stay")
            }
            (Some(remainder), _) => remainder.headline(cluster),
            (None, ALL_PERCENT) => format!("{cluster} accepts all calls"),
            (None, percent) => format!("{cluster} accepts {percent} % of its calls"),
        };
        if self.result != "completed" {
            let reason = self
                .reason
                .as_deref()
                .unwrap_or("an operator ran `tombolo undrain`");
            let has_timeouts =
                self.reason.is_some() && self.steps.last().is_some_and(|step| step.counts.has_timeouts());

            let mut lines = vec![format!("{}: {reason}", paint(Tone::Bad, self.result)), state];
            lines.extend(refusals::notes(&self.refusals, has_timeouts));
            return lines.join("\n");
        }

        let is_clean = self.remainder.as_ref().is_none_or(Remainder::is_empty) && !self.has_own_callers();
        let mut lines = vec![paint(if is_clean { Tone::Good } else { Tone::Warn }, &state)];
        lines.extend(self.remainder.iter().flat_map(Remainder::lines));

        if self.conclusive {
            lines.push(evidence(self.steps.iter().skip(1).map(|step| &step.counts)));
        }
        lines.extend(self.warnings().map(|warning| paint(Tone::Warn, &warning)));
        lines.extend(refusals::notes(&self.refusals, false));
        lines.extend(self.remainder.as_ref().and_then(Remainder::blind_spots));

        if self.remainder.as_ref().is_some_and(Remainder::has_unserved) {
            lines.push(
                "repair these services in the other clusters before you end more connections".to_owned(),
            );
        } else if self.remainder.as_ref().is_some_and(Remainder::has_closable) {
            lines.push(format!(
                "`tombolo drain {cluster} --close-after 60s` ends the open connections"
            ));
        }
        if self.is_unused() {
            lines.push(switch_off_line(cluster, self.brokers.as_deref()));
        }
        if self.accepted_percent < ALL_PERCENT {
            lines.push(format!("`tombolo undrain {cluster}` brings the calls back"));
        }
        lines.join("\n")
    }

    /// Whether the moved calls work, nothing arrives, not even an exception, and no service or caller has stayed.
    fn is_unused(&self) -> bool {
        let is_silent = self
            .remainder
            .as_ref()
            .is_some_and(|one| one.is_empty() && one.arrivals.is_empty());
        let kept = [
            &self.staying,
            &self.excepted,
            &self.pinned,
            &self.outdated_members,
        ];
        is_silent
            && self.doubt.is_none()
            && !self.has_own_callers()
            && kept.iter().all(|names| names.is_empty())
    }

    /// Whether callers of own names stay.
    fn has_own_callers(&self) -> bool {
        let own_names = self
            .own_names
            .as_ref()
            .filter(|_| self.accepted_percent < ALL_PERCENT);
        own_names.is_some_and(|names| !names.warnings.is_empty())
    }

    fn warnings(&self) -> impl Iterator<Item = String> {
        let is_lowered = self.accepted_percent < ALL_PERCENT;
        let named = |services: &[String]| {
            (is_lowered && !services.is_empty()).then(|| shortened_list(services, NAMED_MAX))
        };

        let warnings = [
            self.doubt.as_ref().map(|doubt| format!("inconclusive: {doubt}")),
            named(&self.staying).map(|services| format!("it still gets calls to {services}")),
            named(&self.excepted)
                .map(|services| format!("tombolo.io/drain keeps the calls to {services} there")),
            named(&self.pinned).map(|services| {
                format!("routes keep some calls to {services} there; `--dry-run` names them")
            }),
            outdated_note(&self.outdated_members).filter(|_| is_lowered),
        ];
        let own_names = self.own_names.iter().filter(move |_| is_lowered);
        let own_names = own_names.flat_map(|names| names.warnings.iter().chain(&names.survival.notes));
        warnings.into_iter().flatten().chain(own_names.cloned())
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
            step.total.calls = in_west + in_east;
            step.total.failures = failures;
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
