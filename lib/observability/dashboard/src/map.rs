//! The map of the page: clusters, their links, and the traffic between them.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use tombolo_clusterset::ClusterId;

use crate::health::Health;
use crate::state::{EdgeTraffic, State};

/// Most clusters on the map. Those that need attention are kept first.
const CLUSTERS_MAX: usize = 40;

/// Most arrows. The busiest are kept.
const ARROWS_MAX: usize = 80;

/// The states of a link, the worst first.
const LINK_STATES: [&str; 4] = ["down", "suspect", "unknown", "up"];

#[derive(Debug, Serialize)]
pub(crate) struct Map<'s> {
    /// In the order of their names, so that each keeps its place.
    clusters: Vec<Cluster<'s>>,
    /// Clusters that are left out.
    more: usize,
    links: Vec<Link<'s>>,
    /// The busiest first.
    arrows: Vec<Arrow<'s>>,
}

#[derive(Debug, Serialize)]
struct Cluster<'s> {
    name: &'s ClusterId,
    /// Whether one of its processes answers the page.
    answers: bool,
    /// Whether all other clusters have lost their link to it.
    is_unreachable: bool,
    /// The share of its usual calls that a draining cluster accepts. None means 100.
    #[serde(skip_serializing_if = "Option::is_none")]
    accepted_percent: Option<u8>,
    /// Calls per second that its endpoints get, also from the cluster itself.
    served_rate: f64,
    /// The health of these calls, and of its own calls that no cluster has served.
    health: Health,
    /// The share of them that failed.
    error_share: Option<f64>,
}

/// Both directions between two clusters, with the worse state.
#[derive(Debug, Serialize)]
struct Link<'s> {
    between: [&'s ClusterId; 2],
    state: &'s str,
}

/// The calls from one cluster that another one serves.
#[derive(Debug, Serialize)]
struct Arrow<'s> {
    from: &'s ClusterId,
    to: &'s ClusterId,
    rate: f64,
    health: Health,
}

impl<'s> Map<'s> {
    pub(crate) fn of(state: &'s State) -> Self {
        let mut clusters = clusters(state);
        clusters.sort_by_key(|one| {
            (
                !one.is_unreachable,
                one.accepted_percent.unwrap_or(100),
                one.health,
            )
        });
        clusters.truncate(CLUSTERS_MAX);
        clusters.sort_by_key(|one| one.name);
        let shown: BTreeSet<&ClusterId> = clusters.iter().map(|one| one.name).collect();
        Self {
            more: state.clusters.len() - clusters.len(),
            clusters,
            links: links(state, &shown),
            arrows: arrows(state, &shown),
        }
    }
}

fn clusters(state: &State) -> Vec<Cluster<'_>> {
    let mut served = BTreeMap::<_, f64>::new();
    let mut ended = BTreeMap::<_, EdgeTraffic>::new();
    for (edge, seen) in &state.edges {
        if let Some(to) = &edge.to {
            *served.entry(to).or_default() += seen.rate;
        }
        ended
            .entry(edge.to.as_ref().unwrap_or(&edge.from))
            .or_default()
            .add(seen);
    }
    let mut is_unreachable = BTreeMap::new();
    for ((_, to), link) in &state.links {
        *is_unreachable.entry(to).or_insert(true) &= link.state == "down";
    }
    let clusters = state.clusters.iter().map(|(name, answers)| {
        let ended = ended.get(name).copied().unwrap_or_default();
        Cluster {
            name,
            answers: *answers,
            is_unreachable: is_unreachable.get(name) == Some(&true),
            accepted_percent: state.drained.get(name).copied(),
            served_rate: served.get(name).copied().unwrap_or_default(),
            health: Health::of(&ended, state),
            error_share: ended.error_share(),
        }
    });
    clusters.collect()
}

