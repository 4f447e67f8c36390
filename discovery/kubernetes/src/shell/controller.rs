//! The event loop of the Kubernetes agent. It passes events to the [`Reconciler`], runs its jobs, and sends its updates to
//! the agent.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kube::Client;
use rand::rngs::StdRng;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tombolo_clusterset::Namespace;
use tombolo_clusterset::mesh::confirmation::Confirmation;
use tombolo_clusterset::model::places::BoundPlaces;
use tombolo_daemon::address::HostPort;
use tombolo_daemon::backoff::Backoff;
use tombolo_daemon::ready::Blocker;
use tombolo_daemon::seam::Seams;
use tombolo_daemon::seam::clock::at;
use tombolo_daemon::shutdown::Shutdown;
use tombolo_daemon::supervise::TaskResult;
use tombolo_discovery::platform::{ClusterProblem, PlatformEvent, View};
use tombolo_discovery::shell::platform::Leadership;
use tombolo_traffic::ObjectName;
use tombolo_traffic_api::Finding;
use tombolo_traffic_tools::review::review;

use super::confirmations;
use super::election::{LeaderStatus, LeaderWatch};
use super::identity::SecretSync;
use super::jobs::{Term, log_missing_permissions, run_job};
use super::limiter::Limiter;
use super::metrics::Metrics;
use super::own_problems::OwnProblems;
use super::port_records::read_port_records;
use super::watches::WatchMessage;
use crate::limit::ConcurrencyLimit;
use crate::peers::Peer;
use crate::reconciler::{JobResult, Notice, Observation, PortRecords, Reconciler};

/// Watch messages per iteration. A burst of events leads to one plan, and timers are not delayed for long.
const WATCH_BATCH: usize = 512;

/// Timeout for reading the records of gateway ports after becoming leader.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Delays between attempts to read the records of gateway ports.
const READ_RETRY_BASE: Duration = Duration::from_millis(200);
const READ_RETRY_MAX: Duration = Duration::from_secs(5);

/// The event sources of the loop.
pub(super) struct Inputs {
    pub(super) watches: mpsc::Receiver<WatchMessage>,
    pub(super) watch_tasks: JoinSet<&'static str>,
    pub(super) view: watch::Receiver<Option<Arc<View>>>,
    pub(super) gateway_listeners: watch::Receiver<Arc<BoundPlaces>>,
    pub(super) leader_watch: LeaderWatch,
    pub(super) resolved: watch::Receiver<Vec<SocketAddr>>,
    pub(super) identity_changed: watch::Receiver<u64>,
    pub(super) own_problems: watch::Receiver<OwnProblems>,
}

/// The controller with its output channels.
pub(super) struct Controller {
    pub(super) reconciler: Reconciler,
    pub(super) client: Client,
    pub(super) system: Namespace,
    pub(super) seams: Seams,
    pub(super) limiter: Limiter,
    pub(super) metrics: Metrics,
    pub(super) leadership: Leadership,
    pub(super) updates: mpsc::Sender<PlatformEvent>,
    pub(super) notices: mpsc::Sender<Notice>,
    pub(super) hostnames: watch::Sender<Vec<HostPort>>,
    pub(super) peers: watch::Sender<Vec<Peer>>,
    /// See [`Reconciler::has_successor`].
    pub(super) has_successor: watch::Sender<bool>,
    pub(super) problems: watch::Sender<Vec<ClusterProblem>>,
    pub(super) secret_sync: SecretSync,
    pub(super) synced: Blocker,
    /// Blocks readiness while this pod would replace one that knows more. None once it has not.
    pub(super) informed: Option<Blocker>,
}

/// State of the loop that the reconciler does not need.
struct LoopState {
    rng: StdRng,
    /// Running jobs. Each has one request in flight.
    jobs: JoinSet<JobResult>,
    concurrency: ConcurrencyLimit,
    port_records: JoinSet<Result<PortRecords, String>>,
    /// At most one review of all traffic policies.
    policy_review: JoinSet<Vec<(ObjectName, Finding)>>,
    /// At most one round of questions to the processes `mesh`, and when the next one may begin.
    confirmations: JoinSet<Vec<Confirmation>>,
    ask_at: Option<Instant>,
    retry_read_at: Option<Instant>,
    read_backoff: Backoff,
    leads: bool,
    /// The term in which this replica represents its cluster at the broker.
    term: Option<u64>,
    pending_updates: VecDeque<PlatformEvent>,
    /// Kinds whose watch is failing, with the reason.
    failing_watches: BTreeMap<&'static str, String>,
    /// Kinds of writes for which a permission is missing.
    forbidden: BTreeSet<&'static str>,
}

