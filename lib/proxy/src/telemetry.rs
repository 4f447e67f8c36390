//! Records flows and requests for metrics, the access log, traces and the tap.

mod arrivals;
mod end;
mod evidence;
mod exchanges;
mod export;
mod flow;
mod ledger;
mod metrics;
mod public;
mod record;
mod refusing;
mod successors;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use tokio::sync::watch;
use tombolo_clusterset::{ClusterId, Link};
use tombolo_daemon::log_limit::LogLimit;
use tombolo_observability::Observer;
use tombolo_observability::report::Report;

use self::arrivals::ArrivalCounts;
pub use self::end::{End, ErrorKind, FlowError};
pub(crate) use self::exchanges::is_half_close;
pub(crate) use self::flow::FlowRecord;
use self::ledger::Ledger;
pub(crate) use self::ledger::{DrainedCluster, JudgedCall, JudgedService};
pub use self::metrics::{Bytes, DeniedCall, Direction, FlowInfo, Metrics, NetworkDenial};
pub(crate) use self::public::PublicCalls;
pub(crate) use self::record::{Admission, EndpointLabels, Record};
pub use self::refusing::RefusingTargets;
use crate::faults::Faults;
use crate::process::Process;

/// Lines about denied and audited calls that are written at once. Further ones follow every
/// [`ACCESS_LINE_EVERY`], so that a caller cannot flood the log.
const ACCESS_LINES: u32 = 20;

/// See [`ACCESS_LINES`].
const ACCESS_LINE_EVERY: Duration = Duration::from_secs(1);

/// Maximum number of services whose calls a sidecar tells apart in a drill. Their counts fit into the request
/// of a pod.
const SIDECAR_DRILL_SERVICES_MAX: usize = 40;

/// The same for a gateway, which carries the calls of many workloads.
const GATEWAY_DRILL_SERVICES_MAX: usize = 2_000;

/// Where records go.
#[derive(Debug)]
pub(crate) struct Telemetry {
    pub(crate) process: Arc<Process>,
    pub(crate) metrics: Arc<dyn Metrics>,
    pub(crate) observer: Arc<Observer>,
    /// The faults of a drill, with the counts for its report.
    pub(crate) faults: Faults,
    /// The calls that a drain or a drill concerns.
    ledger: Mutex<Ledger>,
    /// Their round trips explain a part of the latency.
    links: watch::Receiver<Arc<BTreeMap<ClusterId, Link>>>,
    /// The calls to drained clusters.
    pub(crate) arrivals: Mutex<ArrivalCounts>,
    /// The calls of each Gateway that exists or still has a connection.
    public: Mutex<public::Gateways>,
    /// For denied and audited calls.
    pub(crate) access_lines: LogLimit,
    /// The zone of this process, as the endpoints of its pod or node show it.
    zone: ArcSwapOption<String>,
}

impl Telemetry {
    pub(crate) fn new(
        process: Arc<Process>,
        metrics: Arc<dyn Metrics>,
        observer: Arc<Observer>,
        links: watch::Receiver<Arc<BTreeMap<ClusterId, Link>>>,
    ) -> Self {
        let drill_services_max = if process.is_gateway() {
            GATEWAY_DRILL_SERVICES_MAX
        } else {
            SIDECAR_DRILL_SERVICES_MAX
        };
        observer.set_trust_domain(process.identity.id().trust_domain().as_str());
        let ledger = Ledger::new(&observer.caller_name(), drill_services_max);

        Self {
            process,
            metrics,
            observer,
            faults: Faults::default(),
            ledger: Mutex::new(ledger),
            links,
            arrivals: Mutex::default(),
            public: Mutex::default(),
            access_lines: LogLimit::new(ACCESS_LINES, ACCESS_LINE_EVERY),
            zone: ArcSwapOption::empty(),
        }
    }

    /// The counted traffic.
    pub(crate) fn report(&self) -> Report {
        let cluster = self.process.cluster.clone();
        let now = self.process.now_unix();
        self.observer.with_edges(now, |edges| Report::new(cluster, edges))
    }

    /// Whether `zone` and that of this process are known and differ.
    fn is_other_zone(&self, zone: &str) -> bool {
        !zone.is_empty() && self.zone.load().as_ref().is_some_and(|own| **own != zone)
    }
}
