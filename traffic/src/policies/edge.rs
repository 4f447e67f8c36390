//! The policies of Gateways and of their routes.
//!
//! A request must pass those of its Gateway, and then those of its route. So the owner of a route cannot let in whom the Gateway keeps out.

use std::sync::Arc;

use super::{Policies, Settings};
use crate::access::{Holds, Policy, Rules};
use crate::edge::{Gateway, Routing};
use crate::finding::Findings;
use crate::kinds::Entry;
use crate::kinds::edge_target::{self, EdgeTarget};
use crate::model::{RateLimit, Rule};
use crate::mtls::Covers;
use crate::object::{Object, ObjectName};
use crate::path::{has_same_elements, normalized, other_readings};
use crate::request::{EdgeRequest, PathMatch, Request};
use crate::token::Tokens;

/// Who may call a Gateway or a route.
#[derive(Debug, Clone, Default)]
pub struct EdgeRules {
    /// The access rules.
    pub access: Rules,
    /// The tokens that requests may have.
    pub tokens: Tokens,
}

/// The route with access rules to which another reading of a path leads.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("applications may read the path as one of {0}, which has access rules")]
pub struct Ambiguous(pub ObjectName);

impl EdgeRules {
    /// Whether anyone may call.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.access.is_empty() && self.tokens.is_empty()
    }
}

impl Policies {
    /// The rules for all calls to a port of `gateway`. Those for the pods of its namespace count too.
    #[must_use]
    pub fn of_gateway(&self, gateway: &Gateway, port: u16) -> EdgeRules {
        let (target, workload) = (EdgeTarget::Gateway(gateway.name.clone()), gateway.workload(port));
        self.edge_rules(|covers| includes(covers, &target).max(covers.covers(&workload)))
    }

    /// The rules for the requests that the edge gives to `route`.
    #[must_use]
    pub fn of_route(&self, route: &ObjectName) -> EdgeRules {
        let target = EdgeTarget::Route(route.clone());
        self.edge_rules(|covers| includes(covers, &target))
    }

    /// All rate limits of Gateways and routes.
    pub fn edge_limits(&self) -> impl Iterator<Item = &(EdgeTarget, RateLimit)> {
        self.edge_limits.iter().map(|(_, limit)| limit)
    }

    /// Whether a policy may concern a single route of the edge.
    #[must_use]
    pub fn concern_routes(&self) -> bool {
        let is_of_routes = |target: &EdgeTarget| !matches!(target, EdgeTarget::Gateway(_));
        let access = self.access.iter().flat_map(|(_, policy)| &policy.covers);
        let mut all = access.chain(self.tokens.iter().flat_map(|(_, policy)| &policy.covers));
        all.any(|covers| matches!(covers, Covers::Edge(target) if is_of_routes(target)))
            || self.edge_limits().any(|(target, _)| is_of_routes(target))
    }

    fn edge_rules(&self, is_meant: impl Fn(&Covers) -> Holds) -> EdgeRules {
        let access: Vec<Arc<Policy>> = self.access.iter().map(|(_, policy)| policy.at_edge()).collect();
        EdgeRules {
            access: Rules::of(access.iter(), &is_meant),
            tokens: Tokens::of(self.tokens.iter().map(|(_, policy)| policy), &is_meant),
        }
    }
}

impl Gateway {
    /// The rule that gets a request. The arguments are those of [`Self::routing`].
    pub fn rule(&self, place: (u16, Option<&str>), request: &impl Request) -> Option<&Arc<Rule>> {
        self.entry(place, request).map(|entry| &entry.rule)
    }

    /// The same rule, if the policies of its route are all that the request must pass.
    ///
    /// # Errors
    /// Another reading of the path leads to another route, which `is_protected`. The request could avoid its rules.
    pub fn rule_to_admit(
        &self,
        place: (u16, Option<&str>),
        request: &impl Request,
        is_protected: impl Fn(&ObjectName) -> bool,
    ) -> Result<Option<&Arc<Rule>>, Ambiguous> {
        let Some(own) = self.entry(place, request) else {
            return Ok(None);
        };

        let path = request.path();
        let is_literal = own.when.path.as_ref().is_some_and(PathMatch::is_literal);
        for reading in other_readings(path) {
            let Some(other) = self.entry(place, &EdgeRequest::with_path(request, &reading)) else {
                continue;
            };

            // The other route matches the path as it is spelt too, so the own one is an exception from it.
            let is_exception = || {
                is_literal
                    && has_same_elements(path, &reading)
                    && other.when.holds(request, &normalized(path))
            };
            let route = &other.rule.object;
            if *route != own.rule.object && is_protected(route) && !is_exception() {
                return Err(Ambiguous(route.clone()));
            }
        }

        Ok(Some(&own.rule))
    }

    fn entry(&self, (port, server_name): (u16, Option<&str>), request: &impl Request) -> Option<&Entry> {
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

/// Each rate limit of a TrafficPolicy with each of its Gateways and routes.
pub(super) fn limits(object: &Object, settings: &Settings) -> Vec<(EdgeTarget, RateLimit)> {
    let targets = edge_target::targets(object, &mut Findings::default());
    let of_target = |target: &EdgeTarget| {
        let limits = settings.policy.rate_limits.iter();
        limits
            .map(|limit| (target.clone(), limit.clone()))
            .collect::<Vec<_>>()
    };
    targets.iter().flat_map(of_target).collect()
}

fn includes(covers: &Covers, target: &EdgeTarget) -> Holds {
    matches!(covers, Covers::Edge(own) if own.includes(target)).into()
}
