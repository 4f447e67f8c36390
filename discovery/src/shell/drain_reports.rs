//! Adds up what gateway and sidecars count during a drain, and reports it to a broker.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tombolo_clusterset::Snapshot;
use tombolo_clusterset::model::steering::DrainStep;
use tombolo_clusterset::operations::caller_reports::CallerReport;
use tombolo_clusterset::operations::evidence::StepTally;
use tombolo_wire::convert::reported_moves;
use tombolo_wire::v1;
use tombolo_wire::v1::drain_reports_client::DrainReportsClient;
use tombolo_wire::v1::drain_reports_server::DrainReports;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::caller_reports::CallerReporter;
use super::moves::MoveReports;

/// Time limit of a report. After it, another broker may lead.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// The calls of this cluster that no broker has yet. Clones share them.
#[derive(Debug, Clone)]
pub struct DrainReporter {
    snapshots: watch::Receiver<Option<Arc<Snapshot>>>,
    counted: Arc<Mutex<Option<StepTally>>>,
    callers: CallerReporter,
    pub(super) moves: MoveReports,
}

impl DrainReporter {
    /// The running drain is that of the newest snapshot. `callers` gets the reports that are not for the log.
    #[must_use]
    pub fn new(snapshots: watch::Receiver<Option<Arc<Snapshot>>>, callers: CallerReporter) -> Self {
        Self {
            snapshots,
            counted: Arc::default(),
            callers,
            moves: MoveReports::default(),
        }
    }

    fn step(&self) -> Option<DrainStep> {
        running_step(&self.snapshots.borrow())
    }

    /// Reports about other steps are dropped.
    fn add(&self, report: &StepTally) {
        if self.step() == Some(report.step) {
            let mut counted = self.counted.lock();
            counted.take_if(|counted| counted.step != report.step);
            let counted = counted.get_or_insert_with(|| StepTally::new(report.step));
            counted.tally.add(&report.tally);
        }
    }

    /// Reports while a drain runs, also without calls: the next step waits for this cluster.
    pub async fn run(self, broker: watch::Receiver<Option<Channel>>) {
        let mut snapshots = self.snapshots.clone();
        loop {
            let running = snapshots
                .wait_for(|snapshot| running_step(snapshot).is_some())
                .await;
            let Ok(Some(step)) = running.map(|snapshot| running_step(&snapshot)) else {
                return;
            };
            let channel = broker.borrow().clone();
            if let Some(channel) = channel {
                let counted = self.counted.lock().take().filter(|counted| counted.step == step);
                let report = counted.unwrap_or_else(|| StepTally::new(step));
                let mut client = DrainReportsClient::new(channel);
                let sent = timeout(REPORT_TIMEOUT, client.report(v1::DrainReport::from(&report))).await;
                if let Err(status) = sent.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer"))) {
                    tracing::warn!(
                        reason = status.message(),
                        "cannot report the calls of a drain; retrying"
                    );
                    self.add(&report);
                }
            }
            sleep(step.report_every).await;
        }
    }
}

fn running_step(snapshot: &Option<Arc<Snapshot>>) -> Option<DrainStep> {
    let mut members = snapshot.as_ref()?.clusters.values();
    members.find_map(|view| view.steering.step)
}

#[tonic::async_trait]
impl DrainReports for DrainReporter {
    async fn report(
        &self,
        request: Request<v1::DrainReport>,
    ) -> Result<Response<v1::DrainReportReply>, Status> {
        let report = StepTally::try_from(request.get_ref());
        self.add(&report.map_err(|invalid| Status::invalid_argument(invalid.to_string()))?);
        Ok(Response::new(v1::DrainReportReply {}))
    }

    async fn report_callers(
        &self,
        request: Request<v1::CallerReport>,
    ) -> Result<Response<v1::DrainReportReply>, Status> {
        let moves = reported_moves(request.get_ref());
        let moves = moves.map_err(|invalid| Status::invalid_argument(invalid.to_string()))?;
        if !moves.is_empty() {
            self.moves.add(moves);
            return Ok(Response::new(v1::DrainReportReply {}));
        }

        let report = CallerReport::try_from(request.get_ref());
        self.callers
            .add(report.map_err(|invalid| Status::invalid_argument(invalid.to_string()))?);
        Ok(Response::new(v1::DrainReportReply {}))
    }
}
