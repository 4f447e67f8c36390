//! Decides when and how pods answer. It needs no clock, so a simulation can use it too.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// How the pods of a service treat calls. A call itself says how much work it is.
#[derive(Debug, Clone, Copy)]
pub struct Behaviour {
    /// These calls get no answer.
    pub hangs: Share,
    /// These calls get `error_status` at once.
    pub errors: Share,
    pub error_status: u16,
    /// The other calls take so many times their work, plus `delay`.
    pub slowdown: f64,
    pub delay: Duration,
    /// None: a pod serves any number of calls at once.
    pub queue: Option<Queue>,
}

/// A part of the calls.
#[derive(Debug, Clone, Copy)]
pub enum Share {
    None,
    All,
    /// Each call has this probability.
    Random(f64),
    /// Every n-th call.
    Every(u64),
}

/// The limited capacity of pods. Work that has begun is completed, even if its client has left.
#[derive(Debug, Clone, Copy)]
pub struct Queue {
    /// The calls that one pod serves at once.
    pub workers: usize,
    /// The calls a second of a bottleneck in front of all pods.
    pub shared_rate: Option<f64>,
    /// A call that would wait so long is not served.
    pub wait_max: Duration,
    /// It gets this status at once. None: it gets no answer.
    pub refusal: Option<u16>,
}

/// The answer to a call.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Answer {
    /// When it is sent, in seconds.
    pub at: f64,
    pub status: u16,
}

/// The pods of one service in one cluster.
#[derive(Debug)]
pub struct Pods {
    pub behaviour: Behaviour,
    rng: StdRng,
    calls: u64,
    /// When each worker of each pod has worked off its queue.
    free_at: BTreeMap<usize, Vec<f64>>,
    bottleneck_free_at: f64,
}

impl Behaviour {
    /// Each call succeeds after its work.
    pub const HEALTHY: Self = Self {
        hangs: Share::None,
        errors: Share::None,
        error_status: 500,
        slowdown: 1.0,
        delay: Duration::ZERO,
        queue: None,
    };

    /// No call is answered.
    pub const HANGING: Self = Self {
        hangs: Share::All,
        ..Self::HEALTHY
    };

    /// A share of the calls gets `status`.
    pub const fn failing(errors: Share, status: u16) -> Self {
        Self {
            errors,
            error_status: status,
            ..Self::HEALTHY
        }
    }
}

impl Pods {
    /// Healthy pods. `seed` decides which calls a random share hits.
    pub fn new(seed: u64) -> Self {
        Self {
            behaviour: Behaviour::HEALTHY,
            rng: StdRng::seed_from_u64(seed),
            calls: 0,
            free_at: BTreeMap::new(),
            bottleneck_free_at: 0.0,
        }
    }

    /// The answer to a call that reaches `pod` at `now` seconds. None: it gets none.
    pub fn answer(&mut self, pod: usize, now: f64, work: Duration) -> Option<Answer> {
        let behaviour = self.behaviour;
        let at_once = |status| Answer { at: now, status };
        let served = |at| Answer { at, status: 200 };
        self.calls += 1;

        if self.hits(behaviour.hangs) {
            return None;
        }
        if self.hits(behaviour.errors) {
            return Some(at_once(behaviour.error_status));
        }

        let work = behaviour.slowdown * work.as_secs_f64() + behaviour.delay.as_secs_f64();
        match behaviour.queue {
            None => Some(served(now + work)),
            Some(queue) => self
                .enqueue(queue, pod, now, work)
                .map(served)
                .or(queue.refusal.map(at_once)),
        }
    }

    fn hits(&mut self, share: Share) -> bool {
        match share {
            Share::None => false,
            Share::All => true,
            Share::Random(probability) => self.rng.random_bool(probability),
            Share::Every(period) => self.calls.is_multiple_of(period),
        }
    }

    /// When the work is done. None if the call would wait too long.
    fn enqueue(&mut self, queue: Queue, pod: usize, now: f64, work: f64) -> Option<f64> {
        let latest_start = now + queue.wait_max.as_secs_f64();
        let pass = |free_at: &mut f64, arrival: f64, work: f64| {
            *free_at = Some(free_at.max(arrival)).filter(|start| *start < latest_start)? + work;
            Some(*free_at)
        };

        let arrival = match queue.shared_rate {
            Some(rate) => pass(&mut self.bottleneck_free_at, now, 1.0 / rate)?,
            None => now,
        };

        let workers = self.free_at.entry(pod).or_default();
        workers.resize(queue.workers, 0.0);
        pass(workers.iter_mut().min_by(|a, b| a.total_cmp(b))?, arrival, work)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_refuses_or_drops_calls() {
        for refusal in [Some(503), None] {
            let mut pods = Pods::new(0);
            pods.behaviour.slowdown = 2.0;
            pods.behaviour.queue = Some(Queue {
                workers: 2,
                shared_rate: None,
                wait_max: Duration::from_secs(3),
                refusal,
            });

            let answers = [0, 0, 0, 0, 0, 1].map(|pod| pods.answer(pod, 0.0, Duration::from_secs(1)));
            let served = |at| Some(Answer { at, status: 200 });
            let refused = refusal.map(|status| Answer { at: 0.0, status });
            assert_eq!(
                answers,
                [
                    served(2.0),
                    served(2.0),
                    served(4.0),
                    served(4.0),
                    refused,
                    served(2.0)
                ]
            );
        }
    }
}
