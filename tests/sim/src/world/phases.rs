//! The phases of a run: create the clusterset, cause faults, converge, lose one cluster.

use std::time::Duration;

use rand::RngExt;
use tombolo_broker::command::Description;
use tombolo_clusterset::{ClusterId, Readiness, ServiceKey};

use super::{CONVERGENCE_TIMEOUT, FAULT_PHASE, FLOW_TIMEOUT, Violation, WITHDRAWAL_TIMEOUT, World};
use crate::agent::{Agent, gateways};
use crate::faults::Faults;
use crate::fixture;
use crate::gateway::FlowState;
use crate::invariants::{convergence, withdrawal};

impl World {
    pub(super) fn run_phases(&mut self) -> Result<(), Violation> {
        self.create_clusterset()?;
        let mut faults = Faults::default();
        let end = self.env.now + FAULT_PHASE;
        while self.env.now < end {
            faults.step(self);
            self.make_random_change();
            self.tick()?;
        }
        self.env.note(format_args!("all faults end"));
        faults.heal(self);
        self.converge()?;
        self.check_reachability()?;
        self.lose_cluster()
    }

    pub(super) fn create_clusterset(&mut self) -> Result<(), Violation> {
        let is_idle = |world: &mut Self| {
            if world.operator.is_idle() {
                Ok(())
            } else {
                Err("the operator is waiting for an answer".to_owned())
            }
        };
        self.operator.create_clusterset(&self.env);
        self.until("creation of the clusterset", Duration::from_secs(30), is_idle)?;
        for number in 0..self.agents.len() {
            self.join(number);
            self.agents[number].start(&mut self.env);
            for _ in 0..3 {
                self.change_manifests(number);
            }
        }
        self.until("joining", Duration::from_secs(30), is_idle)
    }

    pub(super) fn join(&mut self, number: usize) {
        let site = &self.agents[number].site;
        let description = Description {
            locality: site.locality.clone(),
            network: site.network.clone(),
            gateways: gateways(number),
            network_gateways: Vec::new(),
            ingresses: Vec::new(),
            unix_ms: self.env.wall_ms(0),
        };
        let replace = self.history.newest().members.contains_key(&site.cluster);
        self.operator
            .join(number, site.cluster.clone(), description, replace, &self.env);
    }

    pub(super) fn change_manifests(&mut self, number: usize) {
        let mut manifests = self.agents[number].manifests.clone();
        let what = fixture::change(&mut manifests, number, &mut self.env.rng);
        self.env.note(format_args!("{what}"));
        self.agents[number].apply(manifests, &mut self.env);
    }

    pub(super) fn clusters(&self) -> Vec<ClusterId> {
        self.agents
            .iter()
            .map(|agent| agent.site.cluster.clone())
            .collect()
    }

    /// Makes one random change, or opens a flow.
    pub(super) fn make_random_change(&mut self) {
        if self.env.now < self.next_change_at {
            return;
        }
        self.next_change_at = self.env.now + Duration::from_millis(self.env.rng.random_range(50..400));
        let number = self.env.rng.random_range(0..self.agents.len());
        let keys = fixture::keys();
        let key = keys[self.env.rng.random_range(0..keys.len())].clone();
        match self.env.rng.random_range(0..100) {
            0..35 => self.change_manifests(number),
            35..65 => drop(self.gateways[number].open(&key, &mut self.env)),
            65..73 => self.operator.steer(&self.clusters(), &key, &mut self.env),
            73..85 => {
                let peer = self.env.rng.random_range(0..self.agents.len());
                self.gateways[number].request_without_grant(peer, &key, 80, &mut self.env);
            }
            85..97 => self
                .operator
                .change_policy(&self.clusters(), &keys, &mut self.env),
            _ => match self.evicted.take() {
                Some(number) => self.join(number),
                None => {
                    self.evicted = Some(number);
                    self.operator
                        .evict(self.agents[number].site.cluster.clone(), &mut self.env);
                }
            },
        }
    }

    pub(super) fn converge(&mut self) -> Result<(), Violation> {
        self.operator
            .remove_policies(&self.clusters(), &fixture::keys(), &self.env);
        self.until("convergence", CONVERGENCE_TIMEOUT, |world| {
            if !world.operator.is_idle() {
                return Err("the operator is waiting for an answer".to_owned());
            }
            let members = world.history.newest().members.clone();
            // An agent may miss that it has joined: its broker gave up the call, but the entry was committed later.
            let is_member = |agent: &&Agent| {
                let member = members.get(&agent.site.cluster);
                member.is_some_and(|member| member.joined == agent.joined)
            };
            let mut missing = world.agents.iter().filter(|agent| !is_member(agent));
            let missing = missing.next().map(|agent| agent.number);
            if let Some(number) = missing {
                world.join(number);
            }
            convergence::check(world.view())
        })
    }

    /// Every cluster can reach every service that it may import and that has a ready endpoint.
    pub(super) fn check_reachability(&mut self) -> Result<(), Violation> {
        for number in 0..self.gateways.len() {
            for key in &self.reachable_services(number) {
                let Some(flow) = self.gateways[number].open(key, &mut self.env) else {
                    return Err(self.violation("reachability", format!("c{number} does not import {key}")));
                };
                self.until("reachability", FLOW_TIMEOUT, |world| {
                    match world.gateways[number].outcome(flow) {
                        FlowState::Connected => Ok(()),
                        outcome => Err(format!("a flow of c{number} to {key} is {outcome:?}")),
                    }
                })?;
            }
        }
        Ok(())
    }

    /// The services that cluster `number` may import and that have a ready endpoint. Some grants may still exist after
    /// [`Self::converge`], because a lost call of the operator is repeated.
    fn reachable_services(&self, number: usize) -> Vec<ServiceKey> {
        let state = self.history.newest();
        let importer = &self.agents[number].site.cluster;
        let is_served = |key: &ServiceKey| {
            let records = state.exports.get(key).into_iter().flatten();
            let granted = records.filter(|(exporter, _)| state.may_import(key, exporter, importer));
            let mut ends = granted
                .flat_map(|(_, record)| &record.export.slices)
                .flat_map(|slice| &slice.endpoints);
            ends.any(|endpoint| endpoint.readiness == Readiness::Ready)
        };
        fixture::keys().into_iter().filter(is_served).collect()
    }

    /// Stops one cluster for good.
    pub(super) fn lose_cluster(&mut self) -> Result<(), Violation> {
        let lost = self.env.rng.random_range(0..self.agents.len());
        self.agents[lost].crash(&mut self.env);
        self.gateways[lost].crash(&mut self.env);
        self.until("withdrawal", WITHDRAWAL_TIMEOUT, |world| {
            withdrawal::check(world.view(), lost)
        })
    }

    pub(super) fn until(
        &mut self,
        what: &'static str,
        within: Duration,
        is_reached: impl Fn(&mut Self) -> Result<(), String>,
    ) -> Result<(), Violation> {
        let end = self.env.now + within;
        loop {
            match is_reached(self) {
                Ok(()) => return Ok(()),
                Err(missing) if self.env.now >= end => return Err(self.violation(what, missing)),
                Err(_) => self.tick()?,
            }
        }
    }
}
