//! Records flows and requests for metrics, the access log, traces and the tap.

mod drain;
mod end;
mod export;
mod flow;
mod metrics;
mod record;

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use tombolo_daemon::log_limit::LogLimit;
use tombolo_observability::Observer;
use tombolo_observability::report::Report;

use self::drain::DrainCounts;
pub(crate) use self::drain::{DrainedCall, DrainedService};
pub use self::end::{End, ErrorKind, FlowError};
pub(crate) use self::flow::FlowRecord;
pub use self::metrics::{Bytes, DeniedCall, Direction, FlowInfo, Metrics};
pub(crate) use self::record::{Admission, EndpointLabels, Record};
use crate::faults::Faults;
use crate::process::Process;

/// Lines about denied and audited calls that are written at once. Further ones follow every [`ACCESS_LINE_EVERY`], so that a caller cannot
/// flood the log.
const ACCESS_LINES: u32 = 20;

/// See [`ACCESS_LINES`].
const ACCESS_LINE_EVERY: Duration = Duration::from_secs(1);

/// Where records go.
#[derive(Debug)]
pub(crate) struct Telemetry {
    pub(crate) process: Arc<Process>,
    pub(crate) metrics: Arc<dyn Metrics>,
    pub(crate) observer: Arc<Observer>,
    /// The faults of a drill, with the counts for its report.
    pub(crate) faults: Faults,
    pub(crate) drain: DrainCounts,
    /// For denied and audited calls.
    pub(crate) access_lines: LogLimit,
    /// The zone of this process, as the endpoints of its pod or node show it.
    zone: ArcSwapOption<String>,
}

impl Telemetry {
    pub(crate) fn new(process: Arc<Process>, metrics: Arc<dyn Metrics>, observer: Arc<Observer>) -> Self {
        observer.set_trust_domain(process.identity.id().trust_domain().as_str());
        Self {
            process,
            metrics,
            observer,
            faults: Faults::default(),
            drain: DrainCounts::default(),
            access_lines: LogLimit::new(ACCESS_LINES, ACCESS_LINE_EVERY),
            zone: ArcSwapOption::empty(),
        }
    }

    /// The counted traffic.
    pub(crate) fn report(&self) -> Report {
        let (cluster, now) = (self.process.cluster.clone(), self.process.now_unix());
        self.observer.with_edges(now, |edges| Report::new(cluster, edges))
    }

    /// Whether `zone` and that of this process are known and differ.
    fn is_other_zone(&self, zone: &str) -> bool {
        !zone.is_empty() && self.zone.load().as_ref().is_some_and(|own| **own != zone)
    }
}
