//! The loop that owns the agent's state. It receives events, stores files, and sends out the snapshot and the platform's view.

mod drill;
mod files;
mod serve;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;
use tombolo_clusterset::Snapshot;
use tombolo_clusterset::balance::moves::Move;
use tombolo_daemon::address::HostPort;
use tombolo_daemon::ready::{Blocker, Readiness};
use tombolo_daemon::seam::Seams;
use tombolo_daemon::seam::clock::{at, unix_ms};
use tombolo_daemon::shutdown::Shutdown;
use tombolo_daemon::supervise::TaskResult;
use tombolo_traffic::token::fetched::KeySets;
use tombolo_wire::local::{ClusterSite, LinkTable, RunningDrill, Sidecars};
use tombolo_wire::v1;

pub(super) use self::files::Files;
use super::background::report_lagging_leaves;
use super::identity::{ClusterIdentity, Membership};
use super::known_brokers::{known_brokers, parse_brokers};
use super::local_server::Question;
use super::metrics::{Metrics, gauge};
use super::sync::{FromBroker, RemovedBrokers, TrustAck};
use crate::cache::CacheContents;
use crate::description::Description;
use crate::drill_start::DrillStartTracker;
use crate::manifest::{Change, ManifestError, Manifests};
use crate::platform::{ClusterProblem, PlatformEvent, View};
use crate::publish::Publisher;
use crate::reconcile::Reconciler;
use crate::watched::{BatchStatus, Changes, ClustersetState};

/// Cache of the clusterset's state, in the cluster's data directory.
pub const CACHE_FILE: &str = "snapshot.bin";
/// Virtual IPs of imports.
pub const VIPS_FILE: &str = "vips.json";
/// UIDs and creation times of exports.
pub const EXPORT_IDENTITIES_FILE: &str = "exports.json";

/// Most messages per iteration. A burst then causes only one snapshot, and no query waits long.
const BURST: usize = 4_096;

/// Conditions for the agent to be ready.
#[derive(Debug)]
pub struct Blockers {
    manifests: Blocker,
    snapshot: Blocker,
}

impl Blockers {
    /// Registers the conditions as not met.
    #[must_use]
    pub fn new(readiness: &Readiness) -> Self {
        Self {
            manifests: readiness.block("manifests-read"),
            snapshot: readiness.block("snapshot"),
        }
    }
}

/// The state, and the channels to its readers.
#[derive(Debug)]
pub struct Agent {
    pub(super) reconciler: Reconciler,
    pub(super) site: ClusterSite,
    pub(super) identity: Arc<ClusterIdentity>,
    pub(super) membership: Membership,
    pub(super) files: Files,
    pub(super) publisher: Arc<Mutex<Publisher>>,
    pub(super) snapshots: watch::Sender<Option<Arc<Snapshot>>>,
    pub(super) drill: watch::Sender<Option<RunningDrill>>,
    pub(super) sidecars: Sidecars,
    /// Queue of drill reports.
    pub(super) reports: mpsc::Sender<v1::DrillReport>,
    /// The state that the platform should store.
    pub(super) states: watch::Sender<Option<Arc<ClustersetState>>>,
    pub(super) views: watch::Sender<Option<Arc<View>>>,
    /// Counts changes of the exports to publish; 0 before the objects were read.
    pub(super) export_changes: watch::Sender<u64>,
    pub(super) description: watch::Sender<Description>,
    /// The term in which this agent is the leader; None for a follower.
    pub(super) leading: watch::Receiver<Option<u64>>,
    pub(super) brokers: watch::Sender<Vec<HostPort>>,
    /// The brokers in the configuration. They stay when the brokers send their list.
    pub(super) configured_brokers: Vec<HostPort>,
    pub(super) removed_brokers: watch::Sender<RemovedBrokers>,
    /// The IP addresses of `gateway.advertise`.
    pub(super) advertised: watch::Receiver<Vec<SocketAddr>>,
    pub(super) lost_restrictions: watch::Sender<Vec<ClusterProblem>>,
    pub(super) trust_ack: Arc<watch::Sender<TrustAck>>,
    pub(super) incarnation: watch::Sender<u64>,
    pub(super) no_publisher: watch::Sender<bool>,
    pub(super) abandon_broker: Arc<Notify>,
    /// Where the keys of token issuers are, and those that were fetched.
    pub(super) key_sources: watch::Sender<crate::key_sets::KeySources>,
    pub(super) key_sets: watch::Receiver<KeySets>,
    pub(super) moves: watch::Receiver<BTreeSet<Move>>,
    pub(super) blockers: Blockers,
    pub(super) metrics: Metrics,
    pub(super) seams: Seams,
}

