//! The clusterset at one moment, as all processes together report it.

use std::collections::{BTreeMap, VecDeque};

use serde::Serialize;
use tombolo_clusterset::mesh::edges::{Edge, Traffic};
use tombolo_clusterset::{ClusterId, ServiceKey};
use tombolo_observability::report::{Endpoints, LinkReport, Split};

/// Something that has changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Event {
    /// Milliseconds since the Unix epoch.
    pub(crate) unix_ms: u64,
    /// `failover`, `link-lost` or `link-up`.
    pub(crate) kind: &'static str,
    pub(crate) text: String,
}

/// The traffic on an edge, from all processes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct EdgeTraffic {
    /// Since the processes began.
    pub(crate) total: Traffic,
    /// Within the window.
    pub(crate) recent: Traffic,
    /// Calls per second within the window.
    pub(crate) rate: f64,
}

impl EdgeTraffic {
    pub(crate) fn add(&mut self, other: &Self) {
        self.total.add(&other.total);
        self.recent.add(&other.recent);
        self.rate += other.rate;
    }

    /// The share of the recent calls that failed. None without recent calls.
    pub(crate) fn error_share(&self) -> Option<f64> {
        let calls = calls(&self.recent);
        (calls > 0).then(|| self.recent.errors as f64 / calls as f64)
    }
}

/// What the page is made from.
#[derive(Debug, Clone, Default)]
pub(crate) struct State {
    /// Each cluster, and whether one of its processes answers.
    pub(crate) clusters: BTreeMap<ClusterId, bool>,
    pub(crate) links: BTreeMap<(ClusterId, ClusterId), LinkReport>,
    pub(crate) services: BTreeMap<ServiceKey, BTreeMap<ClusterId, Endpoints>>,
    /// The accepted share of each cluster that does not accept all its calls, in percent.
    pub(crate) drained: BTreeMap<ClusterId, u8>,
    /// The drill or drain that runs.
    pub(crate) operation: Option<String>,
    pub(crate) splits: BTreeMap<(ClusterId, String), Split>,
    pub(crate) edges: BTreeMap<Edge, EdgeTraffic>,
    /// The newest first.
    pub(crate) events: VecDeque<Event>,
    /// What is missing, each as a sentence.
    pub(crate) gaps: Vec<String>,
    /// Whether a process has been watched for less than the window. A service without calls may then be busy.
    pub(crate) is_measuring: bool,
}

pub(crate) fn calls(traffic: &Traffic) -> u64 {
    traffic.requests.saturating_add(traffic.connections)
}
