//! Draws the calls of a scenario. Each way to place them gets the same ones.

use std::f64::consts::TAU;

use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

use crate::scenario::{Calls, HOME, Scenario};

/// A call that is due. Times are seconds.
#[derive(Debug, Clone, Copy)]
pub struct Call {
    pub at: f64,
    /// The cluster of its client.
    pub origin: usize,
    /// The proxy of its client. Each standby has one.
    pub caller: usize,
    /// The time that a healthy worker needs for it. None: it is a long poll, which gets no answer.
    pub work: Option<f64>,
    /// Its client leaves after this time. Infinite if it never does.
    pub patience: f64,
    /// Whether it gets 500 in every cluster.
    pub is_faulty: bool,
    /// Uniform from 0 to 1. It decides whether a partial failure hits the call.
    pub luck: f64,
}

/// All calls of `scenario`, in the order of their times. They arrive independently of each other.
pub fn draw(scenario: &Scenario) -> Vec<Call> {
    let rng = &mut StdRng::seed_from_u64(!scenario.seed);
    let rates: Vec<f64> = (0..scenario.pods.len())
        .map(|cluster| scenario.rate_in(cluster))
        .collect();
    let total: f64 = rates.iter().sum();

    let mut calls = Vec::new();
    let mut at = exponential(rng) / total;
    while at < scenario.times.ends_at {
        let origin = by_weight(&rates, total * rng.random::<f64>());
        let (work, leaves_after) = work_and_cancellation(scenario.calls, rng);
        // The client of a long poll always gives up.
        let has_deadline = scenario.clients.have_deadline || work.is_none();
        let deadline = if has_deadline {
            scenario.deadline
        } else {
            f64::INFINITY
        };

        calls.push(Call {
            at,
            origin,
            caller: if origin == HOME {
                rng.random_range(0..scenario.clients.callers)
            } else {
                scenario.clients.callers + origin - 1
            },
            work: work.map(|work| work * scenario.scale),
            patience: leaves_after.map_or(deadline, |time| time * scenario.scale),
            is_faulty: scenario.calls == Calls::BadRoute && rng.random_bool(0.25 * scenario.severity),
            luck: rng.random(),
        });
        at += exponential(rng) / total;
    }
    calls
}

/// The index of the weight that covers `point`, which is below their sum.
pub(crate) fn by_weight(weights: &[f64], point: f64) -> usize {
    let mut covered = 0.0;
    let covers = |weight: &f64| {
        covered += weight;
        point < covered
    };
    weights.iter().position(covers).unwrap_or(HOME)
}

/// The work of a call, and when its user leaves if that is before the deadline.
fn work_and_cancellation(calls: Calls, rng: &mut StdRng) -> (Option<f64>, Option<f64>) {
    let work = match calls {
        Calls::LongPolls(share) if rng.random_bool(share) => return (None, None),
        Calls::Equal | Calls::BadRoute | Calls::LongPolls(_) => 0.05,
        Calls::Tail => 0.2 * (0.7 * normal(rng)).exp(),
        Calls::Cache if rng.random_bool(0.3) => 0.005,
        Calls::Cache => rng.random_range(0.3..0.5),
        Calls::SlowRoute if rng.random_bool(0.5) => return (Some(0.02), None),
        Calls::SlowRoute => rng.random_range(1.0..3.0),
        Calls::TypeAhead => rng.random_range(0.1..0.3),
        Calls::Long => rng.random_range(20.0..60.0),
    };

    let leaves_after = match calls {
        Calls::TypeAhead if rng.random_bool(0.65) => Some(rng.random_range(0.03..0.24)),
        Calls::SlowRoute | Calls::Long if rng.random_bool(0.05) => Some(work * rng.random::<f64>()),
        _ => None,
    };
    (Some(work), leaves_after)
}

/// A number with the exponential distribution and the mean 1.
pub fn exponential(rng: &mut impl Rng) -> f64 {
    -(1.0 - rng.random::<f64>()).ln()
}

/// A number with the standard normal distribution.
pub fn normal(rng: &mut impl Rng) -> f64 {
    (2.0 * exponential(rng)).sqrt() * (TAU * rng.random::<f64>()).cos()
}
