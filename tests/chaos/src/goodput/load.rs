//! When the clients of a [`Plan`] call. Each way of a run gets the same calls.

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::plan::{FAILS_AT, Failure, PRIMARY, Plan, STANDBY};

/// A closed load has as many clients as it makes calls in this time.
const CYCLE: f64 = 1.0;

/// A call that is due.
#[derive(Debug, Clone, Copy)]
pub(super) struct Arrival {
    pub(super) time: f64,
    pub(super) from: usize,
    /// The process that places it. The standby has the last one.
    pub(super) caller: usize,
    /// The call is skipped while its caller has so many, because all clients of a closed load are waiting.
    pub(super) running_max: usize,
    pub(super) is_long_poll: bool,
    /// Chooses its pod in the simulation, so that only moved calls make the two runs differ.
    pub(super) lot: u16,
}

/// All calls before `end`, in their order. Every fifth caller is quiet, and every fifth starts after the failure.
pub(super) fn arrivals(plan: &Plan, end: f64) -> Vec<Arrival> {
    let rng = &mut StdRng::seed_from_u64(!plan.seed);
    let lots = &mut StdRng::seed_from_u64(plan.seed);
    let weight = |caller: usize| if caller % 5 == 3 { 0.25 } else { 1.0 };
    let weights: f64 = (0..plan.callers).map(weight).sum();
    let mut arrivals = Vec::new();

    for caller in 0..=plan.callers {
        let (from, rate) = match caller < plan.callers {
            true => (PRIMARY, plan.rates[PRIMARY] * weight(caller) / weights),
            false => (STANDBY, plan.rates[STANDBY]),
        };
        let mut time = if caller % 5 == 4 { FAILS_AT + 1.0 } else { 0.0 };

        while rate > 0.0 && time < end {
            time -= (1.0 - rng.random::<f64>()).ln() / rate;
            arrivals.push(Arrival {
                time,
                from,
                caller,
                lot: lots.random(),
                running_max: if plan.is_closed {
                    (rate * CYCLE).ceil() as usize
                } else {
                    usize::MAX
                },
                is_long_poll: matches!(plan.failure, Failure::LongPolls(share) if rng.random_bool(share)),
            });
        }
    }

    arrivals.retain(|arrival| arrival.time < end);
    arrivals.sort_by(|a, b| a.time.total_cmp(&b.time));
    arrivals
}
