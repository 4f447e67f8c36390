//! One run: first faults, then convergence. The invariants are checked at every tick.

mod phases;
mod standby;

use std::time::Duration;

use rand::RngExt;

use crate::agent::{Agent, site};
use crate::broker::Broker;
use crate::environment::Environment;
use crate::gateway::Gateway;
use crate::history::History;
use crate::invariants::{self, Invariant, View};
use crate::mutant::Mutant;
use crate::net::{Event, Frame, Message, Node};
use crate::operator::Operator;

/// Interval at which processes are polled and invariants are checked.
const TICK: Duration = Duration::from_millis(20);
/// Duration of the fault phase.
const FAULT_PHASE: Duration = Duration::from_secs(30);
/// Time limit for convergence. The damping of unstable links can take 30 s of it.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for a new flow (`dispatch::OPEN_LIMIT` and one tick).
const FLOW_TIMEOUT: Duration = Duration::from_secs(11);
/// Time limit for a withdrawal: lease term, grace period and some reserve.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(25);

/// A failed invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The name of the invariant.
    pub invariant: &'static str,
    /// The simulated time.
    pub at: Duration,
    /// A description.
    pub text: String,
    /// The last decisions before it.
    pub tail: String,
}

/// The result of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The digest of all decisions.
    pub digest: u64,
    /// The number of decisions.
    pub decisions: u64,
    /// The number of committed entries.
    pub committed: u64,
    /// The first failed invariant.
    pub violation: Option<Violation>,
}

/// All simulated processes and their environment.
#[derive(Debug)]
pub struct World {
    /// Time, randomness, network and trace.
    pub env: Environment,
    /// Sorted by ID. IDs start at 1.
    pub brokers: Vec<Broker>,
    /// By cluster number.
    pub agents: Vec<Agent>,
    /// By cluster number.
    pub gateways: Vec<Gateway>,
    operator: Operator,
    history: History,
    invariants: Vec<Box<dyn Invariant>>,
    next_change_at: Duration,
    evicted: Option<usize>,
}

impl World {
    /// Creates the world of `seed`.
    #[must_use]
    pub fn new(seed: u64, mutant: Option<Mutant>) -> Self {
        let mut env = Environment::new(seed, mutant);
        let brokers: u64 = if env.rng.random_bool(0.8) { 3 } else { 5 };
        let clusters = env.rng.random_range(3..=5);
        let voters: Vec<u64> = (1..=brokers).collect();
        let agents: Vec<Agent> = (0..clusters)
            .map(|number| Agent::new(number, site(number), brokers))
            .collect();
        let gateway = |agent: &Agent| {
            Gateway::new(
                agent.number,
                agent.site.cluster.clone(),
                agent.site.locality.clone(),
            )
        };
        Self {
            brokers: voters.iter().map(|id| Broker::new(*id, voters.clone())).collect(),
            gateways: agents.iter().map(gateway).collect(),
            agents,
            operator: Operator::new(brokers),
            history: History::default(),
            invariants: invariants::all(),
            next_change_at: Duration::ZERO,
            evicted: None,
            env,
        }
    }

    /// Runs all phases.
    #[must_use]
    pub fn run(mut self) -> Report {
        let violation = self.run_phases().err().map(|mut violation| {
            violation.tail = self.env.trace.last_lines();
            violation
        });
        let committed = self.history.newest().applied;
        Report {
            digest: self.env.trace.digest(),
            decisions: self.env.trace.lines(),
            committed,
            violation,
        }
    }

