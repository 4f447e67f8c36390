//! Counts the calls that a running drain concerns, and reports them to the agent.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tombolo_clusterset::drain::{CountedCall, StepTally};
use tombolo_clusterset::steering::DrainStep;
use tombolo_clusterset::{ClusterId, Import, ServiceKey};
use tombolo_wire::local::AgentConnection;
use tombolo_wire::v1;

/// Most services of one report. With the longest names they fit into the request of a pod.
const SERVICES_PER_REPORT: usize = 200;

/// Time limit of a report. The agent only adds numbers.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// A running drain, as the calls to one service see it.
#[derive(Debug)]
pub(crate) struct DrainedService {
    service: ServiceKey,
    cluster: ClusterId,
    step: DrainStep,
    accepted_percent: u8,
}

/// One call to such a service.
#[derive(Debug, Clone)]
pub(crate) struct DrainedCall {
    pub(crate) to: Arc<DrainedService>,
    /// Whether chance picks its cluster. Affinity, hashing and subsets can keep more calls in a cluster than its share.
    pub(crate) is_balanced: bool,
}

/// The calls that are not reported yet.
#[derive(Debug, Default)]
pub(crate) struct DrainCounts {
    /// None before the first drain.
    counted: Mutex<Option<StepTally>>,
    has_calls: Notify,
}

impl DrainedService {
    /// None unless a drain of one of the exporters runs.
    pub(crate) fn of(import: &Import) -> Option<Arc<Self>> {
        import.clusters.iter().find_map(|(cluster, imported)| {
            Some(Arc::new(Self {
                step: imported.steering.step?,
                service: import.key.clone(),
                cluster: cluster.clone(),
                accepted_percent: imported.steering.accepted_percent,
            }))
        })
    }
}

impl DrainCounts {
    /// Counts a request that has ended, or a connection that was accepted or not.
    pub(super) fn count(
        &self,
        call: &DrainedCall,
        served_by: Option<&ClusterId>,
        is_request: bool,
        has_failed: bool,
    ) {
        let (to, mut counted) = (&call.to, self.counted.lock());
        counted.take_if(|counted| counted.step < to.step);
        let counted = counted.get_or_insert_with(|| StepTally::new(to.step));
        // A request that began in an earlier step counts for the failures, but not for the share of a cluster.
        let served_by = served_by.filter(|_| counted.step == to.step);
        counted.tally.count(CountedCall {
            service: &to.service,
            served_by,
            is_request,
            has_failed,
            is_kept: served_by == Some(&to.cluster) && (call.is_balanced || to.accepted_percent == 0),
        });
        self.has_calls.notify_one();
    }

    /// Reports for as long as the process runs.
    pub(crate) async fn report(&self, agent: &AgentConnection) {
        loop {
            self.has_calls.notified().await;
            let every = self
                .counted
                .lock()
                .as_ref()
                .map(|counted| counted.step.report_every);
            tokio::time::sleep(every.unwrap_or_default()).await;
            let take = |counted: &mut StepTally| std::mem::replace(counted, StepTally::new(counted.step));
            let counted = self.counted.lock().as_mut().map(take);
            let counted = counted.filter(|counted| counted.tally.total.calls > 0);
            for part in counted.into_iter().flat_map(|all| all.split(SERVICES_PER_REPORT)) {
                let mut client = agent.drain_client();
                let sent = tokio::time::timeout(REPORT_TIMEOUT, client.report(v1::DrainReport::from(&part)));
                let error = match sent.await {
                    Ok(sent) => sent.err().map(|status| status.message().to_owned()),
                    Err(elapsed) => Some(elapsed.to_string()),
                };
                if let Some(error) = error {
                    tracing::warn!(
                        error,
                        "calls during a drain were not reported; the brokers judge the step without them"
                    );
                }
            }
        }
    }
}
