//! Derives a scenario from a seed.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Calls, Clients, Failure, Family, HOME, Policy, Receivers, Scenario, Servers, Times, Way};

/// The lengths of these lists have no common divisor, so consecutive seeds go through all their combinations.
const CALLS: [Calls; 7] = [
    Calls::Equal,
    Calls::Tail,
    Calls::Cache,
    Calls::SlowRoute,
    Calls::TypeAhead,
    Calls::Long,
    Calls::BadRoute,
];
const SERVERS: [Servers; 4] = [
    Servers::Unlimited,
    Servers::DroppingQueue,
    Servers::WorkingQueue,
    Servers::Shedding,
];
const FAILURES: [Failure; 11] = [
    Failure::None,
    Failure::Pause,
    Failure::Hang,
    Failure::SomeHang,
    Failure::Errors,
    Failure::HalfCapacity,
    Failure::SlowEverywhere,
    Failure::StandbyErrors,
    Failure::StandbyTimeouts,
    Failure::StandbySlow,
    Failure::StandbyWasDead,
];
const CALLERS_AND_PODS: [(usize, [usize; 2]); 9] = [
    (1, [10, 10]),
    (10, [10, 10]),
    (200, [10, 10]),
    (1, [10, 3]),
    (10, [10, 3]),
    (200, [10, 3]),
    (1, [20, 1]),
    (10, [20, 1]),
    (200, [20, 1]),
];

/// Real processes of a debug build sustain so many calls a second beside their clients and servers.
const REAL_RATE_MAX: f64 = 60.0;

/// The part of a scenario that its family chooses.
struct Outline {
    calls: Calls,
    servers: Servers,
    failure: Failure,
    clients: Clients,
    pods: Vec<usize>,
}

impl Scenario {
    /// The simulated scenario of `seed`.
    pub fn of(family: Family, seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let outline = Outline::of(family, seed, rng);
        Self::fill(family, seed, outline, f64::INFINITY, rng)
    }

    /// A scenario that real processes can run in about a minute. It has one caller, short calls with deadlines, and no drain.
    pub fn for_processes(seed: u64) -> Self {
        let family = if seed.is_multiple_of(2) {
            Family::Basic
        } else {
            Family::Features
        };
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut outline = Outline::of(family, seed / 2, rng);

        outline.clients = Clients {
            callers: 1,
            restart: false,
            have_deadline: true,
            ..outline.clients
        };
        if outline.calls == Calls::Long {
            outline.calls = Calls::Tail;
        }
        if let Failure::Drain(_) = outline.failure {
            outline.failure = Failure::StandbyErrors;
        }

        let mut scenario = Self::fill(family, seed, outline, REAL_RATE_MAX, rng);
        scenario.round_trips.fill(0.0);
        scenario.receivers = Receivers::Gateways(1);
        scenario.times = match scenario.failure {
            Failure::Pause => Times {
                fails_at: 10.0,
                settled_at: 10.0,
                recovers_at: 14.0,
                returned_at: 50.0,
                ends_at: 50.0,
            },
            _ => Times {
                fails_at: 10.0,
                settled_at: 25.0,
                recovers_at: 50.0,
                returned_at: 50.0,
                ends_at: 50.0,
            },
        };
        scenario
    }

    fn fill(family: Family, seed: u64, outline: Outline, rate_max: f64, rng: &mut StdRng) -> Self {
        let Outline {
            calls,
            servers,
            failure,
            clients,
            mut pods,
        } = outline;
        let (mean_work, deadline, usual_rate) = calls.sizes();
        let scale = rng.random_range(0.7..1.4);
        let deadline = deadline * scale * rng.random_range(0.8..1.5);

        // Workers come in whole numbers, so the rate follows them.
        let wanted_rate = rate_max.min(usual_rate * rng.random_range(-1.5..1.0_f64).exp());
        let rate_of_a_worker_each = pods[HOME] as f64 / (mean_work * scale);
        let load: f64 = rng.random_range(0.3..0.8);
        let workers_per_pod = (wanted_rate / load / rate_of_a_worker_each).ceil();
        let rate = rate_max.min(load * workers_per_pod * rate_of_a_worker_each);
        let load = rate / workers_per_pod / rate_of_a_worker_each;

        if let Failure::Return(_) = failure {
            // The standby has grown during the outage.
            pods[1] += pods[HOME];
        }
        let mut round_trips: Vec<f64> = pods.iter().map(|_| rng.random_range(0.0..0.08)).collect();
        round_trips[HOME] = 0.0;
        round_trips.sort_by(f64::total_cmp);

        let standby_workers = (pods[1..].iter().sum::<usize>() as f64) * workers_per_pod;
        let standby_load: f64 = if rng.random_bool(0.5) {
            rng.random_range(0.2..0.6)
        } else {
            0.0
        };

        Self {
            family,
            seed,
            calls,
            servers,
            failure,
            clients,
            pods,
            round_trips,
            workers_per_pod: workers_per_pod as usize,
            rate,
            load,
            standby_load: standby_load.min(rate_max * mean_work * scale / standby_workers),
            scale,
            deadline,
            severity: rng.random_range(0.8..1.2),
            slowdown: rng.random_range(2.0..4.0),
            dead_hangs: rng.random_bool(0.5),
            receivers: one_of(rng, &[Receivers::Gateways(2), Receivers::Sidecars]),
            times: Times::of(failure, deadline, clients.callers as f64 / rate),
        }
    }
}

