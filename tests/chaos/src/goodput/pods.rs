//! When the pods of a [`Plan`] answer. The simulation and the real servers share this.

use super::plan::{FAILS_AT, Failure, PRIMARY, Plan, WORK};

#[derive(Debug)]
pub(super) struct Pods {
    plan: Plan,
    /// When each pod has worked off its queue.
    free_at: [Vec<f64>; 2],
    link_free_at: f64,
}

impl Pods {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            plan: plan.clone(),
            free_at: plan.pods.map(|count| vec![0.0; count]),
            link_free_at: 0.0,
        }
    }

    /// When a call that arrives `now` is answered. None: never. A queue drops a call whose client has left, but work that has
    /// begun is completed.
    pub(super) fn answer_at(&mut self, cluster: usize, pod: usize, now: f64) -> Option<f64> {
        let plan = &self.plan;
        let failure = if now >= FAILS_AT {
            plan.failure
        } else {
            Failure::None
        };
        let pass = |free_at: &mut f64, arrival: f64, work: f64| {
            *free_at = Some(free_at.max(arrival)).filter(|start| *start < now + plan.deadline)? + work;
            Some(*free_at)
        };

        let pod = &mut self.free_at[cluster][pod];
        match (failure, cluster) {
            (Failure::SlowEverywhere, _) | (Failure::Hang, PRIMARY) => None,
            (Failure::SlowPods(factor), PRIMARY) => pass(pod, now, factor * WORK),
            (Failure::ThinLink(_), PRIMARY) => {
                let arrival = pass(&mut self.link_free_at, now, 1.0 / plan.capacity(PRIMARY))?;
                pass(pod, arrival, WORK)
            }
            _ => pass(pod, now, WORK),
        }
    }
}
