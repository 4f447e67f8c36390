//! The rules of one object.

use std::sync::Arc;

use tombolo_clusterset::ClusterId;
use tombolo_clusterset::model::pods::PodAccount;

use super::authorizer::Authorizer;
use super::call::{Facts, Unknown};
use super::condition::{Condition, On};
use crate::holds::Holds;
use crate::mtls::Covers;
use crate::name::ObjectName;

/// The access rules of an object.
#[derive(Debug, Clone)]
pub struct Policy {
    pub object: ObjectName,
    /// The workloads that the rules protect.
    pub covers: Vec<Covers>,
    pub action: Action,
    pub rules: Vec<Rule>,
    /// Who decides for [`Action::Ask`]. None: it is not defined, so the calls are denied.
    pub authorizer: Option<Authorizer>,
    /// The headers that only its authorizer may write, in lower case.
    pub reserved_headers: Vec<String>,
    /// Whether the rules are only tried out.
    pub is_trial: bool,
}

/// What happens to a call that matches a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// It is allowed. Calls that match no such rule are denied.
    Allow,
    /// It is denied.
    Deny,
    /// It is logged.
    Audit,
    /// An external authorizer decides whether the other rules may judge it.
    Ask,
}

/// Conditions on a call.
#[derive(Debug, Clone, Default)]
pub struct Rule {
    /// All conditions of one of these must hold. Empty: any caller.
    pub from: Vec<Vec<Condition>>,
    /// All conditions of one of these must hold. Empty: anything may be called.
    pub to: Vec<Vec<Condition>>,
    /// All of these must hold.
    pub when: Vec<Condition>,
    /// Whether a part of the rule cannot be read.
    pub is_unreadable: bool,
    /// Whether only the edge can evaluate the rule.
    pub needs_edge: bool,
}

impl Policy {
    /// The policy as the edge evaluates it.
    pub fn at_edge(self: &Arc<Self>) -> Arc<Self> {
        let mut policy = Arc::clone(self);
        if self.rules.iter().any(|rule| rule.needs_edge) {
            let rules = &mut Arc::make_mut(&mut policy).rules;
            rules.iter_mut().for_each(|rule| rule.needs_edge = false);
        }
        policy
    }
}

impl Rule {
    /// A rule that cannot be evaluated.
    pub fn unreadable() -> Self {
        Self {
            is_unreadable: true,
            ..Self::default()
        }
    }

    pub(super) fn holds(&self, facts: &Facts<'_>) -> Holds {
        // As in Istio, a rule about requests allows no other connection, even if one of its alternatives would.
        if self.is_unreadable || self.needs_edge {
            return Holds::Unknown;
        }
        let most = match facts.call.request {
            None if self.concerns_requests() => Holds::Unknown,
            _ => Holds::Yes,
        };
        let all = |conditions: &Vec<Condition>| Holds::all(conditions.iter().map(|one| one.holds(facts)));
        let one_of = |alternatives: &Vec<Vec<Condition>>| match alternatives.is_empty() {
            true => Holds::Yes,
            false => Holds::any(alternatives.iter().map(all)),
        };
        let parts = [&self.from, &self.to].into_iter().map(one_of);
        Holds::all(parts.chain([all(&self.when), most]))
    }

    /// Whether the rule names ids of other trust domains for calls to `port`. It then holds for no other foreign id.
    pub(super) fn invites_foreign_ids(&self, port: u16) -> bool {
        let has =
            |is_it: &dyn Fn(&On) -> bool| self.when.iter().any(|one| !one.is_inverted && is_it(&one.on));
        has(&|on| matches!(on, On::Workload(wanted) if wanted.iter().any(|one| one.foreign.is_some())))
            && has(&|on| matches!(on, On::Port(ports) if ports.contains(&port)))
    }

    /// Whether the rule can tell callers apart by the pod at their address.
    pub fn accepts_addresses(&self) -> bool {
        self.conditions().any(
            |one| matches!(&one.on, On::Workload(wanted) if wanted.iter().any(|one| one.accepts_address)),
        )
    }

    /// Whether the rule names `pod` of `cluster`, and takes its address as proof.
    pub(super) fn invites_by_address(&self, cluster: &ClusterId, pod: &PodAccount) -> bool {
        self.conditions().any(|one| match &one.on {
            On::Workload(wanted) if !one.is_inverted => wanted.iter().any(|wanted| {
                wanted.accepts_address && wanted.is(cluster, pod.namespace(), pod.service_account())
            }),
            _ => false,
        })
    }

    /// Whether only requests can meet the rule.
    pub(super) fn concerns_requests(&self) -> bool {
        self.conditions().any(|one| one.on.needs_request())
    }

    /// What the rule compares although it is `unknown`.
    pub(super) fn missing(&self, unknown: Unknown) -> impl Iterator<Item = &'static str> {
        self.conditions().filter_map(move |one| one.on.missing(unknown))
    }

    fn conditions(&self) -> impl Iterator<Item = &Condition> {
        let alternatives = self.from.iter().chain(&self.to).flatten();
        alternatives.chain(&self.when)
    }
}
