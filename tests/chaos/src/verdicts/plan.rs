//! What a seed of the test of verdicts chooses.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tombolo_lab::wide_area::{AKS, EKS, GKE, Node};

use crate::choice::one_of;

/// The target of the command.
pub(super) const WEST: Node = AKS;
/// The other exporter.
pub(super) const EAST: Node = EKS;
/// It exports nothing.
pub(super) const HOME: Node = GKE;

/// The time of a slow server. It is above the default latency budget, and below the patience of the shortest step.
pub(super) const DELAY: Duration = Duration::from_millis(420);

/// One run. West and east export the service. All callers prefer west, which is the target of the command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// Whether there is a third cluster, which only calls.
    pub has_home: bool,
    /// Whether the servers have sidecars.
    pub is_meshed: bool,
    /// Whether the port is named `http`. Otherwise sidecars do not read its requests.
    pub is_http: bool,
    /// At least one.
    pub callers: Vec<Caller>,
    /// What keeps calls in west.
    pub restriction: Option<Restriction>,
    /// What is wrong in the cluster to which the command moves calls.
    pub breakage: Option<Breakage>,
    /// Whether west answers only 500, and east a tenth of its calls with the usual 404.
    pub is_rescue: bool,
    /// Whether the clusters are 100 ms apart.
    pub is_distant: bool,
    /// The command.
    pub operation: Operation,
}

/// A client that sends requests at a fixed rate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Caller {
    /// Its cluster.
    pub place: Node,
    /// Whether it calls through a sidecar.
    pub has_sidecar: bool,
    /// Whether it uses a connection for many requests.
    pub has_pool: bool,
}

/// A rule that keeps calls in west.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restriction {
    /// A route sends 30 % of the requests to a subset that only west has.
    Canary,
    /// No other cluster may import the export of east.
    Grant,
}

/// A way in which a server is broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Breakage {
    /// It answers with this status.
    Status(u16),
    /// It reads requests, and never answers.
    Silence,
    /// It answers late, but before a call is overdue.
    Slowness,
    /// It does not listen, but its endpoint is ready.
    Stop,
    /// An access rule of its sidecar denies all callers.
    Denial,
    /// Its sidecar allows one request a minute.
    Limit,
}

/// The command under test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// `drain`.
    Drain,
    /// `drain --close-after`.
    DrainAndClose,
    /// `undrain`, after a drain.
    Undrain,
    /// A drill of this kind.
    Drill(&'static str),
}

impl Plan {
    /// The plan of `seed`.
    #[must_use]
    pub fn of(seed: u64) -> Self {
        use Operation::{Drain, DrainAndClose, Drill, Undrain};

        let rng = &mut StdRng::seed_from_u64(seed);
        let operation = one_of(
            rng,
            &[
                Drain,
                Drain,
                DrainAndClose,
                Undrain,
                Drill("cluster-down"),
                Drill("service-down"),
            ],
        );
        let mut plan = Self {
            has_home: rng.random(),
            is_meshed: rng.random(),
            is_http: rng.random_bool(0.75),
            callers: Vec::new(),
            restriction: None,
            breakage: None,
            is_rescue: false,
            is_distant: false,
            operation,
        };

        // The callers in a cluster that is cut off are a part of the failure.
        let mut places = plan.places();
        places.retain(|place| *place != WEST || operation != Drill("cluster-down"));
        for _ in 0..rng.random_range(1..=3) {
            plan.callers.push(Caller {
                place: one_of(rng, &places),
                has_sidecar: rng.random(),
                has_pool: rng.random(),
            });
        }

        let restriction = one_of(
            rng,
            &[Restriction::Canary, Restriction::Canary, Restriction::Grant],
        );
        let is_possible = operation != Undrain && (plan.is_http || restriction == Restriction::Grant);
        plan.restriction = (rng.random_bool(0.25) && is_possible).then_some(restriction);

        let mut breakages = Vec::from([403, 404, 429, 500, 503].map(Breakage::Status));
        breakages.extend([Breakage::Silence, Breakage::Stop]);
        breakages.extend(plan.is_meshed.then_some(Breakage::Denial));
        breakages.extend((plan.is_meshed && plan.is_http).then_some(Breakage::Limit));
        let breakage = one_of(rng, &breakages);
        plan.breakage = rng.random_bool(0.6).then_some(breakage);

        if plan.breakage.is_none() && plan.restriction.is_none() {
            match rng.random_range(0..3) {
                0 => plan.breakage = Some(Breakage::Slowness),
                1 => plan.is_rescue = operation == Drain,
                _ => {}
            }
        }
        plan
    }

    /// Two distant clusters that work, and callers with and without a sidecar.
    #[must_use]
    pub fn healthy() -> Self {
        let caller = |has_sidecar| Caller {
            place: WEST,
            has_sidecar,
            has_pool: has_sidecar,
        };

        Self {
            has_home: false,
            is_meshed: false,
            is_http: true,
            callers: [true, true, true, false].map(caller).into(),
            restriction: None,
            breakage: None,
            is_rescue: false,
            is_distant: true,
            operation: Operation::Drain,
        }
    }

    /// Whether a sidecar reads the requests of `caller`.
    #[must_use]
    pub fn reads(&self, caller: Caller) -> bool {
        self.is_http && caller.has_sidecar
    }

    /// Its clusters.
    #[must_use]
    pub fn places(&self) -> Vec<Node> {
        let home = self.has_home.then_some(HOME);
        [WEST, EAST].into_iter().chain(home).collect()
    }

    /// The cluster to which the command moves calls.
    #[must_use]
    pub fn receiver(&self) -> Node {
        match self.operation {
            Operation::Undrain => WEST,
            _ => EAST,
        }
    }
}
