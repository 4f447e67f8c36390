//! Traffic between workloads and services, as the dashboard and the cost report show it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::model::name::{ClusterId, ServiceKey};

/// Upper bounds of the buckets for durations, milliseconds. They are Istio's, so that series of both can be added.
pub const DURATION_BOUNDS_MS: [f64; 19] = [
    0.5, 1.0, 5.0, 10.0, 25.0, 50.0, 100.0, 250.0, 500.0, 1e3, 2.5e3, 5e3, 1e4, 3e4, 6e4, 3e5, 6e5, 1.8e6,
    3.6e6,
];

/// A full table forgets edges that had no traffic for this time, seconds.
const IDLE_SECONDS: u64 = 3_600;

/// Calls that are counted together.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Edge {
    /// The called service.
    pub service: ServiceKey,
    /// The cluster of the caller.
    pub from: ClusterId,
    /// The calling workload, as `NAMESPACE/NAME`. Empty for clients without a sidecar; `drill` for a drill.
    pub caller: String,
    /// The cluster that served. None if no endpoint answered.
    pub to: Option<ClusterId>,
    /// The version of the endpoint. Empty if it is not known.
    pub version: String,
    /// The rule that chose the backend. Empty if there is none.
    pub route: String,
    /// The subset that the rule chose. Empty for the whole service.
    pub subset: String,
    /// What protects the calls.
    pub security: Security,
}

/// What protects a call.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Security {
    /// Nothing.
    #[default]
    Plain,
    /// mTLS between the clusters, but not up to both workloads.
    Tunnel,
    /// mTLS between the workloads.
    Mtls,
}

/// How many calls took how long: one number for each of [`DURATION_BOUNDS_MS`], and one for longer calls.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Durations(pub [u64; DURATION_BOUNDS_MS.len() + 1]);

impl Durations {
    /// Counts one call.
    pub fn count(&mut self, took: Duration) {
        let ms = took.as_secs_f64() * 1e3;
        self.0[DURATION_BOUNDS_MS.partition_point(|bound| *bound < ms)] += 1;
    }

    /// The time within which `share` of the calls ended, milliseconds. Calls count as evenly spread within their bucket. None without
    /// calls.
    #[must_use]
    pub fn quantile_ms(&self, share: f64) -> Option<f64> {
        let mut wanted = share * self.0.iter().map(|calls| *calls as f64).sum::<f64>();
        let mut lower = 0.0;
        for (calls, upper) in self.0.iter().map(|calls| *calls as f64).zip(DURATION_BOUNDS_MS) {
            if calls > 0.0 && wanted <= calls {
                return Some(lower + (upper - lower) * wanted / calls);
            }
            wanted -= calls;
            lower = upper;
        }
        (wanted > 0.0).then_some(lower)
    }
}

/// The traffic on an edge.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Traffic {
    /// HTTP requests.
    pub requests: u64,
    /// Connections that carry something else.
    pub connections: u64,
    /// Requests and connections that failed.
    pub errors: u64,
    /// Bytes of bodies and of connections, in both directions.
    pub bytes: u64,
    /// Those that went between two zones of one cluster.
    pub bytes_between_zones: u64,
    /// How long the requests took.
    pub durations: Durations,
}

impl Traffic {
    /// Adds `other`.
    pub fn add(&mut self, other: &Self) {
        *self = self.combined(other, u64::saturating_add);
    }

    /// What was added to `earlier`. If the counters began anew meanwhile, that is everything.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let has_restarted = self.requests < earlier.requests || self.connections < earlier.connections;
        if has_restarted {
            *self
        } else {
            self.combined(earlier, u64::saturating_sub)
        }
    }

    fn combined(&self, other: &Self, with: fn(u64, u64) -> u64) -> Self {
        Self {
            requests: with(self.requests, other.requests),
            connections: with(self.connections, other.connections),
            errors: with(self.errors, other.errors),
            bytes: with(self.bytes, other.bytes),
            bytes_between_zones: with(self.bytes_between_zones, other.bytes_between_zones),
            durations: Durations(std::array::from_fn(|at| {
                with(self.durations.0[at], other.durations.0[at])
            })),
        }
    }
}

/// Counted traffic, with a limit.
#[derive(Debug, Clone)]
pub struct Edges {
    /// Each with the time of its last traffic, seconds since the Unix epoch.
    rows: BTreeMap<Edge, (Traffic, u64)>,
    max: usize,
    /// When idle rows were last removed.
    cleared_unix: u64,
    /// Calls that had no place in the table.
    pub uncounted: u64,
}

impl Edges {
    /// A table with at most `max` rows.
    #[must_use]
    pub fn new(max: usize) -> Self {
        Self {
            rows: BTreeMap::new(),
            max,
            cleared_unix: 0,
            uncounted: 0,
        }
    }

    /// Adds `traffic` to `edge`.
    pub fn add(&mut self, edge: Edge, traffic: &Traffic, now_unix: u64) {
        if self.rows.len() >= self.max && self.cleared_unix != now_unix {
            self.rows.retain(|_, (_, last)| *last + IDLE_SECONDS > now_unix);
            self.cleared_unix = now_unix;
        }
        if self.rows.len() >= self.max && !self.rows.contains_key(&edge) {
            let calls = traffic.requests.saturating_add(traffic.connections);
            self.uncounted = self.uncounted.saturating_add(calls);
            return;
        }
        let (known, last) = self.rows.entry(edge).or_default();
        known.add(traffic);
        *last = now_unix;
    }

    /// The rows, in a fixed order.
    #[must_use]
    pub fn rows(&self) -> Vec<(Edge, Traffic)> {
        let rows = self.rows.iter();
        rows.map(|(edge, (traffic, _))| (edge.clone(), *traffic))
            .collect()
    }

    /// Removes and returns all rows.
    pub fn take(&mut self) -> Vec<(Edge, Traffic)> {
        let rows = std::mem::take(&mut self.rows).into_iter();
        rows.map(|(edge, (traffic, _))| (edge, traffic)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_lie_within_their_bucket() {
        let mut durations = Durations::default();
        assert_eq!(durations.quantile_ms(0.5), None);
        for ms in [2, 3, 4, 5, 80] {
            durations.count(Duration::from_millis(ms));
        }
        assert_eq!(
            [0.4, 1.0].map(|share| durations.quantile_ms(share)),
            [Some(3.0), Some(100.0)]
        );
        durations.count(Duration::from_secs(10_000));
        assert_eq!(durations.quantile_ms(1.0), Some(3.6e6));
    }

    #[test]
    fn a_full_table_forgets_idle_edges() {
        let edge = |caller: &str| Edge {
            service: "shop/web".parse().unwrap(),
            from: "east".parse().unwrap(),
            caller: caller.to_owned(),
            to: None,
            version: String::new(),
            route: String::new(),
            subset: String::new(),
            security: Security::Plain,
        };
        let one = Traffic {
            requests: 1,
            ..Traffic::default()
        };
        let mut edges = Edges::new(2);
        for (caller, at) in [("a", 1), ("b", 1), ("c", 2), ("b", 3_000), ("d", 4_000)] {
            edges.add(edge(caller), &one, at);
        }
        let rows: Vec<_> = edges
            .take()
            .into_iter()
            .map(|(edge, traffic)| (edge.caller, traffic.requests))
            .collect();
        assert_eq!(
            (rows, edges.uncounted),
            (vec![("b".to_owned(), 2), ("d".to_owned(), 1)], 1)
        );
    }
}
