//! The broker's metrics.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use tombolo_daemon::metrics::AddMetric;

/// The metrics of one broker. Clones share the values.
#[derive(Debug, Clone)]
pub struct Metrics {
    /// Current Raft term.
    pub term: Gauge<u64, AtomicU64>,
    /// Id of the leader, 0 for none.
    pub leader: Gauge<u64, AtomicU64>,
    /// Index of the last entry in the log.
    pub last_log_index: Gauge<u64, AtomicU64>,
    /// Index of the last applied entry.
    pub applied_index: Gauge<u64, AtomicU64>,
    /// Time from proposing a batch to its result.
    pub proposal_seconds: Histogram,
    /// Watch streams.
    pub watchers: Gauge,
    /// Publish streams.
    pub publishers: Gauge,
    /// Alive leases on this leader; 0 on a follower.
    pub leases: Gauge,
    /// Brokers of the group that do not answer this leader; 0 on a follower.
    pub silent: Gauge,
    /// TLS handshakes that failed.
    pub handshakes_failed: Counter,
    /// Connections refused because too many are open.
    pub connections_refused: Counter,
    /// Exports that were refused.
    pub exports_refused: Counter,
}

impl Metrics {
    /// Registers the metrics with the prefix `tombolo_broker`.
    pub fn register(registry: &mut Registry) -> Self {
        let registry = registry.sub_registry_with_prefix("tombolo_broker");

        Self {
            term: registry.add("raft_term", "Current Raft term"),
            leader: registry.add("raft_leader", "Id of the leader, 0 for none"),
            last_log_index: registry.add("raft_last_log_index", "Last entry in the log"),
            applied_index: registry.add("raft_applied_index", "Last applied entry"),
            // 1 ms to 8 s: from one write in memory to several elections.
            proposal_seconds: registry.add_seconds(
                "proposal",
                "Time from proposing a batch to its result",
                Histogram::new(exponential_buckets(0.001, 2.0, 14)),
            ),
            watchers: registry.add("watchers", "Watch streams"),
            publishers: registry.add("publishers", "Publish streams"),
            leases: registry.add("leases", "Leases alive on this leader"),
            silent: registry.add(
                "silent_brokers",
                "Brokers of the group that do not answer this leader",
            ),
            handshakes_failed: registry.add("handshakes_failed", "TLS handshakes that failed"),
            connections_refused: registry.add(
                "connections_refused",
                "Connections refused because too many are open, in total or from one host or identity",
            ),
            exports_refused: registry.add("exports_refused", "Exports that were refused"),
        }
    }
}

/// Increments a gauge until it is dropped.
#[derive(Debug)]
pub struct GaugeGuard(Gauge);

impl GaugeGuard {
    /// Increments `gauge`.
    #[must_use]
    pub fn new(gauge: &Gauge) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}
