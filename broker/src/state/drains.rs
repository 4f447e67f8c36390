//! Drains: one at a time. The state machine runs the steps, so that they continue under another leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tombolo_clusterset::model::steering::Closing;
use tombolo_clusterset::operations::drain::{
    Drain, End, Exporters, Outlook, Preparation, PublicCalls, Requirement, Rules, Schedule, outlook,
};
use tombolo_clusterset::operations::evidence::{StepTally, Tally};
use tombolo_clusterset::{ClusterId, ClusterView, Export, Lease, ServiceKey};

use super::{Entry, EntryKey, Refusal, State, Verdict};
use crate::command::Reply;

/// How long after the end of a step a lost lease may return, milliseconds. An agent whose broker has died reconnects within two seconds.
const LEASE_GRACE_MS: u64 = 3_000;

impl State {
    /// The drain that runs.
    #[must_use]
    pub fn running_drain(&self) -> Option<&Drain> {
        self.drains.values().find(|drain| drain.end.is_none())
    }

    /// When the running drain must be looked at next. While it waits for reports, these wake it.
    pub(super) fn next_drain_step_ms(&self) -> Option<u64> {
        let drain = self.running_drain()?;
        let ends_ms = drain.step_ends_ms();
        let times = [ends_ms, ends_ms.saturating_add(LEASE_GRACE_MS)];
        let of_pods = drain.awaits_pods().then(|| drain.preparation_ends_ms());
        let of_public_calls = drain
            .awaits_public_calls(self.clock_ms)
            .then(|| drain.public_wait_ends_ms());
        times
            .into_iter()
            .chain(of_pods)
            .chain(of_public_calls)
            .find(|time| *time > self.clock_ms)
    }

    /// The outlook for each service that a drain of `cluster` concerns.
    fn outlooks(&self, cluster: &ClusterId) -> BTreeMap<&ServiceKey, Outlook> {
        let members: Vec<&ClusterView> = self.members.values().map(|member| &member.view).collect();
        let exported = self.exports.iter();
        let outlooks = exported.filter_map(|(key, by_cluster)| {
            let exports: Vec<&Export> = by_cluster.values().map(|stored| &stored.export).collect();
            let may_import = |by: &ClusterId, to: &ClusterId| self.may_import(key, by, to);
            Some((key, outlook(cluster, &members, &exports, may_import)?))
        });
        outlooks.collect()
    }

    /// The pods that `drain` needs, for each service of its cluster that Tombolo scales somewhere.
    fn requirements(&self, drain: &Drain) -> Vec<Requirement> {
        let members: Vec<&ClusterView> = self.members.values().map(|member| &member.view).collect();
        let last_percent = drain.percent_at(drain.schedule.steps.len());
        let scaled = self.exports.iter().filter(|(_, by_cluster)| {
            by_cluster.values().any(|stored| stored.export.capacity.is_some())
                && by_cluster.contains_key(&drain.cluster)
        });

        let requirements = scaled.map(|(key, by_cluster)| {
            let exports: Vec<&Export> = by_cluster.values().map(|stored| &stored.export).collect();
            let exporters = Exporters::new(&members, &exports, |by, to| self.may_import(key, by, to));
            Requirement::of_drain(exporters, &drain.cluster, last_percent)
        });
        requirements.collect()
    }

    /// The Gateways of `cluster` that a serving cluster has too. Only their health paths fail in a drain.
    fn shared_gateways(&self, cluster: &ClusterId) -> Vec<PublicCalls> {
        let views = || self.members.values().map(|member| &member.view);
        let is_shared = |gateway: &&ServiceKey| {
            views().any(|view| {
                view.id != *cluster
                    && view.lease != Lease::Lost
                    && !view.steering.is_drained()
                    && view.ingresses.contains(gateway)
            })
        };

        let own = views()
            .filter(|view| view.id == *cluster)
            .flat_map(|view| &view.ingresses);
        own.filter(is_shared).cloned().map(PublicCalls::new).collect()
    }

    fn has_lost_lease(&self, cluster: &ClusterId) -> bool {
        let member = self.members.get(cluster);
        member.is_none_or(|member| member.view.lease == Lease::Lost)
    }

    /// What follows the current step of `drain`. None: the step goes on.
    fn after_step(&self, drain: &Drain) -> Option<Result<(), String>> {
        let gone = drain.receivers.iter().find(|id| !self.members.contains_key(*id));
        if let Some(gone) = gone.filter(|_| drain.schedule.rules >= Rules::AllAnswers) {
            return Some(Err(format!(
                "the receiving cluster {gone} has left the clusterset"
            )));
        }

        let late_ms = self.clock_ms.checked_sub(drain.step_ends_ms())?;
        if let Some(lost) = drain.receivers.iter().find(|id| self.has_lost_lease(id)) {
            let reason = format!("the receiving cluster {lost} is lost");
            return (late_ms >= LEASE_GRACE_MS).then_some(Err(reason));
        }
        let lacks_reports = drain.overdue(self.clock_ms).any(|id| !self.has_lost_lease(id));
        if lacks_reports || drain.awaits_pods() || drain.awaits_public_calls(self.clock_ms) {
            return None;
        }
        let outlooks = drain.lowers_share().then(|| self.outlooks(&drain.cluster));
        let mut moving = (outlooks.into_iter().flatten()).filter(|(key, _)| !drain.staying.contains(key));
        Some(
            match moving.find_map(|(key, outlook)| Some((key, outlook.obstacle?))) {
                Some((key, obstacle)) => Err(format!("{key} has no other place any more: {obstacle}")),
                None => Ok(()),
            },
        )
    }
}

