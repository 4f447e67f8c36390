//! One export, from its first annotation until everything is taken back.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::model::capacity::Constraint;
use tombolo_clusterset::operations::scaling::{
    Floor, Memory, Request, ScaleTarget, ScaledService, Situation, Write,
};

use super::managers::Manager;
use super::problem::Problem;
use super::reading::Reading;

/// How often a workload is read while its ready pods stay the same. Watches would need more permissions.
const READ_CALM_EVERY: Duration = Duration::from_secs(30);

/// The same while it covers others, lacks pods, or has a problem.
const READ_BUSY_EVERY: Duration = Duration::from_secs(5);

/// The least time between two equal writes. A tool that undoes each write at once would otherwise restart pods all the time.
const REWRITE_EVERY: Duration = Duration::from_secs(5);

/// Tombolo's write can hide the other manager until its next sync. The warning stays for so long.
const MANAGER_REMEMBERED_FOR: Duration = Duration::from_secs(3_600);

/// A tool may delete an export and create it again. Its pods stay for so long.
const RETURN_MAX: Duration = Duration::from_secs(15);

/// How long the agent tries to take pods back. The permission for it may be gone for good.
const RELEASE_PATIENCE: Duration = Duration::from_secs(3_600);

/// The stored state of one export.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Its last valid annotations.
    pub request: Option<Request>,
    /// The floor of their workload.
    pub memory: Memory,
}

/// All stored state.
pub type Records = BTreeMap<ServiceKey, Record>;

/// The condition `Scalable`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Status {
    pub(crate) is_met: bool,
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

/// The calls of a round: [`Self::follow`], [`Self::due_read`] with [`Self::read`], [`Self::decide`] with [`Self::written`], and
/// [`Self::status`].
#[derive(Debug)]
pub(crate) struct ScaledExport {
    request: Option<Request>,
    floor: Floor,
    /// Since when the export no longer names the workload of `request`.
    releasing_since: Option<Instant>,
    missing_since: Option<Instant>,
    uid: String,
    ready: u32,
    pub(crate) reading: Option<Reading>,
    /// The other manager of the replicas, and when it was last seen.
    manager: Option<(Manager, Instant)>,
    last_write: Option<(Write, Instant)>,
    /// None: the reading is outdated.
    read_at: Option<Instant>,
    problem: Option<Problem>,
    /// Whether dry runs have shown that all writes are allowed.
    pub(crate) is_permitted: bool,
    /// The condition that the export has.
    pub(crate) reported: Option<Status>,
}

impl ScaledExport {
    pub(crate) fn new(record: Record, now: Instant) -> Self {
        Self {
            request: record.request,
            floor: Floor::new(record.memory, now),
            releasing_since: None,
            missing_since: None,
            uid: String::new(),
            ready: 0,
            reading: None,
            manager: None,
            last_write: None,
            read_at: None,
            problem: None,
            is_permitted: false,
            reported: None,
        }
    }

    pub(crate) fn record(&self) -> Record {
        let mut memory = self.floor.memory;
        if let Some(capacity) = &mut memory.capacity {
            capacity.deployer = self.manager.as_ref().map(|(manager, _)| manager.deployer);
        }

        Record {
            request: self.request.clone(),
            memory,
        }
    }

    /// The needed pods that are not ready.
    pub(crate) fn missing_replicas(&self) -> u32 {
        let Some(reading) = self.reading.as_ref().filter(|_| self.missing_since.is_some()) else {
            return self.floor.needed.saturating_sub(self.ready);
        };

        // Without the annotations, the ready pods are not known.
        self.floor.memory.cover.saturating_sub(reading.workload.replicas)
    }

    pub(crate) fn target(&self) -> Option<&ScaleTarget> {
        self.request.as_ref().map(|request| &request.target)
    }

    pub(crate) fn is_releasing(&self) -> bool {
        self.releasing_since.is_some()
    }

