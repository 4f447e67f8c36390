//! The task that keeps the [replica floors](crate::scaling). It sends no request while no export asks for one.

mod condition;
mod request;
mod store;
#[cfg(test)]
mod tests;
mod workloads;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use kube::Client;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tombolo_clusterset::model::capacity::Capacity;
use tombolo_clusterset::model::steering::ALL_PERCENT;
use tombolo_clusterset::operations::scaling::{Losses, Situation, Write};
use tombolo_clusterset::{Namespace, ServiceKey};
use tombolo_daemon::seam::Seams;
use tombolo_discovery::platform::{PlatformEvent, View};
use tombolo_discovery::shell::platform::Drills;

pub use self::store::{Store, StoreError};
pub use self::workloads::Workloads;
use super::election::LeaderWatch;
use super::metrics::{ExportLabels, Metrics};
use crate::failure::Failure;
use crate::scaling::{Reading, Record, ScaledExport};

/// The pause between two rounds. Most rounds send no request.
const ROUND_PAUSE: Duration = Duration::from_secs(1);

/// How long a starting agent asks a busy API server for the records. Its other work waits meanwhile.
const RESTORE_PATIENCE: Duration = Duration::from_secs(10);

/// How often a follower reads the records. It needs them for its metrics, and for its first publication as leader.
const FOLLOW_EVERY: Duration = Duration::from_secs(10);

/// Concurrent requests.
const REQUESTS_MAX: usize = 8;

pub(super) struct Scaler {
    client: Client,
    store: Store,
    /// Empty on a follower.
    tracked: BTreeMap<ServiceKey, ScaledExport>,
    /// The term for which `tracked` was loaded.
    term: Option<u64>,
    losses: Losses,
    published: BTreeMap<ServiceKey, Capacity>,
    /// The exports that have a metric.
    measured: BTreeSet<ServiceKey>,
    loaded_at: Option<Instant>,
    last_error: Option<StoreError>,
    agent: mpsc::Sender<PlatformEvent>,
    metrics: Metrics,
    seams: Seams,
}

impl Scaler {
    pub(super) fn new(
        client: &Client,
        system: &Namespace,
        agent: mpsc::Sender<PlatformEvent>,
        metrics: Metrics,
        seams: Seams,
    ) -> Self {
        Self {
            client: client.clone(),
            store: Store::new(client.clone(), system.as_str()),
            tracked: BTreeMap::new(),
            term: None,
            losses: Losses::default(),
            published: BTreeMap::new(),
            measured: BTreeSet::new(),
            loaded_at: None,
            last_error: None,
            agent,
            metrics,
            seams,
        }
    }

    /// Gives the agent the stored capacities. If it published its exports without them, a drain would stop waiting for pods.
    pub(super) async fn restore(&mut self) {
        let deadline = self.now() + RESTORE_PATIENCE;

        loop {
            let loaded = self.load().await;
            let is_transient = matches!(
                loaded,
                Err(StoreError::Request(
                    Failure::Throttled(_) | Failure::Unreachable(_)
                ))
            );
            self.log(loaded);

            if !is_transient || self.now() >= deadline {
                break;
            }
            sleep(ROUND_PAUSE).await;
        }

        self.publish().await;
    }

    pub(super) async fn run(
        mut self,
        views: watch::Receiver<Option<Arc<View>>>,
        drills: Drills,
        leader: LeaderWatch,
    ) {
        loop {
            sleep(ROUND_PAUSE).await;
            let Some(view) = views.borrow().clone() else {
                continue;
            };
            self.losses.observe(&view.snapshot, &view.links, self.now());

            let is_same_term = self.term.is_some() && leader.borrow().term == self.term;
            let result = match self.term_of(&leader) {
                Some(term) => self.lead(term, &view, &drills, &leader).await,
                // A late renewal of the Lease must not begin all waits anew.
                None if is_same_term => continue,
                None => self.follow(&view).await,
            };
            self.log(result);
            self.publish().await;
        }
    }

    async fn follow(&mut self, view: &View) -> Result<(), StoreError> {
        self.term = None;
        self.tracked.clear();

        let is_used = !view.scaled.is_empty() || !self.store.records().is_empty();
        match is_used && self.loaded_at.is_none_or(|at| self.now() >= at + FOLLOW_EVERY) {
            true => self.load().await,
            false => Ok(()),
        }
    }

    async fn lead(
        &mut self,
        term: u64,
        view: &View,
        drills: &Drills,
        leader: &LeaderWatch,
    ) -> Result<(), StoreError> {
        let now = self.now();
        if self.term != Some(term) {
            self.load().await?;
            let records = self.store.records().clone().into_iter();
            self.tracked = records
                .map(|(key, record)| (key, ScaledExport::new(record, now)))
                .collect();
            self.term = Some(term);
        }

        for key in view.scaled.keys() {
            self.tracked
                .entry(key.clone())
                .or_insert_with(|| ScaledExport::new(Record::default(), now));
        }
        let mut others = view
            .snapshot
            .clusters
            .values()
            .filter(|one| one.id != view.snapshot.cluster);
        let has_moved_calls = others
            .any(|one| one.steering.accepted_percent < ALL_PERCENT || self.losses.is_lost(&one.id, now));
        for (key, tracked) in &mut self.tracked {
            let gets_moved_calls = has_moved_calls && view.snapshot.exports.contains_key(key);
            if !view.scaled_without_service.contains(key) {
                tracked.follow(view.scaled.get(key), gets_moved_calls, now);
            }
        }
        self.read().await;

        let writes = self.decide(view, drills);
        if self.term_of(leader) != Some(term) {
            return Ok(());
        }
        self.save().await?;
        self.write(writes).await;
        self.report(view).await;
        self.save().await
    }

