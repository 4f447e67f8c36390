//! Turns the counters of all processes into rates, and notices failovers and links that change.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use tombolo_clusterset::mesh::edges::{Edge, Traffic};
use tombolo_clusterset::{ClusterId, ServiceKey};
use tombolo_observability::report::{LinkReport, Report};

use crate::Answer;
use crate::reasons::MovedCalls;
use crate::state::{Event, State, calls};

/// Most events that are kept.
const EVENTS_MAX: usize = 100;

/// A cluster needs this many calls to count as the serving one.
const CALLS_MIN: u64 = 3;

/// A cluster has all calls from this share on, and has lost a part below the second one. In percent.
const WHOLE_PERCENT: u64 = 95;
const PART_PERCENT: u64 = 85;

/// The answers of one process.
#[derive(Debug)]
struct Source {
    last: BTreeMap<Edge, Traffic>,
    at: Instant,
    /// The first answer since the last pause.
    first_at: Instant,
    /// What was added after each of the recent answers, with the time of that answer.
    added: VecDeque<(Instant, Vec<(Edge, Traffic)>)>,
}

/// A caller in a cluster, and the service that it calls.
type Calling = (ClusterId, String, ServiceKey);

/// The cluster that has served most calls of a caller.
#[derive(Debug)]
struct Serving {
    cluster: ClusterId,
    /// Whether it has served all of them since the last event.
    was_whole: bool,
}

#[derive(Debug)]
pub(crate) struct History {
    window: Duration,
    sources: BTreeMap<String, Source>,
    serving: BTreeMap<Calling, Serving>,
    pub(crate) state: State,
}

impl History {
    pub(crate) fn new(window: Duration) -> Self {
        Self {
            window,
            sources: BTreeMap::new(),
            serving: BTreeMap::new(),
            state: State::default(),
        }
    }

    /// Adds one answer of each process.
    pub(crate) fn update(&mut self, answers: Vec<Answer>, now: Instant, unix_ms: u64) {
        let before = std::mem::take(&mut self.state);
        self.state.events = before.events;
        let named: BTreeSet<String> = answers.iter().map(|answer| answer.source.clone()).collect();
        self.sources.retain(|name, _| named.contains(name));
        for Answer { source, report } in answers {
            match report {
                Ok(report) => self.add(source, report, now),
                Err(reason) => self
                    .state
                    .gaps
                    .push(format!("{source} does not answer: {reason}")),
            }
        }
        self.sum(now);
        let is_new = |source: &Source| now.duration_since(source.first_at) < self.window;
        self.state.is_measuring = self.sources.values().any(is_new);
        let mut events = link_events(&before.links, &self.state.links);
        events.extend(self.failovers(now));
        for (kind, text) in events {
            self.state.events.push_front(Event { unix_ms, kind, text });
        }
        self.state.events.truncate(EVENTS_MAX);
    }

    fn add(&mut self, name: String, report: Report, now: Instant) {
        let (state, Some(cluster)) = (&mut self.state, report.cluster) else {
            return self.state.gaps.push(format!("{name} is starting"));
        };
        for (other, link) in report.links {
            state.clusters.entry(other.clone()).or_default();
            // One working gateway is enough.
            let known = state
                .links
                .entry((cluster.clone(), other))
                .or_insert_with(|| link.clone());
            if link.state == "up" {
                *known = link;
            }
        }
        for (service, clusters) in report.services {
            let known = state.services.entry(service).or_default();
            for (serving, endpoints) in clusters {
                // A cluster knows its own endpoints best.
                if serving == cluster || !known.contains_key(&serving) {
                    known.insert(serving, endpoints);
                }
            }
        }
        state.drained.extend(report.drained);
        state.operation = state.operation.take().or(report.operation);
        state.splits.extend(
            report
                .splits
                .into_iter()
                .map(|split| ((cluster.clone(), split.route.clone()), split)),
        );
        state.clusters.insert(cluster, true);
        if report.uncounted > 0 {
            state
                .gaps
                .push(format!("{name} had no room to count {} calls", report.uncounted));
        }
        let last: BTreeMap<Edge, Traffic> = report.edges.into_iter().collect();
        // After a pause, the difference would be an average over the whole pause.
        let old = self
            .sources
            .remove(&name)
            .filter(|old| now.duration_since(old.at) < self.window);
        let first_at = old.as_ref().map_or(now, |old| old.first_at);
        let added = old.map(|mut old| {
            let since = |(edge, traffic): (&Edge, &Traffic)| {
                let added = traffic.since(old.last.get(edge).unwrap_or(&Traffic::default()));
                (calls(&added) > 0).then(|| (edge.clone(), added))
            };
            let added = last.iter().filter_map(since).collect();
            old.added.push_back((old.at, added));
            old.added
        });
        self.sources.insert(
            name,
            Source {
                last,
                at: now,
                first_at,
                added: added.unwrap_or_default(),
            },
        );
    }

