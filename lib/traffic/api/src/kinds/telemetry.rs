//! `telemetry.istio.io` Telemetry. Its providers are defined in the configuration of Istio, so a TelemetryPolicy names the collector.

use std::collections::BTreeMap;

use serde_json::Value;
use tombolo_traffic::model::Share;
use tombolo_traffic::telemetry::AccessLog;

use super::spec;
use super::telemetry_policy::Parts;
use crate::finding::Findings;
use crate::object::Object;
use crate::schema::{Field, Shape, declare_fields, ignored};

/// Istio's provider of access logs on the standard output.
const STANDARD_OUTPUT: &str = "envoy";

/// The filter that logs what `calls: Errors` logs, without its spaces.
const ERRORS: &str = "response.code>=400";

const ONLY_GATEWAYS: &str = "an object with targets is for gateways and waypoints";

/// The fields of `spec`.
pub(crate) const FIELDS: &[Field] = Spec::FIELDS;

declare_fields! {
    #[derive(Default)]
    #[serde(default)]
    struct Spec {
        - target_ref: Option<Value>,
        - target_refs: Option<Value>,
        selector: Selector,
        + ignored("targetRef", ONLY_GATEWAYS),
        + ignored("targetRefs", ONLY_GATEWAYS),
        access_logging: Vec<Log>,
        tracing: Vec<Tracing>,
        + ignored("metrics", "sidecars always have the same metrics"),
    }

    #[derive(Default)]
    #[serde(default)]
    struct Selector {
        match_labels: BTreeMap<String, String>,
    }

    #[derive(Default)]
    #[serde(default)]
    struct Log {
        side as "match": Side,
        providers: Vec<Provider>,
        disabled: bool,
        filter: Filter,
    }

    #[derive(Default)]
    #[serde(default)]
    struct Tracing {
        side as "match": Side,
        + ignored("providers", "a TelemetryPolicy names the collector"),
        random_sampling_percentage: Option<f64>,
        + ignored("disableSpanReporting", "a traced request has spans in all sidecars"),
        + ignored("disableContextPropagation", "sidecars always pass the context on"),
        + ignored("customTags", "spans have fixed attributes"),
        + ignored("enableIstioTags", "spans have fixed attributes"),
        + ignored("useRequestIdForTraceSampling", "sidecars sample at random"),
    }

    #[derive(Default)]
    #[serde(default)]
    struct Side {
        mode: Option<String> = Shape::Word(&["CLIENT_AND_SERVER", "CLIENT", "SERVER"]),
    }

    #[derive(Default)]
    #[serde(default)]
    struct Provider {
        name: String = Shape::Name,
    }

    #[derive(Default)]
    #[serde(default)]
    struct Filter {
        expression: String,
    }
}

/// None if the object cannot be read, or is not for sidecars.
pub(crate) fn parts(object: &Object, findings: &mut Findings) -> Option<Parts> {
    let spec = spec::<Spec>(object, findings)?;
    if spec.target_ref.is_some() || spec.target_refs.is_some() {
        return None;
    }
    let logs = spec.access_logging.iter().enumerate();
    let logs = logs.filter_map(|(at, log)| log.parse(&format!("spec.accessLogging[{at}]"), findings));
    // Sidecars have one log. It gets the calls that any entry wants.
    let access_log = logs.max_by_key(|log| log.map(|log| !log.only_errors));
    let shares = spec.tracing.iter().enumerate();
    let shares = shares.filter_map(|(at, tracing)| tracing.parse(&format!("spec.tracing[{at}]"), findings));
    Some(Parts {
        labels: spec.selector.match_labels,
        access_log,
        tracing: None,
        share: shares.reduce(|_, later| later),
    })
}

impl Side {
    fn is_one(&self) -> bool {
        matches!(self.mode.as_deref(), Some("CLIENT" | "SERVER"))
    }

    fn check(&self, path: &str, findings: &mut Findings) {
        if self.is_one() {
            let text = "names one side, but the setting applies to incoming and outgoing calls";
            findings.warning(&format!("{path}.match.mode"), text);
        }
    }
}

impl Log {
    /// `Some(None)` switches the log off. None: the entry has no effect.
    fn parse(&self, path: &str, findings: &mut Findings) -> Option<Option<AccessLog>> {
        if self.disabled && self.side.is_one() {
            findings.warning(
                path,
                "has no effect, because the log cannot be switched off for one side",
            );
            return None;
        }
        if self.disabled {
            return Some(None);
        }
        self.side.check(path, findings);
        for Provider { name } in self.providers.iter().filter(|one| one.name != STANDARD_OUTPUT) {
            let text = format!("names {name}, but sidecars log to their standard output");
            findings.warning(&format!("{path}.providers"), text);
        }
        let filter: String = self.filter.expression.split_whitespace().collect();
        if !["", ERRORS].contains(&filter.as_str()) {
            let text = "has no effect, so all calls are logged; only `response.code >= 400` is supported";
            findings.warning(&format!("{path}.filter.expression"), text);
        }
        Some(Some(AccessLog {
            only_errors: filter == ERRORS,
            is_text: true,
        }))
    }
}

impl Tracing {
    fn parse(&self, path: &str, findings: &mut Findings) -> Option<Share> {
        let share = Share::of_percent(self.random_sampling_percentage?);
        self.side.check(path, findings);
        let path = format!("{path}.randomSamplingPercentage");
        share.map_err(|error| findings.problem(&path, error)).ok()
    }
}
