//! Runs the calls of a scenario on simulated time.

mod proxy;
mod view;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tombolo_clusterset::model::call_result::{CallEnd, CallResult};

use self::proxy::Proxy;
use self::view::View;
use crate::calls::{Call, by_weight};
use crate::pods::{Job, Pods};
use crate::scenario::{Family, HOME, Policy, RETRIES, Scenario, Way};
use crate::score::EndedCall;

/// A closed loop has as many clients as it makes calls in this time, plus those that a healthy service keeps waiting.
const THINK_TIME: f64 = 1.0;

/// The time that an error needs without a queue.
const ERROR_TIME: f64 = 0.002;

/// Who decides where the calls of home go.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Placement<'p> {
    /// Tombolo does.
    Product,
    /// Each cluster gets its share from the first moment of the failure to its last. The pod is random, as with kube-proxy.
    Fixed(&'p [f64]),
}

/// A pod, by its number in its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Pod {
    cluster: usize,
    number: usize,
}

struct Simulation<'s> {
    scenario: &'s Scenario,
    placement: Placement<'s>,
    start: Instant,
    rng: SmallRng,
    pods: Vec<Pods>,
    /// What the agent of each cluster tells its proxies.
    views: Vec<View>,
    /// The proxies before the failure, and then those that replace them in a restart.
    proxies: Vec<Proxy>,
    clients: Vec<Clients>,
    made: Vec<MadeCall<'s>>,
    /// The end of each running try, and the index of its call. The bits of positive numbers sort as the numbers do.
    endings: BinaryHeap<Reverse<(u64, usize)>>,
}

/// The clients of one proxy.
#[derive(Default)]
struct Clients {
    waiting: usize,
    /// Each with the pods to which the gateway has connections for it.
    idle_connections: Vec<Vec<Pod>>,
}

struct MadeCall<'s> {
    call: &'s Call,
    /// None if no proxy decides about it.
    proxy: Option<usize>,
    /// The pods of the tries before the last one.
    earlier: Vec<Pod>,
    /// The pods of the client's connection, if a pool keeps that.
    connection: Vec<Pod>,
    pod: Pod,
    result: CallResult,
}

/// What becomes of `calls`. A fixed placement ends when calls cease to count.
pub fn simulate(scenario: &Scenario, calls: &[Call], placement: Placement<'_>) -> Vec<EndedCall> {
    let mut simulation = Simulation::new(scenario, placement);
    let end = match placement {
        Placement::Product => f64::INFINITY,
        Placement::Fixed(_) => scenario.scored_until(),
    };

    let mut changes = scenario.changes().into_iter().peekable();
    for call in calls.iter().take_while(|call| call.at < end) {
        while let Some(time) = changes.next_if(|time| *time <= call.at) {
            simulation.end_tries_until(time);
            simulation.change_pods(time);
        }
        simulation.end_tries_until(call.at);
        simulation.begin(call);
    }
    simulation.end_tries_until(f64::MAX);

    let answerable = simulation.made.iter().filter(|made| made.call.work.is_some());
    answerable.map(MadeCall::ended).collect()
}

/// The most calls that the clients of one proxy in `cluster` have open.
pub fn clients_of_proxy(scenario: &Scenario, cluster: usize) -> usize {
    if !scenario.clients.is_closed_loop || cluster != HOME {
        return usize::MAX;
    }
    (scenario.rate / scenario.clients.callers as f64 * (THINK_TIME + scenario.mean_work())).ceil() as usize
}

impl<'s> Simulation<'s> {
    fn new(scenario: &'s Scenario, placement: Placement<'s>) -> Self {
        let clusters = 0..scenario.pods.len();
        let callers = scenario.clients.callers + clusters.len() - 1;
        let has_proxies = placement == Placement::Product;

        Self {
            scenario,
            placement,
            start: Instant::now(),
            rng: SmallRng::seed_from_u64(scenario.seed),
            pods: clusters.clone().map(|_| Pods::default()).collect(),
            views: clusters
                .filter(|_| has_proxies)
                .map(|own| View::new(scenario, own))
                .collect(),
            proxies: (0..2 * callers)
                .filter(|_| has_proxies)
                .map(|_| Proxy::new(scenario))
                .collect(),
            clients: (0..callers).map(|_| Clients::default()).collect(),
            made: Vec::new(),
            endings: BinaryHeap::new(),
        }
    }

    fn change_pods(&mut self, time: f64) {
        for (cluster, pods) in self.pods.iter_mut().enumerate() {
            pods.behaviour = self.scenario.behaviour(cluster, time);
        }

        for connection in self
            .clients
            .iter_mut()
            .flat_map(|clients| &mut clients.idle_connections)
        {
            connection.retain(|pod| pod.number < self.scenario.ready_pods(pod.cluster, time).0);
        }
    }

