//! Adds up what gateway and sidecars report about drained clusters and drills, and passes it on to a broker.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::RngExt;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tombolo_clusterset::Snapshot;
use tombolo_clusterset::operations::caller_reports::{CallerReport, CallerReports};
use tombolo_daemon::seam::Seams;
use tombolo_wire::local::RunningDrill;
use tombolo_wire::v1;
use tombolo_wire::v1::drain_reports_client::DrainReportsClient;
use tonic::Status;
use tonic::transport::Channel;

use crate::caller_news::{CallerNews, Drained, Subjects};

const REPORT_EVERY: Duration = Duration::from_millis(500);

/// Time limit of a report. The next one replaces it.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// The last report of each caller. Clones share them.
#[derive(Debug, Clone)]
pub struct CallerReporter {
    reports: Arc<Mutex<CallerReports>>,
    seams: Seams,
}

/// What the reports to the brokers depend on.
#[derive(Debug)]
pub struct Sources {
    /// They name the drained clusters.
    pub snapshots: watch::Receiver<Option<Arc<Snapshot>>>,
    /// The running drill.
    pub drill: watch::Receiver<Option<RunningDrill>>,
    /// The connection to a broker.
    pub broker: watch::Receiver<Option<Channel>>,
    /// Whether clients without a sidecar can reach endpoints without a gateway.
    pub has_kube_proxy: bool,
}

impl CallerReporter {
    /// No caller has reported yet.
    #[must_use]
    pub fn new(seams: Seams) -> Self {
        Self {
            reports: Arc::default(),
            seams,
        }
    }

    pub(super) fn add(&self, report: CallerReport) {
        self.reports
            .lock()
            .insert(report, self.seams.clock.now().into_std());
    }

    /// Reports while a cluster is drained or a drill runs, also without calls. Commands name the clusters that are silent.
    pub async fn run(self, mut sources: Sources) {
        let sender = self.seams.entropy.rng().random();
        let mut news = CallerNews::default();
        let mut has_warned = false;

        loop {
            let now = self.seams.clock.now().into_std();
            let drained = drained(sources.snapshots.borrow_and_update().as_deref());
            let running = sources.drill.borrow_and_update().clone();
            let running = running.as_ref().map(|one| (&one.drill, one.began.into_std()));

            let Some(subjects) = news.subjects(&drained, running, now) else {
                *self.reports.lock() = CallerReports::default();
                tokio::select! {
                    Ok(()) = sources.snapshots.changed() => continue,
                    Ok(()) = sources.drill.changed() => continue,
                    else => return,
                }
            };

            let report = self.report(sender, subjects, sources.has_kube_proxy);
            let channel = sources.broker.borrow().clone();
            if let Some(channel) = channel {
                let failure = send(channel, report).await.err();
                if let Some(status) = failure.as_ref().filter(|_| !has_warned) {
                    tracing::warn!(
                        reason = status.message(),
                        "cannot report the callers to a broker; retrying"
                    );
                }
                has_warned = failure.is_some();
            }
            sleep(REPORT_EVERY).await;
        }
    }

    fn report(&self, sender: u64, subjects: Subjects, has_kube_proxy: bool) -> v1::CallerReport {
        let now = self.seams.clock.now().into_std();
        let (arrivals, drill) = self.reports.lock().sum(subjects.drill.map(|(id, _)| id), now);
        let sum = CallerReport {
            sender,
            arrivals,
            drill,
        };

        let drained = subjects
            .drained
            .into_iter()
            .map(|(cluster, number)| v1::ClusterNumber {
                cluster: cluster.to_string(),
                number,
            });
        v1::CallerReport {
            drained: drained.collect(),
            is_drill_complete: subjects.drill.is_some_and(|(_, is_complete)| is_complete),
            has_kube_proxy,
            ..(&sum).into()
        }
    }
}

fn drained(snapshot: Option<&Snapshot>) -> Drained {
    let members = snapshot
        .into_iter()
        .flat_map(|snapshot| snapshot.clusters.values());
    members
        .filter(|view| view.steering.is_drained())
        .map(|view| {
            (
                view.id.clone(),
                view.steering.closing.map_or(0, |closing| closing.id),
            )
        })
        .collect()
}

async fn send(channel: Channel, report: v1::CallerReport) -> Result<(), Status> {
    let sent = timeout(
        REPORT_TIMEOUT,
        DrainReportsClient::new(channel).report_callers(report),
    )
    .await;
    sent.map_err(|_| Status::deadline_exceeded("no answer"))?
        .map(drop)
}
