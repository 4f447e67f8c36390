//! What each failure does to the pods of a scenario.

use std::time::Duration;

use super::{Family, HOME, Scenario, Servers};
use crate::pods::{Behaviour, Queue, Share};

/// The nearest standby.
const NEAREST: usize = 1;

/// What goes wrong. Unless it says otherwise, it hits home, whose pods stay ready.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Failure {
    None,
    /// The pods stop for 4 s, and then work off their calls.
    Pause,
    Hang,
    /// 40 % of the calls hang.
    SomeHang,
    /// All calls get 503.
    Errors,
    /// Half of the workers are lost.
    HalfCapacity,
    /// A dependency makes all clusters slow.
    SlowEverywhere,
    /// Home is dead, and the nearest standby answers 30 % with 500.
    StandbyErrors,
    /// Home is dead, and 30 % hang in the nearest standby.
    StandbyTimeouts,
    /// Home is dead, and the nearest standby is slow.
    StandbySlow,
    /// All clusters die, and only the standbys return.
    StandbyWasDead,
    /// A dependency makes all clusters hang.
    HangEverywhere,
    /// The pods are slow.
    SlowPods,
    /// One pod is dead.
    OnePod,
    /// All calls to home pass a link that carries only this share of them.
    ThinLink(f64),
    /// Only so many pods stay ready.
    SomePods(usize),
    /// Home had no pods, and returns with so many.
    Return(usize),
    /// A drain leaves home this percentage. The nearest standby answers 30 % with 500, which the judge must see.
    Drain(u8),
}

impl Failure {
    /// The name without its figure.
    pub fn name(self) -> String {
        format!("{self:?}")
            .chars()
            .take_while(char::is_ascii_alphabetic)
            .collect()
    }

    fn kills_home(self) -> bool {
        matches!(
            self,
            Self::StandbyErrors | Self::StandbyTimeouts | Self::StandbySlow | Self::StandbyWasDead
        )
    }
}

impl Scenario {
    /// The times at which [`Self::behaviour`] or [`Self::ready_pods`] can change.
    pub fn changes(&self) -> [f64; 4] {
        [
            0.0,
            self.times.fails_at / 2.0,
            self.times.fails_at,
            self.times.recovers_at,
        ]
    }

    /// Whether the failure lasts at `time`.
    pub fn is_failing(&self, time: f64) -> bool {
        (self.times.fails_at..self.times.recovers_at).contains(&time)
    }

    /// The ready pods of `cluster` at `time`, and the listed ones.
    pub fn ready_pods(&self, cluster: usize, time: f64) -> (usize, usize) {
        let all = self.pods[cluster];

        match (self.failure, cluster) {
            (Failure::SomePods(ready), HOME) if self.is_failing(time) => (ready, all),
            (Failure::Return(ready), HOME) if self.is_failing(time) => (ready, ready),
            (Failure::Return(_), HOME) if time < self.times.fails_at => (0, 0),
            _ => (all, all),
        }
    }

    /// How the pods of `cluster` answer at `time`.
    pub fn behaviour(&self, cluster: usize, time: f64) -> Behaviour {
        let dead = if self.dead_hangs {
            Behaviour::HANGING
        } else {
            Behaviour::failing(Share::All, 503)
        };
        if self.failure == Failure::StandbyWasDead && (self.changes()[1]..self.times.fails_at).contains(&time)
        {
            return dead;
        }

        let mut behaviour = Behaviour::HEALTHY;
        let mut queue = self.queue(cluster);
        let some = |share: f64| Share::Random(share * self.severity);

        match (self.failure, cluster) {
            _ if !self.is_failing(time) => {}
            (failure, HOME) if failure.kills_home() => return dead,
            (Failure::Hang, HOME) | (Failure::HangEverywhere, _) => return Behaviour::HANGING,
            (Failure::Errors, HOME) => return Behaviour::failing(Share::All, 503),
            (Failure::Pause, HOME) => behaviour.paused_until = self.times.recovers_at,
            (Failure::SomeHang, HOME) => behaviour.hangs = some(0.4),
            (Failure::StandbyTimeouts, NEAREST) => behaviour.hangs = some(0.3),
            (Failure::StandbyErrors | Failure::Drain(_), NEAREST) => behaviour.errors = some(0.3),
            (Failure::OnePod, HOME) => {
                behaviour = Behaviour {
                    faulty_pods: 1,
                    ..dead
                }
            }
            (Failure::SlowPods, HOME) | (Failure::StandbySlow, NEAREST) | (Failure::SlowEverywhere, _) => {
                behaviour.slowdown = self.slowdown;
            }
            (Failure::HalfCapacity, HOME) => queue.iter_mut().for_each(|queue| queue.workers /= 2),
            (Failure::ThinLink(share), HOME) => queue
                .iter_mut()
                .for_each(|queue| queue.shared_rate = Some(share * self.rate)),
            _ => {}
        }

        Behaviour { queue, ..behaviour }
    }

    /// The share of home's calls that `cluster` has workers for during the failure.
    pub fn room(&self, cluster: usize) -> f64 {
        let ready = self.ready_pods(cluster, self.times.fails_at).0 as f64;

        let speed = match (self.failure, cluster) {
            (failure, HOME) if failure.kills_home() => return 0.0,
            (Failure::Hang | Failure::Errors, HOME) | (Failure::HangEverywhere, _) => return 0.0,
            _ if self.servers == Servers::Unlimited => return f64::INFINITY,
            (Failure::ThinLink(share), HOME) => return share,
            (Failure::HalfCapacity, HOME) => 0.5,
            (Failure::OnePod, HOME) => 1.0 - 1.0 / ready,
            // A call that fails needs no worker.
            (Failure::StandbyErrors | Failure::StandbyTimeouts, NEAREST) => 1.0 / (1.0 - 0.3 * self.severity),
            (Failure::SlowPods, HOME) | (Failure::StandbySlow, NEAREST) | (Failure::SlowEverywhere, _) => {
                1.0 / self.slowdown
            }
            _ => 1.0,
        };

        let own_load = if cluster == HOME { 0.0 } else { self.standby_load };
        (speed - own_load).max(0.0) * ready / self.pods[HOME] as f64 / self.load
    }

    fn queue(&self, cluster: usize) -> Option<Queue> {
        let is_shared = self.family == Family::Basic;
        let queue = Queue {
            workers: self.workers_per_pod * if is_shared { self.pods[cluster] } else { 1 },
            is_shared,
            shared_rate: None,
            skips_abandoned: self.servers == Servers::DroppingQueue,
            sheds_after: (self.servers == Servers::Shedding)
                .then(|| Duration::from_secs_f64(self.mean_work())),
        };
        (self.servers != Servers::Unlimited).then_some(queue)
    }
}
