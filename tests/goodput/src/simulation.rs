//! Runs the calls of a scenario on simulated time.

mod proxy;
mod receivers;
mod view;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tombolo_clusterset::model::call_result::{CallEnd, CallResult};

use self::proxy::{Proxy, Refusals};
use self::receivers::{Limits, RemoteCall};
use self::view::{IDS, View};
use crate::calls::{Call, by_weight};
use crate::pods::{Answer, Job, Pods};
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
    /// Tombolo does, and each cluster states the cap that the manual advises.
    Capped,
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
    limits: Vec<Limits>,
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
    /// Each with the pods to which the gateway has connections for it. A channel is the only one, and is never busy.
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
    last: Try,
}

#[derive(Clone, Copy)]
struct Try {
    pod: Pod,
    passage: Passage,
    result: CallResult,
}

/// What the cap of its cluster has done with a try.
#[derive(Clone, Copy)]
enum Passage {
    Uncounted,
    Ticket(RemoteCall),
    /// No other cluster could take it either.
    Refused,
}

/// What becomes of `calls`. A reference ends when calls cease to count.
pub fn simulate(scenario: &Scenario, calls: &[Call], placement: Placement<'_>) -> Vec<EndedCall> {
    let mut simulation = Simulation::new(scenario, placement);
    let end = match placement {
        Placement::Product => f64::INFINITY,
        Placement::Capped | Placement::Fixed(_) => scenario.scored_until(),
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
        let has_proxies = !matches!(placement, Placement::Fixed(_));

        Self {
            scenario,
            placement,
            start: Instant::now(),
            rng: SmallRng::seed_from_u64(scenario.seed),
            pods: clusters.clone().map(|_| Pods::default()).collect(),
            limits: (scenario.pods.iter())
                .map(|pods| Limits::new(scenario, *pods))
                .collect(),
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
            self.limits[cluster].set_ready_pods(self.scenario.ready_pods(cluster, time).0);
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
        let has_proxy =
            !self.proxies.is_empty() && (call.origin == HOME || scenario.family == Family::Features);
        let mut connection = clients.idle_connections.pop().unwrap_or_default();
        let has_restarted = scenario.clients.restart && call.at >= scenario.times.fails_at;
        let proxy = has_proxy.then_some(call.caller + usize::from(has_restarted) * self.clients.len());

        let (pod, passage) = match (scenario.clients.way, connection.first()) {
            (Way::Database, Some(pod)) => (*pod, Passage::Uncounted),
            _ => self.place(call, proxy, &[], &connection, call.at),
        };
        if proxy.is_some() && scenario.clients.way.keeps_connections() {
            match connection.iter_mut().find(|kept| kept.cluster == pod.cluster) {
                Some(kept) => *kept = pod,
                None => connection.push(pod),
            }
        }
        if scenario.clients.way == Way::Channel {
            self.clients[call.caller].idle_connections = vec![std::mem::take(&mut connection)];
        }

        let last = self.send(self.made.len(), call, proxy, (pod, passage), call.at);
        self.made.push(MadeCall {
            call,
            proxy,
            earlier: Vec::new(),
            connection,
            last,
        });
    }

    /// Finds a pod whose cluster takes the try. A refusal takes no time.
    fn place(
        &mut self,
        call: &Call,
        proxy: Option<usize>,
        tried: &[Pod],
        kept: &[Pod],
        time: f64,
    ) -> (Pod, Passage) {
        let Some(proxy) = proxy else {
            return (self.draw_pod(call, time), Passage::Uncounted);
        };
        let now = self.instant(time);
        let view = &mut self.views[call.origin];
        view.advance(self.scenario, time);

        let is_limited = self.placement == Placement::Capped && self.scenario.clients.way != Way::Database;
        let mut refusals = Refusals::default();
        let mut refused = None;

        while let Some(pod) = self.proxies[proxy].choose(view, tried, kept, &mut refusals, now, &mut self.rng)
        {
            if !is_limited || pod.cluster == call.origin {
                return (pod, Passage::Uncounted);
            }
            if let Some(call) = self.limits[pod.cluster].admit(pod.number, self.made.len(), now) {
                return (pod, Passage::Ticket(call));
            }

            refusals.clusters.push(IDS[pod.cluster].clone());
            refused = Some(pod);
        }
        (refused.expect("a pod is ready"), Passage::Refused)
    }

    /// The pod of a call without a proxy. A channel has one pod in each cluster, as with kube-proxy.
    fn draw_pod(&mut self, call: &Call, time: f64) -> Pod {
        let mut cluster = match self.placement {
            Placement::Fixed(shares) if call.origin == HOME && self.scenario.is_failing(time) => {
                by_weight(shares, self.rng.random())
            }
            _ => call.origin,
        };
        // Only home can be without pods.
        cluster += usize::from(self.scenario.ready_pods(cluster, time).0 == 0);

        let ready = self.scenario.ready_pods(cluster, time).0;
        let number = if self.scenario.clients.way == Way::Channel {
            call.caller % ready
        } else {
            self.rng.random_range(0..ready)
        };
        Pod { cluster, number }
    }

    /// Sends a try of the call with the number `index` at `time`, and returns how it will end.
    fn send(
        &mut self,
        index: usize,
        call: &Call,
        proxy: Option<usize>,
        (pod, passage): (Pod, Passage),
        time: f64,
    ) -> Try {
        let round_trip = self.round_trip(call, pod);
        let patience = call.patience - (time - call.at);

        let job = call.work.map(|work| Job {
            work,
            patience,
            is_faulty: call.is_faulty,
            luck: call.luck,
        });
        let is_refused = matches!(passage, Passage::Refused);
        let answer = if is_refused {
            Some(Answer {
                at: time,
                status: 503,
            })
        } else {
            job.and_then(|job| self.pods[pod.cluster].answer(pod.number, time, job))
        };
        let answer = answer.map(|answer| (answer.status, (answer.at - time).max(ERROR_TIME) + round_trip));

        let (end, wait) = match answer.filter(|(_, wait)| *wait <= patience) {
            Some((status, wait)) => (CallEnd::answered(status), wait),
            None => (CallEnd::Abandoned, patience),
        };

        let now = self.instant(time);
        if let Some(proxy) = proxy.filter(|_| !is_refused) {
            self.proxies[proxy].begin(pod, now);
        }
        // Without a proxy, a closed loop or a retry, nothing depends on the end.
        let clients = self.scenario.clients;
        if proxy.is_some() || clients.is_closed_loop || clients.policy == Policy::Retries {
            self.endings.push(Reverse(((time + wait).to_bits(), index)));
        }

        let wait = Duration::try_from_secs_f64(wait).unwrap_or(Duration::MAX);
        let result = CallResult { end, wait };
        Try { pod, passage, result }
    }

    fn round_trip(&self, call: &Call, pod: Pod) -> f64 {
        let round_trips = &self.scenario.round_trips;
        if pod.cluster == call.origin {
            return 0.0;
        }
        round_trips[pod.cluster].max(round_trips[call.origin])
    }

    fn instant(&self, time: f64) -> Instant {
        self.start + Duration::from_secs_f64(time)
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
            call, proxy, last, ..
        } = self.made[index];
        let Try { pod, passage, result } = last;
        let now = self.instant(time);
        let is_refused = matches!(passage, Passage::Refused);

        if let Some(proxy) = proxy.filter(|_| !is_refused) {
            self.proxies[proxy].finish(pod, result, now);
        }
        if let Passage::Ticket(remote) = passage {
            self.limits[pod.cluster].finish(remote, now);
        }

        let may_retry = self.scenario.clients.policy == Policy::Retries && call.origin == HOME && !is_refused;
        if may_retry && result.end.is_failure() && self.made[index].earlier.len() < RETRIES as usize {
            let mut earlier = std::mem::take(&mut self.made[index].earlier);
            earlier.push(pod);

            let placed = self.place(call, proxy, &earlier, &[], time);
            let last = self.send(index, call, proxy, placed, time);
            self.made[index] = MadeCall {
                call,
                proxy,
                earlier,
                connection: Vec::new(),
                last,
            };
            return;
        }

        let clients = &mut self.clients[call.caller];
        clients.waiting -= 1;

        // A client of HTTP/1 can leave only by closing its connection.
        let mut connection = std::mem::take(&mut self.made[index].connection);
        connection.retain(|pod| pod.number < self.scenario.ready_pods(pod.cluster, time).0);
        if !connection.is_empty() && result.end != CallEnd::Abandoned {
            clients.idle_connections.push(connection);
        }
    }
}

impl MadeCall<'_> {
    fn ended(&self) -> EndedCall {
        EndedCall {
            at: self.call.at,
            origin: self.call.origin,
            cluster: self.last.pod.cluster,
            is_served: self.last.result.end.is_success(),
        }
    }
}