    fn sum(&mut self, now: Instant) {
        let edges = &mut self.state.edges;
        for source in self.sources.values_mut() {
            source
                .added
                .retain(|(from, _)| now.duration_since(*from) <= self.window);
            for (edge, traffic) in &source.last {
                edges.entry(edge.clone()).or_default().total.add(traffic);
            }
            let seconds = source
                .added
                .front()
                .map_or(0.0, |(from, _)| now.duration_since(*from).as_secs_f64());
            for (edge, added) in source.added.iter().flat_map(|(_, added)| added) {
                let seen = edges.entry(edge.clone()).or_default();
                seen.recent.add(added);
                seen.rate += calls(added) as f64 / seconds.max(0.001);
            }
        }
    }

    /// Finds callers whose calls have left the cluster that served most of them.
    fn failovers(&mut self, now: Instant) -> Vec<(&'static str, String)> {
        let added = self.sources.values().flat_map(|source| &source.added);
        let newest = added.filter(|(from, _)| now.duration_since(*from) <= self.window * 2 / 5);
        let mut served: BTreeMap<Calling, BTreeMap<&ClusterId, u64>> = BTreeMap::new();
        for (edge, traffic) in newest.flat_map(|(_, added)| added) {
            if let Some(to) = &edge.to {
                let by_cluster = served
                    .entry((edge.from.clone(), edge.caller.clone(), edge.service.clone()))
                    .or_default();
                *by_cluster.entry(to).or_default() += calls(traffic).saturating_sub(traffic.errors);
            }
        }
        let mut events = Vec::new();
        for (calling, by_cluster) in served {
            let all: u64 = by_cluster.values().sum();
            let busiest = by_cluster.iter().max_by_key(|(_, calls)| **calls);
            let Some((&most, _)) = busiest.filter(|_| all >= CALLS_MIN) else {
                continue;
            };

            let serving = self.serving.entry(calling.clone()).or_insert_with(|| Serving {
                cluster: most.clone(),
                was_whole: false,
            });
            let text = serving.follow(&by_cluster, &calling, &self.state);
            events.extend(text.map(|text| ("failover", text)));
        }

        self.serving
            .retain(|(_, _, service), _| self.state.services.contains_key(service));
        events
    }
}

impl Serving {
    /// A sentence if the newest `served` calls show a move. A part of the calls needs a reason, because weights split them too.
    fn follow(
        &mut self,
        served: &BTreeMap<&ClusterId, u64>,
        calling: &Calling,
        state: &State,
    ) -> Option<String> {
        let all: u64 = served.values().sum();
        let kept = served.get(&self.cluster).copied().unwrap_or(0);
        self.was_whole |= 100 * kept >= WHOLE_PERCENT * all;

        let others = served.iter().filter(|(cluster, _)| ***cluster != self.cluster);
        let (&receiver, &received) = others.max_by_key(|(_, calls)| **calls)?;
        let is_complete = kept == 0 && received > all / 2;
        let is_partial = self.was_whole && 100 * kept < PART_PERCENT * all;

        let (from, caller, service) = calling;
        let moved = MovedCalls {
            service,
            from,
            origin: &self.cluster,
            receiver,
        };
        let reason = if is_complete {
            moved.reason(state)
        } else if is_partial && moved.reason_to_leave(state).is_none() {
            Some(moved.reason_to_spill(state)?)
        } else {
            return None;
        };

        let reason = reason.map(|reason| format!(" {reason}")).unwrap_or_default();
        let caller = if caller.is_empty() { "clients" } else { caller };
        let calls = if is_complete { "Calls" } else { "Some calls" };
        let text = format!(
            "{calls} of {caller} in {from} to {service} moved from {} to {receiver}.{reason}",
            self.cluster
        );

        self.was_whole = false;
        if is_complete {
            self.cluster = receiver.clone();
        }
        Some(text)
    }
}

