//! `warmup` and `localityLbSetting` of a load balancer. A part with a mistake is left out, and the rest of the object applies.

use std::collections::BTreeMap;

use tombolo_traffic::locality::{Distribution, Localities, Places};
use tombolo_traffic::model::{Share, Warmup};

use crate::duration::protobuf as duration;
use crate::finding::{Findings, Severity};
use crate::schema::{Shape, declare_fields, ignored};

/// Istio's default for the least weight of a new endpoint.
const MINIMUM_PERCENT: f64 = 10.0;

declare_fields! {
    #[derive(Default)]
    #[serde(default)]
    pub(super) struct WarmupSpec {
        duration: String = Shape::Seconds,
        minimum_percent: Option<f64>,
        aggression: Option<f64>,
    }

    #[derive(Default)]
    #[serde(default)]
    pub(super) struct LocalitySpec {
        enabled: Option<bool>,
        distribute: Vec<DistributionSpec> => mistakes_are(Severity::Unmet),
        failover: Vec<FailoverSpec> => mistakes_are(Severity::Warning),
        + ignored("failoverPriority", "sidecars compare only regions and zones"),
    }

    #[derive(Default)]
    #[serde(default)]
    struct DistributionSpec {
        from: String = Shape::Name,
        to: BTreeMap<String, u64>,
    }

    #[derive(Default)]
    #[serde(default)]
    struct FailoverSpec {
        from: String = Shape::Name,
        to: String = Shape::Name,
    }
}

impl WarmupSpec {
    /// The older field `warmupDurationSecs`.
    pub(super) fn lasting(duration: &str) -> Self {
        Self {
            duration: duration.to_owned(),
            ..Self::default()
        }
    }

    pub(super) fn parse(&self, path: &str, findings: &mut Findings) -> Option<Warmup> {
        let read = |own: &mut Findings| {
            let duration = duration(&self.duration).map_err(|_| own.problem(path, "needs `duration`"));
            let minimum = Share::of_percent(self.minimum_percent.unwrap_or(MINIMUM_PERCENT));
            let minimum = minimum.map_err(|error| own.problem(&format!("{path}.minimumPercent"), error));
            let aggression = self.aggression.unwrap_or(1.0);
            if aggression < 1.0 {
                own.problem(&format!("{path}.aggression"), "must be at least 1");
            }
            Some(Warmup {
                duration: duration.ok()?,
                minimum: minimum.ok()?,
                aggression,
            })
        };
        findings.tolerate(Severity::Warning, path, read).flatten()
    }
}

impl LocalitySpec {
    pub(super) fn parse(&self, path: &str, findings: &mut Findings) -> Option<Localities> {
        if self.enabled == Some(false) {
            return Some(Localities::Equal);
        }
        if self.distribute.is_empty() {
            let regions = self.failover.iter();
            let regions = regions.map(|one| (one.from.as_str().into(), one.to.as_str().into()));
            let is_wanted = self.enabled.is_some() || !self.failover.is_empty();
            return is_wanted.then(|| Localities::Failover(regions.collect()));
        }
        if !self.failover.is_empty() {
            findings.warning(&format!("{path}.failover"), "has no effect beside `distribute`");
        }
        let entries = self.distribute.iter().enumerate().filter_map(|(at, entry)| {
            let path = format!("{path}.distribute[{at}]");
            findings
                .tolerate(Severity::Unmet, &path, |own| entry.parse(&path, own))
                .flatten()
        });
        Some(Localities::Distribute(entries.collect()))
    }
}

impl DistributionSpec {
    fn parse(&self, path: &str, findings: &mut Findings) -> Option<Distribution> {
        if self
            .to
            .values()
            .fold(0, |sum: u64, weight| sum.saturating_add(*weight))
            != 100
        {
            findings.problem(&format!("{path}.to"), "needs weights that add up to 100");
        }
        let mut places = |field: &str, text: &str| {
            Places::parse(text)
                .map_err(|error| findings.problem(&format!("{path}.{field}"), error))
                .ok()
        };
        let to = self.to.iter();
        let to = to.filter_map(|(text, weight)| Some((places("to", text)?, u32::try_from(*weight).ok()?)));
        Some(Distribution {
            to: to.collect(),
            from: places("from", &self.from)?,
        })
    }
}
