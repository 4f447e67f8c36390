//! Decides when and how pods answer. It needs no clock, so the simulation and the lab's server share it. Times are seconds.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

/// How the pods of a service treat calls. A call itself says how much work it is.
#[derive(Debug, Clone, Copy)]
pub struct Behaviour {
    /// These calls get no answer.
    pub hangs: Share,
    /// These calls get `error_status` at once.
    pub errors: Share,
    pub error_status: u16,
    /// Only the first so many pods have these two faults.
    pub faulty_pods: usize,
    /// No work begins before this time.
    pub paused_until: f64,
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
    /// The calls that it serves at once.
    pub workers: usize,
    /// Whether all pods have one queue together. Otherwise each has its own.
    pub is_shared: bool,
    /// The calls a second of a bottleneck in front of all pods.
    pub shared_rate: Option<f64>,
    /// Whether it skips a call whose client has left before its turn.
    pub skips_abandoned: bool,
    /// A call that would wait longer gets 503 at once.
    pub sheds_after: Option<Duration>,
}

/// A call, as its pod sees it.
#[derive(Debug, Clone, Copy)]
pub struct Job {
    /// The time that a healthy pod needs for it.
    pub work: f64,
    /// Its client leaves after this time.
    pub patience: f64,
    /// Whether it gets 500 after its work.
    pub is_faulty: bool,
    /// Uniform from 0 to 1. [`Share::Random`] hits the calls below its probability.
    pub luck: f64,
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
    calls: u64,
    /// For each queue, when its workers have worked off their calls. The bits of positive numbers sort as the numbers do.
    free_at: Vec<BinaryHeap<Reverse<u64>>>,
    bottleneck_free_at: f64,
}

impl Behaviour {
    /// Each call succeeds after its work.
    pub const HEALTHY: Self = Self {
        hangs: Share::None,
        errors: Share::None,
        error_status: 500,
        faulty_pods: usize::MAX,
        paused_until: 0.0,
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

impl Default for Pods {
    fn default() -> Self {
        Self {
            behaviour: Behaviour::HEALTHY,
            calls: 0,
            free_at: Vec::new(),
            bottleneck_free_at: 0.0,
        }
    }
}

impl Pods {
    /// The answer to a call that reaches `pod` at `now`. None: it gets none.
    pub fn answer(&mut self, pod: usize, now: f64, job: Job) -> Option<Answer> {
        let behaviour = self.behaviour;
        self.calls += 1;

        if pod < behaviour.faulty_pods && self.hits(behaviour.hangs, job) {
            return None;
        }
        if pod < behaviour.faulty_pods && self.hits(behaviour.errors, job) {
            return Some(Answer {
                at: now,
                status: behaviour.error_status,
            });
        }

        let work = behaviour.slowdown * job.work + behaviour.delay.as_secs_f64();
        let earliest = now.max(behaviour.paused_until);
        let start = match behaviour.queue {
            None => earliest,
            Some(queue) => {
                let of_client = if queue.skips_abandoned {
                    job.patience
                } else {
                    f64::INFINITY
                };
                let wait_max = queue.sheds_after.map_or(of_client, |limit| limit.as_secs_f64());

                match self.enqueue(queue, pod, earliest..now + wait_max, work) {
                    Some(start) => start,
                    None => return queue.sheds_after.map(|_| Answer { at: now, status: 503 }),
                }
            }
        };

        Some(Answer {
            at: start + work,
            status: if job.is_faulty { 500 } else { 200 },
        })
    }

    fn hits(&self, share: Share, job: Job) -> bool {
        match share {
            Share::None => false,
            Share::All => true,
            Share::Random(probability) => job.luck < probability,
            Share::Every(period) => self.calls.is_multiple_of(period),
        }
    }

    /// When the work begins. None unless that is within `allowed`.
    fn enqueue(&mut self, queue: Queue, pod: usize, allowed: std::ops::Range<f64>, work: f64) -> Option<f64> {
        let mut start = allowed.start;
        if let Some(rate) = queue.shared_rate {
            start = Some(start.max(self.bottleneck_free_at)).filter(|start| allowed.contains(start))?;
            self.bottleneck_free_at = start + 1.0 / rate;
        }

        let number = if queue.is_shared { 0 } else { pod };
        if self.free_at.len() <= number {
            self.free_at.resize_with(number + 1, BinaryHeap::new);
        }
        let workers = &mut self.free_at[number];
        while workers.len() > queue.workers {
            workers.pop();
        }
        while workers.len() < queue.workers {
            workers.push(Reverse(0));
        }

        let mut first_free = workers.peek_mut()?;
        start = Some(start.max(f64::from_bits(first_free.0))).filter(|start| allowed.contains(start))?;
        *first_free = Reverse((start + work).to_bits());
        Some(start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_sheds_or_skips_calls() {
        for sheds_after in [Some(Duration::from_secs(3)), None] {
            let mut pods = Pods::default();
            pods.behaviour.slowdown = 2.0;
            pods.behaviour.queue = Some(Queue {
                workers: 2,
                is_shared: false,
                shared_rate: None,
                skips_abandoned: true,
                sheds_after,
            });

            let job = Job {
                work: 1.0,
                patience: 3.0,
                is_faulty: false,
                luck: 0.5,
            };
            let answers = [0, 0, 0, 0, 0, 1].map(|pod| pods.answer(pod, 0.0, job));

            let served = |at| Some(Answer { at, status: 200 });
            let refused = sheds_after.map(|_| Answer { at: 0.0, status: 503 });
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