/// Two ways to load the state that the platform has stored. Each begins only when the agent needs it.
#[derive(Debug)]
pub struct StoredLoads<W, R> {
    /// Ends when the agent has waited long enough for a broker.
    pub(super) without_brokers: W,
    /// For an agent whose first state comes from restored brokers.
    pub(super) after_restore: R,
}

/// The comparison of the stored state with the first one of the brokers. Only the stored one has what a restore has lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Comparison {
    NotNeeded,
    /// The brokers have this incarnation. Their messages wait for the stored state.
    Loading(u64),
    Done,
}

/// State of the loop itself: connection, timers and pending work.
struct LoopState {
    rng: StdRng,
    broker: Option<SocketAddr>,
    /// The next batch is the first one of its watch stream.
    watch_begins: bool,
    drill_start: DrillStartTracker,
    /// The broker's time of the first change that is not served yet.
    sent_unix_ms: Option<u64>,
    trust_changed: bool,
    directory_error: Option<String>,
    /// No broker has answered in time, and the agent serves what it has.
    has_waited: bool,
    comparison: Comparison,
    retry_store_at: Option<Instant>,
    /// When an address may be free for an import that has none.
    retry_allocation_at: Option<Instant>,
    /// When the pending snapshot may be served.
    serve_at: Option<Instant>,
    served_at: Option<Instant>,
    /// When a verdict changes next.
    verdicts_at: Option<Instant>,
    cache_at: Option<Instant>,
    cached_at: Option<Instant>,
    /// Members or trust changed. The snapshot waits a moment for the cache; otherwise an evicted cluster could return after a
    /// crash.
    cache_first: bool,
}

impl LoopState {
    fn is_loading(&self) -> bool {
        matches!(self.comparison, Comparison::Loading(_))
    }
}

