//! One caller's HTTP requests under random policies, while backends fail and recover. The product's code decides about each
//! request and each further try.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tombolo_clusterset::{Namespace, ServiceKey};
use tombolo_traffic::budget::BudgetCounter;
use tombolo_traffic::decide::Availability;
use tombolo_traffic::model::{Action, Backend, Budget, Retry};
use tombolo_traffic::retry::{self, Facts, RetryReason, TryEnd};
use tombolo_traffic::routes::{Frontend, RouteTable};
use tombolo_traffic::{Kind, Request, Verdict, decide};
use tombolo_traffic_api::Policies;
use tombolo_traffic_api::object::Object;

/// Requests of a run.
const REQUESTS: u32 = 2_000;

/// Time between two requests.
const PAUSE: Duration = Duration::from_millis(20);

/// Time over which a budget compares requests and retries.
const WINDOW: Duration = Duration::from_secs(10);

/// The port of every service.
const PORT: u16 = 8080;

/// Names that policies may use. The last service does not exist.
const SERVICES: [&str; 3] = ["checkout", "payments", "ghost"];
const SUBSETS: [&str; 2] = ["v1", "v2"];

/// What happened in a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Summary {
    /// Requests that reached a backend.
    pub served: u32,
    /// Further tries that a policy wanted.
    pub retries: u32,
    /// Requests that another backend served because theirs was down.
    pub moved: u32,
}

/// Runs `seed`.
///
/// # Errors
/// The invariant that did not hold.
pub fn run(seed: u64) -> Result<Summary, String> {
    let mut rng = StdRng::seed_from_u64(seed);
    let objects = objects(&mut rng);
    let caller = Namespace::parse("shop").map_err(|error| error.to_string())?;
    let policies = Policies::new(&objects, caller);
    let called = key("checkout");
    order_does_not_matter(&policies, &objects, &mut rng)?;
    let mut run = Run {
        routes: Arc::new(policies.routes(Frontend::of_service(&called, PORT))),
        policies,
        called,
        states: BTreeMap::new(),
        now: Instant::now(),
        spent: BTreeMap::new(),
        wanted: BTreeMap::new(),
        chosen: BTreeMap::new(),
        summary: Summary::default(),
    };
    for _ in 0..REQUESTS {
        run.now += PAUSE;
        if rng.random_bool(0.01) {
            run.change_a_backend(&mut rng);
        }
        run.request(&mut rng)?;
    }
    run.shares_hold()?;
    Ok(run.summary)
}

fn key(service: &str) -> ServiceKey {
    ServiceKey::new(
        Namespace::parse("shop").expect("a valid name"),
        service.parse().expect("a valid name"),
    )
}

/// Policies give the same rules and settings in any order of arrival.
fn order_does_not_matter(policies: &Policies, objects: &[Object], rng: &mut StdRng) -> Result<(), String> {
    let mut shuffled = objects.to_vec();
    shuffled.shuffle(rng);
    let other = Policies::new(&shuffled, policies.caller().clone());
    for service in SERVICES.map(key) {
        let text = |policies: &Policies| {
            let routes = policies.routes(Frontend::of_service(&service, PORT));
            let settings = policies.settings(&service, PORT);
            format!("{routes:?} {settings:?}")
        };
        if text(policies) != text(&other) {
            return Err(format!("the order of objects changes the policies of {service}"));
        }
    }
    Ok(())
}

/// Random objects of all kinds for the three services.
fn objects(rng: &mut StdRng) -> Vec<Object> {
    let count = rng.random_range(0..6);
    let mut documents: Vec<(Kind, Value)> = (0..count)
        .map(|_| match rng.random_range(0..3) {
            0 => (Kind::HttpRoute, http_route(rng)),
            1 => (Kind::VirtualService, virtual_service(rng)),
            _ => (Kind::DestinationRule, destination_rule(rng)),
        })
        .collect();
    for service in SERVICES {
        if rng.random_bool(0.7) {
            documents.push((Kind::TrafficPolicy, traffic_policy(service, rng)));
        }
    }
    let object = |(number, (kind, spec)): (usize, (Kind, Value))| {
        let document =
            json!({ "metadata": { "name": format!("policy-{number}"), "namespace": "shop" }, "spec": spec });
        let (object, findings) = Object::read(kind, document).expect("the object has a name");
        assert!(!findings.has_problems(), "{kind:?}: {findings:?}");
        let created_ms = number as u64 % 3;
        Object { created_ms, ..object }
    };
    documents.into_iter().enumerate().map(object).collect()
}

