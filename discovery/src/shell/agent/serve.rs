//! The outputs of the agent's loop: exports to publish, snapshots, platform views, stored files, and `inspect` replies.

use std::sync::Arc;
use std::time::Duration;

use tombolo_clusterset::Snapshot;
use tombolo_daemon::seam::clock::unix_ms;
use tombolo_wire::v1;

use super::{Agent, LoopState};
use crate::manifest::ManifestError;
use crate::shell::metrics::gauge;
use crate::shell::stored_file::{StoreError, StoredFile};

/// Shortest interval between snapshots. A single change is served at once. Every reader checks all services of a snapshot, so
/// hundreds of changes per second must not cause hundreds of snapshots.
const SERVE_EVERY: Duration = Duration::from_millis(20);

/// Shortest interval between writes of the cache, except for changes that must survive a crash. After a restart, a broker sends
/// what the cache lacks.
const CACHE_EVERY: Duration = Duration::from_secs(1);

/// Delay before a failed write is retried. Only the changes that need the file wait.
const RETRY_STORE_AFTER: Duration = Duration::from_secs(1);

impl Agent {
    pub(super) async fn step(&mut self, state: &mut LoopState) {
        if state.retry_store_at.is_none() {
            self.store_identities(state).await;
        }
        self.publish();
        if self.reconciler.has_clusterset_state() || state.has_waited {
            self.serve(state).await;
        }
    }

    async fn store_identities(&mut self, state: &mut LoopState) {
        let Some(identities) = self.reconciler.identities_to_store() else {
            return;
        };

        match store_json(&mut self.files.export_identities, identities).await {
            Ok(()) => self.reconciler.identities_stored(),
            Err(error) => {
                self.schedule_retry(state);
                tracing::warn!(%error, "cannot store exports.json, so new exports are not published; retrying");
            }
        }
    }

    fn publish(&mut self) {
        let Some(publication) = self.reconciler.publication() else {
            return;
        };
        self.metrics.exports.set(gauge(self.reconciler.exports()));
        let mut publisher = self.publisher.lock();
        for (key, export) in publication {
            publisher.set_wanted(key, export);
        }
        drop(publisher);
        self.export_changes.send_modify(|changes| *changes += 1);
    }

    /// Serves pending changes. If new virtual IPs cannot be stored, only the imports that need them are left out.
    async fn serve(&mut self, state: &mut LoopState) {
        if !self.reconciler.is_dirty() {
            return;
        }
        let now = self.seams.clock.now();
        let earliest = state.served_at.map_or(now, |served| served + SERVE_EVERY);
        state.serve_at = (now < earliest).then_some(earliest);
        if state.serve_at.is_some() {
            return;
        }
        state.served_at = Some(now);
        let now_unix_ms = unix_ms(self.seams.clock.wall());
        let Some(mut step) = self.reconciler.step(now_unix_ms) else {
            return;
        };
        if let Some(vips) = &step.store_vips {
            match store_json(&mut self.files.vips, vips).await {
                Ok(()) => self.reconciler.vips_stored(),
                Err(error) => {
                    let revoked = self
                        .reconciler
                        .revoke_unstored_vips(&error.to_string(), now_unix_ms);
                    self.schedule_retry(state);
                    tracing::warn!(%error, revoked, "cannot store vips.json, so new imports get no virtual IPs; retrying");
                    let Some(without_new_vips) = self.reconciler.step(now_unix_ms) else {
                        return;
                    };
                    step = without_new_vips;
                }
            }
        }
        let wait = |free_at: u64| Duration::from_millis(free_at.saturating_sub(now_unix_ms));
        state.retry_allocation_at = step.free_at.map(|free_at| now + wait(free_at));
        let snapshot = step.snapshot;
        self.update_metrics(&snapshot, state);
        tracing::debug!(version = ?snapshot.version, fresh = snapshot.fresh, imports = snapshot.imports.len(), "serving a snapshot");
        self.snapshots.send_replace(Some(Arc::new(snapshot)));
        self.blockers.snapshot.mark_ready();
        self.send_view(state);
    }

