//! What a process answers at `/traffic`. The dashboard and the cost report add the answers of all processes.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tombolo_clusterset::mesh::edges::{Edge, Edges, Traffic};
use tombolo_clusterset::model::snapshot::Import;
use tombolo_clusterset::model::steering::ALL_PERCENT;
use tombolo_clusterset::{ClusterId, Drill, Link, Readiness, ServiceKey, Snapshot};
use tombolo_traffic::decide::{Availability, shares};
use tombolo_traffic::model::Action;
use tombolo_traffic_api::Policies;

use crate::call::route_name;

/// The path at the admin address of gateways, sidecars and `mesh`.
pub const PATH: &str = "/traffic";

/// What one process knows. Each kind of process fills other parts.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// Its cluster.
    pub cluster: Option<ClusterId>,
    /// The links from there.
    pub links: BTreeMap<ClusterId, LinkReport>,
    /// The services that callers there know, with their endpoints in each cluster.
    pub services: BTreeMap<ServiceKey, BTreeMap<ClusterId, Endpoints>>,
    /// The clusters that accept only a share of their calls, with that share in percent.
    pub drained: BTreeMap<ClusterId, u8>,
    /// The drill or drain that runs, in a few words.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operation: Option<String>,
    /// The rules there that share requests among backends.
    pub splits: Vec<Split>,
    /// The traffic since the process began.
    pub edges: Vec<(Edge, Traffic)>,
    /// Calls that are on no edge, because the table was full.
    pub uncounted: u64,
}

/// The link to another cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LinkReport {
    /// `up`, `suspect`, `down` or `unknown`.
    pub state: String,
    /// The round trip.
    pub rtt_ms: Option<f64>,
}

impl From<&Link> for LinkReport {
    fn from(link: &Link) -> Self {
        Self {
            state: link.state.as_str().to_lowercase(),
            rtt_ms: link.rtt.map(|rtt| rtt.as_secs_f64() * 1e3),
        }
    }
}

/// The endpoints of a service in one cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoints {
    /// Those that take calls.
    pub ready: usize,
    /// All of them.
    pub all: usize,
}

/// A rule with several backends.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Split {
    /// The rule, as edges name it.
    pub route: String,
    /// Its backends.
    pub backends: Vec<SplitBackend>,
}

/// A backend of a [`Split`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SplitBackend {
    /// The service.
    pub service: ServiceKey,
    /// Its subset. Empty for the whole service.
    pub subset: String,
    /// The share that its weight asks for, from 0 to 1.
    pub share: f64,
}

impl Report {
    /// The report of a process in `cluster` that has counted `edges`.
    #[must_use]
    pub fn new(cluster: ClusterId, edges: &Edges) -> Self {
        Self {
            cluster: Some(cluster),
            edges: edges.rows(),
            uncounted: edges.uncounted,
            ..Self::default()
        }
    }

    /// Adds services.
    pub fn add_services<'a>(&mut self, services: impl Iterator<Item = &'a Arc<Import>>) {
        for service in services {
            let clusters = service.clusters.iter().map(|(id, cluster)| {
                // A pod with addresses of both families is in two slices.
                let family = cluster.slices.first().map(|slice| slice.family);
                let slices = cluster.slices.iter().filter(|slice| Some(slice.family) == family);
                let all = slices.flat_map(|slice| &slice.endpoints);
                let ready = all
                    .clone()
                    .filter(|endpoint| endpoint.readiness == Readiness::Ready);
                (
                    id.clone(),
                    Endpoints {
                        ready: ready.count(),
                        all: all.count(),
                    },
                )
            });
            self.services.insert(service.key.clone(), clusters.collect());
            let shares = service
                .clusters
                .iter()
                .map(|(id, cluster)| (id, cluster.steering.accepted_percent));
            let drained = shares.filter(|(_, percent)| *percent < ALL_PERCENT);
            self.drained
                .extend(drained.map(|(id, percent)| (id.clone(), percent)));
        }
    }

    /// Adds the running `drill`, or else a running drain.
    pub fn add_operation(&mut self, snapshot: &Snapshot, drill: Option<&Drill>) {
        let of_drill = drill.map(|drill| {
            format!(
                "Drill: {} of {}, with calls to {}",
                drill.kind.as_str(),
                drill.target,
                drill.service
            )
        });
        let draining = snapshot
            .clusters
            .values()
            .find(|view| view.steering.step.is_some());
        let of_drain =
            draining.map(|view| format!("Drain: {} accepts {} %", view.id, view.steering.accepted_percent));

        self.operation = of_drill.or(of_drain);
    }

    /// Adds the rules of `policies` that have several backends.
    pub fn add_splits(&mut self, policies: &Policies) {
        for rule in policies.rules() {
            let (Action::Forward(backends), route) = (&rule.action, route_name(&rule.object, &rule.place))
            else {
                continue;
            };
            // A rule comes once for each of its conditions.
            if backends.len() < 2 || self.splits.last().is_some_and(|last| last.route == route) {
                continue;
            }
            let backends = backends
                .iter()
                .zip(shares(backends, |_| Availability::Ready))
                .map(|(backend, share)| SplitBackend {
                    service: backend.service.clone(),
                    subset: backend.subset.as_deref().unwrap_or_default().to_owned(),
                    share,
                });
            self.splits.push(Split {
                route,
                backends: backends.collect(),
            });
        }
    }
}
