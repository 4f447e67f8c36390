//! The policies of Gateways and of their routes.
//!
//! A request must pass those of its Gateway, and then those of its route. So the owner of a route cannot let in whom the Gateway keeps out.

use std::sync::Arc;

use tombolo_clusterset::ServiceKey;
use tombolo_traffic::access::{Policy, Rules};
use tombolo_traffic::holds::Holds;
use tombolo_traffic::model::RateLimit;
use tombolo_traffic::mtls::{Covers, EdgeTarget, Workload};
use tombolo_traffic::token::Tokens;
use tombolo_traffic::{Kind, ObjectName};

use super::{Policies, Settings};
use crate::finding::Findings;
use crate::kinds::edge_target;
use crate::object::Object;

/// Who may call a Gateway or a route.
#[derive(Debug, Clone, Default)]
pub struct EdgeRules {
    /// The access rules.
    pub access: Rules,
    /// The tokens that requests may have.
    pub tokens: Tokens,
}

impl EdgeRules {
    /// Whether anyone may call.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.access.is_empty() && self.tokens.is_empty()
    }
}

impl Policies {
    /// The rules for all calls to `workload`, a port of `gateway`. Those for the pods of its namespace count too.
    #[must_use]
    pub fn of_gateway(&self, gateway: &ServiceKey, workload: &Workload) -> EdgeRules {
        let target = EdgeTarget::Gateway(gateway.clone());

        self.edge_rules(|covers| includes(covers, &target).max(covers.covers(workload)))
    }

    /// The rules for the requests that the edge gives to `route`.
    #[must_use]
    pub fn of_route(&self, route: &ObjectName) -> EdgeRules {
        let target = EdgeTarget::Route(route.clone());
        self.edge_rules(|covers| includes(covers, &target))
    }

    /// Whether the AccessPolicy `name` in the namespace of `route` applies to that route, or to all of `gateway`.
    #[must_use]
    pub fn applies_to_route(&self, name: &str, route: &ObjectName, gateway: &ServiceKey) -> bool {
        let targets = [
            EdgeTarget::Route(route.clone()),
            EdgeTarget::Gateway(gateway.clone()),
        ];
        let is_target = |one: &Covers| matches!(one, Covers::Edge(own) if targets.iter().any(|target| own.includes(target)));
        let is_named = |policy: &ObjectName| {
            policy.kind == Kind::AccessPolicy && policy.namespace == route.namespace && *policy.name == *name
        };

        // The tokens of a dry run are validated too, but that protects nothing.
        match self.access.iter().find(|(origin, _)| is_named(&origin.name)) {
            Some((_, policy)) => !policy.is_trial && policy.covers.iter().any(is_target),
            None => self
                .tokens
                .iter()
                .any(|(origin, policy)| is_named(&origin.name) && policy.covers.iter().any(is_target)),
        }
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
            tokens: Tokens::of(self.token_policies(), &is_meant),
        }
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
