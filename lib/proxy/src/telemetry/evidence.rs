//! Reports to the agent what drains and drills need to know about the calls of this process.

use std::time::Duration;

use rand::RngExt;
use tokio::time::{sleep, timeout};
use tombolo_clusterset::model::steering::DrainStep;
use tombolo_clusterset::operations::caller_reports::CallerReport;
use tombolo_clusterset::{ClusterId, ServiceKey};
use tombolo_wire::local::AgentConnection;
use tombolo_wire::v1;
use tonic::Status;

use super::Telemetry;
use super::ledger::{JudgedCall, RunningCall, Ticket};

/// Maximum number of counts of one report about a step. With the longest names they fit into the request of a
/// pod.
const ROWS_PER_REPORT: usize = 200;

/// The interval of the other reports.
const REPORT_EVERY: Duration = Duration::from_millis(500);

/// Time limit of a report. The agent only adds numbers.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

impl Telemetry {
    /// A drain has ended a call to `service` in `cluster`. The next calls show whether it works elsewhere.
    pub(crate) fn note_closed(&self, service: &ServiceKey, cluster: &ClusterId, was_answered: bool) {
        let successors = &mut self.ledger.lock().successors;
        successors.note_closed(service, cluster, was_answered, self.process.now());
    }

    /// A stream or an upgraded connection to `cluster` was cut off. A drill of that cluster counts it.
    pub(crate) fn note_reset(&self, cluster: &ClusterId) {
        self.ledger.lock().note_reset(cluster, self.process.now());
    }

    /// NetworkPolicies deny the pod of this sidecar at `service` in its own cluster. A drain or a drill does not cause these failures.
    pub(crate) fn note_denied(&self, service: &ServiceKey) {
        self.ledger.lock().exclude(service);
    }

    /// A connection has reached `service`, so its calls count again.
    pub(crate) fn note_admitted(&self, service: &ServiceKey) {
        self.ledger.lock().include(service);
    }

    /// Begins to count `call`. None if it does not count.
    pub(super) fn begin_judged(&self, call: JudgedCall, is_request: bool) -> Option<Ticket> {
        self.ledger.lock().begin(call, is_request, self.process.now())
    }

    /// Notes something about a call, unless it is counted already.
    pub(super) fn note_judged(&self, ticket: Ticket, note: impl FnOnce(&mut RunningCall)) {
        if let Some(running) = self.ledger.lock().running(ticket) {
            note(running);
            running.measure(self.process.now(), |cluster| {
                self.links.borrow().get(cluster)?.rtt
            });
        }
    }

    /// The same, and the call is counted.
    pub(super) fn end_judged(&self, ticket: Ticket, note: impl FnOnce(&mut RunningCall)) {
        self.note_judged(ticket, note);
        self.ledger.lock().end(ticket, self.process.now());
    }

    /// Real calls count for `drill` from now on.
    pub(crate) fn enter_drill(&self, drill: &tombolo_wire::local::RunningDrill) {
        self.ledger
            .lock()
            .enter_drill(&drill.drill, drill.began.into_std());
    }

    /// Reports for as long as the process runs.
    pub(crate) async fn report_calls(&self, agent: &AgentConnection) {
        tokio::join!(self.report_steps(agent), self.report_callers(agent));
    }

    async fn report_steps(&self, agent: &AgentConnection) {
        let mut changes = self.process.changes.subscribe();

        loop {
            let Some(step) = self.running_step() else {
                self.ledger.lock().leave_step();
                changes.next().await;
                continue;
            };
            self.ledger.lock().enter_step(step, self.process.now());
            sleep(step.report_every).await;

            let counted = {
                let mut ledger = self.ledger.lock();
                ledger.sweep(self.process.now());
                ledger.take_step()
            };

            for part in counted.into_iter().flat_map(|all| all.split(ROWS_PER_REPORT)) {
                if let Err(status) = in_time(agent.drain_client().report(v1::DrainReport::from(&part))).await
                {
                    tracing::warn!(
                        error = status.message(),
                        "calls during a drain were not reported; the brokers judge the step without them"
                    );
                }
            }
        }
    }

    /// Reports the arrivals at drained clusters while there are any, and the calls of a drill when they have
    /// changed.
    async fn report_callers(&self, agent: &AgentConnection) {
        let mut changes = self.process.changes.subscribe();
        let mut report = CallerReport {
            sender: self.process.rng().random(),
            ..CallerReport::default()
        };
        let mut is_due = false;

        loop {
            let was_calm = changes.is_calm();
            sleep(REPORT_EVERY).await;

            let now = self.process.now();
            let (drill, has_running_calls) = {
                let mut ledger = self.ledger.lock();
                ledger.sweep(now);
                (ledger.drill_news(), ledger.has_running_calls())
            };
            is_due |= drill.is_some() || !report.arrivals.is_empty();
            report.drill = drill.or(report.drill);
            report.arrivals = self.arrivals.lock().current(now);
            self.add_open_public_calls(&mut report.arrivals);

            // An ended call is noted here before it leaves the arrivals, so no report misses it.
            report
                .arrivals
                .add_all(&self.ledger.lock().successors.current(now));

            if is_due || !report.arrivals.is_empty() {
                is_due = !self.send_callers(agent, &report).await;
            }
            if was_calm && !is_due && !has_running_calls && report.arrivals.is_empty() {
                report.drill = None;
                changes.until_unrest().await;
            }
        }
    }

    /// Returns false if it is worth another try.
    async fn send_callers(&self, agent: &AgentConnection, report: &CallerReport) -> bool {
        let Err(status) = in_time(
            agent
                .drain_client()
                .report_callers(v1::CallerReport::from(report)),
        )
        .await
        else {
            return true;
        };

        self.process.warn(|suppressed| {
            tracing::warn!(
                error = status.message(),
                suppressed,
                "cannot report the calls to a drained or drilled cluster"
            );
        });
        false
    }

    fn running_step(&self) -> Option<DrainStep> {
        let snapshot = self.process.snapshots.current()?;
        snapshot.clusters.values().find_map(|view| view.steering.step)
    }
}

async fn in_time<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let answer = timeout(REPORT_TIMEOUT, call).await;
    answer.map_err(|_| Status::deadline_exceeded("the agent does not answer"))?
}