fn any<'a>(of: &[&'a str], rng: &mut StdRng) -> &'a str {
    of.choose(rng).expect("not empty")
}

fn http_route(rng: &mut StdRng) -> Value {
    let backend = |rng: &mut StdRng| {
        let service = any(&SERVICES, rng);
        let weight = rng.random_range(0..10);
        if rng.random_bool(0.5) {
            json!({ "name": service, "port": PORT, "weight": weight })
        } else {
            json!({
                "group": "mesh.tombolo.io", "kind": "Subset", "name": format!("{service}/{}", any(&SUBSETS, rng)), "weight": weight,
            })
        }
    };
    let rule = |rng: &mut StdRng| {
        let backends: Vec<Value> = (0..rng.random_range(1..4)).map(|_| backend(rng)).collect();
        let mut rule = json!({
            "matches": [{ "path": { "type": "PathPrefix", "value": any(&["/", "/cart", "/pay"], rng) } }],
            "backendRefs": backends,
        });
        if rng.random_bool(0.4) {
            rule["retry"] =
                json!({ "codes": [500, 503], "attempts": rng.random_range(1..5), "backoff": "10ms" });
        }
        rule
    };
    let rules: Vec<Value> = (0..rng.random_range(1..4)).map(|_| rule(rng)).collect();
    json!({ "parentRefs": [{ "group": "", "kind": "Service", "name": any(&SERVICES, rng) }], "rules": rules })
}

fn virtual_service(rng: &mut StdRng) -> Value {
    let share = rng.random_range(0..=100);
    let route = |service: &str, weight: i32| json!({ "destination": { "host": service }, "weight": weight });
    let mut rule = json!({
        "match": [{ "uri": { "prefix": any(&["/", "/cart", "/pay"], rng) } }],
        "route": [route(any(&SERVICES, rng), share), route(any(&SERVICES, rng), 100 - share)],
    });
    if rng.random_bool(0.4) {
        rule["retries"] = json!({ "attempts": rng.random_range(0..4), "retryOn": "5xx,reset" });
    }
    json!({ "hosts": [any(&SERVICES, rng)], "http": [rule] })
}

fn destination_rule(rng: &mut StdRng) -> Value {
    let subsets = SUBSETS.map(|name| json!({ "name": name, "labels": { "version": name } }));
    json!({ "host": any(&SERVICES, rng), "subsets": subsets })
}

fn traffic_policy(service: &str, rng: &mut StdRng) -> Value {
    let subsets = SUBSETS.map(|name| json!({ "name": name, "labels": { "version": name } }));
    let mut spec = json!({ "targetRefs": [{ "kind": "Service", "name": service }], "subsets": subsets });
    if rng.random_bool(0.4) {
        let budget = json!({ "percent": rng.random_range(0..50), "minPerSecond": rng.random_range(1..4) });
        spec["retries"] =
            json!({ "attempts": rng.random_range(1..4), "codes": [503], "on": ["Reset"], "budget": budget });
    }
    spec
}

/// The request that the caller sends.
#[derive(Debug)]
struct Sent {
    method: &'static str,
    path: &'static str,
}

impl Request for Sent {
    fn method(&self) -> &str {
        self.method
    }
    fn authority(&self) -> &str {
        "checkout"
    }
    fn path(&self) -> &str {
        self.path
    }
    fn query(&self) -> Option<&str> {
        None
    }
    fn header(&self, _: &str) -> Option<&[u8]> {
        None
    }
}

/// A service, or a subset of it.
type Place = (ServiceKey, Option<String>);

