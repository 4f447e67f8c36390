//! The metrics of a node agent in node mode.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tombolo_clusterset::mesh::node_mode::ProxyStatus;

/// The metrics.
#[derive(Debug, Default)]
pub struct Metrics {
    pods: Family<[(&'static str, &'static str); 1], Gauge>,
    pub(super) proxy_failures: Counter,
    pub(super) list_failures: Counter,
}

impl Metrics {
    /// Adds them to `registry`.
    #[must_use]
    pub fn new(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        let registry = registry.sub_registry_with_prefix("tombolo_node_agent");

        registry.register("pods", "Pods of this node in node mode", metrics.pods.clone());
        let help = "Proxies that have crashed, hung or exceeded a limit";
        registry.register("proxy_failures", help, metrics.proxy_failures.clone());
        let help = "Failed requests for the pods of this node";
        registry.register("list_failures", help, metrics.list_failures.clone());
        metrics
    }

    pub(super) fn count_pods<'a>(&self, statuses: impl Iterator<Item = &'a ProxyStatus> + Clone) {
        let state = |status: &ProxyStatus| match status {
            ProxyStatus::Joined { problem: None, .. } => "joined",
            ProxyStatus::Joined { .. } => "failing",
            ProxyStatus::NotJoined { .. } => "not_joined",
            ProxyStatus::Leaving => "leaving",
        };

        for name in ["joined", "failing", "not_joined", "leaving"] {
            let count = statuses.clone().filter(|status| state(status) == name).count();
            self.pods
                .get_or_create_owned(&[("state", name)])
                .set(i64::try_from(count).unwrap_or(i64::MAX));
        }
    }
}