impl Agent {
    /// Runs until the drain begins, then stores the cache. Without a state of the clusterset, it serves nothing before
    /// `stored.without_brokers` ends.
    ///
    /// # Errors
    /// If the tasks that feed the agent have died.
    pub async fn run(
        mut self,
        mut platform_events: mpsc::Receiver<PlatformEvent>,
        mut from_broker: mpsc::Receiver<FromBroker>,
        mut questions: mpsc::Receiver<Question>,
        mut links: Option<watch::Receiver<Arc<LinkTable>>>,
        stored: StoredLoads<
            impl Future<Output = Option<CacheContents>>,
            impl Future<Output = Option<CacheContents>>,
        >,
        shutdown: Shutdown,
    ) -> TaskResult {
        let mut state = LoopState {
            rng: self.seams.entropy.rng(),
            broker: None,
            watch_begins: false,
            drill_start: DrillStartTracker::default(),
            sent_unix_ms: None,
            // The cached trust bundle may be newer than the identity's.
            trust_changed: self.reconciler.has_clusterset_state(),
            directory_error: None,
            has_waited: false,
            comparison: Comparison::NotNeeded,
            retry_store_at: None,
            retry_allocation_at: None,
            serve_at: None,
            served_at: None,
            verdicts_at: None,
            cache_at: None,
            cached_at: None,
            cache_first: false,
        };
        self.reconciler.set_key_sets(self.key_sets.borrow().clone());
        self.share_state();
        self.report_lost_restrictions(unix_ms(self.seams.clock.wall()));
        let mut earlier = std::pin::pin!(stored.after_restore);
        let mut stored = std::pin::pin!(stored.without_brokers);
        loop {
            let drill_end = self
                .drill
                .borrow()
                .as_ref()
                .map(|running| running.began + running.drill.total());
            tokio::select! {
                () = shutdown.drain() => break,
                Some(event) = platform_events.recv() => {
                    self.handle_platform_event(event, &mut state);
                    for _ in 1..BURST {
                        let Ok(event) = platform_events.try_recv() else { break };
                        self.handle_platform_event(event, &mut state);
                    }
                }
                table = next_links(&mut links) => {
                    self.update_links(&table);
                    self.send_view(&mut state);
                }
                Some(message) = from_broker.recv(), if !state.is_loading() => {
                    self.handle_broker_message(message, &mut state);
                    for _ in 1..BURST {
                        if state.is_loading() { break }
                        let Ok(message) = from_broker.try_recv() else { break };
                        self.handle_broker_message(message, &mut state);
                    }
                }
                Some(question) = questions.recv() => {
                    // The client may have disconnected.
                    let _ = question.send(self.inspect(&state));
                }
                Ok(()) = self.key_sets.changed() => self.reconciler.set_key_sets(self.key_sets.borrow().clone()),
                Ok(()) = self.moves.changed() => self.reconciler.set_moves(self.moves.borrow().clone()),
                Ok(()) = self.advertised.changed() => self.update_advertised(),
                () = at(state.cache_at) => self.store_cache(&mut state),
                () = at(state.retry_store_at) => {
                    state.retry_store_at = None;
                    self.reconciler.retry_store();
                }
                () = at(state.retry_allocation_at) => {
                    state.retry_allocation_at = None;
                    self.reconciler.retry_allocation();
                }
                () = at(state.serve_at) => {}
                () = at(state.verdicts_at) => self.send_view(&mut state),
                () = at(drill_end) => { self.drill.send_replace(None); }
                earlier = &mut earlier, if state.is_loading() => {
                    let comparison = std::mem::replace(&mut state.comparison, Comparison::Done);
                    if let (Some(earlier), Comparison::Loading(incarnation)) = (earlier, comparison) {
                        self.reconciler.remember_restrictions(earlier.watched, incarnation);
                    }
                }
                stored = &mut stored, if !state.has_waited && !self.reconciler.has_clusterset_state() => {
                    state.has_waited = true;
                    if let Some(stored) = stored {
                        tracing::warn!(stored.watched.revision, stored.confirmed_unix_ms, "no broker answers; starting from the stored state of the clusterset");
                        self.reconciler.use_stored_state(stored.watched, stored.confirmed_unix_ms);
                    }
                }
                else => return if shutdown.is_draining() { Ok(()) } else { Err("the tasks that feed the agent have died".into()) },
            }
            if std::mem::take(&mut state.cache_first) {
                self.store_cache_and_wait(&mut state).await;
            }
            self.apply_trust(&mut state);
            self.step(&mut state).await;
        }
        if self.reconciler.watch().is_complete() {
            self.store_cache_and_wait(&mut state).await;
        }
        Ok(())
    }

    fn report_lost_restrictions(&mut self, unix_ms: u64) {
        let lost = self.reconciler.restore_problems(unix_ms);
        self.lost_restrictions
            .send_if_modified(|known| std::mem::replace(known, lost.clone()) != lost);
    }

