//! The share of the calls that are served in a failure, beside Envoy and HAProxy. Only these two are configured for failover.
//!
//! The three get the same calls at the same time, each with servers of its own. The pods of the primary stay ready. Where the standby
//! has callers of its own, a run without failover takes the place of HAProxy.

mod peers;

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::Result;
use futures_util::future::try_join_all;
use tombolo_goodput::calls;
use tombolo_goodput::scenario::{Calls, Failure, HOME, Scenario, Servers, Times};
use tombolo_lab::client::{Caller, ClientKind, Load, Outcome, Request};
use tombolo_lab::fleet::Role;
use tombolo_lab::wait::{SETTLE_LIMIT, until};
use tombolo_lab::wide_area::{AKS, EKS, Link, Node};
use tombolo_lab::{Cluster, Clusterset, Lab, Port, Protocol, Service};

use self::peers::Backends;
use crate::bed::{Bed, Effort};
use crate::gateway::{ENVOY, HAPROXY};
use crate::lab;
use crate::row::{Goal, Peer, Row};
use crate::samples::Samples;
use crate::tools::Tool;

/// Programs besides Tombolo.
pub(crate) const TOOLS: &[Tool] = &[ENVOY, HAPROXY];

const PRIMARY: Node = AKS;
const STANDBY: Node = EKS;
const ROUND_TRIP_MS: u64 = 20;

/// A measurement takes so many turns of other benchmarks. The failure begins after a sixth, and calls count in the last seven twelfths.
const TURNS: u32 = 120;

/// The calls a second to each program in each case.
const RATE: f64 = 40.0;

/// So many cases run at once. More would wait for a processor.
const CASES_AT_ONCE: usize = 4;

/// The least lead over the better peer, in points.
const MAY_TRAIL: f64 = -7.0;
const MUST_LEAD: f64 = 5.0;

/// One row.
struct Case {
    figure: &'static str,
    calls: Calls,
    failure: Failure,
    servers: Servers,
    pods: [usize; 2],
    /// The part of its workers that the standby needs for its own callers. They call its pods directly.
    standby_load: f64,
    /// Whether the standby's export states a cap. Only its own callers count then.
    has_cap: bool,
    lead: f64,
}

const HANG: Case = Case {
    figure: "hang; 30 % cache hits",
    calls: Calls::Cache,
    failure: Failure::Hang,
    servers: Servers::Unlimited,
    pods: [4, 4],
    standby_load: 0.0,
    has_cap: false,
    lead: MAY_TRAIL,
};

const OWN_CALLERS: Case = Case {
    figure: "hang; standby three of eight, with own callers; all calls",
    calls: Calls::Tail,
    servers: Servers::DroppingQueue,
    pods: [8, 3],
    standby_load: 0.5,
    ..HANG
};

/// Two thirds of the two workers that a pod has in these cases.
const CAP: &str = "1.33";

const CASES: [Case; 15] = [
    HANG,
    Case {
        figure: "hang; latencies with a tail",
        calls: Calls::Tail,
        ..HANG
    },
    Case {
        figure: "hang; users cancel 65 %",
        calls: Calls::TypeAhead,
        ..HANG
    },
    Case {
        figure: "40 % hang",
        failure: Failure::SomeHang,
        lead: MUST_LEAD,
        ..HANG
    },
    Case {
        figure: "503; ten pods, standby three",
        failure: Failure::Errors,
        pods: [10, 3],
        ..HANG
    },
    Case {
        figure: "one of four pods hangs",
        failure: Failure::OnePod,
        ..HANG
    },
    Case {
        figure: "hang; the standby answers 30 % with 500",
        failure: Failure::StandbyErrors,
        ..HANG
    },
    Case {
        figure: "one route answers 500 everywhere",
        calls: Calls::BadRoute,
        failure: Failure::None,
        ..HANG
    },
    Case {
        figure: "half of the workers are lost; pods queue",
        failure: Failure::HalfCapacity,
        servers: Servers::DroppingQueue,
        ..HANG
    },
    Case {
        figure: "half of the workers are lost; pods shed",
        failure: Failure::HalfCapacity,
        servers: Servers::Shedding,
        ..HANG
    },
    Case {
        figure: "three times slower everywhere; pods queue",
        failure: Failure::SlowEverywhere,
        servers: Servers::DroppingQueue,
        ..HANG
    },
    Case {
        figure: "hang; eight pods, standby two that queue",
        servers: Servers::DroppingQueue,
        pods: [8, 2],
        lead: MUST_LEAD,
        ..HANG
    },
    OWN_CALLERS,
    Case {
        figure: "the same; pods work on abandoned calls",
        servers: Servers::WorkingQueue,
        ..OWN_CALLERS
    },
    Case {
        figure: "the same with a cap; the standby's own calls",
        servers: Servers::WorkingQueue,
        has_cap: true,
        ..OWN_CALLERS
    },
];

