//! The workload of one cluster, with a model of Kubernetes around the product's floor.

use std::fmt;

use rand::rngs::StdRng;
use tombolo_clusterset::operations::scaling::{Floor, Losses, Memory, Request, ScaleTarget, Situation};
use tombolo_clusterset::{Endpoint, Readiness};
use tombolo_discovery::manifest::Manifests;

use super::deployment::Deployment;
use crate::agent::Agent;
use crate::environment::Environment;
use crate::fixture;
use crate::gateway::Gateway;

pub(super) struct Member {
    pub(super) pods: Deployment,
    number: usize,
    manifests: Manifests,
    stored: Memory,
    forgets: bool,
    /// None while the agent is down.
    floor: Option<Floor>,
    losses: Losses,
}

impl Member {
    /// Cluster 0 is the large one.
    pub(super) fn new(number: usize, forgets: bool, rng: &mut StdRng) -> Self {
        let pods = Deployment::random(number == 0, rng);

        let mut manifests = Manifests::default();
        while !manifests.exports.contains_key(&fixture::keys()[0]) {
            manifests = Manifests::default();
            fixture::change(&mut manifests, number, rng);
        }
        for export in manifests.exports.values_mut() {
            export.scale = Some(Ok(Request {
                target: ScaleTarget::Deployment("cart".to_owned()),
                range: pods.range,
            }));
        }

        Self {
            pods,
            number,
            manifests,
            stored: Memory::default(),
            forgets,
            floor: None,
            losses: Losses::default(),
        }
    }

    pub(super) fn has_returned(&self) -> bool {
        self.pods.workload == self.pods.original && self.stored.floor == self.pods.range.min
    }

    pub(super) fn step(&mut self, agent: &mut Agent, gateway: &Gateway, env: &mut Environment) {
        self.run_kubernetes();
        agent.apply(self.manifests.clone(), env);

        let now = env.instant();
        let Some((snapshot, reconciler)) = agent.snapshot.clone().zip(agent.reconciler()) else {
            self.floor = None;
            self.losses = Losses::default();
            return;
        };
        let restored = if self.forgets {
            Memory::default()
        } else {
            self.stored
        };
        let floor = self.floor.get_or_insert_with(|| Floor::new(restored, now));
        self.losses.observe(&snapshot, &gateway.link_states(), now);

        let situation = Situation {
            snapshot: &snapshot,
            losses: &self.losses,
            stopping: None,
            now,
        };
        for (key, service) in reconciler.scaled_services() {
            let write = floor.step(self.pods.range, &self.pods.workload, &service, &situation);
            self.stored = floor.memory;
            agent.set_capacities(
                self.stored.capacity.map(|one| (key, one)).into_iter().collect(),
                env,
            );

            self.pods.apply(write, floor, &mut env.rng);
        }
    }

    fn run_kubernetes(&mut self) {
        self.pods.run();

        let pod = |at: u32| Endpoint {
            address: [10, 1 + self.number as u8, 0, 1 + at as u8].into(),
            readiness: Readiness::Ready,
            hostname: None,
            zone: String::new(),
            node: String::new(),
            labels: Default::default(),
        };
        for manifest in self
            .manifests
            .slices
            .values_mut()
            .flat_map(|slices| slices.values_mut())
        {
            manifest.slice.endpoints = (0..self.pods.ready).map(pod).collect();
        }
    }
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "c{} is {:?}, by {:?}", self.number, self.pods, self.stored)
    }
}