    fn tick(&mut self) -> Result<(), Violation> {
        let end = self.env.now + TICK;
        while let Some((at, event)) = self.env.net.next_event(end) {
            self.env.now = at;
            self.handle_event(event);
        }
        self.env.now = end;
        for (conn, from, to, frame) in self.env.net.arrivals(end) {
            self.deliver(conn, from, to, frame);
        }
        for broker in self.brokers.iter_mut().filter(|broker| broker.is_up) {
            broker.poll(&mut self.env);
        }
        self.operator.poll(&mut self.env);
        for number in std::mem::take(&mut self.operator.joined) {
            let id = &self.agents[number].site.cluster;
            let newest = self
                .brokers
                .iter()
                .filter_map(|broker| broker.state.members.get(id))
                .map(|member| member.joined)
                .max();
            let agent = &mut self.agents[number];
            let before = agent.joined;
            agent.joined = newest.unwrap_or(before);
            // `tombolo join` restarts the agent with its new certificate.
            if before != 0 && agent.is_up() {
                agent.crash(&mut self.env);
                agent.start(&mut self.env);
            }
        }
        for (agent, gateway) in self.agents.iter_mut().zip(&mut self.gateways) {
            agent.poll(&mut self.env);
            gateway.update(agent.snapshot.as_ref(), agent.drill.as_ref(), &mut self.env);
            gateway.poll(&mut self.env);
        }
        self.check_invariants()
    }

    fn handle_event(&mut self, event: Event) {
        let env = &mut self.env;
        match event {
            Event::Wake(Node::Broker(id))
            | Event::Datagram {
                to: Node::Broker(id), ..
            } => {
                let Some(broker) = usize::try_from(id - 1)
                    .ok()
                    .and_then(|at| self.brokers.get_mut(at))
                else {
                    return;
                };
                match event {
                    _ if !broker.is_up => {}
                    Event::Datagram { from, message, .. } => broker.receive(from, message, env),
                    Event::Wake(_) => broker.poll(env),
                }
            }
            Event::Datagram {
                from: Node::Gateway(from),
                to: Node::Gateway(to),
                message: Message::Tunnel(packet),
            } => {
                self.gateways[to].receive(from, packet, env);
            }
            Event::Datagram {
                to: Node::Operator,
                message: Message::Answer { call, outcomes },
                ..
            } => {
                self.operator.receive(call, outcomes);
            }
            Event::Datagram { .. } | Event::Wake(_) => {}
        }
    }

    fn deliver(&mut self, conn: u64, from: Node, to: Node, frame: Frame) {
        match (from, to) {
            (Node::Agent(number), Node::Broker(id)) => {
                let Some(broker) = usize::try_from(id - 1)
                    .ok()
                    .and_then(|at| self.brokers.get_mut(at))
                else {
                    return;
                };
                if broker.is_up {
                    let agent = &self.agents[number];
                    broker.handle_frame(
                        conn,
                        from,
                        agent.site.cluster.clone(),
                        agent.joined,
                        frame,
                        &mut self.env,
                    );
                } else {
                    // The kernel of a stopped process refuses connections.
                    self.env.net.close(conn);
                }
            }
            (Node::Broker(_), Node::Agent(number)) => {
                self.agents[number].handle_frame(conn, frame, &mut self.env)
            }
            _ => {}
        }
    }

    fn view(&self) -> View<'_> {
        View {
            now: self.env.now,
            instant: self.env.instant(),
            history: &self.history,
            brokers: &self.brokers,
            agents: &self.agents,
            gateways: &self.gateways,
        }
    }

    fn check_invariants(&mut self) -> Result<(), Violation> {
        let mut invariants = std::mem::take(&mut self.invariants);
        let result = self.check_all(&mut invariants);
        self.invariants = invariants;
        result
    }

    fn check_all(&mut self, invariants: &mut [Box<dyn Invariant>]) -> Result<(), Violation> {
        for fact in std::mem::take(&mut self.env.facts) {
            let recorded = self.history.record(&fact, self.env.now);
            recorded.map_err(|text| self.violation("all brokers apply the same entries", text))?;
            for invariant in invariants.iter_mut() {
                let result = invariant.check_fact(&fact, self.view());
                result.map_err(|text| self.violation(invariant.name(), text))?;
            }
        }
        for invariant in invariants {
            let result = invariant.check_state(self.view());
            result.map_err(|text| self.violation(invariant.name(), text))?;
        }
        Ok(())
    }

    fn violation(&self, invariant: &'static str, text: String) -> Violation {
        Violation {
            invariant,
            at: self.env.now,
            text,
            tail: String::new(),
        }
    }
}