/// Who balances the calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Program {
    Tombolo,
    Envoy,
    Haproxy,
    /// Nothing: the calls stay in the primary.
    None,
}

/// Each case has so many programs.
const PROGRAMS: usize = 3;

/// For each case, the goodput of each program in each round.
type Figures = Vec<Vec<Vec<f64>>>;

/// One case with one program.
struct Trial {
    program: Program,
    scenario: Scenario,
    /// Its service in the primary and in the standby.
    services: [Service; 2],
    has_cap: bool,
}

pub(crate) fn run(bed: &Bed, effort: &Effort) -> Result<Vec<Row>> {
    let figures: Figures = lab::run_child("failover-lab", bed, effort, TURNS * effort.turn)?;

    let rows = CASES.iter().zip(figures).map(|(case, rounds)| {
        let [ours, envoy, third] =
            [0, 1, 2].map(|at| rounds.iter().map(|round| round[at]).collect::<Samples>());
        // The goal is no ratio, because both peers may serve nothing.
        let least = envoy.median().max(third.median()) + case.lead;

        Row {
            peers: vec![
                Peer {
                    name: "Envoy",
                    samples: envoy,
                },
                Peer {
                    name: match case.programs()[2] {
                        Program::None => "no failover",
                        _ => "HAProxy",
                    },
                    samples: third,
                },
            ],
            goal: Goal::no_less_than(least.max(0.0)),
            ..Row::new(case.figure, "%", ours)
        }
    });
    Ok(rows.collect())
}

/// The work of the child process.
pub(crate) async fn measure(mut lab: Lab, rounds: usize, time: Duration) -> Result<Figures> {
    let mut figures = vec![Vec::new(); CASES.len()];
    let numbered = Vec::from_iter(CASES.iter().enumerate());

    for round in 0..rounds as u64 {
        for cases in numbered.chunks(CASES_AT_ONCE) {
            let of_case = |&(number, case): &(usize, &Case)| {
                case.programs()
                    .map(|program| Trial::new(number, case, program, round, time))
            };
            let trials = Vec::from_iter(cases.iter().flat_map(of_case));

            start(&mut lab, &trials).await?;
            let goodputs = try_join_all(trials.iter().map(|trial| trial.run(&lab))).await?;
            lab.stop().await?;

            for ((number, _), of_programs) in cases.iter().zip(goodputs.chunks(PROGRAMS)) {
                figures[*number].push(of_programs.to_vec());
            }
        }
    }
    Ok(figures)
}

async fn start(lab: &mut Lab, trials: &[Trial]) -> Result<()> {
    let exported = |at: usize| {
        trials
            .iter()
            .filter(|trial| trial.program == Program::Tombolo)
            .map(move |trial| trial.services[at].clone())
    };
    let clusters = [
        Cluster::new(PRIMARY).with(Role::Sidecar).exporting(exported(0)),
        Cluster::new(STANDBY).exporting(exported(1)),
    ];
    lab.start(Clusterset {
        links: vec![(PRIMARY, STANDBY, Link::clean(ROUND_TRIP_MS))],
        ..Clusterset::of(clusters)
    })
    .await?;

    for trial in trials {
        for (node, service) in [PRIMARY, STANDBY].into_iter().zip(&trial.services) {
            lab.serve(node, service).await?;
        }
    }
    Ok(())
}

