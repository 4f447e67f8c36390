//! A simulated sidecar or gateway. It has no rule of its own, and only connects the product's decisions as `upstream::endpoints` does.

use std::time::Instant;

use rand::Rng;
use rand::seq::IndexedRandom;
use tombolo_clusterset::Locality;
use tombolo_clusterset::balance::ejection::{OutlierPolicy, Outliers};
use tombolo_clusterset::balance::failover::Failover;
use tombolo_clusterset::balance::load::{Load, least_latency};
use tombolo_clusterset::balance::places::{cluster_of, places, tier_in};
use tombolo_clusterset::balance::select::{Candidate, Signals, Tier, first_tier, plan};
use tombolo_clusterset::model::call_result::CallResult;
use tombolo_clusterset::model::policy::is_adaptive;

use super::Pod;
use super::view::{IDS, View};
use crate::scenario::{Policy, RETRIES, Scenario, Way};

pub(super) struct Proxy {
    /// Otherwise it passes bytes, and sees no results.
    reads_requests: bool,
    /// The version of the view that `tiers` were made from. None after an ejection has changed.
    version: Option<u32>,
    tiers: Vec<Tier>,
    may_move: bool,
    failover: Failover,
    outliers: Outliers,
    /// Ejection follows a port from its first failure on.
    has_failures: bool,
    next_readmission: Option<Instant>,
    /// By cluster and number.
    loads: Vec<Vec<Load>>,
}

impl Proxy {
    pub(super) fn new(scenario: &Scenario) -> Self {
        let policy = OutlierPolicy {
            is_explicit: scenario.clients.policy == Policy::Ejection,
            ..OutlierPolicy::default()
        };
        let mut outliers = Outliers::default();
        outliers.set_policy(policy, None);

        Self {
            reads_requests: scenario.clients.way != Way::Database,
            version: None,
            tiers: Vec::new(),
            may_move: false,
            failover: Failover::default(),
            outliers,
            has_failures: false,
            next_readmission: None,
            loads: scenario
                .pods
                .iter()
                .map(|pods| (0..*pods).map(|_| Load::default()).collect())
                .collect(),
        }
    }

    /// The pod of a try after those that were `tried`.
    pub(super) fn choose(&mut self, view: &View, tried: &[Pod], now: Instant, rng: &mut impl Rng) -> Pod {
        self.follow(view, now);

        let is_last_retry =
            tried.len() == RETRIES as usize && tried.iter().all(|pod| pod.cluster == tried[0].cluster);
        let elsewhere = is_last_retry
            .then(|| self.failover.choose_for_retry(&IDS[tried[0].cluster]))
            .flatten();

        let planned = first_tier(&self.tiers, None, rng);
        let other = elsewhere.or_else(|| {
            self.failover
                .choose(cluster_of(&self.tiers[planned]).filter(|_| self.may_move)?, rng)
        });
        let first = &self.tiers[other
            .and_then(|other| tier_in(&self.tiers, other, rng))
            .unwrap_or(planned)];

        if tried.is_empty() {
            return self
                .choose_among(&first.candidates, now, rng)
                .expect("no tier is empty");
        }

        let of_tier = |tier: &Tier| {
            let new = tier.candidates.iter().filter(|one| !tried.contains(&pod_of(one)));
            self.choose_among(&new.cloned().collect::<Vec<_>>(), now, rng)
        };
        [first]
            .into_iter()
            .chain(&self.tiers)
            .find_map(of_tier)
            .unwrap_or(tried[0])
    }

    /// The pod that a client of a gateway calls instead of `drawn`, if it has connections to the pods `known`.
    pub(super) fn kept_pod(&self, known: &[Pod], drawn: Pod, now: Instant) -> Pod {
        if known.contains(&drawn) {
            return drawn;
        }

        let has = |tier: &Tier, pod: Pod| tier.candidates.iter().any(|one| pod_of(one) == pod);
        let is_kept = |pod: &&Pod| {
            pod.cluster == drawn.cluster
                && self.load(**pod).keeps_client(self.load(drawn), now)
                && self.tiers.iter().any(|tier| has(tier, **pod) && has(tier, drawn))
        };
        known.iter().find(is_kept).copied().unwrap_or(drawn)
    }

    pub(super) fn begin(&mut self, pod: Pod) {
        self.failover.begin(&IDS[pod.cluster]);
        self.load(pod).begin();
    }

    pub(super) fn finish(&mut self, pod: Pod, result: CallResult, now: Instant) {
        self.failover.finish(&IDS[pod.cluster], Some(result));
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
        self.outliers
            .set_members(plan.candidates().map(|one| pod_of(one).member()));
        self.failover
            .set_places(places(snapshot, import, &plan.tiers, from, signals));
        self.may_move = is_adaptive(&import.spec, port);
        self.tiers = plan.tiers;
    }

    fn on_ejections_changed(&mut self) {
        self.version = None;
        self.next_readmission = self.outliers.deadline();
    }

    fn choose_among(&self, candidates: &[Candidate], now: Instant, rng: &mut impl Rng) -> Option<Pod> {
        let chosen = if self.reads_requests {
            least_latency(candidates, |one| self.load(pod_of(one)), now, rng)
        } else {
            candidates.choose(rng)
        };
        chosen.map(pod_of)
    }

    fn load(&self, pod: Pod) -> &Load {
        &self.loads[pod.cluster][pod.number]
    }
}

fn pod_of(candidate: &Candidate) -> Pod {
    Pod::at(candidate.endpoint.address)
}