    fn begin(&mut self, call: &'s Call) {
        let scenario = self.scenario;
        let clients = &mut self.clients[call.caller];
        if clients.waiting >= clients_of_proxy(scenario, call.origin) {
            return;
        }
        clients.waiting += 1;

        // In the basic scenarios, the callers of a standby stay there.
        let has_proxy = self.placement == Placement::Product
            && (call.origin == HOME || scenario.family == Family::Features);
        let mut connection = clients.idle_connections.pop().unwrap_or_default();
        let has_restarted = scenario.clients.restart && call.at >= scenario.times.fails_at;
        let proxy = has_proxy.then_some(call.caller + usize::from(has_restarted) * self.clients.len());

        let pod = match (scenario.clients.way, connection.first()) {
            (Way::Database, Some(pod)) => *pod,
            _ => self.choose(call, proxy, &[], &connection, call.at),
        };
        if proxy.is_some() && scenario.clients.way.keeps_connections() {
            match connection.iter_mut().find(|kept| kept.cluster == pod.cluster) {
                Some(kept) => *kept = pod,
                None => connection.push(pod),
            }
        }

        let result = self.send(self.made.len(), call, proxy, pod, call.at);
        self.made.push(MadeCall {
            call,
            proxy,
            earlier: Vec::new(),
            connection,
            pod,
            result,
        });
    }

    fn choose(&mut self, call: &Call, proxy: Option<usize>, tried: &[Pod], kept: &[Pod], time: f64) -> Pod {
        if let Some(proxy) = proxy {
            let view = &mut self.views[call.origin];
            view.advance(self.scenario, time);
            return self.proxies[proxy].choose(
                view,
                tried,
                kept,
                self.start + Duration::from_secs_f64(time),
                &mut self.rng,
            );
        }

        let mut cluster = match self.placement {
            Placement::Fixed(shares) if call.origin == HOME && self.scenario.is_failing(time) => {
                by_weight(shares, self.rng.random())
            }
            _ => call.origin,
        };
        // Only home can be without pods.
        cluster += usize::from(self.scenario.ready_pods(cluster, time).0 == 0);

        let number = self
            .rng
            .random_range(0..self.scenario.ready_pods(cluster, time).0);
        Pod { cluster, number }
    }

    /// Sends a try of the call with the number `index` at `time`, and returns how it will end.
    fn send(&mut self, index: usize, call: &Call, proxy: Option<usize>, pod: Pod, time: f64) -> CallResult {
        let round_trips = &self.scenario.round_trips;
        let round_trip = if pod.cluster == call.origin {
            0.0
        } else {
            round_trips[pod.cluster].max(round_trips[call.origin])
        };
        let patience = call.patience - (time - call.at);

        let job = call.work.map(|work| Job {
            work,
            patience,
            is_faulty: call.is_faulty,
            luck: call.luck,
        });
        let answer = job.and_then(|job| self.pods[pod.cluster].answer(pod.number, time, job));
        let answer = answer.map(|answer| (answer.status, (answer.at - time).max(ERROR_TIME) + round_trip));

        let (end, wait) = match answer.filter(|(_, wait)| *wait <= patience) {
            Some((status, wait)) => (CallEnd::answered(status), wait),
            None => (CallEnd::Abandoned, patience),
        };

        if let Some(proxy) = proxy {
            self.proxies[proxy].begin(pod);
        }
        // Without a proxy, a closed loop or a retry, nothing depends on the end.
        let clients = self.scenario.clients;
        if proxy.is_some() || clients.is_closed_loop || clients.policy == Policy::Retries {
            self.endings.push(Reverse(((time + wait).to_bits(), index)));
        }
        CallResult {
            end,
            wait: Duration::try_from_secs_f64(wait).unwrap_or(Duration::MAX),
        }
    }

    fn end_tries_until(&mut self, until: f64) {
        while let Some(&Reverse((time, index))) =
            self.endings.peek().filter(|next| next.0.0 <= until.to_bits())
        {
            self.endings.pop();
            self.end_try(index, f64::from_bits(time));
        }
    }

    fn end_try(&mut self, index: usize, time: f64) {
        let MadeCall {
            call,
            proxy,
            pod,
            result,
            ..
        } = self.made[index];
        if let Some(proxy) = proxy {
            self.proxies[proxy].finish(pod, result, self.start + Duration::from_secs_f64(time));
        }

        let may_retry = self.scenario.clients.policy == Policy::Retries && call.origin == HOME;
        if may_retry && result.end.is_failure() && self.made[index].earlier.len() < RETRIES as usize {
            let mut earlier = std::mem::take(&mut self.made[index].earlier);
            earlier.push(pod);

            let pod = self.choose(call, proxy, &earlier, &[], time);
            let result = self.send(index, call, proxy, pod, time);
            self.made[index] = MadeCall {
                call,
                proxy,
                earlier,
                connection: Vec::new(),
                pod,
                result,
            };
            return;
        }

        let clients = &mut self.clients[call.caller];
        clients.waiting -= 1;

        // A client of HTTP/1 can leave only by closing its connection.
        let mut connection = std::mem::take(&mut self.made[index].connection);
        connection.retain(|pod| pod.number < self.scenario.ready_pods(pod.cluster, time).0);
        if !connection.is_empty()
            && (result.end != CallEnd::Abandoned || self.scenario.clients.way == Way::Channel)
        {
            clients.idle_connections.push(connection);
        }
    }
}

impl MadeCall<'_> {
    fn ended(&self) -> EndedCall {
        EndedCall {
            at: self.call.at,
            origin: self.call.origin,
            cluster: self.pod.cluster,
            is_served: self.result.end.is_success(),
        }
    }
}