    /// Takes the current export. None: it or its annotations are gone. A cover then stays while it `gets_moved_calls`.
    pub(crate) fn follow(&mut self, service: Option<&ScaledService>, gets_moved_calls: bool, now: Instant) {
        self.problem
            .take_if(|problem| matches!(problem, Problem::Annotation(_)));
        let Some(ScaledService { request, own, .. }) = service else {
            let is_needed = gets_moved_calls && self.floor.memory.cover > 0 && !self.is_releasing();
            if now >= *self.missing_since.get_or_insert(now) + RETURN_MAX && !is_needed {
                self.let_go(now);
            }
            return;
        };
        self.missing_since = None;

        if request
            .as_ref()
            .is_ok_and(|new| self.target().is_some_and(|old| *old != new.target))
        {
            self.let_go(now);
        } else {
            self.releasing_since = None;
        }
        if self.uid != own.uid {
            self.uid.clone_from(&own.uid);
            self.reported = None;
        }
        if std::mem::replace(&mut self.ready, own.ready_replicas()) != self.ready {
            self.read_at = None;
        }

        match request {
            Err(error) => self.fail(error.clone().into()),
            Ok(request) if self.releasing_since.is_none() && self.request.as_ref() != Some(request) => {
                self.request = Some(request.clone());
                self.read_at = None;
            }
            Ok(_) => {}
        }
    }

    /// Forgets the workload once nothing is left to take back.
    fn let_go(&mut self, now: Instant) {
        let is_late = now >= *self.releasing_since.get_or_insert(now) + RELEASE_PATIENCE;
        let is_gone = self.problem.as_ref().is_some_and(Problem::leaves_nothing_to_undo);
        if is_late {
            tracing::warn!(record = ?self.record(), problem = ?self.problem, "cannot take back added replicas; lower them yourself");
        }
        if is_late || is_gone || !self.floor.has_added() {
            *self = Self::new(Record::default(), now);
        }
    }

    /// The workload, if it must be read now, and its ready pods.
    pub(crate) fn due_read(&self, now: Instant) -> Option<(ScaleTarget, u32)> {
        let is_settled = self
            .reading
            .as_ref()
            .is_some_and(|one| one.workload.replicas == self.ready);
        let every = if is_settled && self.floor.memory.cover == 0 {
            READ_CALM_EVERY
        } else {
            READ_BUSY_EVERY
        };

        let is_due = self.read_at.is_none_or(|at| now >= at + every)
            && !matches!(self.problem, Some(Problem::Annotation(_)));
        Some((self.target().filter(|_| is_due)?.clone(), self.ready))
    }

    pub(crate) fn read(&mut self, result: Result<Reading, Problem>, now: Instant) {
        self.read_at = Some(now);
        match result {
            Ok(reading) => {
                self.note_manager(&reading, now);
                self.reading = Some(reading);
                self.problem = None;
                self.is_permitted = true;
            }
            Err(problem) => self.fail(problem),
        }
    }

    fn note_manager(&mut self, reading: &Reading, now: Instant) {
        let seen = reading
            .minimum_manager
            .as_ref()
            .or(reading.replicas_manager.as_ref());
        let has_added = self.floor.has_added();

        if let Some(manager) = seen {
            self.manager = Some((manager.clone(), now));
        } else {
            self.manager.take_if(|(manager, at)| {
                !(has_added && manager.is_hidden_by_writes) || now >= *at + MANAGER_REMEMBERED_FOR
            });
        }
    }

    /// The next write, and the reading on which it rests.
    pub(crate) fn decide(
        &mut self,
        service: Option<&ScaledService>,
        situation: &Situation<'_>,
    ) -> Option<(Write, Reading)> {
        let workload = &self.reading.as_ref()?.workload;
        let write = if self.is_releasing() {
            self.floor.release(workload)
        } else {
            self.floor
                .step(self.request.as_ref()?.range, workload, service?, situation)
        }?;

        if self
            .last_write
            .is_some_and(|(last, at)| last == write && situation.now < at + REWRITE_EVERY)
        {
            return None;
        }
        self.read_at = None;
        Some((write, self.reading.clone()?))
    }

    pub(crate) fn written(&mut self, write: Write, result: Result<(), Problem>, now: Instant) {
        match result {
            Ok(()) => {
                self.floor.confirm();
                self.last_write = Some((write, now));
            }
            Err(Problem::Transient(failure)) => {
                tracing::info!(%failure, "a workload was not scaled; retrying")
            }
            Err(problem) => self.read(Err(problem), now),
        }
    }

    fn fail(&mut self, problem: Problem) {
        self.reading = None;
        if !matches!(problem, Problem::Transient(_)) {
            self.is_permitted = false;
            self.floor.halt(self.ready);
        }
        self.problem = Some(problem);
    }