impl Times {
    /// A caller learns only as fast as its calls end. So each phase has a least number of seconds, of deadlines, and of calls for each
    /// caller. `gap` is the time between two of these.
    fn of(failure: Failure, deadline: f64, gap: f64) -> Self {
        let phase =
            |seconds: f64, deadlines: f64, calls: f64| seconds.max(deadlines * deadline).max(calls * gap);

        let fails_at = phase(30.0, 10.0, 100.0);
        let (settling, lasting) = match failure {
            Failure::Pause => (0.0, 4.0),
            _ => (phase(15.0, 5.0, 50.0), phase(60.0, 20.0, 100.0)),
        };
        let recovers_at = fails_at + settling + lasting;
        let returned_at = recovers_at + phase(60.0, 10.0, 200.0);

        Self {
            fails_at,
            settled_at: fails_at + settling,
            recovers_at,
            returned_at,
            ends_at: returned_at + phase(15.0, 3.0, 15.0),
        }
    }
}

impl Outline {
    fn of(family: Family, seed: u64, rng: &mut StdRng) -> Self {
        let mut outline = match family {
            Family::Basic => Self::basic(seed, rng),
            Family::Features => Self::with_features(rng),
        };

        if rng.random_bool(1.0 / 3.0) {
            outline.pods.push(one_of(rng, &[1, 3, 10]));
        }
        outline
    }

    fn basic(seed: u64, rng: &mut StdRng) -> Self {
        let (callers, pods) = in_turn(seed, &CALLERS_AND_PODS);

        Self {
            calls: in_turn(seed, &CALLS),
            servers: in_turn(seed, &SERVERS),
            failure: in_turn(seed, &FAILURES),
            clients: Clients {
                callers,
                restart: rng.random_bool(0.15),
                way: Way::Sidecar,
                is_closed_loop: false,
                have_deadline: true,
                policy: Policy::None,
            },
            pods: pods.into(),
        }
    }

    fn with_features(rng: &mut StdRng) -> Self {
        let pods = vec![one_of(rng, &[4, 10, 20]), one_of(rng, &[1, 4, 10, 20])];
        let failures = [
            Failure::None,
            Failure::Hang,
            Failure::Errors,
            Failure::StandbyErrors,
            Failure::HangEverywhere,
            Failure::SlowPods,
            Failure::OnePod,
            Failure::ThinLink(one_of(rng, &[0.2, 0.5])),
            Failure::SomePods(one_of(rng, &[1, pods[HOME] / 4, pods[HOME] / 2])),
            Failure::Return(one_of(rng, &[1, 2])),
            Failure::Drain(one_of(rng, &[10, 50, 90])),
        ];
        let failure = one_of(rng, &failures);
        let long_polls = Calls::LongPolls(one_of(rng, &[0.05, 0.3, 0.7, 1.0]));

        let way = match one_of(
            rng,
            &[
                Way::NewConnections,
                Way::KeptConnections,
                Way::Channel,
                Way::Database,
            ],
        ) {
            _ if rng.random_bool(0.6) => Way::Sidecar,
            // Readiness and drains move the connections of any protocol.
            Way::Database
                if matches!(
                    failure,
                    Failure::SomePods(_) | Failure::Return(_) | Failure::Drain(_)
                ) =>
            {
                Way::NewConnections
            }
            way => way,
        };
        let (callers, policy) = match way {
            Way::Sidecar => (
                one_of(rng, &[1, 5, 30, 200]),
                one_of(
                    rng,
                    &[Policy::None, Policy::None, Policy::Retries, Policy::Ejection],
                ),
            ),
            _ => (2, Policy::None),
        };

        Self {
            calls: one_of(
                rng,
                &[
                    Calls::Equal,
                    Calls::Equal,
                    Calls::Tail,
                    Calls::Cache,
                    Calls::SlowRoute,
                    Calls::BadRoute,
                    long_polls,
                ],
            ),
            servers: one_of(
                rng,
                &[Servers::DroppingQueue, Servers::DroppingQueue, Servers::Shedding],
            ),
            failure,
            clients: Clients {
                callers,
                restart: rng.random_bool(0.15),
                way,
                is_closed_loop: rng.random_bool(0.3),
                have_deadline: rng.random_bool(0.9),
                policy,
            },
            pods,
        }
    }
}

fn in_turn<T: Copy>(seed: u64, items: &[T]) -> T {
    items[(seed % items.len() as u64) as usize]
}

fn one_of<T: Copy>(rng: &mut StdRng, items: &[T]) -> T {
    items[rng.random_range(0..items.len())]
}