    /// Sends the current view to the platform, if it uses views.
    pub(super) fn send_view(&mut self, state: &mut LoopState) {
        let snapshot = self.snapshots.borrow().clone();
        let Some(snapshot) = snapshot.filter(|_| self.views.receiver_count() > 0) else {
            state.verdicts_at = None;
            return;
        };
        let now = self.seams.clock.now();
        let view = self.reconciler.view(snapshot, now.into_std());
        state.verdicts_at = view.verdicts.next_change_after.map(|left| now + left);
        self.views.send_replace(Some(Arc::new(view)));
    }

    fn schedule_retry(&self, state: &mut LoopState) {
        state
            .retry_store_at
            .get_or_insert(self.seams.clock.now() + RETRY_STORE_AFTER);
    }

    fn update_metrics(&self, snapshot: &Snapshot, state: &mut LoopState) {
        let metrics = &self.metrics;
        metrics.imports.set(gauge(snapshot.imports.len()));
        metrics
            .snapshot_incarnation
            .set(gauge(snapshot.version.incarnation));
        metrics.snapshot_revision.set(gauge(snapshot.version.revision));
        metrics.snapshot_local.set(gauge(snapshot.version.local));
        metrics.snapshot_fresh.set(i64::from(snapshot.fresh));
        if let Ok(validity) = self.identity.validity() {
            metrics
                .certificate_end
                .set(gauge(unix_ms(validity.not_after) / 1_000));
        }
        if let Some(sent) = state.sent_unix_ms.take() {
            // The delay is negative if the clocks differ by more than the delay. Then it cannot be measured.
            if let Some(delay) = unix_ms(self.seams.clock.wall()).checked_sub(sent) {
                metrics
                    .propagation_seconds
                    .observe(Duration::from_millis(delay).as_secs_f64());
            }
        }
    }

    pub(super) fn schedule_cache(&self, state: &mut LoopState) {
        let now = self.seams.clock.now();
        let earliest = state
            .cached_at
            .map_or(now, |cached| (cached + CACHE_EVERY).max(now));
        state.cache_at.get_or_insert(earliest);
    }

    pub(super) fn store_cache(&self, state: &mut LoopState) {
        state.cached_at = Some(self.seams.clock.now());
        state.cache_at = None;
        self.share_state();
        self.files.cache.set(self.reconciler.cache());
    }

    pub(super) async fn store_cache_and_wait(&mut self, state: &mut LoopState) {
        self.store_cache(state);
        if let Err(error) = self.files.cache.stored().await {
            tracing::warn!(%error, "the cache of the clusterset's state is outdated; continuing without it");
        }
    }

    /// Hands the state to the task that stores it in the platform, if there is one.
    pub(super) fn share_state(&self) {
        let watch = self.reconciler.watch();
        if watch.is_complete() && self.states.receiver_count() > 0 {
            self.states.send_replace(Some(Arc::new(watch.current().clone())));
        }
    }

    pub(super) fn inspect(&self, state: &LoopState) -> v1::InspectReply {
        let watch = self.reconciler.watch();
        let manifests = self.reconciler.manifests();
        let errors = manifests.into_iter().flat_map(|manifests| &manifests.errors);
        let skipped = manifests.into_iter().flat_map(|manifests| &manifests.skipped);
        let directory = state.directory_error.iter().map(|reason| v1::ManifestError {
            reason: reason.clone(),
            ..Default::default()
        });
        let message = |error: &ManifestError| v1::ManifestError {
            file: error.file.clone(),
            line: error.line,
            reason: error.reason.clone(),
        };
        v1::InspectReply {
            records: self.reconciler.records(),
            exports: self.reconciler.export_statuses(),
            manifest_errors: directory.chain(errors.map(message)).collect(),
            skipped_files: skipped.map(message).collect(),
            broker: state.broker.map(|broker| broker.to_string()).unwrap_or_default(),
            confirmed_unix_ms: watch.confirmed_unix_ms(),
            fresh: watch.is_fresh(),
            intermediate_not_after_unix_ms: self
                .identity
                .validity()
                .map_or(0, |validity| unix_ms(validity.not_after)),
            imports: self.reconciler.import_statuses(),
            // The local server adds them.
            problems: Vec::new(),
        }
    }
}

async fn store_json(file: &mut StoredFile, value: &impl serde::Serialize) -> Result<(), StoreError> {
    let bytes = serde_json::to_vec_pretty(value).map_err(|error| StoreError::Failed(error.to_string()))?;

    file.set(bytes);
    file.stored().await
}