    fn handle_platform_event(&mut self, event: PlatformEvent, state: &mut LoopState) {
        match event {
            PlatformEvent::Manifests(manifests) => {
                state.directory_error = None;
                self.report_manifests(&manifests);
                let now = unix_ms(self.seams.clock.wall());
                self.reconciler.set_manifests(manifests, now, &mut state.rng);
                self.send_description();
                self.key_sources.send_replace(self.reconciler.key_sources());
                self.blockers.manifests.mark_ready();
            }
            PlatformEvent::Changes(changes) => {
                let now = unix_ms(self.seams.clock.wall());
                let has_policy = changes.iter().any(|change| matches!(change, Change::Policy(..)));
                self.reconciler.apply_changes(changes, now, &mut state.rng);
                self.send_description();
                if has_policy {
                    self.key_sources.send_replace(self.reconciler.key_sources());
                }
            }
            PlatformEvent::Capacities(capacities) => {
                let now = unix_ms(self.seams.clock.wall());
                self.reconciler.set_capacities(capacities, now, &mut state.rng);
            }
            PlatformEvent::Proven(clusters) => self.reconciler.add_proven_clusters(clusters),
            PlatformEvent::Addresses(assigned) => self.reconciler.update_assigned_addresses(assigned),
            PlatformEvent::Gateways(gateways) => {
                self.reconciler.set_gateways(gateways);
                self.send_description();
            }
            PlatformEvent::Locality(locality) => {
                self.reconciler.set_locality(locality);
                self.send_description();
            }
            PlatformEvent::Identity => match self.identity.reload() {
                Ok(()) => report_lagging_leaves(&self.identity, &self.trust_ack),
                Err(error) => {
                    tracing::error!(%error, "cannot load the identity files that the platform wrote")
                }
            },
            PlatformEvent::Unreadable { reason } => {
                tracing::error!(reason, "cannot read the manifests; keeping the last version");
                if self.reconciler.manifests().is_none() {
                    self.blockers.manifests.mark_unready(reason.clone());
                }
                state.directory_error = Some(reason);
            }
        }
    }

    fn update_advertised(&mut self) {
        let addresses = self.advertised.borrow_and_update().clone();
        tracing::info!(?addresses, "the names in gateway.advertise have new addresses");

        self.reconciler.set_advertised(addresses);
        self.send_description();
    }

    fn send_description(&self) {
        let description = self.reconciler.description();
        self.description.send_if_modified(|sent| {
            let changed = *sent != description;
            *sent = description;
            changed
        });
    }

    fn update_links(&mut self, table: &LinkTable) {
        let states = table
            .iter()
            .map(|(cluster, report)| (cluster.clone(), report.state));
        self.reconciler.set_links(states.collect());
    }

    /// Logs new manifest errors and updates the metrics.
    fn report_manifests(&self, manifests: &Manifests) {
        let known: &[ManifestError] = self.reconciler.manifests().map_or(&[], |old| &old.errors);
        for error in manifests.errors.iter().filter(|error| !known.contains(error)) {
            tracing::warn!(
                file = error.file,
                line = error.line,
                reason = error.reason,
                "skipped an invalid manifest"
            );
        }
        for (file, line, kind) in &manifests.ignored {
            tracing::debug!(file, line, kind, "ignored a manifest of an unsupported kind");
        }
        let slices: usize = manifests
            .slices
            .values()
            .map(std::collections::BTreeMap::len)
            .sum();
        self.metrics
            .manifest_documents
            .set(gauge(manifests.services.len() + manifests.exports.len() + slices));
        self.metrics.manifest_errors.set(gauge(manifests.errors.len()));
    }

    fn handle_broker_message(&mut self, message: FromBroker, state: &mut LoopState) {
        match message {
            FromBroker::Opening { broker, resume } => {
                state.broker = Some(broker);
                state.watch_begins = true;
                // The session may have ended meanwhile.
                let _ = resume.send(self.reconciler.watch().resume_from());
            }
            FromBroker::Lost => {
                state.broker = None;
                self.reconciler.watch_lost();
            }
            FromBroker::ExportAnswered { export, refusal } => {
                self.reconciler.record_broker_answer(&export, refusal);
                self.restore_last_accepted();
            }
            // The watch was dropped because of an error. Its remaining events are ignored.
            FromBroker::Event(_) if state.broker.is_none() => {}
            FromBroker::Event(event) => {
                if let Some(v1::watch_event::Event::Init(init)) = &event.event
                    && init.incarnation > 1
                    && state.comparison == Comparison::NotNeeded
                    && !self.reconciler.has_clusterset_state()
                {
                    state.comparison = Comparison::Loading(init.incarnation);
                }

                let metrics = &self.metrics;
                let reject = |invalid: tombolo_wire::convert::InvalidField| {
                    metrics.watch_rejected.inc();
                    tracing::warn!(%invalid, "skipped an invalid entry from the broker");
                };
                match self.reconciler.handle_watch_event(*event, reject) {
                    Ok(BatchStatus::Part) => {}
                    Ok(BatchStatus::Batch {
                        changes,
                        unix_ms,
                        fresh,
                    }) => self.handle_batch(&changes, unix_ms, fresh, state),
                    Err(error) => {
                        tracing::warn!(%error, "cannot follow the broker's watch stream; changing brokers");
                        state.broker = None;
                        self.reconciler.watch_lost();
                        self.abandon_broker.notify_one();
                    }
                }
            }
        }
    }

