//! The requests that run and wait now, by service.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;

use super::parts::Parts;
use crate::metrics::SERVICES_LABELLED_MAX;

#[derive(Debug)]
pub(super) struct Saturation(pub(super) Arc<OnceLock<Parts>>);

impl Collector for Saturation {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut services: BTreeMap<String, [i64; 2]> = BTreeMap::new();
        let mut ports = self
            .0
            .get()
            .map(|parts| parts.proxy.upstream.load())
            .unwrap_or_default();
        ports.sort();
        for (service, running, waiting) in ports {
            let has_room = services.len() < SERVICES_LABELLED_MAX;
            let sums = services
                .entry(if has_room {
                    service.to_string()
                } else {
                    "other".to_owned()
                })
                .or_default();
            *sums = [sums[0] + i64::from(running), sums[1] + i64::from(waiting)];
        }
        let gauges = [
            ("requests_active", "Outbound requests that have not ended"),
            ("requests_pending", "Those of them that wait for a connection"),
        ];
        for (at, (name, help)) in gauges.into_iter().enumerate() {
            let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (service, sums) in &services {
                metric
                    .encode_family(&[("service", service.as_str())])?
                    .encode_gauge(&sums[at])?;
            }
        }
        Ok(())
    }
}
