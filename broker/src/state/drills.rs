//! Drills: one at a time, with a time limit and a report.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tombolo_clusterset::operations::drill::history::{DrillRecord, Starter};
use tombolo_clusterset::operations::drill::{Callers, DRILL_MAX, Services};
use tombolo_clusterset::{ClusterId, Drill, DrillId};

use super::tokens::millis;
use super::{Entry, EntryKey, Refusal, State, Verdict};
use crate::command::Reply;
use crate::limits::{DRILL_RATE_MAX, DRILL_REPORT_MAX_BYTES, DRILLS_KEPT};

/// A drill in progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunningDrill {
    /// Parameters of the drill.
    pub drill: Drill,
    /// When it expires on the replicated clock, milliseconds since the Unix epoch.
    pub expires_ms: u64,
}

impl RunningDrill {
    /// When it began on the replicated clock, milliseconds since the Unix epoch.
    #[must_use]
    pub fn started_ms(&self) -> u64 {
        self.expires_ms.saturating_sub(millis(self.drill.total()))
    }
}

/// A drill that has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FinishedDrill {
    /// Parameters of the drill.
    pub drill: Drill,
    /// `v1::DrillReport`, encoded; None until it arrives.
    pub report: Option<Bytes>,
}

/// The running drill, the last finished ones, and the records of many more. The oldest comes first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Drills {
    /// At most one.
    pub running: Option<RunningDrill>,
    /// At most [`DRILLS_KEPT`].
    pub finished: VecDeque<FinishedDrill>,
    /// At most [`crate::limits::DRILL_RECORDS_KEPT`].
    pub history: Vec<DrillRecord>,
}

impl Drills {
    /// The drill `id` with its report, running or finished.
    #[must_use]
    pub fn find(&self, id: DrillId) -> Option<(&Drill, Option<&Bytes>)> {
        let running = self.running.iter().map(|running| (&running.drill, None));
        let finished = self
            .finished
            .iter()
            .map(|finished| (&finished.drill, finished.report.as_ref()));
        running.chain(finished).find(|(drill, _)| drill.id == id)
    }
}

impl Entry<'_> {
    pub(super) fn start_drill(&mut self, mut drill: Drill, force: bool, starter: Option<Starter>) -> Verdict {
        if let Some(running) = &self.state.drills.running {
            return Err(Refusal::DrillRunning {
                running: running.drill.id,
            });
        }
        if let Some(running) = self.state.running_drain() {
            return Err(Refusal::DrainRunning(running.cluster.clone()));
        }
        check_shape(&drill)?;
        for cluster in [&drill.target, &drill.from] {
            if !self.state.members.contains_key(cluster) {
                return Err(Refusal::NotAMember(cluster.clone()));
            }
        }
        let kind = drill.kind.properties();
        // No endpoint is lost, and the error budget protects the callers.
        if kind.is_in_sidecars && !self.state.exports.contains_key(&drill.service) {
            return Err(Refusal::DrillWithoutExport(drill.service));
        }
        if kind.lost_services != Services::None {
            self.state.check_drilled_export_exists(&drill)?;
            if !force {
                self.state.check_drill_leaves_endpoints(&drill)?;
            }
        }

        let id = DrillId(self.index);
        drill.id = id;
        if let Some(starter) = starter {
            self.record_drill(DrillRecord::new(drill.clone(), starter));
        }

        let expires_ms = self.state.clock_ms.saturating_add(millis(drill.total()));
        self.state.drills.running = Some(RunningDrill { drill, expires_ms });
        self.changed.insert(EntryKey::Drill(id));
        Ok(Reply::DrillStarted { id })
    }

    pub(super) fn stop_drill(&mut self, id: DrillId) -> Verdict {
        if self
            .state
            .drills
            .running
            .as_ref()
            .is_some_and(|running| running.drill.id == id)
        {
            self.finish_drill();
        }
        // Stopping a drill that has already expired succeeds.
        self.state
            .drills
            .find(id)
            .map(|_| Reply::Done)
            .ok_or(Refusal::DrillUnknown(id.0))
    }

    pub(super) fn report_drill(&mut self, cluster: &ClusterId, id: DrillId, report: Bytes) -> Verdict {
        if report.len() > DRILL_REPORT_MAX_BYTES {
            return Err(Refusal::DrillReportTooLarge {
                drill: id.0,
                bytes: report.len(),
            });
        }
        self.state.check_report(cluster, id)?;
        // The cluster that sent the traffic has finished; its clock may be slightly ahead.
        if self
            .state
            .drills
            .running
            .as_ref()
            .is_some_and(|running| running.drill.id == id)
        {
            self.finish_drill();
        }
        for finished in self
            .state
            .drills
            .finished
            .iter_mut()
            .filter(|finished| finished.drill.id == id)
        {
            finished.report.get_or_insert_with(|| report.clone());
        }
        Ok(Reply::Done)
    }

    pub(super) fn expire_drill(&mut self) {
        let now = self.state.clock_ms;
        if self
            .state
            .drills
            .running
            .as_ref()
            .is_some_and(|running| running.expires_ms <= now)
        {
            self.finish_drill();
        }
    }

    fn finish_drill(&mut self) {
        let drills = &mut self.state.drills;
        let Some(running) = drills.running.take() else {
            return;
        };
        self.changed.insert(EntryKey::Drill(running.drill.id));
        drills.finished.push_back(FinishedDrill {
            drill: running.drill,
            report: None,
        });
        while drills.finished.len() > DRILLS_KEPT {
            drills.finished.pop_front();
        }
    }
}

