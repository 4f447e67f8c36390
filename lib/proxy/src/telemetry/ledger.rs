//! Counts the outcomes of the calls that a running drain or drill concerns. Pure.
//!
//! A call counts once: when it ends, or when it has run for the patience of the drain or drill.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tombolo_clusterset::model::call_result::CallClass;
use tombolo_clusterset::model::steering::DrainStep;
use tombolo_clusterset::operations::drill::DrillCalls;
use tombolo_clusterset::operations::drill::{FAILOVER_TIME, Phase};
use tombolo_clusterset::operations::evidence::{CALLER_NAME_MAX, Count, CountedCall, Latency, StepTally};
use tombolo_clusterset::{ClusterId, Drill, ServiceKey};

use super::successors::{self, Successors};

/// A service whose calls are counted.
#[derive(Debug)]
pub(crate) struct JudgedService {
    pub(crate) service: ServiceKey,
    /// None unless a drain runs.
    pub(crate) drain: Option<DrainedCluster>,
    pub(crate) is_drilled: bool,
}

/// A running drain, as the calls to one service port see it.
#[derive(Debug)]
pub(crate) struct DrainedCluster {
    pub(crate) cluster: ClusterId,
    pub(crate) step: DrainStep,
    pub(crate) accepted_percent: u8,
    /// The share of the calls that it gets if all its endpoints work, in parts per 10,000.
    pub(crate) due: u32,
}

/// One call to such a service.
#[derive(Debug, Clone)]
pub(crate) struct JudgedCall {
    pub(crate) to: Arc<JudgedService>,
    /// Whether chance picks its cluster. Affinity, hashing and subsets can keep more calls in a cluster than
    /// its share.
    pub(crate) is_balanced: bool,
    /// Whether its route allows another cluster than the drained one.
    pub(crate) can_move: bool,
}

/// The place of a running call in the [`Ledger`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(NonZeroU64);

/// A call that is not counted yet.
#[derive(Debug)]
pub(super) struct RunningCall {
    call: JudgedCall,
    began: Instant,
    is_request: bool,
    /// Whether it may replace a call that a drain has ended.
    is_successor: bool,
    /// Whether the totals have it already, as a call to another service.
    pub(super) is_duplicate: bool,
    /// The cluster of its last try.
    pub(super) served_by: Option<ClusterId>,
    /// What it counts as if its time ends now.
    pub(super) outcome: CallClass,
    /// None unless that is a success.
    latency: Option<Latency>,
}

#[derive(Debug)]
struct Step {
    counted: StepTally,
    began: Instant,
}

#[derive(Debug)]
struct DrillCounts {
    drill: Drill,
    began: Instant,
    calls: DrillCalls,
    has_news: bool,
}

/// The running calls, and the counts that are not reported yet.
#[derive(Debug)]
pub(super) struct Ledger {
    /// The clients of this process.
    caller: Arc<str>,
    next: NonZeroU64,
    running: BTreeMap<Ticket, RunningCall>,
    step: Option<Step>,
    drill: Option<DrillCounts>,
    /// Most services with their own count in a drill.
    drill_services_max: usize,
    /// The services whose calls do not count.
    excluded: BTreeSet<ServiceKey>,
    pub(super) successors: Successors,
    /// The service ports whose servers have spoken first during this drain or drill.
    pub(super) greeters: BTreeSet<(ServiceKey, u16)>,
}

impl Ledger {
    pub(super) fn new(caller: &str, drill_services_max: usize) -> Self {
        Self {
            caller: caller[..caller.floor_char_boundary(CALLER_NAME_MAX)].into(),
            next: NonZeroU64::MIN,
            running: BTreeMap::new(),
            step: None,
            drill: None,
            drill_services_max,
            excluded: BTreeSet::new(),
            successors: Successors::default(),
            greeters: BTreeSet::new(),
        }
    }

    /// Calls count for `step` from now on, unless a later one has begun.
    pub(super) fn enter_step(&mut self, step: DrainStep, now: Instant) {
        if self.step.is_none() {
            self.greeters.clear();
        }
        if self.step.as_ref().is_none_or(|known| known.counted.step < step) {
            self.step = Some(Step {
                counted: StepTally::new(step),
                began: now,
            });
        }
    }

    /// The drain is over. After a restore of the brokers, the next one can have a lower id.
    pub(super) fn leave_step(&mut self) {
        self.step = None;
    }

    /// Calls count for `drill` from now on.
    pub(super) fn enter_drill(&mut self, drill: &Drill, began: Instant) {
        if self.drill.as_ref().is_none_or(|known| known.drill.id != drill.id) {
            self.greeters.clear();
            self.drill = Some(DrillCounts {
                drill: drill.clone(),
                began,
                calls: DrillCalls::new(drill.id),
                has_news: false,
            });
        }
    }

