//! Counts the calls that NetworkPolicies deny, and those of hosts outside the cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use tombolo_clusterset::ServiceKey;
use tombolo_proxy::telemetry::NetworkDenial;

/// Most series with names. Other clusters name the egress policies of their callers, and must not fill the memory.
const SERIES_MAX: usize = 1_000;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DenialLabels {
    service: String,
    reason: &'static str,
    policy: String,
}

/// Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct NetworkDenials {
    family: Family<DenialLabels, Counter>,
    series: Arc<AtomicUsize>,
}

impl NetworkDenials {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let denials = Self::default();
        let help = "Calls that a NetworkPolicy denies, and calls of hosts outside the cluster";

        registry.register("network_denials", help, denials.family.clone());
        denials
    }

    pub(super) fn count(&self, service: &ServiceKey, why: NetworkDenial<'_>) {
        let (reason, policy) = match why {
            NetworkDenial::Policy(denial) => (denial.direction.as_str(), denial.policy.to_string()),
            NetworkDenial::OutsideHost => ("outside_host", String::new()),
        };
        let mut labels = DenialLabels {
            service: service.to_string(),
            reason,
            policy,
        };

        let is_new = self.family.get(&labels).is_none();
        if is_new && self.series.fetch_add(1, Ordering::Relaxed) >= SERIES_MAX {
            labels.service.clear();
            labels.policy.clear();
        }
        self.family.get_or_create_owned(&labels).inc();
    }
}
