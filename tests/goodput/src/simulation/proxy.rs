//! A simulated sidecar or gateway. It has no rule of its own, and asks the product's chooser.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use rand::Rng;
use rand::seq::IndexedRandom;
use tombolo_clusterset::balance::choice::{Call, Purpose, Reason, choose};
use tombolo_clusterset::balance::ejection::{Member, OutlierPolicy, Outliers};
use tombolo_clusterset::balance::failover::Failover;
use tombolo_clusterset::balance::load::{Load, least_latency};
use tombolo_clusterset::balance::places::places;
use tombolo_clusterset::balance::select::{Located, Signals, Tier, plan};
use tombolo_clusterset::model::call_result::CallResult;
use tombolo_clusterset::model::policy::is_adaptive;
use tombolo_clusterset::{ClusterId, Locality};

use super::Pod;
use super::view::{IDS, View};
use crate::scenario::{Policy, RETRIES, Scenario, Way};

pub(super) struct Proxy {
    /// Otherwise it passes bytes, and sees no results.
    reads_requests: bool,
    /// Whether all its calls come from one gRPC channel.
    has_one_client: bool,
    /// The version of the view that `tiers` were made from. None after an ejection has changed.
    version: Option<u32>,
    tiers: Vec<Tier<Arc<Endpoint>>>,
    may_move: bool,
    failover: Failover,
    outliers: Outliers,
    /// Ejection follows a port from its first failure on.
    has_failures: bool,
    next_readmission: Option<Instant>,
    /// By cluster and number.
    endpoints: Vec<Vec<Arc<Endpoint>>>,
}

/// The clusters that have refused one try, and its planned cluster if results have moved it.
#[derive(Default)]
pub(super) struct Refusals {
    pub(super) clusters: Vec<ClusterId>,
    moved_from: Option<ClusterId>,
}

/// A pod as one proxy knows it.
struct Endpoint {
    pod: Pod,
    member: Member,
    load: Load,
}

impl Located for Endpoint {
    fn location(&self) -> (&ClusterId, IpAddr, u16) {
        (&self.member.0, self.member.1, self.member.2)
    }
}

impl AsRef<Load> for Endpoint {
    fn as_ref(&self) -> &Load {
        &self.load
    }
}

impl Proxy {
    pub(super) fn new(scenario: &Scenario) -> Self {
        let policy = OutlierPolicy {
            is_explicit: scenario.clients.policy == Policy::Ejection,
            ..OutlierPolicy::default()
        };
        let mut outliers = Outliers::default();
        outliers.set_policy(policy, None);

        let endpoint = |pod: Pod| {
            Arc::new(Endpoint {
                pod,
                member: pod.member(),
                load: Load::default(),
            })
        };
        let of_cluster = |(cluster, pods): (usize, &usize)| {
            (0..*pods)
                .map(|number| endpoint(Pod { cluster, number }))
                .collect()
        };

        Self {
            reads_requests: scenario.clients.way != Way::Database,
            has_one_client: scenario.clients.way == Way::Channel,
            version: None,
            tiers: Vec::new(),
            may_move: false,
            failover: Failover::default(),
            outliers,
            has_failures: false,
            next_readmission: None,
            endpoints: scenario.pods.iter().enumerate().map(of_cluster).collect(),
        }
    }

    /// The pod of a try after those that were `tried`. The client of a gateway has connections to the pods `kept`. None if no cluster
    /// remains after the `refusals`.
    pub(super) fn choose<R: Rng>(
        &mut self,
        view: &View,
        tried: &[Pod],
        kept: &[Pod],
        refusals: &mut Refusals,
        now: Instant,
        rng: &mut R,
    ) -> Option<Pod> {
        self.follow(view, now);

        let endpoint = |pod: &Pod| Arc::clone(&self.endpoints[pod.cluster][pod.number]);
        let own_requests = |pod: &Pod| u32::from(self.has_one_client) * self.load(*pod).pending();
        let call = Call {
            purpose: match tried.len() {
                0 => Purpose::First,
                tries if tries == RETRIES as usize => Purpose::LastRetry,
                _ => Purpose::Retry,
            },
            tried: &Vec::from_iter(tried.iter().map(endpoint)),
            kept: &Vec::from_iter(kept.iter().map(|pod| (endpoint(pod), own_requests(pod)))),
            refused: &refusals.clusters,
            moved_from: refusals.moved_from.as_ref(),
            ..Call::default()
        };
        let pick = |_, some: &[Arc<Endpoint>], rng: &mut R| {
            if self.reads_requests {
                least_latency(some, |one| &one.load, now, rng).cloned()
            } else {
                some.choose(rng).cloned()
            }
        };

        let failover = self.may_move.then_some((&self.failover, now));
        let (chosen, reason) = choose(&self.tiers, failover, &call, pick, rng)?;
        if let Reason::MovedFrom(planned) = reason {
            refusals.moved_from = Some(planned.clone());
        }
        Some(chosen.pod)
    }

    pub(super) fn begin(&mut self, pod: Pod, now: Instant) {
        self.failover.begin(&IDS[pod.cluster], now);
        self.load(pod).begin();
    }

    pub(super) fn finish(&mut self, pod: Pod, result: CallResult, now: Instant) {
        self.failover.finish(&IDS[pod.cluster], Some(result), now);
        self.load(pod).end();
        if !self.reads_requests {
            return;
        }

        self.load(pod).observe(result, now);
        self.has_failures |= result.end.is_failure();
        if self.has_failures && self.outliers.on_call(&pod.member(), result.end, now).is_some() {
            self.on_ejections_changed();
        }
    }

    fn follow(&mut self, view: &View, now: Instant) {
        if self.next_readmission.is_some_and(|time| time <= now) {
            self.outliers.poll(now);
            self.on_ejections_changed();
        }
        if self.version.replace(view.version) == Some(view.version) {
            return;
        }

        let View { snapshot, import, .. } = view;
        let port = &import.spec.ports[0];
        let from = &Locality::default();
        let signals = &Signals {
            ejected: self.outliers.ejected().cloned().collect(),
            ejections_spill: self.outliers.is_explicit(),
            ..view.signals.clone()
        };

        let plan = plan(snapshot, import, port, None, from, signals);
        self.outliers.set_members(
            plan.candidates()
                .map(|one| Pod::at(one.endpoint.address).member()),
        );
        self.failover
            .set_places(places(snapshot, import, &plan.tiers, from, signals));
        self.may_move = is_adaptive(&import.spec, port);

        let endpoint = |pod: Pod| Arc::clone(&self.endpoints[pod.cluster][pod.number]);
        let tiers = plan.tiers.iter().map(|tier| {
            let pods = tier.candidates.iter().map(|one| Pod::at(one.endpoint.address));
            tier.with(pods.map(endpoint).collect())
        });
        self.tiers = tiers.collect();
    }

    fn on_ejections_changed(&mut self) {
        self.version = None;
        self.next_readmission = self.outliers.deadline();
    }

    fn load(&self, pod: Pod) -> &Load {
        &self.endpoints[pod.cluster][pod.number].load
    }
}
