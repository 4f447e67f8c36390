//! Where the tries of one call go. The proxies' own chooser says so.

use std::net::IpAddr;
use std::sync::Arc;

use rand::SeedableRng;
use rand::rngs::StdRng;
use serde::Serialize;
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::balance::choice::{Call, Purpose, Reason, choose};
use tombolo_clusterset::balance::failover::Failover;
use tombolo_clusterset::balance::load::Load;
use tombolo_clusterset::balance::places::Place;
use tombolo_clusterset::balance::select::{Candidate, Located, Plan};

/// One try of an example call. Its caller has seen no results yet.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct Try {
    /// `first`, `repeat` or `last retry`.
    pub(super) purpose: &'static str,
    pub(super) cluster: String,
    /// `plan`, `same cluster` or `other cluster`.
    pub(super) reason: &'static str,
}

struct Endpoint {
    candidate: Candidate,
    load: Load,
}

impl Located for Endpoint {
    fn location(&self) -> (&ClusterId, IpAddr, u16) {
        self.candidate.location()
    }
}

impl AsRef<Load> for Endpoint {
    fn as_ref(&self) -> &Load {
        &self.load
    }
}

/// A first try by `plan`, and each kind of try that can follow it. Calls may fail over among `places`.
pub(super) fn of(plan: &Plan, places: Vec<Place>) -> Vec<Try> {
    let endpoint = |candidate: &Candidate| {
        Arc::new(Endpoint {
            candidate: candidate.clone(),
            load: Load::default(),
        })
    };
    let tiers = plan.tiers.iter();
    let tiers: Vec<_> = tiers
        .map(|tier| tier.with(tier.candidates.iter().map(endpoint).collect()))
        .collect();

    let mut failover = Failover::default();
    failover.set_places(places);

    // The same state gives the same example.
    let mut rng = StdRng::seed_from_u64(0);
    let mut first = None;
    let now = tombolo_daemon::seam::Seams::host().clock.now().into_std();

    let purposes = [
        (Purpose::First, "first"),
        (Purpose::Repeat, "repeat"),
        (Purpose::LastRetry, "last retry"),
    ];
    let next = |(purpose, word)| {
        let call = Call {
            purpose,
            tried: first.as_slice(),
            ..Call::default()
        };
        let (chosen, reason) = choose(
            &tiers,
            Some((&failover, now)),
            &call,
            |_, some, _| some.first().cloned(),
            &mut rng,
        )?;
        let explained = Try {
            purpose: word,
            cluster: chosen.candidate.cluster.to_string(),
            reason: reason_word(reason),
        };

        first.get_or_insert(chosen);
        Some(explained)
    };
    purposes.into_iter().map_while(next).collect()
}

fn reason_word(reason: Reason<'_>) -> &'static str {
    match reason {
        Reason::Plan | Reason::Connection => "plan",
        Reason::SameCluster => "same cluster",
        Reason::MovedFrom(_) | Reason::Refusal => "other cluster",
    }
}
