//! The calls that callers have counted in one step of a drain, or one phase of a drill.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Count;
use crate::model::name::{ClusterId, ServiceKey};
use crate::model::steering::DrainStep;

/// Most services of one tally: all that a clusterset can have. Further ones count only in the total.
pub const SERVICES_MAX: usize = 10_000;

/// Most clusters of one tally: all members, and room for some that have left.
const CLUSTERS_MAX: usize = 300;

/// Most clusters with their own count for one service. Calls to further ones count only in the service's sum.
const SERVERS_MAX: usize = 32;

/// Most pairs of service and caller in one tally, so that it fits into a message. Further ones count only for their service.
pub const CALLERS_MAX: usize = 10_000;

/// Longest name of a caller, bytes.
pub const CALLER_NAME_MAX: usize = 160;

/// Calls to the services of one cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tally {
    /// All calls.
    pub total: Count,
    /// How many of them were HTTP requests. The others were connections, which Tombolo does not parse.
    pub requests: u64,
    /// The calls that each cluster has served.
    pub served: BTreeMap<ClusterId, u64>,
    /// The calls to each service.
    pub services: BTreeMap<ServiceKey, Count>,
    /// The same for each serving cluster.
    pub servers: BTreeMap<ServiceKey, BTreeMap<ClusterId, Count>>,
    /// The same for each calling workload.
    pub callers: BTreeMap<(ServiceKey, Arc<str>), CallerCount>,
    /// The time that the counts cover; 0 if it is not known. Only the judge sets it.
    pub elapsed_ms: u64,
}

/// The calls of one workload to one service.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CallerCount {
    /// Those that went to the cluster of the drain or drill.
    pub at_target: Count,
    /// Those that went to other clusters.
    pub elsewhere: Count,
    /// Those that reached no endpoint.
    pub unplaced: Count,
}

/// One call whose outcome is known.
#[derive(Debug, Clone, Copy)]
pub struct CountedCall<'a> {
    /// The called service. None: the call counts only in the total.
    pub service: Option<&'a ServiceKey>,
    /// None if it has reached no endpoint.
    pub served_by: Option<&'a ClusterId>,
    /// Whether it was an HTTP request.
    pub is_request: bool,
    /// The call as a count.
    pub count: Count,
}

/// A tally with the step that it belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepTally {
    /// The step.
    pub step: DrainStep,
    /// Its calls.
    pub tally: Tally,
}

impl CallerCount {
    pub(crate) fn all(&self) -> Count {
        let mut all = self.at_target;
        all.add(self.elsewhere);
        all.add(self.unplaced);
        all
    }

    pub(super) fn count(&mut self, served_by: Option<&ClusterId>, target: &ClusterId, count: Count) {
        match served_by {
            Some(cluster) if cluster == target => self.at_target.add(count),
            Some(_) => self.elsewhere.add(count),
            None => self.unplaced.add(count),
        }
    }
}

impl Tally {
    /// Counts one call.
    pub fn count(&mut self, call: CountedCall<'_>) {
        self.count_outcome(call);

        if let Some(cluster) = call.served_by {
            self.add_served(cluster, 1);
        }
    }

    /// The same, but not for the share of its cluster.
    pub fn count_outcome(&mut self, call: CountedCall<'_>) {
        self.total.add(call.count);
        self.requests += u64::from(call.is_request);
        self.count_for_service(call);
    }

    /// Counts a call for its service alone.
    pub fn count_for_service(&mut self, call: CountedCall<'_>) {
        if let Some(service) = call.service {
            self.add_service(service, call.count);
        }
        if let (Some(service), Some(cluster)) = (call.service, call.served_by) {
            self.add_server(service, cluster, call.count);
        }
    }

    /// Counts a counted call for its `caller` too. `target` is the cluster of the drain or drill.
    pub fn count_caller(&mut self, call: CountedCall<'_>, caller: &Arc<str>, target: &ClusterId) {
        if let Some(own) = call.service.and_then(|service| self.caller_mut(service, caller)) {
            own.count(call.served_by, target, call.count);
        }
    }

