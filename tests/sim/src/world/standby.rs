//! A run in which three clusters scale one service, through partitions, restarts, drains and lost brokers. A second writer
//! resets the replicas now and then.

#[path = "../../../../lib/clusterset/src/operations/scaling/tests/deployment.rs"]
mod deployment;
mod member;

use std::time::Duration;

use rand::RngExt;
use tombolo_clusterset::operations::scaling::{Autoscaler, Floor, RELEASE_AFTER, Range, Workload, Write};

use self::member::Member;
use super::{Violation, World};
use crate::faults::Faults;
use crate::fixture;

const FAULT_SECONDS: u32 = 120;

/// The time in which the others must cover a lost cluster.
const COVER_SECONDS: u32 = 30;

/// The time in which a floor that someone has undone must be back. A write can fail several times.
const REWRITE_SECONDS: u32 = 15;

/// The chance of a sync of the manifests in each second and cluster.
const SYNC_CHANCE: f64 = 0.05;

/// A broker may still commit the first try of a repeated call for so long. That would bring a drain or confinement back.
const LATE_CALL_SECONDS: u32 = 10;

/// What a release may take beyond its delay, because writes fail.
const RELEASE_RESERVE: Duration = Duration::from_secs(30);

impl World {
    /// Runs the phases. With `forgets`, agents lose their records at a restart, which is a bug that the checks must find.
    ///
    /// # Errors
    /// The first failed invariant.
    pub fn run_standby(mut self, forgets: bool) -> Result<(), Violation> {
        self.agents.truncate(3);
        self.gateways.truncate(3);
        self.create_clusterset()?;
        let mut all = [0, 1, 2].map(|number| Member::new(number, forgets, &mut self.env.rng));
        (0..20).try_for_each(|_| self.scale_for_a_second(&mut all))?;

        self.lose_primary_and_brokers(&mut all)?;

        let mut faults = Faults::long();
        for _ in 0..FAULT_SECONDS {
            faults.step(&mut self);
            if self.env.rng.random_bool(0.1) {
                self.operator
                    .steer(&self.clusters(), &fixture::keys()[0], &mut self.env);
            }
            for one in &mut all {
                if self.env.rng.random_bool(SYNC_CHANCE) {
                    one.pods.sync(&mut self.env.rng);
                }
            }
            self.scale_for_a_second(&mut all)?;
        }
        faults.heal(&mut self);
        self.until("the operator's calls", RELEASE_RESERVE, |world| {
            world
                .operator
                .is_idle()
                .then_some(())
                .ok_or_else(|| "one has no answer".to_owned())
        })?;
        (0..LATE_CALL_SECONDS).try_for_each(|_| self.scale_for_a_second(&mut all))?;
        self.operator.undrain(self.clusters(), &self.env);
        self.converge()?;

        let end = self.env.now + RELEASE_AFTER + RELEASE_RESERVE;
        while let Some(raised) = all.iter().find(|one| !one.has_returned()) {
            if self.env.now >= end {
                return Err(self.violation("all floors return", raised.to_string()));
            }
            self.scale_for_a_second(&mut all)?;
        }
        Ok(())
    }

    /// Afterwards all agents restart.
    fn lose_primary_and_brokers(&mut self, all: &mut [Member; 3]) -> Result<(), Violation> {
        self.brokers
            .iter_mut()
            .for_each(|broker| broker.crash(&mut self.env));
        self.agents[0].crash(&mut self.env);
        self.gateways[0].crash(&mut self.env);
        (0..COVER_SECONDS).try_for_each(|_| self.scale_for_a_second(all))?;

        self.check_cover(all, "a loss is covered")?;

        all.iter_mut().for_each(|one| one.pods.sync(&mut self.env.rng));
        (0..REWRITE_SECONDS).try_for_each(|_| self.scale_for_a_second(all))?;
        self.check_cover(all, "a sync ends no cover")?;

        self.agents[1..]
            .iter_mut()
            .for_each(|agent| agent.crash(&mut self.env));
        self.scale_for_a_second(all)?;
        self.brokers
            .iter_mut()
            .for_each(|broker| broker.restart(&mut self.env));
        self.agents
            .iter_mut()
            .for_each(|agent| agent.start(&mut self.env));
        self.gateways[0].start(&mut self.env);
        Ok(())
    }

    fn check_cover(&self, all: &[Member; 3], invariant: &'static str) -> Result<(), Violation> {
        let [primary, one, other] = all;
        let wanted =
            (primary.pods.original.replicas + one.pods.original.replicas + other.pods.original.replicas)
                .min(one.pods.range.max + other.pods.range.max);
        if one.pods.workload.replicas + other.pods.workload.replicas != wanted {
            return Err(self.violation(invariant, format!("{primary}; {one}; {other}")));
        }
        Ok(())
    }

    fn scale_for_a_second(&mut self, all: &mut [Member; 3]) -> Result<(), Violation> {
        let total = all.iter().map(|one| one.pods.original.replicas).sum();
        for (number, one) in all.iter_mut().enumerate() {
            one.step(&mut self.agents[number], &self.gateways[number], &mut self.env);
            if !one.pods.is_within_bounds(total) {
                return Err(self.violation("floors keep their bounds", one.to_string()));
            }
        }

        let end = self.env.now + Duration::from_secs(1);
        while self.env.now < end {
            self.tick()?;
        }
        Ok(())
    }
}
