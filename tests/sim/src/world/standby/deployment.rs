//! The workload of one cluster, with a model of Kubernetes around the product's floor.

use std::fmt;

use rand::RngExt;
use rand::rngs::StdRng;
use tombolo_clusterset::operations::scaling::{
    Autoscaler, Floor, Losses, Memory, Range, Request, ScaleTarget, Situation, Workload, Write,
};
use tombolo_clusterset::{Endpoint, Readiness};
use tombolo_discovery::manifest::Manifests;

use crate::agent::Agent;
use crate::environment::Environment;
use crate::fixture;
use crate::gateway::Gateway;

pub(super) struct Deployment {
    /// The pods that the user wants.
    pub(super) own: u32,
    pub(super) range: Range,
    pub(super) workload: Workload,
    original: Workload,
    number: usize,
    manifests: Manifests,
    ready: u32,
    stored: Memory,
    forgets: bool,
    /// None while the agent is down.
    floor: Option<Floor>,
    losses: Losses,
}

impl Deployment {
    /// Cluster 0 is the large one.
    pub(super) fn new(number: usize, forgets: bool, rng: &mut StdRng) -> Self {
        let own = rng.random_range(if number == 0 { 4..10 } else { 0..3 });
        let range = Range {
            min: rng.random_range(0..=own),
            max: own + rng.random_range(1..20),
        };
        let autoscaler = Autoscaler {
            min: rng.random_range(range.min..=own).max(1),
            max: 50,
            is_of_keda: false,
        };
        let workload = Workload {
            replicas: own,
            created: own,
            unscheduled: 0,
            autoscaler: rng.random_bool(0.5).then_some(autoscaler),
        };

        let mut manifests = Manifests::default();
        while !manifests.exports.contains_key(&fixture::keys()[0]) {
            manifests = Manifests::default();
            fixture::change(&mut manifests, number, rng);
        }
        for export in manifests.exports.values_mut() {
            export.scale = Some(Ok(Request {
                target: ScaleTarget::Deployment("cart".to_owned()),
                range,
            }));
        }

        Self {
            own,
            range,
            workload,
            original: workload,
            number,
            manifests,
            ready: own,
            stored: Memory::default(),
            forgets,
            floor: None,
            losses: Losses::default(),
        }
    }

    /// No cluster needs more than the `total` pods of all users. More would be the cover of a cover.
    pub(super) fn is_within_bounds(&self, total: u32) -> bool {
        let max = self.range.max.min(total);
        (self.original.minimum()..=max).contains(&self.workload.minimum())
            && (self.own..=max).contains(&self.workload.replicas)
    }

    pub(super) fn has_returned(&self) -> bool {
        self.workload == self.original && self.stored.floor == self.range.min
    }

    /// A tool applies the unchanged manifests. Those with an autoscaler may have `replicas` too.
    pub(super) fn sync(&mut self, rng: &mut StdRng) {
        self.workload.autoscaler = self.original.autoscaler;
        if self.original.autoscaler.is_none() || rng.random_bool(0.5) {
            self.workload.replicas = self.original.replicas;
        }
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
            let write = floor.step(self.range, &self.workload, &service, &situation);
            self.stored = floor.memory;
            agent.set_capacities(
                self.stored.capacity.map(|one| (key, one)).into_iter().collect(),
                env,
            );

            // Some writes are lost, and some of their answers.
            match (
                write.filter(|_| env.rng.random_bool(0.8)),
                &mut self.workload.autoscaler,
            ) {
                (Some(Write::Minimum(count)), Some(autoscaler)) => autoscaler.min = count,
                (Some(Write::Replicas(count)), _) => self.workload.replicas = count,
                _ => continue,
            }
            if env.rng.random_bool(0.8) {
                floor.confirm();
            }
        }
    }

    /// The autoscaler acts, unless there are no pods, and one more pod gets ready.
    fn run_kubernetes(&mut self) {
        let workload = &mut self.workload;
        if let Some(autoscaler) = workload.autoscaler.filter(|_| workload.replicas > 0) {
            workload.replicas = self.own.max(autoscaler.min);
        }
        workload.created = workload.replicas;
        self.ready = (self.ready + 1).min(workload.replicas);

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
            manifest.slice.endpoints = (0..self.ready).map(pod).collect();
        }
    }
}

impl fmt::Display for Deployment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            number,
            original,
            workload,
            range,
            stored,
            ..
        } = self;
        write!(
            f,
            "c{number} with {range:?} was {original:?} and is {workload:?}, by {stored:?}"
        )
    }
}