/// Checks of the drill's parameters that do not need the state.
fn check_shape(drill: &Drill) -> Result<(), Refusal> {
    let second = Duration::from_secs(1);
    // Check each part before adding them up, so that the sum cannot overflow.
    let parts = [drill.baseline, drill.duration, drill.recovery];
    if parts.iter().any(|part| *part > DRILL_MAX) || drill.total() > DRILL_MAX {
        let longest = parts.into_iter().fold(Duration::ZERO, Duration::saturating_add);
        return Err(Refusal::DrillTooLong(longest.as_secs()));
    }
    if drill.baseline < second || drill.duration < second {
        return Err(Refusal::DrillTooShort);
    }
    if !(1..=DRILL_RATE_MAX).contains(&drill.rate_per_second) {
        return Err(Refusal::DrillRate(drill.rate_per_second));
    }
    if !drill.real && !drill.kind.can_be_simulated() {
        return Err(Refusal::DrillNeedsReal(drill.kind.as_str()));
    }
    let may_be_one = matches!(
        drill.kind.properties().losing_callers,
        Callers::None | Callers::All
    );
    if drill.real && drill.kind.properties().stops_service {
        return Err(Refusal::DrillKillsNothing(drill.kind.as_str()));
    }
    if !may_be_one && drill.target == drill.from {
        return Err(Refusal::DrillFromTarget(drill.target.clone()));
    }
    Ok(())
}

impl State {
    /// Whether `cluster` may report on a drill.
    ///
    /// # Errors
    /// If the drill does not exist, or another cluster sends its traffic.
    pub fn check_report(&self, cluster: &ClusterId, id: DrillId) -> Result<(), Refusal> {
        let (drill, _) = self.drills.find(id).ok_or(Refusal::DrillUnknown(id.0))?;
        if drill.from != *cluster {
            return Err(Refusal::DrillForeignReport {
                drill: id.0,
                from: drill.from.clone(),
                asked: cluster.clone(),
            });
        }
        Ok(())
    }

    fn check_drilled_export_exists(&self, drill: &Drill) -> Result<(), Refusal> {
        if self.export(&drill.service, &drill.target).is_none() {
            let target = drill.target.clone();
            let service = drill.service.clone();
            return Err(Refusal::DrillNotExported { target, service });
        }
        Ok(())
    }
}
