//! A model of a Deployment in Kubernetes. The simulation of the whole clusterset uses this file too.

use rand::RngExt;
use rand::rngs::StdRng;

use super::{Autoscaler, Floor, Range, Workload, Write};

#[derive(Debug)]
pub(crate) struct Deployment {
    pub(crate) range: Range,
    /// What Git has.
    pub(crate) original: Workload,
    pub(crate) workload: Workload,
    pub(crate) ready: u32,
}

impl Deployment {
    /// A primary is larger than a standby.
    pub(crate) fn random(is_primary: bool, rng: &mut StdRng) -> Self {
        let own = rng.random_range(if is_primary { 4..10 } else { 0..3 });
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

        Self {
            range,
            original: workload,
            workload,
            ready: own,
        }
    }

    /// A tool applies the unchanged manifests. Those with an autoscaler may have `replicas` too.
    pub(crate) fn sync(&mut self, rng: &mut StdRng) {
        self.workload.autoscaler = self.original.autoscaler;
        if self.original.autoscaler.is_none() || rng.random_bool(0.5) {
            self.workload.replicas = self.original.replicas;
        }
    }

    /// The autoscaler acts, unless there are no pods, and one more pod gets ready.
    pub(crate) fn run(&mut self) {
        let workload = &mut self.workload;
        if let Some(autoscaler) = workload.autoscaler.filter(|_| workload.replicas > 0) {
            workload.replicas = self.original.replicas.max(autoscaler.min);
        }

        workload.created = workload.replicas;
        self.ready = (self.ready + 1).min(workload.replicas);
    }

    /// Applies a write of `floor`. Some writes are lost, and some of their answers.
    pub(crate) fn apply(&mut self, write: Option<Write>, floor: &mut Floor, rng: &mut StdRng) {
        let arrived = write.filter(|_| rng.random_bool(0.8));
        match (arrived, &mut self.workload.autoscaler) {
            (Some(Write::Minimum(count)), Some(autoscaler)) => autoscaler.min = count,
            (Some(Write::Replicas(count)), _) => self.workload.replicas = count,
            _ => return,
        }

        if rng.random_bool(0.8) {
            floor.confirm();
        }
    }

    /// No cluster needs more than the `total` pods of all users. More would be the cover of a cover.
    pub(crate) fn is_within_bounds(&self, total: u32) -> bool {
        let max = self.range.max.min(total);
        (self.original.minimum()..=max).contains(&self.workload.minimum())
            && (self.original.replicas..=max).contains(&self.workload.replicas)
    }
}
