//! Which policies apply to a Gateway, and to a request at it.

use std::sync::Arc;

use tombolo_traffic::ObjectName;
use tombolo_traffic::model::Rule;
use tombolo_traffic::path::{has_same_elements, normalized, other_readings};
use tombolo_traffic::request::{EdgeRequest, PathMatch, Request};
use tombolo_traffic::routes::Entry;
use tombolo_traffic::telemetry::Telemetry;
use tombolo_traffic_api::Policies;
use tombolo_traffic_api::policies::EdgeRules;

use crate::gateway::{Gateway, Routing};

/// A route with policies for which a request may be meant, although another route matches it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Ambiguous {
    /// Another reading of the path or of the method leads to it.
    #[error("applications may read the request as one of {0}, which has policies")]
    Reading(ObjectName),
    /// It has a mistake in its conditions or hosts.
    #[error("the request may be one of {0}, which has policies and is invalid")]
    Mistake(ObjectName),
}

impl Ambiguous {
    /// The route.
    #[must_use]
    pub fn route(&self) -> &ObjectName {
        let (Self::Reading(route) | Self::Mistake(route)) = self;
        route
    }

    /// The status of the answer.
    #[must_use]
    pub fn status(&self) -> u16 {
        match self {
            Self::Reading(_) => 400,
            Self::Mistake(_) => 500,
        }
    }
}

impl Gateway {
    /// The rules for all calls to `port`.
    #[must_use]
    pub fn access_rules(&self, policies: &Policies, port: u16) -> EdgeRules {
        policies.of_gateway(&self.name, &self.workload(port))
    }

    /// The rules that serve only with a policy.
    pub fn rules_with_required_policies(&self) -> impl Iterator<Item = &Rule> {
        let tables = self
            .listeners
            .iter()
            .flat_map(|listener| listener.requests.values());
        let rules = tables.flat_map(|table| &table.entries).map(|entry| &*entry.rule);
        rules.filter(|rule| !rule.required_policies.is_empty())
    }

    /// Why `rule` must not be served: a policy that it requires has not arrived.
    #[must_use]
    pub fn missing_policy(&self, rule: &Rule, policies: &Policies) -> Option<String> {
        let mut required = rule.required_policies.iter();
        let name = required.find(|name| !policies.applies_to_route(name, &rule.object, &self.name))?;
        Some(format!(
            "{} requires the AccessPolicy {name}, which is missing or does not target it",
            rule.object
        ))
    }

    /// What the edge logs and traces for this Gateway. One process can serve the Gateways of many namespaces.
    #[must_use]
    pub fn telemetry(&self, policies: &Policies) -> Telemetry {
        policies.telemetry_for(&self.name.namespace, self.labels())
    }

    /// The rule that gets a request. The arguments are those of [`Self::routing`].
    pub fn rule(&self, port: u16, server_name: Option<&str>, request: &impl Request) -> Option<&Arc<Rule>> {
        self.entry(port, server_name, request).map(|entry| &entry.rule)
    }

    /// The same rule, if the policies of its route are all that the request must pass.
    ///
    /// # Errors
    /// The request may be meant for another route, which `is_protected`. It could avoid its policies.
    pub fn rule_to_admit(
        &self,
        port: u16,
        server_name: Option<&str>,
        request: &impl Request,
        is_protected: impl Fn(&ObjectName) -> bool,
    ) -> Result<Option<&Arc<Rule>>, Ambiguous> {
        let Some(own) = self.entry(port, server_name, request) else {
            return Ok(None);
        };

        let is_avoided = |route: &ObjectName| *route != own.rule.object && is_protected(route);
        let check_doubts = |reading: &EdgeRequest<'_, _>| {
            let avoided = self
                .doubtful_routes(port, reading)
                .into_iter()
                .find(|route| is_avoided(route));
            avoided.map_or(Ok(()), |route| Err(Ambiguous::Mistake(route.clone())))
        };

        let path = request.path();
        let method = request.method();
        check_doubts(&EdgeRequest::read_as(request, method, path))?;

        // Many applications read `delete` as `DELETE`.
        let upper = method
            .contains(|letter: char| letter.is_ascii_lowercase())
            .then(|| method.to_ascii_uppercase());
        let mut paths: Vec<String> = other_readings(path).into_iter().collect();
        let count = paths.len();
        paths.extend(upper.is_some().then(|| path.to_owned()));
        let as_sent = paths.iter().take(count).map(|other| (method, other));
        let in_upper_case = upper
            .iter()
            .flat_map(|upper| paths.iter().map(move |other| (upper.as_str(), other)));

        let is_literal = own.when.path.as_ref().is_some_and(PathMatch::is_literal);
        for (other_method, other_path) in as_sent.chain(in_upper_case) {
            let reading = EdgeRequest::read_as(request, other_method, other_path);
            check_doubts(&reading)?;
            let Some(other) = self.entry(port, server_name, &reading) else {
                continue;
            };

            // The other route matches the request as it is spelt too, so the own one is an exception from it.
            let is_exception = || {
                is_literal
                    && has_same_elements(path, other_path)
                    && other.when.holds(request, &normalized(path))
            };
            let requires_policy =
                other.rule.object != own.rule.object && !other.rule.required_policies.is_empty();
            if (requires_policy || is_avoided(&other.rule.object)) && !is_exception() {
                return Err(Ambiguous::Reading(other.rule.object.clone()));
            }
        }

        Ok(Some(&own.rule))
    }

    fn entry(&self, port: u16, server_name: Option<&str>, request: &impl Request) -> Option<&Entry> {
        let Routing::Routes(routes) = self.routing(port, server_name, request) else {
            return None;
        };

        let path = normalized(request.path());
        routes
            .entries
            .iter()
            .find(|entry| entry.when.holds(request, &path))
    }
}
