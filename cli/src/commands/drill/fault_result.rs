//! What became of the HTTP requests that got faults.

use serde::Serialize;
use tombolo_clusterset::operations::drill::HttpFault;
use tombolo_wire::v1;

/// The fault, and what the sidecar that sent the drill's requests counted meanwhile. It also counts the requests of its workload.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct FaultResult {
    /// Status of the injected errors; null if there were only delays.
    status: Option<u16>,
    delay_ms: u64,
    /// Share of the tries that got the fault, 0 to 1.
    share: f64,
    /// Share of the requests that could fail before the faults ended, 0 to 1.
    error_budget: f64,
    requests: u64,
    delayed: u64,
    /// Requests with an injected error.
    with_error: u64,
    /// Those of them that succeeded after a retry.
    hidden: u64,
    /// Requests that failed for their callers.
    failed: u64,
    /// When the error budget ended the faults; null if it did not.
    pub(super) ended_ms: Option<f64>,
}

impl FaultResult {
    /// Without a tally, no request got a fault.
    pub(super) fn of(fault: &HttpFault, tally: Option<&v1::HttpFaultTally>) -> Self {
        let tally = tally.copied().unwrap_or_default();
        Self {
            status: fault.status,
            delay_ms: u64::try_from(fault.delay.as_millis()).unwrap_or(u64::MAX),
            share: fault.share.part(),
            error_budget: fault.error_budget.part(),
            requests: tally.requests,
            delayed: tally.delayed,
            with_error: tally.with_error,
            hidden: tally.hidden,
            failed: tally.failed,
            ended_ms: tally.ended_us.map(|us| us as f64 / 1000.0),
        }
    }

    /// Names and values for the text and the HTML report. The faults began at `injected_ms`.
    pub(super) fn figures(&self, injected_ms: f64) -> Vec<(&'static str, String)> {
        let budget = match self.ended_ms {
            Some(ended) => format!(
                "used up, so the faults ended after {:.1} s",
                (ended - injected_ms) / 1000.0
            ),
            None => "not used up".to_owned(),
        };
        vec![
            ("delayed by the drill", self.delayed.to_string()),
            ("errors injected", self.with_error.to_string()),
            ("hidden by retries", self.hidden.to_string()),
            (
                "error budget",
                format!("{} %: {budget}", self.error_budget * 100.0),
            ),
        ]
    }
}