    async fn read(&mut self) {
        let now = self.now();
        let mut namespaces = BTreeMap::new();
        let mut jobs = Vec::new();

        for (key, tracked) in &mut self.tracked {
            let Some((target, ready)) = tracked.due_read(now) else {
                continue;
            };
            let shared = namespaces.entry(&key.namespace);
            let workloads =
                Arc::clone(shared.or_insert_with(|| Arc::new(Workloads::new(&self.client, &key.namespace))));
            let job = async move {
                let service = (!tracked.is_releasing()).then_some(&key.name);
                let result = workloads
                    .examine(
                        &target,
                        service,
                        ready,
                        tracked.is_permitted,
                        tracked.reading.as_ref(),
                    )
                    .await;
                tracked.read(result, now);
            };
            jobs.push(job.boxed());
        }
        run_all(jobs).await;
    }

    fn decide(&mut self, view: &View, drills: &Drills) -> BTreeMap<ServiceKey, (Write, Reading)> {
        let now = self.seams.clock.now();
        let drill = drills
            .borrow()
            .clone()
            .filter(|running| running.drill.stops_service(running.age(now)));
        let situation = Situation {
            snapshot: &view.snapshot,
            losses: &self.losses,
            stopping: drill.as_ref().map(|running| &running.drill),
            now: now.into_std(),
        };

        let all = self.tracked.iter_mut();
        all.filter_map(|(key, tracked)| {
            Some((key.clone(), tracked.decide(view.scaled.get(key), &situation)?))
        })
        .collect()
    }

    async fn write(&mut self, mut writes: BTreeMap<ServiceKey, (Write, Reading)>) {
        let now = self.now();
        let mut jobs = Vec::new();

        for (key, tracked) in &mut self.tracked {
            let Some(((write, reading), target)) = writes.remove(key).zip(tracked.target().cloned()) else {
                continue;
            };
            tracing::info!(export = %key, workload = %target, ?write, "scaling a workload");

            let workloads = Workloads::new(&self.client, &key.namespace);
            let job =
                async move { tracked.written(write, workloads.write(&target, &reading, write).await, now) };
            jobs.push(job.boxed());
        }
        run_all(jobs).await;
    }

    /// Writes the conditions that have changed, and forgets the exports of which nothing is left.
    async fn report(&mut self, view: &View) {
        let client = &self.client;
        let wall = jiff::Timestamp::try_from(self.seams.clock.wall()).unwrap_or_default();
        let mut jobs = Vec::new();

        for (key, tracked) in &mut self.tracked {
            let status = tracked.status();
            let is_over = tracked.target().is_none() && !view.scaled.contains_key(key);
            if !is_over && (status.is_none() || status == tracked.reported) {
                continue;
            }

            let job = async move {
                if let Err(failure) = condition::write(client, key, status.as_ref(), wall).await {
                    tracing::warn!(export = %key, %failure, "cannot write the condition Scalable; retrying");
                    return None;
                }
                tracked.reported = status;
                is_over.then(|| key.clone())
            };
            jobs.push(job.boxed());
        }

        let finished = run_all(jobs).await;
        for key in finished.iter().flatten() {
            self.tracked.remove(key);
        }
    }

    async fn load(&mut self) -> Result<(), StoreError> {
        self.loaded_at = Some(self.now());
        self.store.load().await
    }

    async fn save(&mut self) -> Result<(), StoreError> {
        let records = self
            .tracked
            .iter()
            .map(|(key, tracked)| (key.clone(), tracked.record()))
            .collect();
        let saved = self.store.save(records).await;
        if saved == Err(StoreError::Replaced) {
            self.term = None;
        }
        saved
    }

    /// Passes the stored floors to the metrics, and the capacities to the agent.
    async fn publish(&mut self) {
        let records = self.store.records();
        let labels = |key: &ServiceKey| ExportLabels {
            export: key.to_string(),
        };
        for key in self.measured.extract_if(.., |key| !records.contains_key(key)) {
            self.metrics.replica_floor.remove(&labels(&key));
            self.metrics.missing_replicas.remove(&labels(&key));
        }

        let mut capacities = BTreeMap::new();
        for (key, Record { memory, .. }) in records {
            self.metrics
                .replica_floor
                .get_or_create_owned(&labels(key))
                .set(memory.floor.into());
            let missing = self.tracked.get(key).map_or(0, ScaledExport::missing_replicas);
            self.metrics
                .missing_replicas
                .get_or_create_owned(&labels(key))
                .set(missing.into());
            self.measured.insert(key.clone());
            capacities.extend(memory.capacity.map(|one| (key.clone(), one)));
        }

        // The controller notices if the agent has ended.
        if capacities != self.published
            && self
                .agent
                .send(PlatformEvent::Capacities(capacities.clone()))
                .await
                .is_ok()
        {
            self.published = capacities;
        }
    }

    fn log(&mut self, result: Result<(), StoreError>) {
        let error = result.err();
        if let Some(error) = error.as_ref().filter(|_| error != self.last_error) {
            tracing::warn!(%error, "no workload is scaled now; retrying");
        }
        self.last_error = error;
    }

    /// None unless this agent leads now.
    fn term_of(&self, leader: &LeaderWatch) -> Option<u64> {
        let status = *leader.borrow();
        status
            .term
            .filter(|_| status.until.is_some_and(|until| self.seams.clock.now() < until))
    }

    fn now(&self) -> Instant {
        self.seams.clock.now().into_std()
    }
}

fn run_all<'a, T: Send + 'a>(jobs: Vec<BoxFuture<'a, T>>) -> BoxFuture<'a, Vec<T>> {
    stream::iter(jobs)
        .buffer_unordered(REQUESTS_MAX)
        .collect()
        .boxed()
}
