//! What the page shows. Lists have a limit, and what needs attention comes first.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::vec;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tombolo_clusterset::mesh::edges::Edge;
use tombolo_clusterset::{ClusterId, ServiceKey};
use tombolo_observability::report::{Endpoints, Split};

use crate::departures;
use crate::health::Health;
use crate::map::Map;
use crate::state::{EdgeTraffic, State, calls};

/// Rows of each list. The filter finds the others.
const ROWS_MAX: usize = 25;

/// Most edges of the graph of services. A reader cannot follow more.
const GRAPH_EDGES_MAX: usize = 120;

/// Most clusters whose links are all shown. Of more clusters, only the links with a problem are.
const MATRIX_MAX: usize = 6;

/// What the reader wants to see.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PageQuery {
    /// A part of the name of a service, a caller or its cluster.
    pub(crate) filter: String,
    /// The ends of the edge that the reader has opened. A node has only one of them.
    caller: Option<String>,
    service: Option<String>,
}

impl PageQuery {
    fn has_opened(&self, edge: &Edge) -> bool {
        self.caller.as_ref().is_none_or(|caller| *caller == edge.caller)
            && self
                .service
                .as_ref()
                .is_none_or(|service| *service == edge.service.to_string())
    }
}

/// The figures of an edge or a service.
#[derive(Debug, Clone, Copy, Serialize)]
struct Figures {
    health: Health,
    rate: f64,
    /// Null without recent calls.
    error_share: Option<f64>,
    p50_ms: Option<f64>,
    p99_ms: Option<f64>,
    calls: u64,
    has_requests: bool,
}

impl Figures {
    fn of(seen: &EdgeTraffic, state: &State) -> Self {
        let recent = &seen.recent;
        Self {
            health: Health::of(seen, state),
            rate: seen.rate,
            error_share: seen.error_share(),
            p50_ms: recent.durations.quantile_ms(0.5),
            p99_ms: recent.durations.quantile_ms(0.99),
            calls: calls(&seen.total),
            has_requests: seen.total.requests > 0,
        }
    }

    /// Rates are compared by their order of magnitude, so that rows do not change places all the time.
    fn rank(&self, other: &Self) -> Ordering {
        let key = |one: &Self| {
            (
                one.health,
                -(one.rate.max(0.1).log10().floor() as i32),
                one.calls == 0,
            )
        };
        key(self).cmp(&key(other))
    }
}

/// The rows that `query` asks for, and the counts of all.
pub(crate) fn picture(state: &State, query: &PageQuery) -> Value {
    let filter = query.filter.trim().to_lowercase();
    let is_wanted = |text: &dyn ToString| text.to_string().to_lowercase().contains(&filter);
    let services = services(state);
    let count = |health| {
        services
            .iter()
            .filter(|(_, figures, _)| figures.health == health)
            .count()
    };
    let wanted = services.iter().filter(|(service, ..)| is_wanted(service));
    let rows = wanted.map(|(service, figures, clusters)| json!({ "service": service, "figures": figures, "clusters": clusters }));
    let wanted_edges: Vec<_> = (state.edges.iter())
        .filter(|(edge, _)| is_wanted(&edge.service) || is_wanted(&edge.caller) || is_wanted(&edge.from))
        .collect();
    let opened = || {
        wanted_edges
            .iter()
            .copied()
            .filter(|(edge, _)| query.has_opened(edge))
    };
    let graph = ranked(state, wanted_edges.iter().copied(), |edge| {
        (&edge.caller, &edge.service)
    });
    let edges = ranked(state, opened(), without_rule);
    let splits = state.splits.iter().filter(|((_, route), split)| {
        is_wanted(route) || split.backends.iter().any(|one| is_wanted(&one.service))
    });
    let has_matrix = state.clusters.len() <= MATRIX_MAX;
    let links = state
        .links
        .iter()
        .filter(|(_, link)| has_matrix || link.state != "up");
    let link =
        |((from, to), link): (&(ClusterId, ClusterId), _)| json!({ "from": from, "to": to, "link": link });
    json!({
        "summary": {
            "services": services.len(),
            "failing": count(Health::Failing),
            "degraded": count(Health::Degraded),
            "links_down": state.links.values().filter(|link| link.state == "down").count(),
            "operation": state.operation,
        },
        "clusters": state.clusters,
        "map": Map::of(state),
        "has_matrix": has_matrix,
        "links": limited(links, MATRIX_MAX * MATRIX_MAX, link),
        "services": limited(rows, ROWS_MAX, |row| row),
        "graph": limited(graph, GRAPH_EDGES_MAX, |((caller, service), figures)| json!({ "caller": caller, "service": service, "figures": figures })),
        "departures": limited(departures::of(state, opened()).into_iter(), ROWS_MAX, |row| json!(row)),
        "edges": limited(edges, ROWS_MAX, |(edge, figures)| json!({ "edge": edge, "figures": figures })),
        "splits": limited(splits, ROWS_MAX, |((from, _), split)| shares(state, from, split)),
        "events": state.events,
        "gaps": limited(state.gaps.iter(), 5, |gap| json!(gap)),
    })
}