    /// The running and the next calls to `service` do not count.
    pub(super) fn exclude(&mut self, service: &ServiceKey) {
        self.running
            .retain(|_, running| running.call.to.service != *service);
        self.excluded.insert(service.clone());
    }

    /// The next calls to `service` count again.
    pub(super) fn include(&mut self, service: &ServiceKey) {
        self.excluded.remove(service);
    }

    /// None if the call does not count.
    pub(super) fn begin(&mut self, call: JudgedCall, is_request: bool, now: Instant) -> Option<Ticket> {
        if self.excluded.contains(&call.to.service) {
            return None;
        }

        let is_successor = self.successors.are_awaited(&call.to.service, now);
        match &call.to.drain {
            Some(drain) => self.enter_step(drain.step, now),
            None if call.to.is_drilled || is_successor => {}
            None => return None,
        }

        let ticket = Ticket(self.next);
        self.next = self.next.saturating_add(1);

        let running = RunningCall {
            call,
            began: now,
            is_request,
            is_successor,
            is_duplicate: false,
            served_by: None,
            outcome: CallClass::Silence,
            latency: None,
        };
        self.running.insert(ticket, running);
        Some(ticket)
    }

    /// None if the call is counted already.
    pub(super) fn running(&mut self, ticket: Ticket) -> Option<&mut RunningCall> {
        self.running.get_mut(&ticket)
    }

    /// Counts the call, unless it is counted already.
    pub(super) fn end(&mut self, ticket: Ticket, now: Instant) {
        if let Some(call) = self.running.remove(&ticket) {
            self.count(&call, now);
        }
    }

    /// The call does not count.
    pub(super) fn cancel(&mut self, ticket: Ticket) {
        self.running.remove(&ticket);
    }

    /// A connection to `cluster` was reset.
    pub(super) fn note_reset(&mut self, cluster: &ClusterId, now: Instant) {
        let Some(counts) = self
            .drill
            .as_mut()
            .filter(|counts| counts.drill.target == *cluster)
        else {
            return;
        };

        let age = now.saturating_duration_since(counts.began);
        if counts
            .drill
            .phase_of(age, age)
            .is_some_and(|phase| phase != Phase::Baseline)
        {
            counts.calls.resets += 1;
            counts.has_news = true;
        }
    }

    /// The failure of a drill has ended a call to `service` that had no answer during the whole baseline.
    pub(super) fn note_long_wait(&mut self, service: &ServiceKey, is_request: bool) {
        let Some(counts) = &mut self.drill else {
            return;
        };

        let has_room = counts.has_room_for(service, self.drill_services_max);
        let counted = CountedCall {
            service: has_room.then_some(service),
            served_by: Some(&counts.drill.target),
            is_request,
            count: Count::one(CallClass::Silence),
        };

        let baseline = &mut counts.calls.baseline;
        baseline.count(counted);
        baseline.count_caller(counted, &self.caller, &counts.drill.target);
        counts.has_news = true;
    }

    /// Counts the calls whose time is over.
    pub(super) fn sweep(&mut self, now: Instant) {
        let ends = self.running.iter();
        let overdue: Vec<(Ticket, Instant)> = ends
            .map(|(ticket, running)| (*ticket, running.began + self.patience(running)))
            .filter(|(_, until)| *until <= now)
            .collect();

        for (ticket, until) in overdue {
            let drill = self.drill.as_ref();
            let running = self.running.get_mut(&ticket);

            match running.filter(|running| drill.is_some_and(|counts| counts.hangs_after_failover(running))) {
                // It counts like a new call. A worker that hangs makes no other.
                Some(running) => running.began = drill.map_or(until, DrillCounts::failover_end).max(until),
                None => self.end(ticket, until),
            }
        }
    }

    pub(super) fn has_running_calls(&self) -> bool {
        !self.running.is_empty()
    }

    /// The calls of the current step since the last time. None if there were none.
    pub(super) fn take_step(&mut self) -> Option<StepTally> {
        let counted = &mut self.step.as_mut()?.counted;
        (counted.tally.total.calls > 0).then(|| std::mem::replace(counted, StepTally::new(counted.step)))
    }

    /// All calls of the newest drill. None if they have not changed since the last time.
    pub(super) fn drill_news(&mut self) -> Option<DrillCalls> {
        let counts = self.drill.as_mut()?;
        std::mem::take(&mut counts.has_news).then(|| counts.calls.clone())
    }

