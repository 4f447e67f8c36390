//! What a seed chooses. Times are seconds from the start of the load.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tombolo_lab::server::{Behaviour, Queue};

use crate::choice::one_of;

/// The clusters. The primary fails.
pub(super) const PRIMARY: usize = 0;
pub(super) const STANDBY: usize = 1;
pub(super) const NAMES: [&str; 2] = ["west", "east"];

/// The time that a pod needs for a call. It serves one at a time, and queues the rest.
pub(super) const WORK: f64 = 0.05;

pub(super) const FAILS_AT: f64 = 4.0;

/// Calls count so long after the failure, and after so many outcomes of their caller.
const SETTLING: f64 = 15.0;
pub(super) const OUTCOMES_MIN: usize = 30;

/// One run.
#[derive(Debug, Clone, PartialEq)]
pub struct Plan {
    pub(super) seed: u64,
    /// The pods of each cluster before the failure.
    pub(super) pods: [usize; 2],
    /// The calls a second that begin in each cluster.
    pub(super) rates: [f64; 2],
    /// The processes in the primary that decide apart.
    pub(super) callers: usize,
    pub(super) way: Way,
    /// Whether a fixed number of clients waits for each answer before the next call.
    pub(super) is_closed: bool,
    /// When clients give up.
    pub(super) deadline: f64,
    pub(super) failure: Failure,
    /// Whether the port is declared as HTTP. Otherwise slow calls imitate queries, and long polls imitate one-way messages.
    pub(super) is_http: bool,
}

/// How clients reach the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    Sidecar,
    NewConnections,
    KeptConnections,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Failure {
    None,
    /// No failure: this share of the calls are long polls that their clients give up.
    LongPolls(f64),
    /// Only so many pods stay ready.
    SomePods(usize),
    /// The pods need so many times as long.
    SlowPods(f64),
    /// The pods answer only after the deadline.
    Hang,
    /// All calls to the primary pass a link that carries only this share of them.
    ThinLink(f64),
    /// A dependency makes all clusters answer after the deadline.
    SlowEverywhere,
    /// The primary had no pods, and returns with so many.
    Return(usize),
}

impl Plan {
    /// The plan of `seed`.
    #[must_use]
    pub fn of(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut pods = [one_of(rng, &[4, 10, 20]), one_of(rng, &[1, 4, 10, 20])];
        let failure = match rng.random_range(0..9) {
            0 => Failure::None,
            1 => Failure::LongPolls(one_of(rng, &[0.05, 0.3, 0.7, 1.0])),
            2 => Failure::SomePods(one_of(rng, &[1, pods[PRIMARY] / 4, pods[PRIMARY] / 2])),
            3 | 4 => Failure::SlowPods(one_of(rng, &[2.0, 4.0, 8.0])),
            5 => Failure::Hang,
            6 => Failure::ThinLink(one_of(rng, &[0.2, 0.5])),
            7 => Failure::SlowEverywhere,
            _ => Failure::Return(one_of(rng, &[1, 2])),
        };

        let usage = [one_of(rng, &[0.2, 0.4, 0.6]), one_of(rng, &[0.0, 0.2, 0.5])];
        let rates = [PRIMARY, STANDBY].map(|at| usage[at] * pods[at] as f64 / WORK);
        if let Failure::Return(_) = failure {
            // The standby has grown during the outage.
            pods[STANDBY] += pods[PRIMARY];
        }

        let way = one_of(
            rng,
            &[
                Way::Sidecar,
                Way::Sidecar,
                Way::NewConnections,
                Way::KeptConnections,
            ],
        );
        Self {
            seed,
            pods,
            rates,
            callers: if way == Way::Sidecar {
                one_of(rng, &[1, 5, 30, 200])
            } else {
                2
            },
            way,
            is_closed: rng.random_bool(0.3),
            deadline: one_of(rng, &[2.0, 3.0]),
            failure,
            is_http: matches!(failure, Failure::SomePods(_) | Failure::Return(_)) || seed % 8 != 7,
        }
    }

    pub(super) fn protocol(&self) -> &'static str {
        if self.is_http { "http" } else { "tcp" }
    }

    /// The same with one caller in each cluster.
    pub(super) fn with_one_caller(&self) -> Self {
        Self {
            callers: 1,
            ..self.clone()
        }
    }

    /// When calls begin to count.
    pub(super) fn settled_at(&self) -> f64 {
        let gap = self.callers as f64 / self.rates[PRIMARY];
        let slowest_gap = if self.is_closed {
            gap * (1.0 + self.deadline)
        } else {
            gap
        };

        FAILS_AT + SETTLING.max(OUTCOMES_MIN as f64 * slowest_gap)
    }

    /// The ready pods of `cluster` at `time`, and the listed ones.
    pub(super) fn pods_at(&self, cluster: usize, time: f64) -> (usize, usize) {
        let all = self.pods[cluster];

        match (self.failure, cluster, time >= FAILS_AT) {
            (Failure::SomePods(ready), PRIMARY, true) => (ready, all),
            (Failure::Return(_), PRIMARY, false) => (0, 0),
            (Failure::Return(ready), PRIMARY, true) => (ready, ready),
            _ => (all, all),
        }
    }

    /// How the pods of `cluster` answer at `time`. A queue drops a call whose client has left.
    pub(super) fn behaviour(&self, cluster: usize, time: f64) -> Behaviour {
        let mut behaviour = Behaviour::HEALTHY;
        let mut queue = Queue {
            workers: 1,
            shared_rate: None,
            wait_max: Duration::from_secs_f64(self.deadline),
            refusal: None,
        };

        match (self.failure, cluster) {
            _ if time < FAILS_AT => {}
            (Failure::SlowEverywhere, _) | (Failure::Hang, PRIMARY) => return Behaviour::HANGING,
            (Failure::SlowPods(factor), PRIMARY) => behaviour.slowdown = factor,
            (Failure::ThinLink(_), PRIMARY) => queue.shared_rate = Some(self.capacity(PRIMARY)),
            _ => {}
        }
        behaviour.queue = Some(queue);
        behaviour
    }

    /// The calls a second that `cluster` can serve after the failure.
    pub(super) fn capacity(&self, cluster: usize) -> f64 {
        let of_pods = self.pods_at(cluster, FAILS_AT).0 as f64 / WORK;

        match (self.failure, cluster) {
            (Failure::SlowEverywhere, _) | (Failure::Hang, PRIMARY) => 0.0,
            (Failure::SlowPods(factor), PRIMARY) => of_pods / factor,
            (Failure::ThinLink(share), PRIMARY) => share * self.rates[PRIMARY],
            _ => of_pods,
        }
    }
}