impl Trial {
    fn new(number: usize, case: &Case, program: Program, seed: u64, time: Duration) -> Self {
        let name = format!("{program:?}-{number}").to_lowercase();
        let first_port = 10_000 + 100 * (PROGRAMS * number + (program as usize).min(PROGRAMS - 1)) as u16;
        let port = |offset: usize| Port::new("http", first_port + offset as u16, Protocol::Http);

        let mut services = case.pods.map(|pods| Service::new(&name, port(0), pods));
        if program != Program::Tombolo {
            // The peers call the standby without a gateway. Its pods share the address of their node, and differ by their ports.
            services[1].pods = vec![STANDBY.address(1)];
            services[1].ports = (0..case.pods[1]).map(port).collect();
        }
        if case.has_cap {
            services[1].annotations = vec![("tombolo.io/remote-calls-per-pod", CAP)];
        }

        Self {
            program,
            scenario: case.scenario(seed, time.as_secs_f64()),
            services,
            has_cap: case.has_cap,
        }
    }

    /// The percentage of the counted calls that are served.
    async fn run(&self, lab: &Lab) -> Result<f64> {
        let scenario = &self.scenario;
        let name = &self.services[0].name;
        let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, self.services[0].ports[0].number));
        let backends = Backends {
            listen,
            tiers: self.services.each_ref().map(addresses),
            timeout: Duration::from_secs_f64(0.95 * scenario.deadline),
        };

        let (_peer, address) = match self.program {
            Program::Tombolo => (None, lab.address(PRIMARY, name, true).await?),
            // All pods of a cluster have one queue.
            Program::None => (None, backends.tiers[0][0]),
            Program::Envoy => (Some(peers::envoy(&lab.layout.root, PRIMARY, &backends)?), listen),
            Program::Haproxy => (
                Some(peers::haproxy(&lab.layout.root, PRIMARY, &backends)?),
                listen,
            ),
        };
        let caller = Caller {
            node: PRIMARY,
            address,
            kind: ClientKind::Pool,
        };
        let servers = [PRIMARY, STANDBY].map(|node| lab.server(node, name));

        servers[0].behave(scenario.behaviour(HOME, 0.0));
        let probe = || Load::of([Request::quick(Duration::from_secs(1))]);
        until("the primary answers", SETTLE_LIMIT, async || {
            caller.check_served_by(PRIMARY, probe()).await
        })
        .await?;

        let own_caller = Caller {
            node: STANDBY,
            address: backends.tiers[1][0],
            kind: ClientKind::Pool,
        };
        let calls = calls::draw(scenario);
        let load = |origin| {
            Load::of(Vec::from_iter(
                calls
                    .iter()
                    .filter(|call| call.origin == origin)
                    .map(Request::from),
            ))
        };
        let (made, own, (), ()) = tokio::join!(
            caller.call(load(HOME)),
            own_caller.call(load(1)),
            servers[0].follow(scenario, 0),
            servers[1].follow(scenario, 1)
        );

        let mut counted = own?;
        counted.extend(made?.into_iter().filter(|_| !self.has_cap));
        counted.retain(|call| call.request.at.as_secs_f64() >= scenario.times.settled_at);
        let served = counted
            .iter()
            .filter(|call| call.outcome == Outcome::Served)
            .count();
        Ok(100.0 * served as f64 / counted.len() as f64)
    }
}

impl Case {
    fn programs(&self) -> [Program; PROGRAMS] {
        let third = if self.standby_load > 0.0 {
            Program::None
        } else {
            Program::Haproxy
        };
        [Program::Tombolo, Program::Envoy, third]
    }

    /// The primary needs 70 % of its workers.
    fn scenario(&self, seed: u64, seconds: f64) -> Scenario {
        let mut scenario = Scenario {
            seed,
            calls: self.calls,
            servers: self.servers,
            failure: self.failure,
            pods: self.pods.into(),
            rate: RATE,
            standby_load: self.standby_load,
            scale: 1.0,
            deadline: self.calls.deadline(),
            severity: 1.0,
            slowdown: 3.0,
            dead_hangs: true,
            times: Times {
                fails_at: seconds / 6.0,
                settled_at: seconds * 5.0 / 12.0,
                recovers_at: seconds,
                returned_at: seconds,
                ends_at: seconds,
            },
            ..Scenario::for_processes(0)
        };
        scenario.workers_per_pod = (RATE * scenario.mean_work() / 0.7 / self.pods[0] as f64).ceil() as usize;
        scenario
    }
}

fn addresses(service: &Service) -> Vec<SocketAddr> {
    let of_pod = |pod: &Ipv4Addr| {
        Vec::from_iter(
            service
                .ports
                .iter()
                .map(|port| SocketAddr::from((*pod, port.number))),
        )
    };
    service.pods.iter().flat_map(of_pod).collect()
}