    fn patience(&self, running: &RunningCall) -> Duration {
        match (&running.call.to.drain, &self.drill) {
            (Some(drain), _) => drain.step.patience(),
            (None, Some(counts)) if running.call.to.is_drilled => counts.drill.patience(),
            (None, _) => successors::PATIENCE,
        }
    }

    fn count(&mut self, running: &RunningCall, now: Instant) {
        if running.is_successor {
            self.successors.count(&running.call.to.service, running.outcome);
        }

        let patience = self.patience(running);
        let early =
            |since: Instant| u64::from(running.outcome != CallClass::Silence && now < since + patience);
        let mut counted = CountedCall {
            service: Some(&running.call.to.service),
            served_by: running.served_by.as_ref(),
            is_request: running.is_request,
            count: Count {
                latency: running.latency.unwrap_or_default(),
                ..Count::one(running.outcome)
            },
        };

        match (&running.call.to.drain, &mut self.step, &mut self.drill) {
            (Some(drain), Some(step), _) if step.counted.step.drain == drain.step.drain => {
                if step.counted.step.number == 0 {
                    counted.count.early = early(step.began);
                }

                if running.is_duplicate {
                    return step.counted.tally.count_for_service(counted);
                }

                // A call that began in an earlier step counts for the outcomes, but not for the share of a
                // cluster.
                let tally = &mut step.counted.tally;
                if step.counted.step == drain.step {
                    running.add_share(drain, &mut counted.count);
                    tally.count(counted);
                } else {
                    tally.count_outcome(counted);
                }
                tally.count_caller(counted, &self.caller, &drain.cluster);
            }
            (None, _, Some(counts)) if running.call.to.is_drilled => {
                let age = |at: Instant| at.saturating_duration_since(counts.began);
                let Some(phase) = counts.drill.phase_of(age(running.began), age(now)) else {
                    return;
                };

                counted.service = counted
                    .service
                    .filter(|service| counts.has_room_for(service, self.drill_services_max));

                let tally = match phase {
                    Phase::Baseline => {
                        counted.count.early = early(counts.began);
                        &mut counts.calls.baseline
                    }
                    Phase::Transition => {
                        counted.service = None;
                        &mut counts.calls.transition
                    }
                    Phase::Failure => &mut counts.calls.failure,
                };
                tally.count(counted);
                tally.count_caller(counted, &self.caller, &counts.drill.target);
                counts.has_news = true;
            }
            _ => {}
        }
    }
}

impl DrillCounts {
    fn has_room_for(&self, service: &ServiceKey, services_max: usize) -> bool {
        let known = &self.calls.baseline.services;
        known.len() < services_max || known.contains_key(service) || *service == self.drill.service
    }

    fn failover_end(&self) -> Instant {
        self.began + self.drill.baseline + FAILOVER_TIME
    }

    /// Whether an overdue call of the transition waits for another cluster, although its service had no such
    /// calls before.
    fn hangs_after_failover(&self, running: &RunningCall) -> bool {
        let began = running.began.saturating_duration_since(self.began);
        let phase = self.drill.phase_of(began, began + self.drill.patience());
        let before = self.calls.baseline.services.get(&running.call.to.service);
        let served_by = running.served_by.as_ref();

        running.call.to.is_drilled
            && phase == Some(Phase::Transition)
            && running.outcome == CallClass::Silence
            && served_by.is_some_and(|cluster| *cluster != self.drill.target)
            && before.is_none_or(|count| count.unanswered == 0)
    }
}

impl RunningCall {
    /// Takes the time at which the outcome has become a success.
    pub(super) fn measure(&mut self, now: Instant, round_trip: impl FnOnce(&ClusterId) -> Option<Duration>) {
        if self.outcome != CallClass::Success {
            self.latency = None;
        } else if self.latency.is_none() {
            let round_trip = self.served_by.as_ref().and_then(round_trip).unwrap_or_default();
            self.latency = Some(Latency::one(
                now.saturating_duration_since(self.began),
                round_trip,
            ));
        }
    }

    fn add_share(&self, drain: &DrainedCluster, count: &mut Count) {
        let JudgedCall {
            is_balanced,
            can_move,
            ..
        } = self.call;
        let must_move = is_balanced || (can_move && drain.accepted_percent == 0);

        count.kept = u64::from(must_move && self.served_by.as_ref() == Some(&drain.cluster));
        count.due = u64::from(is_balanced) * u64::from(drain.due);
    }
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::{DrillId, DrillKind};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn west() -> ClusterId {
        "west".parse().unwrap()
    }

    fn step(number: u8) -> DrainStep {
        DrainStep {
            drain: 7,
            number,
            report_every: SECOND,
        }
    }

