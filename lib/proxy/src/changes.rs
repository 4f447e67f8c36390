//! Tells open calls when they must be checked again: after a change of policies, grants, drains, drills,
//! failback, or kube-proxy's use of the gateway.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use imbl::ordmap::DiffItem;
use tokio::sync::watch;
use tombolo_clusterset::model::policy::close_remote_after;
use tombolo_clusterset::{ClusterId, Drill, Import, ServiceKey, Snapshot, Steering};
use tombolo_wire::local::SnapshotFeed;

/// A call that connects so soon after the last step of a drain has chosen its endpoint before that step.
const CONNECTING_MAX: Duration = Duration::from_millis(250);

/// The source of the signal.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    unrest: watch::Sender<Unrest>,
    drill: ArcSwapOption<ActiveDrill>,
}

/// Why calls need more attention than usual.
#[derive(Debug, Clone, Copy, Default)]
struct Unrest {
    /// A cluster is drained, or a service asks to close its remote connections.
    of_snapshot: bool,
    of_drill: bool,
    /// When a cluster last became drained.
    drained_at: Option<Instant>,
}

/// The running drill. It is replaced when its service or cluster goes down or returns.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ActiveDrill {
    pub(crate) drill: Drill,
    pub(crate) stops_service: bool,
    pub(crate) stops_cluster: bool,
}

/// Receives the signal.
#[derive(Debug, Clone)]
pub(crate) struct Subscription(watch::Receiver<Unrest>);

impl Changes {
    pub(crate) fn subscribe(&self) -> Subscription {
        Subscription(self.unrest.subscribe())
    }

    pub(crate) fn drill(&self) -> Option<Arc<ActiveDrill>> {
        self.drill.load_full()
    }

    /// The cluster in which a drill has taken `service` down.
    pub(crate) fn down_in(&self, service: &ServiceKey) -> Option<ClusterId> {
        let active = self.drill.load();
        let stopping = active
            .as_ref()
            .filter(|one| one.stops_service && one.drill.service == *service);
        stopping.map(|one| one.drill.target.clone())
    }

    pub(crate) fn set_drill(&self, new: Option<ActiveDrill>) {
        if self.drill.load().as_deref() != new.as_ref() {
            let is_running = new.is_some();
            self.drill.store(new.map(Arc::new));
            self.unrest.send_modify(|unrest| unrest.of_drill = is_running);
        }
    }

    /// Follows the snapshots for as long as the process runs.
    pub(crate) async fn run(&self, snapshots: &SnapshotFeed, now: impl Fn() -> Instant) {
        let mut snapshots = snapshots.receiver();
        let mut seen = LastSnapshot::default();

        loop {
            let snapshot = snapshots.borrow_and_update().clone();
            let drained = seen.drained();
            if snapshot.is_some_and(|snapshot| seen.update(snapshot)) {
                self.unrest.send_modify(|unrest| {
                    unrest.of_snapshot = seen.has_unrest();
                    unrest.drained_at = (seen.drained() > drained).then(&now).or(unrest.drained_at);
                });
            }

            if snapshots.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }
}

impl Subscription {
    /// Resolves after a change that this subscription has not seen.
    pub(crate) async fn next(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending().await
        }
    }

    /// Whether no call can be unwanted, and no drill runs.
    pub(crate) fn is_calm(&mut self) -> bool {
        let unrest = *self.0.borrow_and_update();
        !unrest.of_snapshot && !unrest.of_drill
    }

    /// Whether a call that has connected at `now` may be older than a drain.
    pub(crate) fn has_just_drained(&self, now: Instant) -> bool {
        self.0
            .borrow()
            .drained_at
            .is_some_and(|at| now < at + CONNECTING_MAX)
    }

    pub(crate) async fn until_unrest(&mut self) {
        while self.is_calm() {
            self.next().await;
        }
    }
}

/// The last snapshot.
#[derive(Debug, Default)]
struct LastSnapshot {
    snapshot: Option<Arc<Snapshot>>,
    closing_remote: BTreeSet<ServiceKey>,
}

impl LastSnapshot {
    /// Returns whether open calls must be checked.
    fn update(&mut self, new: Arc<Snapshot>) -> bool {
        let old = self.snapshot.replace(Arc::clone(&new));
        let old_imports = old.as_ref().map(|old| old.imports.clone()).unwrap_or_default();

        let mut has_changed = false;

        for change in old_imports.diff(&new.imports) {
            let (DiffItem::Add(key, _) | DiffItem::Remove(key, _) | DiffItem::Update { new: (key, _), .. }) =
                change;
            has_changed |= match new
                .imports
                .get(key)
                .and_then(|import| close_remote_after(&import.spec))
            {
                // Each break in the readiness of the own cluster begins the wait anew.
                Some(_) => {
                    self.closing_remote.insert(key.clone());
                    true
                }
                None => self.closing_remote.remove(key),
            };

            if let DiffItem::Update {
                old,
                new: (_, import),
            } = change
            {
                has_changed |= has_left_gateway(old.1, import, &new.cluster);
            }
        }

        has_changed
            || old.is_none_or(|old| {
                !old.policies.ptr_eq(&new.policies)
                    || !steering(&old).eq(steering(&new))
                    || has_other_grants(&old, &new)
            })
    }

    fn has_unrest(&self) -> bool {
        !self.closing_remote.is_empty() || self.drained() > 0
    }

    /// How many clusters are drained.
    fn drained(&self) -> usize {
        let settings = self.snapshot.iter().flat_map(|snapshot| steering(snapshot));
        settings.filter(|(_, steering)| steering.is_drained()).count()
    }
}

fn steering(snapshot: &Snapshot) -> impl Iterator<Item = (&ClusterId, Steering)> {
    snapshot.clusters.iter().map(|(id, view)| (id, view.steering))
}

/// Whether kube-proxy has ceased to send the clients of a port to the gateway of the cluster `own`. It may be
/// wrong if that cluster has turned `local_first` off.
fn has_left_gateway(old: &Import, new: &Import, own: &ClusterId) -> bool {
    let has_left = |port| new.bypasses_gateway(port, own, true) && !old.bypasses_gateway(port, own, true);
    !old.gateway_ports.is_empty() && new.spec.ports.iter().any(has_left)
}

/// An export that is deleted keeps its connections, as a Service does.
fn has_other_grants(old: &Snapshot, new: &Snapshot) -> bool {
    old.exports.diff(&new.exports).any(|change| match change {
        DiffItem::Update { old, new } => old.1.granted != new.1.granted,
        DiffItem::Add(_, export) => export.granted.is_some(),
        DiffItem::Remove(..) => false,
    })
}