fn links<'s>(state: &'s State, shown: &BTreeSet<&ClusterId>) -> Vec<Link<'s>> {
    let rank = |state: &str| LINK_STATES.iter().position(|known| *known == state);
    let mut worst: BTreeMap<[&ClusterId; 2], &str> = BTreeMap::new();
    for ((from, to), link) in &state.links {
        if shown.contains(from) && shown.contains(to) {
            let known = worst.entry([from.min(to), from.max(to)]).or_insert(&link.state);
            if rank(&link.state) < rank(known) {
                *known = &link.state;
            }
        }
    }
    worst
        .into_iter()
        .map(|(between, state)| Link { between, state })
        .collect()
}

fn arrows<'s>(state: &'s State, shown: &BTreeSet<&ClusterId>) -> Vec<Arrow<'s>> {
    let mut sums: BTreeMap<(&ClusterId, &ClusterId), EdgeTraffic> = BTreeMap::new();
    for (edge, seen) in &state.edges {
        let Some(to) = &edge.to else { continue };
        if seen.rate > 0.0 && *to != edge.from && shown.contains(to) && shown.contains(&edge.from) {
            sums.entry((&edge.from, to)).or_default().add(seen);
        }
    }
    let arrows = sums.into_iter().map(|((from, to), seen)| Arrow {
        from,
        to,
        rate: seen.rate,
        health: Health::of(&seen, state),
    });
    let mut arrows: Vec<_> = arrows.collect();
    arrows.sort_by(|a, b| b.rate.total_cmp(&a.rate));
    arrows.truncate(ARROWS_MAX);
    arrows
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tombolo_observability::report::LinkReport;

    use super::*;
    use crate::history::tests::{edge, seen};

    /// All clusters have links to each other. Those to `lost` are down.
    fn clusterset(names: &[&str], lost: &str) -> State {
        let mut state = State::default();
        for from in names {
            state.clusters.insert(from.parse().unwrap(), true);
            for to in names.iter().filter(|to| *to != from) {
                let link = LinkReport {
                    state: if *to == lost { "down" } else { "up" }.to_owned(),
                    rtt_ms: None,
                };
                state
                    .links
                    .insert((from.parse().unwrap(), to.parse().unwrap()), link);
            }
        }
        state
    }

    #[test]
    fn a_failover_has_lost_links_and_an_arrow_to_the_next_cluster() {
        let mut state = clusterset(&["east", "north", "west"], "west");
        for (service, to, requests, errors) in [
            ("shop/cart", "north", 5, 0),
            ("shop/search", "north", 2, 0),
            ("shop/cart", "west", 0, 0),
            ("shop/web", "east", 30, 0),
            ("shop/only-west", "", 10, 10),
        ] {
            state.edges.insert(edge(service, to), seen(requests, errors));
        }
        let expected = json!({
            "clusters": [
                { "name": "east", "answers": true, "is_unreachable": false, "served_rate": 30.0, "health": "failing", "error_share": 0.25 },
                { "name": "north", "answers": true, "is_unreachable": false, "served_rate": 7.0, "health": "healthy", "error_share": 0.0 },
                { "name": "west", "answers": true, "is_unreachable": true, "served_rate": 0.0, "health": "idle", "error_share": null },
            ],
            "more": 0,
            "links": [
                { "between": ["east", "north"], "state": "up" },
                { "between": ["east", "west"], "state": "down" },
                { "between": ["north", "west"], "state": "down" },
            ],
            "arrows": [{ "from": "east", "to": "north", "rate": 7.0, "health": "healthy" }],
        });
        assert_eq!(json!(Map::of(&state)), expected);
    }

    #[test]
    fn a_full_map_keeps_the_unreachable_cluster() {
        let names: Vec<String> = (100..200).map(|number| format!("c{number}")).collect();
        let state = clusterset(&names.iter().map(String::as_str).collect::<Vec<_>>(), "c199");
        let map = Map::of(&state);
        assert_eq!(
            (map.clusters.len(), map.more, map.links.len()),
            (40, 60, 40 * 39 / 2)
        );
        assert_eq!(map.clusters[39].name.as_str(), "c199");
    }
}
