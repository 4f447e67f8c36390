//! Runs a [`Plan`] on simulated time, with the product's decisions.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tombolo_clusterset::overflow::{Ending, Overflow, Sample};
use tombolo_lab::server::Pods;

use super::bounds::{self, Call};
use super::load::{Arrival, arrivals};
use super::plan::{FAILS_AT, OUTCOMES_MIN, PRIMARY, Plan, STANDBY, WORK, Way};
use super::view::View;

/// The round trip between the clusters.
const RTT: f64 = 0.04;

/// The calls count for so long, and at least so many are due.
const COUNTED_FOR: f64 = 30.0;
const CALLS_MIN: f64 = 4_000.0;

struct Simulation<'p> {
    plan: &'p Plan,
    is_alone: bool,
    start: Instant,
    rng: StdRng,
    pods: [Pods; 2],
    views: [View; 2],
    callers: Vec<Caller>,
    /// By their end and their start.
    running: BTreeMap<(Instant, Instant), RunningCall>,
}

#[derive(Default)]
struct Caller {
    overflow: Overflow<usize>,
    idle: Vec<Connection>,
    running: usize,
    /// Since the failure.
    outcomes: usize,
}

#[derive(Clone, Copy)]
struct Connection {
    cluster: usize,
    pod: usize,
}

struct RunningCall {
    arrival: Arrival,
    connection: Connection,
    sample: Sample,
}

/// Runs these seeds.
///
/// # Errors
/// Names each bound that does not hold, with its plan.
pub fn run_seeds(seeds: Range<u64>) -> Result<String> {
    let fault = |plan| Some(format!("\n{}\n  {plan:?}", run(&plan).err()?));
    let faults: String = seeds.map(Plan::of).filter_map(fault).collect();

    ensure!(faults.is_empty(), faults);
    Ok("all seeds keep their bounds".to_owned())
}

fn run(plan: &Plan) -> Result<String, String> {
    let end = plan.settled_at() + COUNTED_FOR.max(CALLS_MIN / plan.rates[PRIMARY]);
    let arrivals = arrivals(plan, end);

    let calls = Simulation::new(plan, false).calls(&arrivals);
    bounds::check(plan, &calls, &without_other_clusters(plan, &arrivals))
}

/// The calls if each goes to a random pod of its own cluster, as with kube-proxy.
pub(super) fn without_other_clusters(plan: &Plan, arrivals: &[Arrival]) -> Vec<Call> {
    Simulation::new(plan, true).calls(arrivals)
}

impl<'p> Simulation<'p> {
    fn new(plan: &'p Plan, is_alone: bool) -> Self {
        Self {
            plan,
            is_alone,
            start: Instant::now(),
            rng: StdRng::seed_from_u64(plan.seed),
            pods: [PRIMARY, STANDBY].map(|_| Pods::new(plan.seed)),
            views: [PRIMARY, STANDBY].map(|cluster| View::new(plan, cluster)),
            callers: (0..=plan.callers).map(|_| Caller::default()).collect(),
            running: BTreeMap::new(),
        }
    }

    fn calls(mut self, arrivals: &[Arrival]) -> Vec<Call> {
        arrivals
            .iter()
            .filter_map(|arrival| self.call(*arrival))
            .collect()
    }

    /// Makes a call. None if it does not count.
    fn call(&mut self, arrival: Arrival) -> Option<Call> {
        let plan = self.plan;
        let now = self.start + Duration::from_secs_f64(arrival.time);
        self.end_calls(now);

        let caller = &mut self.callers[arrival.caller];
        if caller.running >= arrival.running_max {
            return None;
        }
        let counts = arrival.time >= plan.settled_at() && caller.outcomes >= OUTCOMES_MIN;

        caller
            .idle
            .retain(|idle| idle.pod < plan.pods_at(idle.cluster, arrival.time).0);
        let kept = caller.idle.pop();
        let connection = kept.or_else(|| self.connect(arrival, now))?;
        let has_left = connection.cluster != arrival.from;

        let pods = &mut self.pods[connection.cluster];
        pods.behaviour = plan.behaviour(connection.cluster, arrival.time);
        let work = (!arrival.is_long_poll).then(|| Duration::from_secs_f64(WORK));
        let answer = work.and_then(|work| pods.answer(connection.pod, arrival.time, work));

        let took = answer.map(|answer| answer.at - arrival.time + if has_left { RTT } else { 0.0 });
        let took = took.filter(|took| *took < plan.deadline);
        let sample = Sample {
            ending: took.map_or(Ending::Loss, |_| Ending::Answer),
            waited: Duration::from_secs_f64(took.unwrap_or(plan.deadline)),
            was_placed: kept.is_none(),
        };

        self.callers[arrival.caller].running += 1;
        self.running.insert(
            (now + sample.waited, now),
            RunningCall {
                arrival,
                connection,
                sample,
            },
        );
        counts.then_some(Call {
            from: arrival.from,
            has_left,
            is_served: took.is_some() || arrival.is_long_poll,
        })
    }

    /// None if no pod is ready.
    fn connect(&mut self, arrival: Arrival, now: Instant) -> Option<Connection> {
        let mut cluster = arrival.from;
        if !self.is_alone {
            let (places, drawn) = self.views[arrival.from].draw(arrival.time, &mut self.rng);
            let overflow = &mut self.callers[arrival.caller].overflow;
            cluster = places[overflow.place(places, drawn, now, &mut self.rng)].cluster;
        }

        let ready = self.plan.pods_at(cluster, arrival.time).0;
        let pod = usize::from(arrival.lot).checked_rem(ready)?;
        Some(Connection { cluster, pod })
    }

    fn end_calls(&mut self, now: Instant) {
        while let Some(first) = self.running.first_entry().filter(|first| first.key().0 <= now) {
            let ((end, _), call) = first.remove_entry();
            let caller = &mut self.callers[call.arrival.caller];

            caller
                .overflow
                .on_sample(&call.connection.cluster, call.sample, end);
            caller.running -= 1;
            caller.outcomes += usize::from(call.arrival.time >= FAILS_AT);
            if self.plan.way == Way::KeptConnections && call.sample.ending == Ending::Answer {
                caller.idle.push(call.connection);
            }
        }
    }
}

/// Two tests share the seeds, so that they run at the same time.
#[cfg(test)]
mod tests {
    #[test]
    fn a_failover_keeps_its_bounds_in_the_first_100_seeds() {
        super::run_seeds(0..100).unwrap();
    }

    #[test]
    fn a_failover_keeps_its_bounds_in_the_next_100_seeds() {
        super::run_seeds(100..200).unwrap();
    }
}
