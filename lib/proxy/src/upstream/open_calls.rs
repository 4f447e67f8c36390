//! Watches the open calls of this process's clients. It counts those to drained clusters, and ends those that
//! must end.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use tokio::time::{sleep, timeout};
use tombolo_clusterset::Snapshot;
use tombolo_clusterset::model::own_name::followed_import;
use tombolo_clusterset::model::pod_name::has_named_pods;
use tombolo_clusterset::model::policy::close_remote_after;
use tombolo_clusterset::model::snapshot::Scope;
use tombolo_clusterset::operations::drain::{Arrival, Reason};
use tombolo_clusterset::operations::open_call::{Closure, OpenCall, Standing};
use tombolo_daemon::seam::clock::at;
use tombolo_wire::local::Need;

use super::port::Port;
use super::{Placement, Upstream, View};
use crate::callee::PortId;
use crate::changes::Subscription;
use crate::telemetry::Telemetry;

/// How long a call that must end may wait for a pause, so that no answer is cut off.
const PAUSE_WAIT_MAX: Duration = Duration::from_secs(2);

/// A connection pauses if it carries nothing for so long after an answer.
const PAUSE: Duration = Duration::from_millis(10);

impl Upstream {
    /// Resolves when the call must end. `placement` says where it goes. `progress` changes with each
    /// transfer, and is None while the client waits for an answer.
    pub(crate) async fn until_closure(
        &self,
        placement: impl FnOnce() -> Option<Placement>,
        progress: impl Fn() -> Option<u64>,
    ) -> Closure {
        let mut changes = self.process.changes.subscribe();
        let is_new = !changes.is_calm() && !changes.has_just_drained(self.process.now());
        changes.until_unrest().await;

        match placement() {
            Some(placement) => Box::pin(self.watch(placement, changes, is_new, progress)).await,
            None => std::future::pending().await,
        }
    }

    async fn watch(
        &self,
        placement: Placement,
        mut changes: Subscription,
        is_new: bool,
        progress: impl Fn() -> Option<u64>,
    ) -> Closure {
        let mut call = OpenCall::new(is_new, self.process.rng().random());
        let mut open = OpenCount {
            telemetry: &self.telemetry,
            arrival: None,
        };
        let arrival = |reason| Arrival {
            reason,
            cluster: placement.cluster.clone(),
            service: placement.port.service.clone(),
        };

        loop {
            let now = self.process.now();
            let review = call.review(self.standing(&placement).await, now);
            if let Some(reason) = review.new {
                self.telemetry.arrivals.lock().add_call(arrival(reason), now);
            }
            open.set(review.open.map(arrival));

            match review.closure {
                Some(Closure::Drill) => return Closure::Drill,
                Some(closure) => {
                    let has_paused = timeout(PAUSE_WAIT_MAX, wait_for_pause(progress)).await.is_ok();
                    tracing::debug!(?placement, has_paused, %closure, "an open call ends");

                    if closure == Closure::Drain {
                        let service = &placement.port.service;
                        self.telemetry
                            .note_closed(service, &placement.cluster, has_paused);
                    }
                    return closure;
                }
                None => {}
            }

            tokio::select! {
                () = changes.next() => {}
                () = at(review.next.map(Into::into)) => {}
            }
        }
    }

    async fn standing(&self, placement: &Placement) -> Standing {
        let process = &self.process;
        let Some(snapshot) = process.snapshots.current() else {
            return Standing::Wanted;
        };
        let Placement { port, cluster, .. } = placement;
        let is_here = *cluster == snapshot.cluster;

        if self.down_in(&snapshot, port).as_ref() == Some(cluster) {
            return Standing::Down;
        }

        let steering = snapshot.clusters.get(cluster).map(|view| view.steering);
        if let Some(steering) = steering.filter(|steering| steering.is_drained()) {
            // A sidecar forgets the services that it has not called for a while.
            process.snapshots.know(&Need::Service(port.service.clone())).await;
            if is_here && port.scope == Scope::Cluster && !self.follows_own_drain(port) {
                return Standing::Wanted;
            }
            return Standing::Drained {
                reason: self.reason(placement),
                closing: steering.closing,
            };
        }

        let import = snapshot.imports.get(&port.service).filter(|_| !is_here);
        match import.and_then(|import| close_remote_after(&import.spec)) {
            Some(after) => {
                let current = self.current_port(&snapshot, port);
                let endpoints = current
                    .as_ref()
                    .and_then(|port| port.endpoints(placement.subset.as_deref()));
                Standing::Abroad {
                    after,
                    is_home_ready: endpoints.is_some_and(|endpoints| endpoints.stay_home()),
                }
            }
            None => Standing::Wanted,
        }
    }

    /// Whether a drain of this cluster moves the calls to `id`, a port of a Service's own name.
    fn follows_own_drain(&self, id: &PortId) -> bool {
        self.process.snapshots.current().is_some_and(|snapshot| {
            let import = id
                .find(&snapshot)
                .and_then(|(service, port)| followed_import(&snapshot, service, port));
            import.is_some_and(|import| import.clusters.contains_key(&snapshot.cluster))
        })
    }

    /// Why a new call would go to the drained cluster of `placement`.
    fn reason(&self, placement: &Placement) -> Reason {
        let Placement {
            port,
            subset,
            cluster,
        } = placement;
        let Some(snapshot) = self.process.snapshots.current() else {
            return Reason::NoOtherPlace;
        };

        let import = snapshot.imports.get(&port.service);
        let imported = import.and_then(|import| import.clusters.get(cluster));
        if imported.is_some_and(|imported| !imported.steering.is_drained()) {
            return Reason::Annotation;
        }

        let is_named = import
            .zip(imported)
            .is_some_and(|(import, imported)| has_named_pods(&import.spec, &imported.slices));
        let current = self.current_port(&snapshot, port);
        match current
            .as_ref()
            .and_then(|port| port.endpoints(subset.as_deref()))
        {
            Some(endpoints) if endpoints.serve_without(cluster) && is_named => Reason::NamedPod,
            Some(endpoints) if endpoints.serve_without(cluster) => Reason::Fallback,
            Some(endpoints) if endpoints.are_held_in(cluster) => Reason::Route,
            _ => Reason::NoOtherPlace,
        }
    }

    pub(crate) fn current_port(&self, snapshot: &Arc<Snapshot>, id: &PortId) -> Option<Arc<Port>> {
        let policies = (!self.process.is_gateway()).then(|| self.process.compiler.of(snapshot));
        let view = View::of_imports(snapshot, policies.as_ref());
        self.port(view, id).ok()
    }
}

/// Resolves when the client has its answer, and nothing more passes.
async fn wait_for_pause(progress: impl Fn() -> Option<u64>) {
    loop {
        let before = progress();
        sleep(PAUSE).await;
        if before.is_some() && before == progress() {
            return;
        }
    }
}

/// Counts one open call until it is dropped.
struct OpenCount<'t> {
    telemetry: &'t Telemetry,
    arrival: Option<Arrival>,
}

impl OpenCount<'_> {
    fn set(&mut self, arrival: Option<Arrival>) {
        if self.arrival == arrival {
            return;
        }

        let mut counts = self.telemetry.arrivals.lock();
        if let Some(old) = std::mem::replace(&mut self.arrival, arrival.clone()) {
            counts.remove_open(&old);
        }
        if let Some(new) = arrival {
            counts.add_open(new);
        }
    }
}

impl Drop for OpenCount<'_> {
    fn drop(&mut self) {
        self.set(None);
    }
}