/// The first rows, and how many more there are.
fn limited<T>(mut all: impl Iterator<Item = T>, max: usize, row: impl Fn(T) -> Value) -> Value {
    let rows: Vec<Value> = all.by_ref().take(max).map(row).collect();
    json!({ "rows": rows, "more": all.count() })
}

fn services(state: &State) -> Vec<(&ServiceKey, Figures, BTreeMap<ClusterId, Endpoints>)> {
    let mut sums: BTreeMap<&ServiceKey, EdgeTraffic> = state
        .services
        .keys()
        .map(|service| (service, EdgeTraffic::default()))
        .collect();
    for (edge, seen) in &state.edges {
        // A service that is gone is shown as long as it is called.
        if calls(&seen.recent) > 0 || sums.contains_key(&edge.service) {
            sums.entry(&edge.service).or_default().add(seen);
        }
    }
    let rows = sums.into_iter().map(|(service, seen)| {
        let clusters = state.services.get(service).cloned().unwrap_or_default();
        let is_down = |endpoints: &Endpoints| endpoints.ready == 0 && endpoints.all > 0;
        let of_endpoints = match (
            clusters.values().any(is_down),
            clusters.values().any(|endpoints| endpoints.ready > 0),
        ) {
            (true, false) => Health::Failing,
            (true, true) => Health::Degraded,
            (false, _) => Health::Idle,
        };
        let figures = Figures::of(&seen, state);
        (
            service,
            Figures {
                health: figures.health.min(of_endpoints),
                ..figures
            },
            clusters,
        )
    });
    let mut rows: Vec<_> = rows.collect();
    rows.sort_by(|(_, a, _), (_, b, _)| a.rank(b));
    rows
}

/// Adds up the edges with the same `key`. Those that need attention come first.
fn ranked<'s, K: Ord>(
    state: &State,
    edges: impl Iterator<Item = (&'s Edge, &'s EdgeTraffic)>,
    key: impl Fn(&'s Edge) -> K,
) -> vec::IntoIter<(K, Figures)> {
    let mut sums: BTreeMap<K, EdgeTraffic> = BTreeMap::new();
    for (edge, seen) in edges {
        sums.entry(key(edge)).or_default().add(seen);
    }

    let mut rows: Vec<_> = sums
        .into_iter()
        .map(|(key, seen)| (key, Figures::of(&seen, state)))
        .collect();
    rows.sort_by(|(_, a), (_, b)| a.rank(b));
    rows.into_iter()
}

fn without_rule(edge: &Edge) -> Edge {
    Edge {
        route: String::new(),
        subset: String::new(),
        ..edge.clone()
    }
}

/// The intended and the actual share of each backend of a rule in `from`. Without recent requests, all requests count.
fn shares(state: &State, from: &ClusterId, split: &Split) -> Value {
    let routed = state
        .edges
        .iter()
        .filter(|(edge, _)| edge.from == *from && edge.route == split.route);
    let is_recent = routed.clone().any(|(_, seen)| seen.recent.requests > 0);
    let requests = |seen: &EdgeTraffic| {
        if is_recent {
            seen.recent.requests
        } else {
            seen.total.requests
        }
    };
    let all: u64 = routed.clone().map(|(_, seen)| requests(seen)).sum();
    let backends = split.backends.iter().map(|backend| {
        let own = routed.clone().filter(|(edge, _)| edge.service == backend.service && edge.subset == backend.subset);
        let own: u64 = own.map(|(_, seen)| requests(seen)).sum();
        let actual = (all > 0).then(|| own as f64 / all as f64);
        json!({ "service": backend.service, "subset": backend.subset, "intended": backend.share, "actual": actual })
    });
    json!({ "from": from, "route": split.route, "requests": all, "is_recent": is_recent, "backends": backends.collect::<Vec<_>>() })
}

