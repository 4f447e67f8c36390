//! The gauges about past drills. They are read from the state at each scrape.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use tombolo_clusterset::operations::drill::history::{Standing, standings};

use super::grpc::Broker;
use crate::state::State;

/// Register it without a prefix.
#[derive(Debug)]
pub(super) struct DrillMetrics(pub(super) Arc<Broker>);

struct Gauge {
    name: &'static str,
    help: &'static str,
    value: fn(&Standing<'_>) -> u64,
}

const GAUGES: [Gauge; 2] = [
    Gauge {
        name: "tombolo_broker_drill_last_passed_timestamp_seconds",
        help: "When the last drill began that has passed with evidence; 0 if none has",
        value: |standing| standing.proof.map_or(0, |proof| proof.unix_ms / 1_000),
    },
    Gauge {
        name: "tombolo_broker_drill_failed",
        help: "1 if a drill has failed, and none has passed since",
        value: |standing| standing.failure.is_some().into(),
    },
];

impl Collector for DrillMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let now_ms = self.0.unix_ms();
        self.0.read(|state| encode(state, now_ms, &mut encoder))
    }
}

fn encode(state: &State, now_ms: u64, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let mut standings = standings(&state.drills.history);
    standings
        .retain(|_, standing| standing.last.is_recent(now_ms) && state.has_subject_of(&standing.last.drill));
    for ((service, ..), standing) in &mut standings {
        let stored = state
            .exports
            .get(*service)
            .into_iter()
            .flat_map(|all| all.values());
        let exports = Vec::from_iter(stored.map(|stored| &stored.export));
        standing
            .failure
            .take_if(|failed| !failed.drill.can_be_repeated(&exports));
    }

    for gauge in GAUGES {
        let mut metric = encoder.encode_descriptor(gauge.name, gauge.help, None, MetricType::Gauge)?;

        for ((service, target, kind), standing) in &standings {
            let is_scheduled = standing.scheduled.is_some_and(|record| record.is_recent(now_ms));
            let labels = [
                ("service", service.to_string()),
                ("target", target.to_string()),
                ("kind", (*kind).to_owned()),
                ("scheduled", is_scheduled.to_string()),
            ];
            let value = i64::try_from((gauge.value)(standing)).unwrap_or(i64::MAX);
            metric.encode_family(&labels)?.encode_gauge(&value)?;
        }
    }
    Ok(())
}