impl Entry<'_> {
    pub(super) fn start_drain(&mut self, cluster: ClusterId, schedule: Schedule, force: bool) -> Verdict {
        let from_percent = self.member(&cluster)?.view.steering.accepted_percent;
        if let Some(running) = self.state.running_drain() {
            return Err(Refusal::DrainRunning(running.cluster.clone()));
        }
        if let Some(running) = &self.state.drills.running {
            let running = running.drill.id;
            return Err(Refusal::DrillRunning { running });
        }
        schedule.check(from_percent).map_err(Refusal::DrainSchedule)?;
        let mut drain = Drain {
            id: self.index,
            cluster: cluster.clone(),
            from_percent,
            schedule,
            tallies: vec![Tally::default()],
            step_began_ms: self.state.clock_ms,
            receivers: BTreeSet::new(),
            staying: BTreeSet::new(),
            reported_ms: BTreeMap::new(),
            preparation: None,
            public: Vec::new(),
            end: None,
        };
        if drain.schedule.rules >= Rules::PublicCalls && drain.schedule.steps.last() == Some(&0) {
            drain.public = self.state.shared_gateways(&cluster);
        }
        if drain.lowers_share() {
            for (key, outlook) in self.state.outlooks(&cluster) {
                drain.receivers.extend(outlook.receivers);
                drain.staying.extend(outlook.obstacle.map(|_| key.clone()));
            }
        } else {
            drain.receivers.insert(cluster.clone());
            // They stay again after a roll-back.
            let last = self.state.drains.get(&cluster);
            if let Some(last) = last.filter(|_| drain.schedule.rules >= Rules::AllAnswers) {
                drain.staying.clone_from(&last.staying);
            }
        }
        if drain.lowers_share() && !force && !drain.staying.is_empty() {
            let services = drain.staying.into_iter().collect();
            return Err(Refusal::DrainLeavesCalls { cluster, services });
        }

        let requirements = self.state.requirements(&drain);
        drain.preparation = (!requirements.is_empty()).then(|| Preparation::new(requirements, force));

        self.state.drains.insert(cluster.clone(), drain);
        self.announce_drain(&cluster);
        Ok(Reply::Done)
    }

    /// Lets `cluster` accept all calls at once.
    pub(super) fn cancel_drain(&mut self, cluster: &ClusterId) -> Verdict {
        self.member(cluster)?;
        if let Some(drain) = self.state.drains.get_mut(cluster) {
            drain.finish(End::Cancelled);
        }
        self.announce_drain(cluster);
        Ok(Reply::Done)
    }

    pub(super) fn close_connections(&mut self, cluster: ClusterId, after: Duration) -> Verdict {
        let id = self.index;
        let steering = &mut self.member(&cluster)?.view.steering;
        if !steering.is_drained() || steering.step.is_some() {
            return Err(Refusal::NotDrained(cluster));
        }

        steering.closing = Some(Closing { id, after });
        self.changed.insert(EntryKey::Member(cluster));
        Ok(Reply::Done)
    }

    pub(super) fn report_drain(&mut self, by: ClusterId, report: &StepTally) -> Verdict {
        self.member(&by)?;
        let mut drains = self.state.drains.values_mut();
        if let Some(drain) = drains.find(|drain| drain.end.is_none()) {
            drain.add_report(by, report, self.state.clock_ms);
            let cluster = drain.cluster.clone();
            self.announce_drain(&cluster);
        }
        Ok(Reply::Done)
    }

    /// Ends the current step of the running drain if it is over.
    pub(super) fn continue_drain(&mut self) {
        self.prepare_drain();

        let running = self.state.running_drain();
        let next = running.and_then(|drain| Some((drain.cluster.clone(), self.state.after_step(drain)?)));
        let Some((cluster, next)) = next else {
            return;
        };
        match (self.state.drains.get_mut(&cluster), next) {
            (Some(drain), Ok(())) => drain.advance(self.state.clock_ms),
            (Some(drain), Err(reason)) => drain.finish(End::RolledBack(reason)),
            (None, _) => {}
        }
        self.announce_drain(&cluster);
    }

    fn prepare_drain(&mut self) {
        let Some(drain) = self
            .state
            .running_drain()
            .filter(|drain| drain.preparation.is_some())
        else {
            return;
        };
        let cluster = drain.cluster.clone();
        let requirements = self.state.requirements(drain);

        if let Some(drain) = self.state.drains.get_mut(&cluster) {
            drain.prepare(requirements, self.state.clock_ms);
        }
        self.announce_drain(&cluster);
    }

    fn announce_drain(&mut self, cluster: &ClusterId) {
        if self.state.copy_drain_to_member(cluster) {
            self.changed.insert(EntryKey::Member(cluster.clone()));
        }
    }
}

impl State {
    /// Gives the member the share and the step of its drain. Returns whether they have changed.
    fn copy_drain_to_member(&mut self, cluster: &ClusterId) -> bool {
        let (Some(drain), Some(member)) = (self.drains.get(cluster), self.members.get_mut(cluster)) else {
            return false;
        };
        let steering = &mut member.view.steering;
        let before = *steering;
        steering.accepted_percent = drain.accepted_percent();
        steering.step = drain.step();
        if *steering != before {
            steering.closing = None;
        }
        *steering != before
    }

    /// Rolls back a drain that ran when the back-up was taken.
    pub(super) fn roll_back_restored_drain(&mut self) {
        if let Some(drain) = self.drains.values_mut().find(|drain| drain.end.is_none()) {
            drain.finish(End::RolledBack(
                "the brokers were restored from a backup".to_owned(),
            ));
            let cluster = drain.cluster.clone();
            self.copy_drain_to_member(&cluster);
        }
    }
}
