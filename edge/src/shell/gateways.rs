//! The task that applies the documents of an edge, and owns the sockets of its Gateways.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tombolo_clusterset::ServiceKey;
use tombolo_daemon::ready::Blocker;
use tombolo_daemon::seam::clock::at;
use tombolo_daemon::supervise::TaskResult;
use tombolo_daemon::{Seams, Shutdown};
use tombolo_edge_rules::{Builder, Gateway, for_one_process};
use tombolo_proxy::edge::Edge;
use tombolo_proxy::listen::{Listeners, REBIND_AFTER};
use tombolo_traffic::gateway::report::{GatewayReport, REPORT_AGE_MAX};
use tombolo_wire::local::SnapshotFeed;

use crate::config::Objects;
use crate::placement::Placement;

/// How long new routes wait for their new backends. Both come at about the same time, but on different ways.
const BACKEND_WAIT: Duration = Duration::from_secs(1);

/// Changes of the snapshot are reported at most so often.
const REPORT_EVERY: Duration = Duration::from_millis(200);

/// All objects for the edge, again after each change.
pub(crate) type Documents = BoxStream<'static, Objects>;

pub(super) struct GatewayTask {
    edge: Arc<Edge>,
    listeners: Listeners,
    placement: Placement,
    reports: watch::Sender<Vec<GatewayReport>>,
    snapshots: SnapshotFeed,
    /// The backends that each Gateway lacks, as last reported.
    missing: BTreeMap<ServiceKey, BTreeSet<String>>,
    /// The present problems, each with its Gateway.
    logged: BTreeSet<(ServiceKey, String)>,
}

impl GatewayTask {
    pub(super) fn new(
        edge: Arc<Edge>,
        placement: Placement,
        snapshots: SnapshotFeed,
        reports: watch::Sender<Vec<GatewayReport>>,
    ) -> Self {
        Self {
            listeners: edge.listeners(),
            edge,
            placement,
            reports,
            snapshots,
            missing: BTreeMap::new(),
            logged: BTreeSet::new(),
        }
    }

    pub(super) async fn run(
        mut self,
        documents: Documents,
        is_serving: Blocker,
        shutdown: Shutdown,
        seams: Seams,
    ) -> TaskResult {
        let ended = tokio::select! {
            failed = self.follow(documents, &is_serving, &seams) => failed,
            () = shutdown.drain() => Ok(()),
        };
        self.listeners.close().await;
        ended
    }

    async fn follow(&mut self, mut documents: Documents, is_serving: &Blocker, seams: &Seams) -> TaskResult {
        // The backends come with the first snapshot, and so do the keys of token issuers.
        self.snapshots.first().await.ok_or("the snapshots have ended")?;
        let mut served = Vec::new();
        let mut rebind_at = None;
        let mut report_at = None;
        let mut snapshots = self.snapshots.receiver();
        let mut builder = Builder::default();
        loop {
            tokio::select! {
                next = documents.next() => {
                    let Objects { documents: next, policies } = next.ok_or("the documents are no longer read")?;
                    let build = move || (for_one_process(builder.build(next)), builder);
                    let all: Vec<Gateway>;
                    (all, builder) = spawn_blocking(build).await?;
                    self.await_backends(&all).await;
                    let edge = Arc::clone(&self.edge);
                    let apply = move || {
                        edge.set(&all, policies);
                        drop(served);
                        all
                    };
                    served = spawn_blocking(apply).await?;
                }
                Ok(()) = snapshots.changed(), if report_at.is_none() => {
                    report_at = Some(seams.clock.now() + REPORT_EVERY);
                    continue;
                }
                () = at(report_at) => {
                    report_at = None;
                    self.report(&served, seams.clock.wall());
                    continue;
                }
                () = at(rebind_at) => {}
                () = sleep(REPORT_AGE_MAX) => {}
                () = self.listeners.ended() => {}
            }
            let before = self.placement.clone();
            let all_bound = self.listeners.set(&self.placement.sockets(&mut served)).await;
            if let Placement::Range(addresses, file) = &self.placement
                && self.placement != before
                && let Err(error) = seams.disk.write_atomic(file, addresses.encode()?).await
            {
                tracing::warn!(%error, "cannot store the addresses of the Gateways; they may change at a restart");
            }
            rebind_at = (!all_bound).then(|| seams.clock.now() + REBIND_AFTER);
            self.report(&served, seams.clock.wall());
            is_serving.mark_ready();
        }
    }

    /// Waits a moment while a Gateway that already serves would lack further backends. A new route would otherwise answer with errors at
    /// first, and a changed one would fail requests.
    async fn await_backends(&self, next: &[Gateway]) {
        let is_complete = || {
            next.iter().all(|gateway| {
                let before = self.missing.get(&gateway.name);
                before.is_none_or(|before| self.edge.missing_backends(gateway).is_subset(before))
            })
        };
        let mut snapshots = self.snapshots.receiver();
        let complete = async { while !is_complete() && snapshots.changed().await.is_ok() {} };
        if timeout(BACKEND_WAIT, complete).await.is_err() {
            tracing::debug!("a route is applied without its backend");
        }
    }

    /// Publishes the state of the Gateways, and logs their new problems. It does not log missing backends, because a backend is often missing
    /// only for a moment.
    fn report(&mut self, gateways: &[Gateway], now: SystemTime) {
        let statuses = self.listeners.statuses();
        let failure = |socket: &_| statuses.lock().get(socket)?.failure.clone();
        let mut reports = Vec::new();
        let mut problems = BTreeSet::new();
        self.missing.clear();
        for gateway in gateways {
            let mut report = self.placement.report(gateway, now, failure);
            problems.extend(
                report
                    .all_problems()
                    .chain(report.warnings.iter().cloned())
                    .map(|problem| (gateway.name.clone(), problem)),
            );
            let missing = self.edge.missing_backends(gateway);
            report.problems.extend(missing.iter().cloned());
            report.problems.extend(self.edge.missing_policies(gateway));
            self.missing.insert(gateway.name.clone(), missing);
            reports.push(report);
        }
        for (gateway, problem) in problems.difference(&self.logged) {
            tracing::warn!(%gateway, problem, "a Gateway has a problem");
        }
        self.logged = problems;
        self.reports.send_replace(reports);
    }
}
