//! The metrics of imports and members. They are read from the newest snapshot at each scrape.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use tokio::sync::watch;
use tombolo_clusterset::Snapshot;
use tombolo_clusterset::model::endpoint::ready_pods;

use super::gauge;

/// Most series of endpoints: all services of a clusterset, each in two clusters. They take about 2 MB.
const SERIES_MAX: usize = 20_000;

/// Register it without a prefix.
#[derive(Debug)]
pub(crate) struct ImportMetrics(pub(crate) watch::Receiver<Option<Arc<Snapshot>>>);

impl Collector for ImportMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(snapshot) = self.0.borrow().clone() else {
            return Ok(());
        };

        encode_shares(&snapshot, &mut encoder)?;
        encode_endpoints(&snapshot, &mut encoder)
    }
}

fn encode_shares(snapshot: &Snapshot, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let help = "The share of its calls that a cluster accepts; 0 if it is drained";
    let mut metric =
        encoder.encode_descriptor("tombolo_agent_accepted_percent", help, None, MetricType::Gauge)?;

    for (cluster, view) in &snapshot.clusters {
        metric
            .encode_family(&[("cluster", cluster.as_str()), ("member", cluster.as_str())])?
            .encode_gauge(&gauge(view.steering.accepted_percent))?;
    }
    Ok(())
}

fn encode_endpoints(snapshot: &Snapshot, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let help = "Ready endpoints of an import in a cluster";
    let mut metric =
        encoder.encode_descriptor("tombolo_agent_ready_endpoints", help, None, MetricType::Gauge)?;
    let mut series = 0;

    for import in snapshot.imports.values() {
        // A service with only some of its clusters could look like an outage.
        series += import.clusters.len();
        if series > SERIES_MAX {
            break;
        }

        let service = import.key.to_string();
        for (cluster, imported) in &import.clusters {
            metric
                .encode_family(&[
                    ("service", service.as_str()),
                    ("cluster", cluster.as_str()),
                    ("member", cluster.as_str()),
                ])?
                .encode_gauge(&gauge(ready_pods(&imported.slices)))?;
        }
    }
    Ok(())
}
