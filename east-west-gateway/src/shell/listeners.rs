//! Listens where [`crate::listeners`] says, and publishes which listeners can serve a flow.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::watch;
use tombolo_clusterset::model::places::{BoundPlaces, ListenAddress, ListenerState};
use tombolo_clusterset::{ServiceKey, Snapshot};
use tombolo_daemon::ready::Blocker;
use tombolo_daemon::seam::clock::at;
use tombolo_daemon::supervise::TaskResult;
use tombolo_proxy::listen::{Listeners as Open, REBIND_AFTER};
use tracing::warn;

use super::context::Context;
use crate::listeners::{DelayedLinks, Listeners};

/// The task that owns the listeners.
pub(super) struct ListenerTask {
    pub(super) context: Arc<Context>,
    pub(super) listeners: Listeners,
    pub(super) open: Open,
    /// Receives the bound listeners, for the agent.
    pub(super) published: Arc<watch::Sender<Arc<BoundPlaces>>>,
    pub(super) has_snapshot: Blocker,
    pub(super) is_listening: Blocker,
}

impl ListenerTask {
    /// Keeps what is bound equal to what the snapshot asks for, until the drain begins.
    pub(super) async fn run(mut self) -> TaskResult {
        let context = Arc::clone(&self.context);
        let mut snapshots = context.snapshots.receiver();
        let mut current = context.links.clone();
        let mut links = DelayedLinks::default();
        // Whether each listener can serve a flow, as it was published last.
        let mut serves = BTreeMap::new();
        let mut rebind_at = None;

        loop {
            let snapshot = snapshots.borrow_and_update().clone();
            if let Some(snapshot) = snapshot {
                self.has_snapshot.mark_ready();
                let now = context.now();
                let links_changed = links.update(&current.borrow_and_update(), now);
                let changed = self.listeners.update(&snapshot, now);
                let all_bound = self.bind().await;
                rebind_at = (!all_bound).then(|| context.seams.clock.now() + REBIND_AFTER);

                let changed = (!links_changed).then_some(&changed);
                self.publish(&snapshot, &links, changed, &mut serves);
                self.is_listening.mark_ready();
            }

            tokio::select! {
                () = context.shutdown.drain() => break,
                changed = snapshots.changed() => changed?,
                changed = current.changed() => changed?,
                () = at(rebind_at) => {}
                () = at(links.deadline().map(Into::into)) => {}
                () = self.open.ended() => {}
            }
        }

        self.open.close().await;
        Ok(())
    }

    /// Binds and closes listeners. Returns whether all are bound.
    async fn bind(&mut self) -> bool {
        let skipped = self.listeners.skipped();
        if skipped > 0 {
            self.context.proxy.upstream.process.warn(|_| {
                warn!(
                    skipped,
                    "this gateway does not listen for some services: there are too many, or their ports belonged to another service within the last 10 minutes"
                )
            });
        }

        let wanted = self.listeners.wanted();
        let all_bound = self.open.set(wanted).await;
        let bound = self.open.count();
        self.context
            .metrics
            .listeners(bound, wanted.len().saturating_sub(bound));
        all_bound
    }

    /// Publishes the bound listeners if one was added or removed, or can serve now and could not before, or
    /// the reverse. `changed` names the services to check. None: all.
    fn publish(
        &self,
        snapshot: &Snapshot,
        links: &DelayedLinks,
        changed: Option<&BTreeSet<ServiceKey>>,
        serves: &mut BTreeMap<ListenAddress, bool>,
    ) {
        let bound: Vec<_> = self.open.bound().collect();
        let mut differs = serves.len() != bound.len();
        serves.retain(|place, _| self.open.is_bound(place));
        let is_affected = |service| changed.is_none_or(|changed| changed.contains(service));

        for (place, target) in &bound {
            if serves.contains_key(*place) && !is_affected(&target.service) {
                continue;
            }
            let can_serve = self.listeners.serves(place, snapshot, links.links());
            differs |= serves.insert(**place, can_serve) != Some(can_serve);
        }

        if !differs {
            return;
        }

        let bound = bound.into_iter().map(|(place, target)| {
            let bound = ListenerState {
                target: target.as_ref().clone(),
                serves: serves.get(place).copied().unwrap_or_default(),
            };
            (*place, bound)
        });
        self.published.send_replace(Arc::new(bound.collect()));
    }
}