    /// The callers of `service`.
    pub fn callers_of(&self, service: &ServiceKey) -> impl Iterator<Item = (&Arc<str>, &CallerCount)> {
        self.callers
            .range((service.clone(), Arc::default())..)
            .take_while(move |((called, _), _)| called == service)
            .map(|((_, caller), count)| (caller, count))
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
        for (service, servers) in &other.servers {
            for (cluster, count) in servers {
                self.add_server(service, cluster, *count);
            }
        }
        for ((service, caller), count) in &other.callers {
            if let Some(own) = self.caller_mut(service, caller) {
                own.at_target.add(count.at_target);
                own.elsewhere.add(count.elsewhere);
                own.unplaced.add(count.unplaced);
            }
        }
    }

    /// Keeps the totals, and the counts of the services that `keeps` selects.
    pub fn retain_services(&mut self, keeps: impl Fn(&ServiceKey) -> bool) {
        self.services.retain(|service, _| keeps(service));
        self.servers.retain(|service, _| keeps(service));
        self.callers.retain(|(service, _), _| keeps(service));
    }

    fn caller_mut(&mut self, service: &ServiceKey, caller: &Arc<str>) -> Option<&mut CallerCount> {
        let key = (service.clone(), Arc::clone(caller));

        if self.callers.len() < CALLERS_MAX && self.services.contains_key(service) {
            return Some(self.callers.entry(key).or_default());
        }
        self.callers.get_mut(&key)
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

    fn add_server(&mut self, service: &ServiceKey, cluster: &ClusterId, count: Count) {
        if !self.services.contains_key(service) {
            return;
        }

        let servers = self.servers.entry(service.clone()).or_default();
        if servers.len() < SERVERS_MAX || servers.contains_key(cluster) {
            servers.entry(cluster.clone()).or_default().add(count);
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

    /// Splits the tally into parts with about `rows_max` counts each. The first part has the totals.
    #[must_use]
    pub fn split(mut self, rows_max: usize) -> Vec<Self> {
        let services = std::mem::take(&mut self.tally.services);
        let mut servers = std::mem::take(&mut self.tally.servers);
        let mut callers = std::mem::take(&mut self.tally.callers).into_iter().peekable();
        let mut parts = Vec::new();
        let mut rows = 0;

        for (service, count) in services {
            if rows >= rows_max {
                let next = Self::new(self.step);
                parts.push(std::mem::replace(&mut self, next));
                rows = 0;
            }

            let of_service = servers.remove_entry(&service);
            rows += 1 + of_service.as_ref().map_or(0, |(_, clusters)| clusters.len());
            self.tally.servers.extend(of_service);

            while let Some((key, count)) = callers.next_if(|((called, _), _)| *called == service) {
                self.tally.callers.insert(key, count);
                rows += 1;
            }
            self.tally.services.insert(service, count);
        }

        parts.push(self);
        parts
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::fixtures::{id, key};
    use crate::model::call_result::CallClass;

    #[test]
    fn the_parts_of_a_tally_add_up_to_it() {
        let mut whole = StepTally::new(DrainStep {
            drain: 1,
            number: 0,
            report_every: Duration::from_secs(1),
        });
        for (number, outcome) in CallClass::UNSUCCESSFUL.into_iter().enumerate() {
            let call = CountedCall {
                service: Some(&key(&format!("shop/s{number}"))),
                served_by: Some(&id("east")),
                is_request: true,
                count: Count::one(outcome),
            };
            whole.tally.count(call);
            whole
                .tally
                .count_caller(call, &"shop/web in west".into(), &id("west"));
        }

        let parts = whole.clone().split(4);
        let mut sum = Tally::default();
        parts.iter().for_each(|part| sum.add(&part.tally));
        assert_eq!((parts.len(), sum), (3, whole.tally));
    }
}
