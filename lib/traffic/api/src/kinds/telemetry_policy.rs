//! `mesh.tombolo.io` TelemetryPolicy: access logs and traces of a namespace, or of the whole mesh.

use std::collections::BTreeMap;

use tombolo_traffic::model::Share;
use tombolo_traffic::server::Server;
use tombolo_traffic::telemetry::{AccessLog, Tracing};

use super::spec;
use crate::finding::Findings;
use crate::object::Object;
use crate::schema::{Field, Shape, declare_fields};

/// The share of the requests that are traced, unless the policy has one. Istio has the same.
const PERCENT: f64 = 1.0;

/// The fields of `spec`.
pub(crate) const FIELDS: &[Field] = Spec::FIELDS;

declare_fields! {
    #[derive(Default)]
    #[serde(default)]
    struct Spec {
        access_log: Option<LogSpec> => not(&["accessLogging"]),
        tracing: Option<TracingSpec>,
    }

    struct LogSpec {
        calls: Option<String> = Shape::Word(&["All", "Errors", "None"]) => not(&["requests", "filter"]),
        format: Option<String> = Shape::Word(&["JSON", "Text"]),
    }

    struct TracingSpec {
        collector: Option<String> = Shape::Name => not(&["endpoint", "address"]),
        percent: Option<f64> => not(&["randomSamplingPercentage", "sampling"]),
    }
}

/// The parts of one object. A part that is not set is left to other objects.
#[derive(Debug, Clone, Default)]
pub(crate) struct Parts {
    /// Labels that a pod must have.
    pub(crate) labels: BTreeMap<String, String>,
    /// `Some(None)` switches the log off.
    pub(crate) access_log: Option<Option<AccessLog>>,
    pub(crate) tracing: Option<Tracing>,
    /// Replaces the share of any `tracing`. Only Istio's Telemetry sets it, which cannot name a collector.
    pub(crate) share: Option<Share>,
}

pub(crate) fn parts(object: &Object, findings: &mut Findings) -> Option<Parts> {
    let spec = spec::<Spec>(object, findings)?;
    if spec.access_log.is_none() && spec.tracing.is_none() {
        findings.warning(
            "spec",
            "has neither `accessLog` nor `tracing`, so the policy has no effect",
        );
    }
    let access_log = spec.access_log.map(|log| {
        (log.calls.as_deref() != Some("None")).then(|| AccessLog {
            only_errors: log.calls.as_deref() == Some("Errors"),
            is_text: log.format.as_deref() == Some("Text"),
        })
    });
    let tracing = spec.tracing.and_then(|tracing| {
        let collector = Server::parse(&tracing.collector.unwrap_or_default(), &object.name.namespace);
        let collector = collector.map_err(|error| findings.problem("spec.tracing.collector", error));
        let share = Share::of_percent(tracing.percent.unwrap_or(PERCENT));
        let share = share.map_err(|error| findings.problem("spec.tracing.percent", error));
        Some(Tracing {
            collector: collector.ok()?,
            share: share.ok()?,
        })
    });
    Some(Parts {
        access_log,
        tracing,
        ..Parts::default()
    })
}