fn link_events(
    before: &BTreeMap<(ClusterId, ClusterId), LinkReport>,
    after: &BTreeMap<(ClusterId, ClusterId), LinkReport>,
) -> Vec<(&'static str, String)> {
    let event = |(pair @ (from, to), link): (&(ClusterId, ClusterId), &LinkReport)| match (
        before.get(pair)?.state == "down",
        link.state == "down",
    ) {
        (false, true) => Some(("link-lost", format!("The link from {from} to {to} is down."))),
        (true, false) => Some(("link-up", format!("The link from {from} to {to} is back."))),
        _ => None,
    };
    after.iter().filter_map(event).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use tombolo_clusterset::mesh::edges::Security;

    use super::*;
    use crate::state::EdgeTraffic;

    pub(crate) fn edge(service: &str, to: &str) -> Edge {
        Edge {
            service: service.parse().unwrap(),
            from: "east".parse().unwrap(),
            caller: "shop/web".to_owned(),
            to: to.parse().ok(),
            version: String::new(),
            route: String::new(),
            subset: String::new(),
            security: Security::Mtls,
        }
    }

    /// `east` has sent so many requests to `west` and to `north`.
    fn answer(link: &str, west: u64, north: u64) -> Vec<Answer> {
        let row = |to, requests| {
            (
                edge("shop/cart", to),
                Traffic {
                    requests,
                    ..Traffic::default()
                },
            )
        };
        let report = Report {
            cluster: "east".parse().ok(),
            links: [(
                "west".parse().unwrap(),
                LinkReport {
                    state: link.to_owned(),
                    rtt_ms: None,
                },
            )]
            .into(),
            services: [("shop/cart".parse().unwrap(), BTreeMap::new())].into(),
            edges: vec![row("west", west), row("north", north)],
            ..Report::default()
        };
        vec![Answer {
            source: "the gateway".to_owned(),
            report: Ok(report),
        }]
    }

    /// So many requests in each second.
    pub(crate) fn seen(requests: u64, errors: u64) -> EdgeTraffic {
        let traffic = Traffic {
            requests,
            errors,
            ..Traffic::default()
        };
        EdgeTraffic {
            total: traffic,
            recent: traffic,
            rate: requests as f64,
        }
    }

    #[test]
    fn rates_follow_the_counters_through_a_restart_and_a_pause() {
        let start = Instant::now();
        let mut history = History::new(Duration::from_secs(4));
        for (second, counted, rate) in [
            (0, 1_000, 0.0),
            (1, 1_010, 10.0),
            (2, 1_040, 20.0),
            (3, 20, 20.0),
            (6, 20, 5.0),
            (60, 900, 0.0),
        ] {
            history.update(answer("up", counted, 0), start + Duration::from_secs(second), 0);
            let seen = history.state.edges[&edge("shop/cart", "west")];
            assert_eq!((seen.rate, seen.total.requests), (rate, counted), "at {second}");
        }
    }

    #[test]
    fn measuring_takes_one_window_after_the_start_and_after_a_pause() {
        let start = Instant::now();
        let mut history = History::new(Duration::from_secs(4));
        for (second, is_measuring) in [(0, true), (3, true), (4, false), (7, false), (60, true)] {
            history.update(answer("up", 5, 0), start + Duration::from_secs(second), 0);
            assert_eq!(history.state.is_measuring, is_measuring, "at {second}");
        }
    }

    #[test]
    fn a_partial_move_is_one_event_if_it_has_a_reason() {
        for (errors_per_second, expected) in [
            (0, vec![]),
            (
                2,
                vec![
                    "Some calls of shop/web in east to shop/cart moved from west to north. Calls to west failed or timed out: 97% have \
                     succeeded there, and 100% in north.",
                ],
            ),
        ] {
            let start = Instant::now();
            let mut history = History::new(Duration::from_secs(5));

            for second in 0..12_u64 {
                let bad_seconds = second.saturating_sub(3);
                let mut answers = answer("up", 20 * second, 10 * bad_seconds);
                answers[0].report.as_mut().unwrap().edges[0].1.errors = errors_per_second * bad_seconds;
                history.update(answers, start + Duration::from_secs(second), 0);
            }

            let texts: Vec<_> = history.state.events.iter().map(|event| &event.text).collect();
            assert_eq!(texts, expected);
        }
    }

    #[test]
    fn a_failover_is_one_event() {
        let start = Instant::now();
        let mut history = History::new(Duration::from_secs(5));
        let steps = [
            ("up", 0, 0),
            ("up", 10, 1),
            ("down", 15, 6),
            ("down", 15, 16),
            ("down", 15, 26),
            ("down", 15, 36),
            ("up", 15, 46),
        ];
        for (second, (link, west, north)) in (0..).zip(steps) {
            history.update(
                answer(link, west, north),
                start + Duration::from_secs(second),
                second,
            );
        }
        let events: Vec<_> = history
            .state
            .events
            .iter()
            .map(|event| (event.unix_ms, event.text.as_str()))
            .collect();
        let expected = [
            (6, "The link from east to west is back."),
            (
                4,
                "Calls of shop/web in east to shop/cart moved from west to north. The link to west is down.",
            ),
            (2, "The link from east to west is down."),
        ];
        assert_eq!(events, expected);
    }
}
