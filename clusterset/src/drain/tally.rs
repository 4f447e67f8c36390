//! The calls that callers have counted in one step of a drain.

use std::collections::BTreeMap;

use crate::name::{ClusterId, ServiceKey};
use crate::steering::DrainStep;

/// Most services of one tally: all that a clusterset can have. Further ones count only in the total.
pub const SERVICES_MAX: usize = 10_000;

/// Most clusters of one tally: all members, and room for some that have left.
const CLUSTERS_MAX: usize = 300;

/// Calls to the services that the drained cluster exports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tally {
    /// All calls.
    pub total: Count,
    /// How many of them were HTTP requests. The others were connections, which fail only if they are not accepted.
    pub requests: u64,
    /// The calls that each cluster has served.
    pub served: BTreeMap<ClusterId, u64>,
    /// The calls to each service.
    pub services: BTreeMap<ServiceKey, Count>,
}

/// Some calls.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Count {
    /// Requests and connections.
    pub calls: u64,
    /// Those that failed for the caller, after retries and failover.
    pub failures: u64,
    /// Those that the drained cluster has served, although its share applied to them.
    pub kept: u64,
}

/// One call that has ended.
#[derive(Debug, Clone, Copy)]
pub struct CountedCall<'a> {
    /// The called service.
    pub service: &'a ServiceKey,
    /// None if no endpoint answered.
    pub served_by: Option<&'a ClusterId>,
    /// Whether it was an HTTP request.
    pub is_request: bool,
    /// See [`Count::failures`].
    pub has_failed: bool,
    /// See [`Count::kept`].
    pub is_kept: bool,
}

/// A tally with the step that it belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepTally {
    /// The step.
    pub step: DrainStep,
    /// Its calls.
    pub tally: Tally,
}

impl Count {
    fn add(&mut self, other: Self) {
        self.calls = self.calls.saturating_add(other.calls);
        self.failures = self.failures.saturating_add(other.failures);
        self.kept = self.kept.saturating_add(other.kept);
    }
}

impl Tally {
    /// Counts one call.
    pub fn count(&mut self, call: CountedCall<'_>) {
        let count = Count {
            calls: 1,
            failures: call.has_failed.into(),
            kept: call.is_kept.into(),
        };
        self.total.add(count);
        self.requests += u64::from(call.is_request);
        self.add_service(call.service, count);
        if let Some(cluster) = call.served_by {
            self.add_served(cluster, 1);
        }
    }

    /// Adds the calls of `other`.
    pub fn add(&mut self, other: &Self) {
        self.total.add(other.total);
        self.requests = self.requests.saturating_add(other.requests);
        for (service, count) in &other.services {
            self.add_service(service, *count);
        }
        for (cluster, calls) in &other.served {
            self.add_served(cluster, *calls);
        }
    }

    fn add_service(&mut self, service: &ServiceKey, count: Count) {
        if self.services.len() < SERVICES_MAX || self.services.contains_key(service) {
            self.services.entry(service.clone()).or_default().add(count);
        }
    }

    fn add_served(&mut self, cluster: &ClusterId, calls: u64) {
        if self.served.len() < CLUSTERS_MAX || self.served.contains_key(cluster) {
            let served = self.served.entry(cluster.clone()).or_default();
            *served = served.saturating_add(calls);
        }
    }
}

impl StepTally {
    /// A step without calls.
    #[must_use]
    pub fn new(step: DrainStep) -> Self {
        Self {
            step,
            tally: Tally::default(),
        }
    }

    /// Splits the tally into parts with at most `services_max` services each. The first part has the totals.
    #[must_use]
    pub fn split(mut self, services_max: usize) -> Vec<Self> {
        let services = std::mem::take(&mut self.tally.services);
        let (step, mut parts) = (self.step, vec![self]);
        for (at, (service, count)) in services.into_iter().enumerate() {
            if at / services_max == parts.len() {
                parts.push(Self::new(step));
            }
            parts[at / services_max].tally.services.insert(service, count);
        }
        parts
    }
}