#[cfg(test)]
mod tests {
    use tombolo_observability::report::SplitBackend;

    use super::*;
    use crate::history::tests::{edge, seen};

    fn filtered(filter: &str) -> PageQuery {
        PageQuery {
            filter: filter.to_owned(),
            ..PageQuery::default()
        }
    }

    #[test]
    fn the_graph_has_one_edge_for_each_caller_and_service_and_opens_its_rows() {
        let mut state = State::default();
        for (service, to, requests) in [
            ("shop/cart", "east", 30),
            ("shop/cart", "west", 10),
            ("shop/pay", "west", 1),
        ] {
            state.edges.insert(edge(service, to), seen(requests, 0));
        }
        let query = PageQuery {
            caller: Some("shop/web".to_owned()),
            service: Some("shop/cart".to_owned()),
            ..PageQuery::default()
        };

        let all = picture(&state, &query);
        let column = |list: &str, field: &str| {
            let rows = all[list]["rows"].as_array().unwrap().iter();
            rows.map(|row| row.pointer(field).cloned())
                .collect::<Option<Value>>()
                .unwrap()
        };
        assert_eq!(column("graph", "/service"), json!(["shop/cart", "shop/pay"]));
        assert_eq!(column("graph", "/figures/rate"), json!([40.0, 1.0]));
        assert_eq!(column("edges", "/edge/to"), json!(["east", "west"]));
        assert_eq!(column("departures", "/share"), json!([0.25]));
    }

    #[test]
    fn failing_services_come_first_among_many() {
        let mut state = State::default();
        for number in 0..1_000 {
            let name = format!("shop/s{number}");
            let ready = usize::from(number != 900);
            state.services.insert(
                name.parse().unwrap(),
                [("west".parse().unwrap(), Endpoints { ready, all: 1 })].into(),
            );
        }
        for (service, requests, errors) in [
            ("shop/s1", 5_000, 0),
            ("shop/s700", 1_000, 1),
            ("shop/s800", 10, 5),
        ] {
            state.edges.insert(edge(service, "west"), seen(requests, errors));
        }
        let all = picture(&state, &filtered(""));
        let first: Vec<_> = (0..5)
            .map(|at| all["services"]["rows"][at]["service"].clone())
            .collect();
        assert_eq!(
            first,
            ["shop/s800", "shop/s900", "shop/s700", "shop/s1", "shop/s0"]
        );
        assert_eq!(
            (&all["summary"]["failing"], &all["services"]["more"]),
            (&json!(2), &json!(975))
        );
        assert_eq!(
            picture(&state, &filtered(" S99 "))["services"]["rows"]
                .as_array()
                .unwrap()
                .len(),
            11
        );
    }

    #[test]
    fn a_service_is_idle_only_after_it_was_measured() {
        for (is_measuring, requests, health) in
            [(true, 0, "measuring"), (true, 1, "healthy"), (false, 0, "idle")]
        {
            let state = State {
                services: [("shop/cart".parse().unwrap(), BTreeMap::new())].into(),
                edges: [(edge("shop/cart", "west"), seen(requests, 0))].into(),
                is_measuring,
                ..State::default()
            };
            assert_eq!(
                picture(&state, &filtered(""))["services"]["rows"][0]["figures"]["health"],
                health
            );
        }
    }

    #[test]
    fn a_canary_counts_only_the_requests_of_its_rule() {
        let mut state = State::default();
        for (route, subset, requests) in [("all", "v1", 75), ("all", "v2", 25), ("testers", "v2", 500)] {
            let edge = Edge {
                route: route.to_owned(),
                subset: subset.to_owned(),
                ..edge("shop/cart", "west")
            };
            state.edges.insert(edge, seen(requests, 0));
        }
        let backend = |subset: &str, share| SplitBackend {
            service: "shop/cart".parse().unwrap(),
            subset: subset.to_owned(),
            share,
        };
        let split = Split {
            route: "all".to_owned(),
            backends: vec![backend("v1", 0.9), backend("v2", 0.1)],
        };
        let canary = &shares(&state, &"east".parse().unwrap(), &split)["backends"][1];
        assert_eq!(
            (&canary["intended"], &canary["actual"]),
            (&json!(0.1), &json!(0.25))
        );
    }
}
