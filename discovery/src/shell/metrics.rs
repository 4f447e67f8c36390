//! Metrics of the agent.

mod imports;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use tombolo_daemon::metrics::AddMetric;

pub(crate) use self::imports::ImportMetrics;

/// The agent's metrics.
#[derive(Debug, Clone)]
pub struct Metrics {
    pub(crate) propagation_seconds: Histogram,
    pub(crate) manifest_documents: Gauge,
    pub(crate) manifest_errors: Gauge,
    pub(crate) exports: Gauge,
    pub(crate) imports: Gauge,
    pub(crate) publish_accepted: Counter,
    pub(crate) publish_rejected: Counter,
    pub(crate) lease_renewals: Counter,
    pub(crate) lease_renewed_unix_ms: Gauge,
    pub(crate) lease_term_ms: Gauge,
    pub(crate) snapshot_incarnation: Gauge,
    pub(crate) snapshot_revision: Gauge,
    pub(crate) snapshot_local: Gauge,
    pub(crate) snapshot_fresh: Gauge,
    pub(crate) certificate_end: Gauge,
    pub(crate) broker_sessions: Counter,
    pub(crate) broker_failures: Counter,
    pub(crate) watch_rejected: Counter,
    pub(crate) leaves_issued: Counter,
    pub(crate) leaves_refused: Counter,
    pub(crate) store_failures: Counter,
}

impl Metrics {
    /// Registers the metrics under `tombolo_agent`.
    #[must_use]
    pub fn new(registry: &mut Registry) -> Self {
        let registry = registry.sub_registry_with_prefix("tombolo_agent");
        let propagation = "Delay from a broker sending a change to the snapshot that contains it; \
                           needs synchronized clocks";

        Self {
            // 1 ms to 16 s. The design limit is 1 s at p99.
            propagation_seconds: registry.add_seconds(
                "propagation",
                propagation,
                Histogram::new(exponential_buckets(0.001, 2.0, 15)),
            ),
            manifest_documents: registry.add(
                "manifest_documents",
                "Services, slices and exports in the manifests",
            ),
            manifest_errors: registry.add(
                "manifest_errors",
                "Manifest documents and files that were skipped because of errors",
            ),
            exports: registry.add("exports", "Valid exports of this cluster"),
            imports: registry.add("imports", "Imports in the snapshot"),
            lease_renewed_unix_ms: registry.add(
                "lease_renewed_unix_milliseconds",
                "When the broker last confirmed a lease renewal, Unix time",
            ),
            lease_term_ms: registry.add("lease_term_milliseconds", "Term of this cluster's lease"),
            snapshot_incarnation: registry.add("snapshot_incarnation", "Incarnation of the snapshot"),
            snapshot_revision: registry.add("snapshot_revision", "Broker revision of the snapshot"),
            snapshot_local: registry.add("snapshot_local", "Local part of the snapshot's version"),
            snapshot_fresh: registry.add(
                "snapshot_fresh",
                "1 while a broker with a quorum confirms the snapshot",
            ),
            certificate_end: registry.add(
                "certificate_expiration_timestamp_seconds",
                "When the cluster's certificate expires, Unix time; it is renewed at half its life",
            ),
            publish_accepted: registry.add("publish_accepted", "Changes that the broker acknowledged"),
            publish_rejected: registry.add("publish_rejected", "Exports that the broker refused"),
            lease_renewals: registry.add("lease_renewals", "Lease renewals that the broker confirmed"),
            broker_sessions: registry.add("broker_sessions", "Connections to brokers"),
            broker_failures: registry.add("broker_failures", "Connections that failed or broke"),
            watch_rejected: registry.add(
                "watch_rejected",
                "Invalid entries from the broker that were skipped",
            ),
            leaves_issued: registry.add("leaves_issued", "Leaf certificates issued"),
            leaves_refused: registry.add("leaves_refused", "Leaf certificates refused"),
            store_failures: registry.add("store_failures", "Files that could not be written"),
        }
    }
}

/// Converts a value for a gauge.
pub(crate) fn gauge(value: impl TryInto<i64>) -> i64 {
    value.try_into().unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_encoded_with_their_full_names() {
        let mut registry = Registry::default();
        let metrics = Metrics::new(&mut registry);
        metrics.propagation_seconds.observe(0.2);
        metrics.publish_accepted.inc();
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        for line in [
            "tombolo_agent_propagation_seconds_count 1",
            "tombolo_agent_publish_accepted_total 1",
            "tombolo_agent_snapshot_fresh 0",
        ] {
            assert!(text.contains(line), "{line} is not in\n{text}");
        }
    }
}
