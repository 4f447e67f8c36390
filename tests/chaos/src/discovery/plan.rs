//! What a seed of the test of discovery chooses.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tombolo_lab::wide_area::{Link, Node};
use tombolo_lab::{Disk, Profile};

use super::{EXPORTER, IMPORTER};
use crate::choice::one_of;

/// The longest round trip between brokers for which the guide allows the profile `lan`.
const LAN_RTT_MAX_MS: u64 = 20;

/// One run.
#[derive(Debug, Clone, PartialEq)]
pub struct Plan {
    /// Three or five.
    pub brokers: usize,
    /// Between any two brokers.
    pub peers: Link,
    /// Between each cluster and each broker.
    pub clusters: Link,
    /// They follow each other, each after the end of the last.
    pub rounds: Vec<Round>,
}

/// A failure, and what is exported while it lasts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Round {
    /// The failure.
    pub failure: Failure,
    /// Whether it hits the leader or a follower.
    pub hits_leader: bool,
    /// The exports.
    pub load: Load,
}

/// A failure that leaves a majority of brokers, which both clusters reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// The broker ends in order.
    Stop,
    /// The broker is killed.
    Kill,
    /// The broker does not run.
    Pause,
    /// The broker loses all packets.
    Isolation,
    /// The broker loses the packets to one other broker, and with `true` also those from it.
    Cut(bool),
    /// Connections to the broker fail. Its outgoing connections work.
    Balancer,
    /// Of five brokers, one is down and the leader reaches only one other.
    Bridge,
    /// This cluster does not reach the broker.
    ClusterCut(Node),
    /// The broker's disk fails.
    BrokerDisk(Disk),
    /// The disk of this cluster's agent fails.
    AgentDisk(Node, Disk),
    /// The broker's clock has this offset.
    Clock(&'static str),
}

/// Exports beside the small service whose changes are timed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Load {
    /// No others.
    Quiet,
    /// The pods of a service with so many are replaced one by one.
    Rollout(u32),
    /// So many services with 100 pods each appear at once.
    Burst(u32),
}

impl Plan {
    /// The plan of `seed`.
    #[must_use]
    pub fn of(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let brokers = one_of(rng, &[3, 3, 5]);
        let peers = link(rng, &[1, 10, 20, 20, 80], &[10, 20, 50, 100]);
        let clusters = link(rng, &[2, 30, 80], &[2, 10, 100]);
        let rounds = (0..rng.random_range(1..=2))
            .map(|_| round(rng, brokers))
            .collect();

        Self {
            brokers,
            peers,
            clusters,
            rounds,
        }
    }

    /// The profile that the guide asks for.
    #[must_use]
    pub fn profile(&self) -> Profile {
        if self.peers.rtt_ms <= LAN_RTT_MAX_MS {
            Profile::Lan
        } else {
            Profile::Wan
        }
    }

    /// How long a change of `bytes` may take.
    #[must_use]
    pub fn limit(&self, bytes: u32) -> Duration {
        let rates = [self.peers, self.clusters].map(|link| link.megabits);
        let slowest = rates.into_iter().flatten().min().unwrap_or(u32::MAX);

        Duration::from_secs(15) + 3 * Duration::from_micros(u64::from(bytes) * 8 / u64::from(slowest))
    }
}

fn link(rng: &mut StdRng, rtts_ms: &[u64], megabits: &[u32]) -> Link {
    Link::clean(one_of(rng, rtts_ms))
        .with_loss(one_of(rng, &[0.0, 0.0, 0.001]))
        .with_rate(one_of(rng, megabits), one_of(rng, &[20, 50, 200]))
}

fn round(rng: &mut StdRng, brokers: usize) -> Round {
    let cluster = one_of(rng, &[EXPORTER, IMPORTER]);
    let disk = one_of(rng, &[Disk::Full, Disk::Hanging]);
    let mut failures = vec![
        Failure::Stop,
        Failure::Kill,
        Failure::Pause,
        Failure::Isolation,
        Failure::Cut(rng.random()),
        Failure::Balancer,
        Failure::ClusterCut(cluster),
        Failure::BrokerDisk(disk),
        Failure::AgentDisk(cluster, disk),
        Failure::Clock(one_of(rng, &["+10m", "-10m"])),
    ];
    if brokers == 5 {
        failures.extend([Failure::Bridge; 2]);
    }

    Round {
        failure: one_of(rng, &failures),
        hits_leader: rng.random_bool(0.7),
        load: one_of(
            rng,
            &[
                Load::Quiet,
                Load::Rollout(1_000),
                Load::Burst(20),
                Load::Burst(200),
            ],
        ),
    }
}