impl Controller {
    /// Runs until the drain begins.
    ///
    /// # Errors
    /// If a task that the loop depends on has ended.
    pub(super) async fn run(mut self, mut inputs: Inputs, shutdown: Shutdown) -> TaskResult {
        let mut state = LoopState {
            rng: self.seams.entropy.rng(),
            jobs: JoinSet::new(),
            concurrency: ConcurrencyLimit::default(),
            port_records: JoinSet::new(),
            policy_review: JoinSet::new(),
            confirmations: JoinSet::new(),
            ask_at: None,
            retry_read_at: None,
            read_backoff: Backoff::full(READ_RETRY_BASE, READ_RETRY_MAX),
            leads: false,
            term: None,
            pending_updates: VecDeque::new(),
            failing_watches: BTreeMap::new(),
            forbidden: BTreeSet::new(),
        };
        let mut batch = Vec::with_capacity(WATCH_BATCH);
        let agent = self.updates.clone();
        loop {
            self.start_jobs(&mut state, &inputs.leader_watch);
            if state.policy_review.is_empty()
                && let Some(policies) = self.reconciler.take_policies_to_review()
            {
                state.policy_review.spawn_blocking(move || review(&policies));
            }
            if state.confirmations.is_empty()
                && state.ask_at.is_none()
                && let Some(pods) = self.reconciler.mesh_pods()
            {
                state
                    .confirmations
                    .spawn(confirmations::ask(pods, self.seams.clone()));
            }
            if state.pending_updates.is_empty() {
                state
                    .pending_updates
                    .extend(self.reconciler.take_updates(self.now().into_std()));
            }
            self.update_metrics(&state);
            self.update_readiness();
            self.publish_problems(&inputs.own_problems.borrow_and_update());
            let lowest = state.concurrency.lowest_priority(state.jobs.len());
            let due = self.reconciler.next_due(lowest);
            tokio::select! {
                () = shutdown.drain() => break,
                count = inputs.watches.recv_many(&mut batch, WATCH_BATCH) => {
                    if count == 0 {
                        return unexpected_end(&shutdown, "the watches have ended");
                    }
                    for message in batch.drain(..) {
                        self.handle_watch_message(message, &mut state).await;
                    }
                }
                Some(task) = inputs.watch_tasks.join_next() => {
                    let kind = task.map_err(|error| format!("a watch panicked: {error}"))?;
                    return unexpected_end(&shutdown, kind);
                }
                changed = inputs.view.changed() => {
                    if changed.is_err() {
                        return unexpected_end(&shutdown, "the agent has ended");
                    }
                    if let Some(view) = inputs.view.borrow_and_update().clone() {
                        self.reconciler.apply_view(view, self.now().into_std());
                    }
                }
                Ok(()) = inputs.gateway_listeners.changed() => {
                    let places = inputs.gateway_listeners.borrow_and_update().clone();
                    self.reconciler.apply_bound_places(&places, self.now().into_std());
                }
                Ok(()) = inputs.leader_watch.changed() => {
                    let status = *inputs.leader_watch.borrow_and_update();
                    self.handle_leader_status(status, &mut state);
                }
                Some(read) = state.port_records.join_next() => self.handle_port_records(read, &mut state),
                Some(reviewed) = state.policy_review.join_next() => {
                    let findings = reviewed.map_err(|error| format!("a review of policies panicked: {error}"))?;
                    self.reconciler.set_policy_findings(findings, self.now().into_std());
                }
                Some(answers) = state.confirmations.join_next() => {
                    let answers = answers.map_err(|error| format!("the task that asks `mesh` panicked: {error}"))?;
                    self.reconciler.set_confirmations(answers, self.now().into_std());
                    self.metrics.set_lagging_sidecars(self.reconciler.lagging_sidecars());
                    self.metrics.set_unenforced_policies(self.reconciler.unenforced_policies());
                    state.ask_at = Some(self.now() + confirmations::ASK_EVERY);
                }
                () = at(state.ask_at) => state.ask_at = None,
                () = at(state.retry_read_at) => {
                    state.retry_read_at = None;
                    self.read_port_records(&mut state);
                }
                Ok(()) = inputs.resolved.changed() => {
                    let resolved = inputs.resolved.borrow_and_update().iter().map(SocketAddr::ip).collect();
                    self.reconciler.set_resolved_addresses(resolved);
                }
                Ok(()) = inputs.identity_changed.changed() => {
                    inputs.identity_changed.mark_unchanged();
                    self.secret_sync.identity_rewritten();
                }
                // The next iteration publishes it.
                Ok(()) = inputs.own_problems.changed() => {}
                () = self.secret_sync.run_next(state.leads) => {}
                Some(job) = state.jobs.join_next() => {
                    let outcome = job.map_err(|error| format!("a job panicked: {error}"))?;
                    log_missing_permissions(&outcome, &mut state.forbidden);
                    for (_, result) in &outcome.results {
                        state.concurrency.record_answer(result.as_ref().err(), state.jobs.len());
                    }
                    let now = self.now().into_std();
                    self.reconciler.finish_job(outcome, now, &mut state.rng);
                }
                permit = agent.reserve(), if !state.pending_updates.is_empty() => {
                    let Ok(permit) = permit else {
                        return unexpected_end(&shutdown, "the agent has ended");
                    };
                    if let Some(update) = state.pending_updates.pop_front() {
                        permit.send(update);
                    }
                }
                () = at(Some(Instant::from_std(due))) => self.reconciler.tick(self.now().into_std()),
            }
        }
        self.leadership.end();
        Ok(())
    }