    /// None while it is not known.
    pub(crate) fn status(&self) -> Option<Status> {
        let Memory {
            capacity,
            floor,
            cover,
            ..
        } = self.floor.memory;
        if let Some(problem) = &self.problem {
            return Some(Status {
                is_met: false,
                reason: problem.reason(),
                message: problem.to_string(),
            });
        }

        let capacity = capacity?;
        let mut message = format!(
            "{}: usual size {}, floor {floor}, limit {}",
            self.target()?,
            capacity.usual,
            capacity.limit
        );
        if capacity.constraint != Constraint::Range {
            message = format!("{message}; {}", capacity.constraint.text());
        }
        if self.reading.as_ref()?.workload.is_of_keda() {
            message.push_str("; KEDA needs a trigger for the metric tombolo_agent_kubernetes_replica_floor");
        }
        if let Some((manager, _)) = &self.manager {
            message = format!("{message}; warning: {}", manager.warning());
        }
        if self.missing_since.is_some() && cover > 0 {
            message.push_str(
                "; the annotations are gone, so Tombolo no longer keeps this floor; it takes its pods back when no cluster is drained or lost",
            );
        }

        Some(Status {
            is_met: true,
            reason: if cover > 0 { "Covering" } else { "Standby" },
            message,
        })
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::autoscaling::v1::Scale;
    use serde_json::json;
    use tombolo_clusterset::operations::scaling::Losses;

    use super::*;

    /// A stored record that has only the required fields.
    const RAISED: &str = r#"{
        "request": {"target": {"Hpa": "web"}, "range": {"min": 1, "max": 30}},
        "memory": {
            "capacity": {"usual": 1, "limit": 30, "constraint": "Range", "is_failing": false},
            "floor": 7, "cover": 7, "is_contested": false, "usual": 1, "is_frozen": true, "proven": 7,
            "claims": {"minimum": {"own": 1, "written": 7, "unconfirmed": null}, "running": null}
        }
    }"#;

    #[test]
    fn the_record_of_a_deleted_export_stays_while_its_pods_may_be_taken_back() {
        let forbidden = Problem::Forbidden(String::new());
        for (problem, after, stays) in [
            (forbidden.clone(), READ_BUSY_EVERY, true),
            (forbidden, RELEASE_PATIENCE, false),
            (
                Problem::NotFound(ScaleTarget::Hpa("web".to_owned())),
                READ_BUSY_EVERY,
                false,
            ),
        ] {
            let now = Instant::now();
            let mut tracked = ScaledExport::new(serde_json::from_str(RAISED).unwrap(), now);
            tracked.follow(None, false, now);
            assert!(!tracked.is_releasing());

            let now = now + RETURN_MAX;
            tracked.follow(None, false, now);
            tracked.read(Err(problem), now);
            assert_eq!(tracked.due_read(now), None);

            tracked.follow(None, false, now + after);
            assert_eq!(tracked.due_read(now + after).is_some(), stays);
        }
    }

    #[test]
    fn a_cover_outlasts_its_annotations_while_it_gets_moved_calls() {
        let now = Instant::now();
        let mut tracked = ScaledExport::new(serde_json::from_str(RAISED).unwrap(), now);

        for (gets_moved_calls, after) in [
            (true, Duration::ZERO),
            (true, RELEASE_PATIENCE),
            (false, RELEASE_PATIENCE),
        ] {
            tracked.follow(None, gets_moved_calls, now + after);
            assert_eq!(tracked.is_releasing(), !gets_moved_calls);
        }
    }

    #[test]
    fn an_equal_write_waits_for_its_turn() {
        let start = Instant::now();
        let mut tracked = ScaledExport::new(serde_json::from_str(RAISED).unwrap(), start);
        tracked.let_go(start);
        tracked.last_write = Some((Write::Replicas(1), start));

        let scale: Scale = serde_json::from_value(json!({"spec": {"replicas": 7}})).unwrap();
        tracked.read(Ok(Reading::new(scale, None)), start);
        let snapshot = crate::fixtures::snapshot(&[]);

        for (after, writes) in [(REWRITE_EVERY / 2, false), (REWRITE_EVERY, true)] {
            let situation = Situation {
                snapshot: &snapshot,
                losses: &Losses::default(),
                stopping: None,
                now: start + after,
            };
            assert_eq!(tracked.decide(None, &situation).is_some(), writes);
        }
    }
}