    fn call(step: Option<DrainStep>, can_move: bool) -> JudgedCall {
        let drain = step.map(|step| DrainedCluster {
            cluster: west(),
            step,
            accepted_percent: 0,
            due: 0,
        });
        JudgedCall {
            to: Arc::new(JudgedService {
                service: "shop/web".parse().unwrap(),
                is_drilled: drain.is_none(),
                drain,
            }),
            is_balanced: false,
            can_move,
        }
    }

    fn answer(ledger: &mut Ledger, call: JudgedCall, [began, ended]: [Instant; 2]) {
        let ticket = ledger.begin(call, true, began).unwrap();
        let running = ledger.running(ticket).unwrap();
        running.served_by = Some(west());
        running.outcome = CallClass::Success;
        ledger.end(ticket, ended);
    }

    #[test]
    fn an_overdue_call_counts_once_and_in_the_current_step() {
        let begin = Instant::now();
        let mut ledger = Ledger::new("shop/app", 10);
        let ticket = ledger.begin(call(Some(step(1)), true), true, begin).unwrap();
        ledger.enter_step(step(2), begin);

        ledger.sweep(begin + SECOND);
        assert_eq!(ledger.take_step(), None);

        ledger.sweep(begin + 2 * SECOND);
        let counted = ledger.take_step().unwrap();
        assert_eq!((counted.step, counted.tally.total.unanswered), (step(2), 1));

        ledger.end(ticket, begin + 3 * SECOND);
        assert_eq!(ledger.take_step(), None);
    }

    #[test]
    fn the_calls_to_an_excluded_service_do_not_count() {
        let now = Instant::now();
        let call = call(Some(step(1)), true);
        let mut ledger = Ledger::new("shop/app", 10);
        let running = ledger.begin(call.clone(), true, now).unwrap();

        ledger.exclude(&call.to.service);
        ledger.end(running, now);
        assert_eq!(ledger.begin(call.clone(), true, now), None);
        assert_eq!(ledger.take_step(), None);

        ledger.include(&call.to.service);
        answer(&mut ledger, call, [now; 2]);
        assert_eq!(ledger.take_step().unwrap().tally.total.calls, 1);
    }

    #[test]
    fn a_call_that_its_route_holds_is_not_kept() {
        let now = Instant::now();
        let mut ledger = Ledger::new("shop/app", 10);
        for can_move in [true, false, false] {
            answer(&mut ledger, call(Some(step(1)), can_move), [now; 2]);
        }

        let total = ledger.take_step().unwrap().tally.total;
        assert_eq!((total.calls, total.kept), (3, 1));
    }

    fn drill() -> Drill {
        Drill {
            id: DrillId(1),
            kind: DrillKind::ClusterDown,
            target: west(),
            from: "east".parse().unwrap(),
            service: "shop/web".parse().unwrap(),
            port: None,
            http_get: None,
            rate_per_second: 1,
            baseline: 3 * SECOND,
            duration: 10 * SECOND,
            recovery: SECOND,
            real: false,
        }
    }

    #[test]
    fn a_call_that_hangs_in_its_new_place_counts_unless_the_service_has_long_polls() {
        for (has_long_polls, expected) in [(false, [0, 1]), (true, [1, 0])] {
            let begin = Instant::now();
            let mut ledger = Ledger::new("shop/app", 10);
            ledger.enter_drill(&drill(), begin);
            if has_long_polls {
                ledger.note_long_wait(&drill().service, true);
            }

            let ticket = ledger.begin(call(None, true), true, begin + 3 * SECOND).unwrap();
            ledger.running(ticket).unwrap().served_by = Some(drill().from);
            for second in 4..8 {
                ledger.sweep(begin + second * SECOND);
            }

            let calls = ledger.drill_news().unwrap();
            let unanswered = [calls.transition, calls.failure].map(|tally| tally.total.unanswered);
            assert_eq!(unanswered, expected);
        }
    }

    #[test]
    fn the_calls_of_a_drill_count_in_their_phase() {
        let begin = Instant::now();
        let mut ledger = Ledger::new("shop/app", 10);
        ledger.enter_drill(&drill(), begin);

        for seconds in [[0, 0], [2, 2], [2, 3], [3, 3], [4, 4], [12, 13], [13, 13]] {
            answer(
                &mut ledger,
                call(None, true),
                seconds.map(|at| begin + at * SECOND),
            );
            ledger.note_reset(&west(), begin + seconds[1] * SECOND);
        }

        let calls = ledger.drill_news().unwrap();
        let counts = [&calls.baseline, &calls.transition, &calls.failure].map(|tally| tally.total.calls);
        assert_eq!(
            (counts, calls.baseline.total.early, calls.resets),
            ([2, 2, 2], 1, 3)
        );
        assert_eq!(ledger.drill_news(), None);
    }
}
