//! Metrics of the Kubernetes agent.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use tombolo_daemon::metrics::AddMetric;

use crate::failure::Failure;
use crate::plan::Action;
use crate::reconciler::WriteResult;

/// Labels of the counter `writes`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct WriteLabels {
    action: &'static str,
    result: &'static str,
}

/// Labels of the counter `watch_failures`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct WatchLabels {
    kind: &'static str,
}

/// Most sidecars or policies that one gauge names.
const NAMED_MAX: usize = 50;

/// Labels of the gauge `sidecar_lags`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct SidecarLabels {
    /// `NAMESPACE/NAME` of the pod.
    sidecar: String,
}

/// Labels of the gauge `policy_unenforced`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PolicyLabels {
    /// `NAMESPACE/NAME` of the AccessPolicy.
    policy: String,
}

/// Labels of the gauges about floors.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct ExportLabels {
    /// `NAMESPACE/NAME` of the ServiceExport.
    pub(super) export: String,
}

#[derive(Debug, Clone)]
pub(super) struct Metrics {
    pub(super) replica_floor: Family<ExportLabels, Gauge>,
    pub(super) missing_replicas: Family<ExportLabels, Gauge>,
    pub(super) written_seconds: Histogram,
    pub(super) queued: Gauge,
    pub(super) in_progress: Gauge,
    pub(super) leading: Gauge,
    pub(super) gateway_ports_allocated: Gauge,
    pub(super) gateway_ports_quarantined: Gauge,
    pub(super) event_failures: Counter,
    pub(super) names_resolve: Gauge,
    sidecar_lags: Family<SidecarLabels, Gauge>,
    policy_unenforced: Family<PolicyLabels, Gauge>,
    writes: Family<WriteLabels, Counter>,
    watch_failures: Family<WatchLabels, Counter>,
}

impl Metrics {
    /// Registers the metrics with the prefix `tombolo_agent_kubernetes`.
    pub(super) fn new(registry: &mut Registry) -> Self {
        let registry = registry.sub_registry_with_prefix("tombolo_agent_kubernetes");

        Self {
            // 1 ms to 32 s: from one write to the start in a cluster with thousands of services.
            written_seconds: registry.add_seconds(
                "written",
                "Delay from an observed change to the last write that it requires",
                Histogram::new(exponential_buckets(0.001, 2.0, 16)),
            ),
            writes: registry.add("writes", "Writes to the API server"),
            watch_failures: registry.add("watch_failures", "Failures of watches"),
            event_failures: registry.add("event_failures", "Kubernetes Events that could not be written"),
            replica_floor: registry.add(
                "replica_floor",
                "The least pods that the workload of an export should have",
            ),
            missing_replicas: registry.add(
                "missing_replicas",
                "The needed pods of a floor that are not ready (reported by the leader)",
            ),
            policy_unenforced: registry.add(
                "policy_unenforced",
                "1 for each restriction that pods do not enforce, up to 50 (reported by the leader)",
            ),
            sidecar_lags: registry.add(
                "sidecar_lags",
                "1 for each sidecar that has lost the process mesh, up to 50 (reported by the leader)",
            ),
            queued: registry.add("queued", "Items that wait in the work queue"),
            in_progress: registry.add("under_way", "Jobs in progress"),
            leading: registry.add("leading", "1 on the leader, 0 on other replicas"),
            gateway_ports_allocated: registry.add(
                "gateway_ports_held",
                "Gateway ports in use (reported by the leader)",
            ),
            gateway_ports_quarantined: registry.add(
                "gateway_ports_resting",
                "Released gateway ports in quarantine (reported by the leader)",
            ),
            names_resolve: registry.add(
                "names_resolve",
                "Whether pods of this cluster can resolve clusterset.local (1) or not (0)",
            ),
        }
    }

    pub(super) fn count_write(&self, action: &Action, result: &Result<WriteResult, Failure>) {
        let labels = WriteLabels {
            action: action.metric_label(),
            result: result.as_ref().map_or_else(Failure::metric_label, |_| "done"),
        };
        self.writes.get_or_create_owned(&labels).inc();
    }

    pub(super) fn set_lagging_sidecars(&self, pods: Vec<String>) {
        self.sidecar_lags.clear();
        for sidecar in pods.into_iter().take(NAMED_MAX) {
            self.sidecar_lags
                .get_or_create_owned(&SidecarLabels { sidecar })
                .set(1);
        }
    }

    pub(super) fn set_unenforced_policies(&self, policies: Vec<String>) {
        self.policy_unenforced.clear();
        for policy in policies.into_iter().take(NAMED_MAX) {
            self.policy_unenforced
                .get_or_create_owned(&PolicyLabels { policy })
                .set(1);
        }
    }

    pub(super) fn count_watch_failure(&self, kind: &'static str) {
        self.watch_failures
            .get_or_create_owned(&WatchLabels { kind })
            .inc();
    }
}