    fn handle_batch(&mut self, changes: &Changes, unix_ms: u64, is_fresh: bool, state: &mut LoopState) {
        let is_first = std::mem::take(&mut state.watch_begins);
        if changes.all || changes.members {
            self.send_description();
        }
        if changes.all || changes.members || !changes.services.is_empty() {
            state.sent_unix_ms.get_or_insert(unix_ms);
        }
        self.incarnation.send_if_modified(|known| {
            let incarnation = self.reconciler.watch().current().incarnation;
            std::mem::replace(known, incarnation) != incarnation
        });
        self.no_publisher.send_if_modified(|known| {
            let now = self.reconciler.has_no_publisher();
            std::mem::replace(known, now) != now
        });
        self.report_lost_restrictions(unix_ms);

        if changes.any {
            self.schedule_cache(state);
            self.restore_last_accepted();
        }
        state.trust_changed |= changes.trust;
        state.cache_first |= changes.members || changes.trust;
        if let Some(start) = state.drill_start.on_batch(changes.drills, is_first, is_fresh) {
            self.update_drill(unix_ms, start);
        }
        if changes.brokers {
            self.update_brokers();
        }
    }

    /// Gives the publisher the last accepted versions of refused exports. A restarted agent knows them only from the watch.
    fn restore_last_accepted(&self) {
        let mut accepted = self.reconciler.last_accepted_of_refused().peekable();
        if accepted.peek().is_none() {
            return;
        }
        let mut publisher = self.publisher.lock();
        if accepted.fold(false, |restored, export| {
            publisher.restore_last_accepted(export) | restored
        }) {
            self.export_changes.send_modify(|changes| *changes += 1);
        }
    }

    fn update_brokers(&mut self) {
        let watched = self.reconciler.watch().current();
        let texts = watched.brokers.clone();
        self.removed_brokers
            .send_replace(Arc::new(watched.removed_brokers.clone()));
        if texts == self.membership.brokers || parse_brokers(&texts).is_empty() {
            return;
        }

        self.membership.brokers = texts;
        self.brokers
            .send_replace(known_brokers(&self.membership, &self.configured_brokers));
        match serde_json::to_vec_pretty(&self.membership) {
            Ok(bytes) => self.files.membership.set(bytes),
            Err(error) => {
                tracing::error!(%error, "cannot encode the list of brokers; the old list is used after a restart")
            }
        }
    }

    fn apply_trust(&self, state: &mut LoopState) {
        if !std::mem::take(&mut state.trust_changed) {
            return;
        }
        let trust = &self.reconciler.watch().current().trust;
        if trust.roots.is_empty() {
            return;
        }
        match self.identity.install_trust(trust) {
            Ok(()) => {
                let lagging = self.identity.lagging();
                self.trust_ack.send_replace(TrustAck {
                    revision: trust.revision,
                    lagging,
                });
            }
            Err(error) => {
                tracing::error!(%error, "cannot use the broker's trust bundle; keeping the previous one")
            }
        }
    }
}

/// Waits for the next change of the link table. Never returns without a gateway.
async fn next_links(links: &mut Option<watch::Receiver<Arc<LinkTable>>>) -> Arc<LinkTable> {
    if let Some(links) = links
        && links.changed().await.is_ok()
    {
        return links.borrow_and_update().clone();
    }
    std::future::pending().await
}