    fn now(&self) -> Instant {
        self.seams.clock.now()
    }

    fn start_jobs(&mut self, state: &mut LoopState, leads: &LeaderWatch) {
        while let Some(lowest) = state.concurrency.lowest_priority(state.jobs.len()) {
            let wall = jiff::Timestamp::try_from(self.seams.clock.wall()).unwrap_or_default();
            let now = self.now().into_std();
            let Some(job) = self.reconciler.next_job(lowest, wall, now, &mut state.rng) else {
                break;
            };
            tracing::debug!(item = ?job.item, actions = job.actions.len(), "writing");
            let run = run_job(
                job,
                self.client.clone(),
                self.system.clone(),
                self.limiter.clone(),
                Term {
                    number: state.term,
                    leader: leads.clone(),
                },
                self.seams.clone(),
                self.metrics.clone(),
            );
            state.jobs.spawn(run);
        }
        for notice in self.reconciler.take_notices() {
            tracing::info!(service = %notice.service, reason = notice.reason, note = notice.note, "found a problem with a service");
            // If the queue is full, the notice is dropped. The conditions contain the same information.
            let _ = self.notices.try_send(notice);
        }
    }

    async fn handle_watch_message(&mut self, message: WatchMessage, state: &mut LoopState) {
        match message {
            WatchMessage::Event(observation) => {
                let was_synced = self.reconciler.unsynced_kinds().is_empty();
                let is_about_pod = matches!(observation, Observation::Pod(_));
                self.reconciler.observe(observation, self.now().into_std());
                if is_about_pod {
                    self.peers.send_replace(self.reconciler.peers());
                }
                self.has_successor.send_replace(self.reconciler.has_successor());
                if !was_synced && self.reconciler.unsynced_kinds().is_empty() {
                    tracing::info!("the initial lists of all watches are complete");
                    self.synced.mark_ready();
                }

                // The reconciler adds the ports. The API server accepts only valid names.
                let names = self.reconciler.hostnames().iter();
                let names = names.filter_map(|name| Some(HostPort::Name(name.parse().ok()?, 0)));
                let names: Vec<HostPort> = names.collect();
                self.hostnames
                    .send_if_modified(|known| std::mem::replace(known, names.clone()) != names);
            }
            WatchMessage::Identity(event) => {
                if self.secret_sync.handle_event(*event, state.term.is_some()).await {
                    state.pending_updates.push_back(PlatformEvent::Identity);
                }
            }
            WatchMessage::Failed { kind, reason } => {
                self.metrics.count_watch_failure(kind);
                if state.failing_watches.get(kind) != Some(&reason) {
                    tracing::warn!(kind, reason, "a watch is failing; retrying");
                    state.failing_watches.insert(kind, reason);
                }
                // Cached objects stay valid, so an unavailable API server does not make a synced agent unready.
                if !self.reconciler.unsynced_kinds().is_empty() {
                    let reasons: Vec<&str> = state.failing_watches.values().map(String::as_str).collect();
                    self.synced.mark_unready(reasons.join("; "));
                }
            }
            WatchMessage::Recovered { kind } => {
                if state.failing_watches.remove(kind).is_some() {
                    tracing::info!(kind, "the watch works again");
                    self.reconciler.retry_unreachable(self.now().into_std());
                }
            }
        }
    }

