//! Finds connections that stay in another cluster, although new ones are served in this one again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tombolo_clusterset::balance::moves::{Cause, Move, MovedCalls};
use tombolo_clusterset::model::policy::{close_remote_after, kube_proxy_prefers_local};
use tombolo_clusterset::{ServiceType, Snapshot};

use super::{Placement, Upstream};

/// Connections are reported after so long. Most requests have ended by then, and a gateway has sent its
/// clients back to kube-proxy.
const REPORT_AFTER: Duration = Duration::from_secs(10);

/// The open connections of this process's clients to other clusters.
#[derive(Debug, Default)]
pub(super) struct RemoteConnections {
    open: Mutex<BTreeMap<Placement, Weak<()>>>,
    /// When each was first seen while this cluster could serve it.
    kept_since: Mutex<BTreeMap<Placement, Instant>>,
}

impl Upstream {
    /// Notes an open connection until the result is dropped. None if it stays in this cluster.
    pub(crate) fn note_connection(&self, placement: &Placement) -> Option<Arc<()>> {
        if placement.cluster == self.process.cluster {
            return None;
        }

        let mut open = self.remote_connections.open.lock();
        if let Some(handle) = open.get(placement).and_then(Weak::upgrade) {
            return Some(handle);
        }
        let handle = Arc::new(());
        open.insert(placement.clone(), Arc::downgrade(&handle));
        Some(handle)
    }

    /// The connections that an operator should learn of. Those of a service with other `moves` are explained
    /// by these.
    pub(super) fn kept_connections(&self, moves: &[(Move, MovedCalls)]) -> Vec<(Move, MovedCalls)> {
        let Some(snapshot) = self.process.snapshots.current() else {
            return Vec::new();
        };
        let now = self.process.now();

        let mut kept = self.remote_placements();
        kept.retain(|placement| {
            moves
                .iter()
                .all(|(moved, _)| moved.service != placement.port.service)
                && self.could_return(&snapshot, placement)
        });

        let mut kept_since = self.remote_connections.kept_since.lock();
        kept_since.retain(|placement, _| kept.contains(placement));
        kept.retain(|placement| now >= *kept_since.entry(placement.clone()).or_insert(now) + REPORT_AFTER);

        let as_move = |placement: Placement| Move {
            service: placement.port.service,
            from: snapshot.cluster.clone(),
            to: placement.cluster,
            cause: Cause::OpenConnections,
        };
        let one = MovedCalls { new: 1, recent: None };
        kept.into_iter()
            .map(|placement| (as_move(placement), one))
            .collect()
    }

    fn remote_placements(&self) -> BTreeSet<Placement> {
        let mut open = self.remote_connections.open.lock();
        open.retain(|_, handle| handle.strong_count() > 0);
        let mut placements: BTreeSet<Placement> = open.keys().cloned().collect();
        drop(open);

        // At a gateway, running requests stand for streams. At a sidecar, a route may have sent them there.
        if self.process.is_gateway() {
            for port in self.ports.in_use() {
                let remote = port
                    .all
                    .iter()
                    .filter(|endpoint| endpoint.attempt.cluster().is_some());
                let busy = remote.filter(|endpoint| endpoint.load.pending() > 0);
                placements.extend(busy.map(|endpoint| Placement {
                    port: port.id.clone(),
                    subset: None,
                    cluster: endpoint.labels.cluster.clone(),
                }));
            }
        }
        placements
    }

    /// Whether a new connection would stay in this cluster, and nothing will close the old one.
    fn could_return(&self, snapshot: &Arc<Snapshot>, placement: &Placement) -> bool {
        let Placement { port, subset, .. } = placement;
        let Some(import) = snapshot.service(port.scope, &port.service) else {
            return false;
        };
        if import.spec.service_type == ServiceType::Headless
            || !import.clusters.contains_key(&snapshot.cluster)
            || !kube_proxy_prefers_local(&import.spec, self.local_first)
            || close_remote_after(&import.spec).is_some()
        {
            return false;
        }

        let current = self.current_port(snapshot, port);
        let endpoints = current
            .as_ref()
            .and_then(|port| port.endpoints(subset.as_deref()));
        endpoints.is_some_and(|endpoints| endpoints.stay_home())
    }
}
