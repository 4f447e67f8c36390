//! Drills: simulated failures that are measured and then ended. Brokers replicate them, and each ends by itself at its expiry.

pub mod history;
mod http_fault;
mod kind;
mod phases;
mod real_calls;
mod result;
pub mod schedule;

use std::time::Duration;

use crate::model::export::Export;
use crate::model::name::{ClusterId, ServiceKey};

pub use http_fault::{DELAY_MAX, FaultTally, FaultedRequest, HttpFault, TALLY_MIN};
pub use kind::{Callers, Cut, DrillKind, Processes, Properties, Services};
pub use phases::{FAILOVER_TIME, Phase};
pub use real_calls::{DrillCalls, harm_so_far, judge_real_calls};
pub use result::{
    BUCKET, Bucket, DnsSample, DrillResult, DrillVerdict, Sample, SampleResult, judge, judge_http_fault,
};

/// Maximum total duration of a drill.
pub const DRILL_MAX: Duration = Duration::from_secs(15 * 60);

/// The id of a drill: the log position at which it was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DrillId(pub u64);

/// A drill. The gateway of `from`, or one of its sidecars for [`DrillKind::HttpFault`], sends steady traffic to `service`: first for
/// `baseline`, then for `duration` while the failure is active, and then for `recovery`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Drill {
    /// The id.
    pub id: DrillId,
    /// What fails.
    pub kind: DrillKind,
    /// The cluster that fails.
    pub target: ClusterId,
    /// The cluster that sends the traffic.
    pub from: ClusterId,
    /// The service that is called.
    pub service: ServiceKey,
    /// Port of the service. None: its first TCP port.
    pub port: Option<u16>,
    /// Path for HTTP GET requests. None: only open TCP connections.
    pub http_get: Option<String>,
    /// Requests per second, 1 to 1,000.
    pub rate_per_second: u32,
    /// Duration of the traffic before the failure.
    pub baseline: Duration,
    /// Duration of the failure.
    pub duration: Duration,
    /// Duration of the traffic after the failure.
    pub recovery: Duration,
    /// Whether the operator's command kills real processes. The gateways then only send the traffic.
    pub real: bool,
}

impl Drill {
    /// Total duration of the drill. It always ends after this time, even if the process that started it has died.
    #[must_use]
    pub fn total(&self) -> Duration {
        self.baseline + self.duration + self.recovery
    }

    /// Whether `service` must have another place than the target.
    #[must_use]
    pub fn takes_away(&self, service: &ServiceKey) -> bool {
        match self.kind.properties().lost_services {
            Services::None => false,
            Services::Drilled => *service == self.service,
            Services::All => true,
        }
    }

    /// Whether this drill can pass again with the present `exports` of its service. If it cannot, its old failure is ignored.
    #[must_use]
    pub fn can_be_repeated(&self, exports: &[&Export]) -> bool {
        if !self.takes_away(&self.service) {
            return !exports.is_empty();
        }

        let first = exports.iter().map(|export| export.priority).min();
        let gets_calls = |export: &&Export| export.cluster == self.target && Some(export.priority) == first;
        exports.len() > 1 && exports.iter().any(gets_calls)
    }

    /// Whether the callers in `cluster` lose the target.
    #[must_use]
    pub fn cuts_off(&self, cluster: &ClusterId) -> bool {
        match self.kind.properties().losing_callers {
            Callers::None => false,
            Callers::From => *cluster == self.from,
            Callers::OutsideTarget => *cluster != self.target,
            Callers::All => true,
        }
    }

    /// Whether the drill cuts the path between `here` and `peer`, at `since_start` after its start.
    #[must_use]
    pub fn cuts(&self, here: &ClusterId, peer: &ClusterId, since_start: Duration) -> bool {
        let touches = |a: &ClusterId, b: &ClusterId| (here == a && peer == b) || (here == b && peer == a);
        self.simulates_failure(since_start)
            && self.kind.properties().cuts.is_some_and(|cut| match cut {
                Cut::Target => here == &self.target || peer == &self.target,
                Cut::Link => touches(&self.from, &self.target),
            })
    }

    /// Whether the drill silences `cluster` completely, including its lease and its DNS names, at `since_start` after its start.
    #[must_use]
    pub fn silences(&self, cluster: &ClusterId, since_start: Duration) -> bool {
        self.simulates_failure(since_start)
            && self.kind.properties().silences_target
            && cluster == &self.target
    }

    /// Whether the target's endpoints of the service are down at `since_start` after the start of the drill.
    #[must_use]
    pub fn stops_service(&self, since_start: Duration) -> bool {
        self.kind.properties().stops_service && self.simulates_failure(since_start)
    }

    /// The fault that the sidecars of `cluster` inject at `since_start` after the start of the drill.
    #[must_use]
    pub fn http_fault(&self, cluster: &ClusterId, since_start: Duration) -> Option<HttpFault> {
        match self.kind {
            DrillKind::HttpFault(fault) if cluster == &self.from && self.simulates_failure(since_start) => {
                Some(fault)
            }
            _ => None,
        }
    }

    fn simulates_failure(&self, since_start: Duration) -> bool {
        !self.real && since_start >= self.baseline && since_start < self.baseline + self.duration
    }
}
