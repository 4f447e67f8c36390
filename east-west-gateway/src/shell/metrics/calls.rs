//! Counts the calls of this cluster's clients by service and outcome.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::model::call_result::CallClass;
use tombolo_clusterset::model::call_result::CallEnd;

/// Most services with their own three series. They take about 1 MB of `/metrics`.
const SERVICES_MAX: usize = 2_000;

/// The name of all further services, as in the metrics of sidecars.
const UNKNOWN: &str = "unknown";

/// Clones share the counts.
#[derive(Debug, Clone, Default)]
pub(super) struct Calls(Arc<Mutex<Table>>);

#[derive(Debug, Clone, Default)]
struct Table {
    services: BTreeMap<ServiceKey, Counts>,
    further: Option<Counts>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Counts {
    served: u64,
    failed: u64,
    abandoned: u64,
}

impl Calls {
    pub(super) fn count(&self, service: &ServiceKey, end: CallEnd) {
        let table = &mut *self.0.lock();

        if let Some(counts) = table.services.get_mut(service) {
            counts.add(end);
        } else if table.services.len() < SERVICES_MAX {
            table.services.entry(service.clone()).or_default().add(end);
        } else {
            table.further.get_or_insert_default().add(end);
        }
    }
}

impl Counts {
    fn add(&mut self, end: CallEnd) {
        match end.class() {
            CallClass::Failure => self.failed += 1,
            CallClass::Silence => self.abandoned += 1,
            _ => self.served += 1,
        }
    }

    fn by_label(&self) -> [(&'static str, u64); 3] {
        [
            ("served", self.served),
            ("failed", self.failed),
            ("abandoned", self.abandoned),
        ]
    }
}

impl Collector for Calls {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Calls of clients without a sidecar, by outcome";
        let mut metric = encoder.encode_descriptor("calls", help, None, MetricType::Counter)?;

        // Flows must not wait for the text.
        let table = self.0.lock().clone();
        let named = table
            .services
            .iter()
            .map(|(key, counts)| (key.namespace.as_str(), key.name.as_str(), counts));
        let further = table.further.iter().map(|counts| (UNKNOWN, UNKNOWN, counts));

        for (namespace, name, counts) in named.chain(further) {
            for (outcome, calls) in counts.by_label() {
                let labels = [
                    ("destination_service_namespace", namespace),
                    ("destination_service_name", name),
                    ("outcome", outcome),
                ];
                metric
                    .encode_family(&labels)?
                    .encode_counter::<NoLabelSet, _, u64>(&calls, None)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_above_the_limit_share_their_series() {
        let calls = Calls::default();
        for number in (0..SERVICES_MAX + 2).chain([0]) {
            calls.count(&format!("shop/s{number}").parse().unwrap(), CallEnd::Broken);
        }

        let table = calls.0.lock();
        assert_eq!(table.services.len(), SERVICES_MAX);
        assert_eq!(table.further.unwrap().failed, 2);
    }
}