    fn handle_leader_status(&mut self, status: LeaderStatus, state: &mut LoopState) {
        let leads = status.until.is_some();
        let is_same_term = status.term == state.term;
        if !is_same_term {
            self.leadership.end();
            if status.term.is_some() {
                self.leadership.begin();
            }
        }
        if is_same_term && leads == state.leads {
            return;
        }
        state.leads = leads;
        state.term = status.term;
        self.metrics.leading.set(i64::from(leads));
        state.port_records.abort_all();
        state.retry_read_at = None;
        // Another replica may have changed the gateway ports, so the allocator is discarded.
        self.reconciler.step_down();
        self.metrics.set_lagging_sidecars(Vec::new());
        self.metrics.set_unenforced_policies(Vec::new());
        if leads {
            self.read_port_records(state);
        }
    }

    fn read_port_records(&self, state: &mut LoopState) {
        let read = read_port_records(self.client.clone(), self.system.clone());
        state.port_records.spawn(async move {
            match timeout(READ_TIMEOUT, read).await {
                Ok(result) => result.map_err(|error| error.to_string()),
                Err(_) => Err(format!("no answer within {} s", READ_TIMEOUT.as_secs())),
            }
        });
    }

    fn handle_port_records(
        &mut self,
        read: Result<Result<PortRecords, String>, tokio::task::JoinError>,
        state: &mut LoopState,
    ) {
        match read {
            Ok(Ok(records)) if state.leads => {
                state.read_backoff.reset();
                let wall = jiff::Timestamp::try_from(self.seams.clock.wall()).unwrap_or_default();
                let now_unix_ms = u64::try_from(wall.as_millisecond()).unwrap_or(0);
                self.reconciler
                    .start_leading(records, now_unix_ms, self.now().into_std());
            }
            // Read in a previous term.
            Ok(Ok(_)) => {}
            Err(error) if error.is_cancelled() => {}
            Ok(Err(_)) | Err(_) if !state.leads => {}
            Ok(Err(error)) => {
                tracing::warn!(
                    error,
                    "cannot read the records of gateway ports, so this leader cannot write yet; retrying"
                );
                state.retry_read_at = Some(self.now() + state.read_backoff.next(&mut state.rng));
            }
            Err(error) => {
                tracing::error!(%error, "the task that reads the records of gateway ports failed; retrying");
                state.retry_read_at = Some(self.now() + state.read_backoff.next(&mut state.rng));
            }
        }
    }

    fn update_readiness(&mut self) {
        let Some(blocker) = &self.informed else { return };
        match self.reconciler.may_replace_other_pods() {
            None => {}
            Some(false) => blocker.mark_unready(
                "no broker answers and no state is stored; the other pods of Tombolo keep serving",
            ),
            Some(true) => {
                blocker.mark_ready();
                self.informed = None;
            }
        }
    }

    fn publish_problems(&self, own_problems: &OwnProblems) {
        let all = || own_problems.iter().chain(self.reconciler.cluster_problems());
        self.problems.send_if_modified(|known| {
            let changed = !known.iter().eq(all());
            if changed {
                *known = all().cloned().collect();
            }
            changed
        });
    }

    fn update_metrics(&mut self, state: &LoopState) {
        let gauge = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        let (waiting, _) = self.reconciler.queued();
        self.metrics.queued.set(gauge(waiting));
        self.metrics.in_progress.set(gauge(state.jobs.len()));
        let (allocated, quarantined) = self.reconciler.port_counts().unwrap_or_default();
        self.metrics.gateway_ports_allocated.set(gauge(allocated));
        self.metrics.gateway_ports_quarantined.set(gauge(quarantined));
        for delay in self.reconciler.take_delays() {
            self.metrics.written_seconds.observe(delay.as_secs_f64());
        }
    }
}

fn unexpected_end(shutdown: &Shutdown, what: &str) -> TaskResult {
    if shutdown.is_draining() {
        Ok(())
    } else {
        Err(what.to_owned().into())
    }
}
