//! The share of each cluster's calls that other clusters serve, grouped by [reason](crate::reasons).

use std::collections::BTreeMap;

use serde::Serialize;
use tombolo_clusterset::mesh::edges::Edge;
use tombolo_clusterset::{ClusterId, ServiceKey, shortened_list};

use crate::reasons::MovedCalls;
use crate::state::{EdgeTraffic, State};

/// Most reasons of one cluster, and most named services of one reason.
const REASONS_MAX: usize = 5;
const NAMED_MAX: usize = 3;

/// The calls of the callers in one cluster.
#[derive(Debug, Serialize)]
pub(crate) struct Departures<'s> {
    cluster: &'s ClusterId,
    /// All of them, per second.
    rate: f64,
    /// The share that other clusters have got.
    share: f64,
    /// Failovers first, then by share.
    reasons: Vec<Reason>,
    /// Reasons that are left out.
    more: usize,
}

#[derive(Debug, Serialize)]
struct Reason {
    text: String,
    /// Whether the cluster would usually serve these calls itself.
    is_failover: bool,
    /// Their share of all calls of the cluster.
    share: f64,
    services: String,
}

/// The calls per second to one service, by the cluster that got them. None: no endpoint answered.
type Rates<'s> = BTreeMap<Option<&'s ClusterId>, f64>;

/// The clusters with recent calls on `edges`. Those with a failover come first.
pub(crate) fn of<'s>(
    state: &'s State,
    edges: impl Iterator<Item = (&'s Edge, &'s EdgeTraffic)>,
) -> Vec<Departures<'s>> {
    let mut clusters: BTreeMap<&ClusterId, BTreeMap<&ServiceKey, Rates<'_>>> = BTreeMap::new();
    for (edge, seen) in edges.filter(|(_, seen)| seen.rate > 0.0) {
        let rates = clusters
            .entry(&edge.from)
            .or_default()
            .entry(&edge.service)
            .or_default();
        *rates.entry(edge.to.as_ref()).or_default() += seen.rate;
    }

    let mut all: Vec<_> = clusters
        .iter()
        .map(|(cluster, services)| of_cluster(state, cluster, services))
        .collect();
    all.sort_by_key(|one| !one.reasons.iter().any(|reason| reason.is_failover));
    all
}

fn of_cluster<'s>(
    state: &State,
    cluster: &'s ClusterId,
    services: &BTreeMap<&ServiceKey, Rates<'_>>,
) -> Departures<'s> {
    let rate: f64 = services.values().flat_map(Rates::values).sum();
    let mut by_reason: BTreeMap<(bool, String), (f64, Vec<&ServiceKey>)> = BTreeMap::new();

    for (service, rates) in services {
        let remote = rates
            .iter()
            .filter_map(|(to, rate)| Some((to.filter(|to| *to != cluster)?, *rate)));
        let Some((receiver, _)) = remote.clone().max_by(|(_, a), (_, b)| a.total_cmp(b)) else {
            continue;
        };

        let moved = MovedCalls {
            service,
            from: cluster,
            origin: cluster,
            receiver,
        };
        let (moved_rate, named) = by_reason.entry(reason(moved, state)).or_default();
        *moved_rate += remote.map(|(_, rate)| rate).sum::<f64>();
        named.push(service);
    }

    let reasons = by_reason
        .into_iter()
        .map(|((is_failover, text), (moved_rate, named))| Reason {
            text,
            is_failover,
            share: moved_rate / rate,
            services: shortened_list(&named, NAMED_MAX),
        });
    let mut reasons: Vec<Reason> = reasons.collect();
    reasons.sort_by(|a, b| {
        b.is_failover
            .cmp(&a.is_failover)
            .then(b.share.total_cmp(&a.share))
    });

    let share = reasons.iter().fold(0.0, |sum, reason| sum + reason.share);
    let more = reasons.len().saturating_sub(REASONS_MAX);
    reasons.truncate(REASONS_MAX);
    Departures {
        cluster,
        rate,
        share,
        reasons,
        more,
    }
}

/// Whether the calls have failed over, and why they leave.
fn reason(moved: MovedCalls<'_>, state: &State) -> (bool, String) {
    let origin = moved.origin;
    if moved.endpoints_at_origin(state).is_none() {
        return (false, format!("The service does not run in {origin}."));
    }

    match moved.reason(state) {
        Some(reason) => (true, reason),
        None => (
            false,
            format!(
                "Pods are ready in {origin}. A route, a setting, a drill or a failback moves these calls; see tombolo explain."
            ),
        ),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tombolo_observability::report::Endpoints;

    use super::*;
    use crate::history::tests::{edge, seen};

    #[test]
    fn each_share_that_leaves_has_its_reason() {
        let mut state = State::default();
        for (service, ready) in [("shop/local", 2), ("shop/down", 0), ("shop/failing", 2)] {
            let east = [("east".parse().unwrap(), Endpoints { ready, all: 2 })];
            state.services.insert(service.parse().unwrap(), east.into());
        }
        for (service, to, requests, errors) in [
            ("shop/local", "east", 20, 0),
            ("shop/local", "", 5, 5),
            ("shop/down", "west", 10, 0),
            ("shop/failing", "east", 5, 4),
            ("shop/failing", "west", 10, 0),
            ("shop/far", "north", 25, 0),
            ("shop/farther", "west", 25, 0),
        ] {
            state.edges.insert(edge(service, to), seen(requests, errors));
        }

        let failing = "Calls to east failed or timed out: 20% have succeeded there, and 100% in west.";
        let expected = json!([{
            "cluster": "east",
            "rate": 100.0,
            "share": 0.7,
            "more": 0,
            "reasons": [
                { "text": failing, "is_failover": true, "share": 0.1, "services": "shop/failing" },
                { "text": "No pod is ready in east.", "is_failover": true, "share": 0.1, "services": "shop/down" },
                { "text": "The service does not run in east.", "is_failover": false, "share": 0.5, "services": "shop/far, shop/farther" },
            ],
        }]);
        assert_eq!(json!(of(&state, state.edges.iter())), expected);
    }
}