/// The backends of a rule and their states. While these are the same, the shares are the same.
type Situation = Vec<(Place, u32, &'static str)>;

struct Run {
    policies: Policies,
    routes: Arc<RouteTable>,
    called: ServiceKey,
    /// Places that are down. The others are ready.
    states: BTreeMap<Place, ()>,
    now: Instant,
    spent: BTreeMap<ServiceKey, BudgetCounter>,
    /// Requests and wanted retries of each service: when, and whether it was a retry.
    wanted: BTreeMap<ServiceKey, Vec<(Instant, bool)>>,
    /// How often each backend was chosen in each situation.
    chosen: BTreeMap<Situation, Vec<u32>>,
    summary: Summary,
}

impl Run {
    fn availability(&self, backend: &Backend) -> Availability {
        let subset = backend.subset.as_ref().map(ToString::to_string);
        let place = (backend.service.clone(), subset);
        let settings = self.policies.settings(&backend.service, PORT);
        let has_subset = backend
            .subset
            .as_ref()
            .is_none_or(|name| settings.subsets.contains_key(name));
        match () {
            () if backend.service == key("ghost") || !has_subset => Availability::Missing,
            () if self.states.contains_key(&place) => Availability::Down,
            () => Availability::Ready,
        }
    }

    fn change_a_backend(&mut self, rng: &mut StdRng) {
        let subset = [None, Some("v1"), Some("v2")][rng.random_range(0..3)];
        let place = (key(any(&SERVICES[..2], rng)), subset.map(str::to_owned));
        if self.states.remove(&place).is_none() {
            self.states.insert(place, ());
        }
    }

    fn request(&mut self, rng: &mut StdRng) -> Result<(), String> {
        let sent = Sent {
            method: if rng.random_bool(0.5) { "GET" } else { "POST" },
            path: ["/", "/cart", "/pay/card"][rng.random_range(0..3)],
        };
        let routes = Arc::clone(&self.routes);
        let decision = decide(&routes, &sent, |backend| self.availability(backend), rng);
        let backend = match decision.verdict {
            Verdict::Forward(backend) => backend.clone(),
            Verdict::Passed => Backend::of_service(self.called.clone()),
            Verdict::NoMatch | Verdict::NoBackend | Verdict::Redirect(_) | Verdict::Respond(_) => {
                return self.count(decision.rule.map(|rule| &rule.action), None);
            }
        };
        let rule = decision.rule.cloned();
        self.count(rule.as_ref().map(|rule| &rule.action), Some(&backend))?;
        let settings = self.policies.settings(&backend.service, PORT);
        let policy = match backend
            .subset
            .as_ref()
            .and_then(|name| settings.subsets.get(name))
        {
            Some(subset) => &subset.policy,
            None => &settings.policy,
        };
        let of_rule = rule.as_ref().and_then(|rule| rule.retry.as_deref());
        let retry = of_rule.or(policy.retry.as_ref());
        self.tries(&backend.service, retry, &policy.budget, sent.method == "GET", rng)
    }

    /// Sends a request until it is answered.
    fn tries(
        &mut self,
        service: &ServiceKey,
        policy: Option<&Retry>,
        budget: &Budget,
        is_read: bool,
        rng: &mut StdRng,
    ) -> Result<(), String> {
        let now = self.now;
        let spent = self
            .spent
            .entry(service.clone())
            .or_insert_with(|| BudgetCounter::new(now));
        let log = self.wanted.entry(service.clone()).or_default();
        spent.request();
        log.push((now, false));
        self.summary.served += 1;
        let mut processed = 0;
        for tries in 1.. {
            let outcome = outcome(rng);
            let may_repeat = is_read && processed == 0;
            processed += u32::from(outcome != TryEnd::NotProcessed);
            let facts = Facts {
                method: if is_read { b"GET" } else { b"POST" },
                is_read,
                may_repeat,
                is_complete: rng.random_bool(0.95),
                tries,
            };
            match retry::again(policy, facts, outcome) {
                None => break,
                Some(RetryReason::Unprocessed | RetryReason::Repeat) => {}
                Some(RetryReason::Wanted) if !spent.retry(budget, now) => break,
                Some(RetryReason::Wanted) => {
                    log.push((now, true));
                    self.summary.retries += 1;
                }
            }
        }
        if processed > 1 + u32::from(is_read) && policy.is_none() {
            return Err(format!(
                "{service} processed a request {processed} times without a policy"
            ));
        }
        budget_holds(service, log, budget, now)
    }

    /// Counts a choice among the backends of a rule. A backend that is down gets nothing while another one is ready.
    fn count(&mut self, action: Option<&Action>, chosen: Option<&Backend>) -> Result<(), String> {
        let Some(Action::Forward(backends)) = action else {
            return Ok(());
        };
        let states: Vec<Availability> = backends
            .iter()
            .map(|backend| self.availability(backend))
            .collect();
        let weighted = backends
            .iter()
            .zip(&states)
            .filter(|(backend, _)| backend.weight > 0);
        let is_ready = weighted.clone().any(|(_, state)| *state == Availability::Ready);
        let is_down = weighted.clone().any(|(_, state)| *state == Availability::Down);
        if let Some(chosen) = chosen {
            if is_ready && self.availability(chosen) != Availability::Ready {
                return Err(format!(
                    "{chosen:?} got a request although another backend is ready"
                ));
            }
            self.summary.moved += u32::from(is_ready && is_down);
        }
        let situation = backends.iter().zip(&states).map(|(backend, state)| {
            let place = (
                backend.service.clone(),
                backend.subset.as_ref().map(ToString::to_string),
            );
            let state = match state {
                Availability::Ready => "ready",
                Availability::Down => "down",
                Availability::Missing => "missing",
            };
            (place, backend.weight, state)
        });
        // One more for requests without a backend.
        let counts = self
            .chosen
            .entry(situation.collect())
            .or_insert_with(|| vec![0; backends.len() + 1]);
        let at = chosen.and_then(|chosen| backends.iter().position(|backend| backend == chosen));
        counts[at.unwrap_or(backends.len())] += 1;
        Ok(())
    }

    /// In each situation, ready backends share the requests by weight.
    fn shares_hold(&self) -> Result<(), String> {
        for (situation, counts) in &self.chosen {
            let served: u32 = counts[..situation.len()].iter().sum();
            let ready = |at: &usize| situation[*at].2 == "ready";
            let weights: u32 = (0..situation.len()).filter(ready).map(|at| situation[at].1).sum();
            if weights == 0 {
                continue;
            }
            for at in (0..situation.len()).filter(ready) {
                // Equal backends count as the first of them.
                if situation
                    .iter()
                    .filter(|other| other.0 == situation[at].0)
                    .count()
                    > 1
                {
                    continue;
                }
                let share = f64::from(situation[at].1) / f64::from(weights);
                let expected = f64::from(served) * share;
                let deviation = (f64::from(served) * share * (1.0 - share)).sqrt();
                // Six standard deviations: one false alarm in hundreds of millions of comparisons.
                if (f64::from(counts[at]) - expected).abs() > 6.0 * deviation + 1.0 {
                    return Err(format!(
                        "{situation:?}: backend {at} got {counts:?}, expected {expected:.0}"
                    ));
                }
            }
        }
        Ok(())
    }
}

/// How a try ends.
fn outcome(rng: &mut StdRng) -> TryEnd {
    let answered = |status| TryEnd::Answered { status, grpc: None };
    match rng.random_range(0..100) {
        0..60 => answered(200),
        60..75 => answered(503),
        75..80 => answered(404),
        80..85 => TryEnd::NotProcessed,
        85..90 => TryEnd::LostReused,
        90..95 => TryEnd::Lost,
        _ => TryEnd::TimedOut,
    }
}

/// Over two windows, retries stay within the larger of their share and their minimum. One window is not enough, because a budget
/// begins anew at the end of its own window.
fn budget_holds(
    service: &ServiceKey,
    log: &[(Instant, bool)],
    budget: &Budget,
    now: Instant,
) -> Result<(), String> {
    let recent = |window: Duration| log.iter().rev().take_while(move |(at, _)| now - *at < window);
    let retries = recent(WINDOW).filter(|(_, is_retry)| *is_retry).count() as f64;
    let requests = recent(3 * WINDOW).filter(|(_, is_retry)| !*is_retry).count() as f64;
    let least = f64::from(budget.per_second_min) * WINDOW.as_secs_f64();
    let allowed = 2.0 * (requests * budget.share.part()).max(least);
    if retries > allowed {
        return Err(format!(
            "{service}: {retries} retries in 10 s, {allowed} are allowed"
        ));
    }
    Ok(())
}
