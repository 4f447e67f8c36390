//! Random faults during the fault phase. Several can be active at once.

use std::time::Duration;

use rand::RngExt;
use tombolo_trust::CLOCK_SKEW_MAX;

use crate::net::Node;
use crate::world::World;

#[derive(Debug, Clone)]
enum Undo {
    RestartBroker(u64),
    StartAgent(usize),
    StartGateway(usize),
    Heal(Vec<(Node, Node)>),
    RestoreNetwork,
    CorrectClock(usize),
}

/// The active faults.
#[derive(Debug, Default)]
pub struct Faults {
    next_at: Duration,
    undo: Vec<(Duration, Undo)>,
    are_long: bool,
}

impl Faults {
    /// Fewer faults, which last for up to 48 s.
    #[must_use]
    pub fn long() -> Self {
        Self {
            are_long: true,
            ..Self::default()
        }
    }

    fn duration(&self, ms: u64) -> Duration {
        Duration::from_millis(if self.are_long { 8 * ms } else { ms })
    }

    /// Ends faults that are over, and starts a new one if it is due.
    pub fn step(&mut self, world: &mut World) {
        let now = world.env.now;
        let (due, later) = std::mem::take(&mut self.undo)
            .into_iter()
            .partition(|(at, _)| *at <= now);
        self.undo = later;
        let due: Vec<(Duration, Undo)> = due;
        for (_, undo) in due {
            end_fault(undo, world);
        }
        if now >= self.next_at {
            self.next_at = now + self.duration(world.env.rng.random_range(200..2_000));
            self.start_random_fault(world);
        }
    }

    /// Ends all faults.
    pub fn heal(&mut self, world: &mut World) {
        for (_, undo) in std::mem::take(&mut self.undo) {
            end_fault(undo, world);
        }
        world.env.net.heal();
    }

    fn start_random_fault(&mut self, world: &mut World) {
        let now = world.env.now;
        let brokers = world.brokers.len() as u64;
        let broker = world.env.rng.random_range(1..=brokers);
        let cluster = world.env.rng.random_range(0..world.agents.len());
        let until = now + self.duration(world.env.rng.random_range(300..6_000));
        match world.env.rng.random_range(0..100) {
            0..20 => {
                let down = world.brokers.iter().filter(|broker| !broker.is_up).count() as u64;
                if (down + 1) * 2 < brokers {
                    self.crash_broker(broker, until, world);
                }
            }
            20..24 => (1..=brokers).for_each(|broker| self.crash_broker(broker, until, world)),
            24..38 => {
                let paths = paths_between(&[Node::Broker(broker)], &all_nodes(world), true);
                self.cut(paths, until, "a broker is disconnected", world);
            }
            38..52 => {
                let all_nodes = all_nodes(world);
                let from = all_nodes[world.env.rng.random_range(0..all_nodes.len())];
                let to = all_nodes[world.env.rng.random_range(0..all_nodes.len())];
                self.cut(vec![(from, to)], until, "a path is cut in one direction", world);
            }
            52..62 => {
                let brokers: Vec<Node> = (1..=brokers).map(Node::Broker).collect();
                let both = world.env.rng.random_bool(0.7);
                self.cut(
                    paths_between(&[Node::Agent(cluster)], &brokers, both),
                    until,
                    "a control path is cut",
                    world,
                );
            }
            62..72 => {
                let gateways: Vec<Node> = (0..world.agents.len()).map(Node::Gateway).collect();
                let both = world.env.rng.random_bool(0.7);
                self.cut(
                    paths_between(&[Node::Gateway(cluster)], &gateways, both),
                    until,
                    "a data path is cut",
                    world,
                );
            }
            72..80 => {
                world.env.net.loss = world.env.rng.random_range(10..200);
                world.env.net.jitter = Duration::from_millis(world.env.rng.random_range(1..60));
                let loss = world.env.net.loss;
                let jitter = world.env.net.jitter;
                world.env.note(format_args!(
                    "the network loses {loss} in 1000, jitter {jitter:?}"
                ));
                self.undo.push((until, Undo::RestoreNetwork));
            }
            80..88 => {
                if world.agents[cluster].is_up() {
                    world.agents[cluster].crash(&mut world.env);
                    self.undo.push((until, Undo::StartAgent(cluster)));
                }
            }
            88..94 => {
                if world.gateways[cluster].is_up {
                    world.gateways[cluster].crash(&mut world.env);
                    self.undo.push((until, Undo::StartGateway(cluster)));
                }
            }
            _ => {
                // The error is sometimes above the allowed maximum. The broker then refuses the agent until its clock is
                // correct.
                let most = CLOCK_SKEW_MAX.as_millis() as i64 * 7 / 5;
                let skew = world.env.rng.random_range(-most..most);
                world
                    .env
                    .note(format_args!("the clock of c{cluster} is {skew} ms off"));
                world.agents[cluster].skew_ms = skew;
                self.undo.push((until, Undo::CorrectClock(cluster)));
            }
        }
    }

    fn crash_broker(&mut self, id: u64, until: Duration, world: &mut World) {
        let broker = &mut world.brokers[usize::try_from(id).unwrap_or(1) - 1];
        if broker.is_up {
            broker.crash(&mut world.env);
            self.undo.push((until, Undo::RestartBroker(id)));
        }
    }

    fn cut(&mut self, paths: Vec<(Node, Node)>, until: Duration, what: &str, world: &mut World) {
        world.env.note(format_args!("{what}: {:?}", paths.first()));
        for (from, to) in &paths {
            world.env.net.set_cut(*from, *to, true);
        }
        self.undo.push((until, Undo::Heal(paths)));
    }
}

fn end_fault(undo: Undo, world: &mut World) {
    match undo {
        Undo::RestartBroker(id) => {
            world.brokers[usize::try_from(id).unwrap_or(1) - 1].restart(&mut world.env)
        }
        Undo::StartAgent(number) => world.agents[number].start(&mut world.env),
        Undo::StartGateway(number) => world.gateways[number].start(&mut world.env),
        Undo::Heal(paths) => paths
            .iter()
            .for_each(|(from, to)| world.env.net.set_cut(*from, *to, false)),
        Undo::RestoreNetwork => {
            world.env.net.loss = 0;
            world.env.net.jitter = Duration::from_millis(1);
        }
        Undo::CorrectClock(number) => world.agents[number].skew_ms = 0,
    }
}

fn all_nodes(world: &World) -> Vec<Node> {
    let brokers = (1..=world.brokers.len() as u64).map(Node::Broker);
    let clusters = (0..world.agents.len()).flat_map(|number| [Node::Agent(number), Node::Gateway(number)]);
    brokers.chain(clusters).collect()
}

fn paths_between(these: &[Node], those: &[Node], both_ways: bool) -> Vec<(Node, Node)> {
    let ways = these
        .iter()
        .flat_map(|from| those.iter().map(move |to| (*from, *to)));
    ways.filter(|(from, to)| from != to)
        .flat_map(|(from, to)| [Some((from, to)), both_ways.then_some((to, from))])
        .flatten()
        .collect()
}
