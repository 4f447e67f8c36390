//! Counts the targets whose clients the kernel refuses for this process. The process does not see these clients.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use tombolo_clusterset::ServiceKey;

/// The gauge `refusing_targets`. A service has a series only while it is above 0. Clones share the counts.
#[derive(Debug, Clone, Default)]
pub struct RefusingTargets(Arc<Mutex<BTreeMap<ServiceKey, i64>>>);

impl RefusingTargets {
    /// Adds the gauge to `registry`.
    pub fn register(registry: &mut Registry) -> Self {
        let targets = Self::default();
        registry.register_collector(Box::new(targets.clone()));
        targets
    }

    /// See [`super::Metrics::refusing`].
    pub fn count(&self, service: &ServiceKey, has_begun: bool) {
        let mut targets = self.0.lock();
        *targets.entry(service.clone()).or_default() += if has_begun { 1 } else { -1 };
        targets.retain(|_, count| *count > 0);
    }
}

impl Collector for RefusingTargets {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let targets = self.0.lock();
        if targets.is_empty() {
            return Ok(());
        }

        let help =
            "Ports and pods of a service whose clients are refused, because no endpoint accepts connections";
        let mut family = encoder.encode_descriptor("refusing_targets", help, None, MetricType::Gauge)?;

        for (service, count) in &*targets {
            let labels = [
                ("destination_service_namespace", service.namespace.as_str()),
                ("destination_service_name", service.name.as_str()),
            ];
            ConstGauge::new(*count).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}
