//! Who may call whom.
//!
//! [`Rules`] are those of one workload. [`decide`] judges one call.
//!
//! Some conditions cannot be evaluated: the rule may have a mistake, or the call lacks what the condition compares. Then no rule allows
//! the call because of it, and a rule that denies does deny.

mod authorizer;
mod call;
mod condition;
mod header;
mod host;
mod path;
mod pattern;
mod prefilter;
mod preview;
mod rule;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, LazyLock};

pub use self::authorizer::{Authorizer, HttpCheck};
use self::call::Facts;
pub use self::call::{Call, Caller, Identity, Peer, Source, Unknown};
pub use self::condition::{Condition, On, Workload as WorkloadMatch};
pub use self::path::PathPattern;
pub use self::pattern::Pattern;
use self::prefilter::{Prefilter, PrefilterInput};
pub use self::preview::{Preview, preview, preview_after_authorizers};
pub use self::rule::{Action, Policy, Rule};
use crate::holds::Holds;
use crate::mtls::Covers;
use crate::name::{Kind, ObjectName, ROOT_NAMESPACE};

/// The name to report when no policy allows a caller of another trust domain.
static NO_POLICY: LazyLock<ObjectName> = LazyLock::new(|| ObjectName {
    kind: Kind::AccessPolicy,
    namespace: ROOT_NAMESPACE.parse().expect("a valid name"),
    name: "(none)".into(),
});

/// The access rules of one workload.
#[derive(Debug, Clone, Default)]
pub struct Rules {
    /// Those that ask an external authorizer.
    asking: Vec<WorkloadPolicy>,
    /// Those that can deny a call: first the ones whose authorizer is not defined.
    denying: Vec<WorkloadPolicy>,
    allowing: Vec<WorkloadPolicy>,
    auditing: Vec<WorkloadPolicy>,
    /// The headers that only authorizers may write.
    reserved_headers: BTreeSet<String>,
    /// What the rules would be with those that are only tried out. None: there are none.
    trial: Option<Box<Self>>,
}

/// The rules of one object for one workload.
#[derive(Debug, Clone)]
struct WorkloadPolicy {
    policy: Arc<Policy>,
    /// Whether the object is for this workload. It may be unknown, but never `No`.
    covers: Holds,
    /// One for each rule.
    prefilters: Arc<[Prefilter]>,
}

/// The decision about a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict<'r> {
    /// No rule concerns the call.
    Free,
    /// A rule allows the call.
    Allowed(Decider<'r>),
    /// The call is denied.
    Denied(Denial, Decider<'r>),
}

/// The object that decides, and which of its rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Decider<'r> {
    /// The object.
    pub object: &'r ObjectName,
    /// Position of the rule, from 0. None: no rule matches.
    pub rule: Option<usize>,
}

impl Decider<'_> {
    /// `AccessPolicy/shop/checkout, spec.rules[0]`. Each request needs it, and `format!` takes longer than a hundred rules.
    #[must_use]
    pub fn name(&self) -> Box<str> {
        let ObjectName {
            kind,
            namespace,
            name,
        } = self.object;
        let mut digits = itoa::Buffer::new();
        let [before, rule, after] = match self.rule {
            Some(rule) => [", spec.rules[", digits.format(rule), "]"],
            None => [""; 3],
        };
        let parts = [
            kind.as_str(),
            "/",
            namespace.as_str(),
            "/",
            name,
            before,
            rule,
            after,
        ];
        parts.concat().into()
    }
}

impl fmt::Display for Decider<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name())
    }
}

/// Why a call is denied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Denial {
    /// A rule denies it.
    Rule,
    /// A rule that denies cannot be evaluated for this call.
    Unclear,
    /// Rules allow other calls, but not this one.
    NotAllowed,
    /// An external authorizer should decide, and none can be asked.
    NoAuthorizer,
    /// An external authorizer denies it.
    Authorizer,
    /// The request has a token that is not valid.
    Token,
}

impl Denial {
    /// The reason, as a sentence without a full stop.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Rule => "a rule denies the call",
            Self::Unclear => "a rule that denies calls cannot be evaluated for this one",
            Self::NotAllowed => "no rule allows the call",
            Self::Token => "the JWT of the request is invalid",
            Self::NoAuthorizer => "the external authorizer of the rule cannot be asked",
            Self::Authorizer => "the external authorizer denies the call",
        }
    }
}

impl Verdict<'_> {
    /// Whether the call may go on.
    #[must_use]
    pub fn is_allowed(&self) -> bool {
        !matches!(self, Self::Denied(..))
    }
}

impl Rules {
    /// The rules among `policies`, which are sorted by age. `is_meant` tells whether a target of a policy is the one in question.
    pub fn of<'a>(
        policies: impl Iterator<Item = &'a Arc<Policy>>,
        is_meant: impl Fn(&Covers) -> Holds,
    ) -> Self {
        let covering = policies.filter_map(|policy| {
            let covers = Holds::any(policy.covers.iter().map(&is_meant));
            (covers != Holds::No).then(|| WorkloadPolicy {
                policy: Arc::clone(policy),
                covers,
                prefilters: policy.rules.iter().map(Prefilter::of).collect(),
            })
        });
        let (trials, enforced): (Vec<_>, Vec<_>) = covering.partition(|applied| applied.policy.is_trial);
        let mut rules = Self::new(&enforced);
        if !trials.is_empty() {
            let all: Vec<WorkloadPolicy> = enforced.into_iter().chain(trials).collect();
            rules.trial = Some(Self::new(&all).into());
        }
        rules
    }

    fn new(applied: &[WorkloadPolicy]) -> Self {
        let with = |action: Action| {
            let found = applied.iter().filter(move |one| one.policy.action == action);
            found.cloned()
        };
        let (asking, undefined): (Vec<_>, Vec<_>) =
            with(Action::Ask).partition(|one| one.policy.authorizer.is_some());
        let reserved = applied.iter().flat_map(|one| &one.policy.reserved_headers);

        Self {
            asking,
            reserved_headers: reserved.cloned().collect(),
            denying: undefined.into_iter().chain(with(Action::Deny)).collect(),
            allowing: with(Action::Allow).collect(),
            auditing: with(Action::Audit).collect(),
            trial: None,
        }
    }

    /// Whether there are no rules at all.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let lists = [&self.asking, &self.denying, &self.allowing, &self.auditing];
        lists.iter().all(|list| list.is_empty()) && self.trial.is_none()
    }

    /// Whether a rule allows ids of other trust domains at `port`. The sidecar then ends all TLS there.
    #[must_use]
    pub fn invite_foreign_ids(&self, port: u16) -> bool {
        let mut rules = self.allowing.iter().flat_map(|applied| &applied.policy.rules);
        rules.any(|rule| rule.invites_foreign_ids(port))
    }

    /// Whether a verdict can depend on the pod at the address of a caller without a sidecar.
    #[must_use]
    pub fn accept_addresses(&self) -> bool {
        let all = [&self.asking, &self.denying, &self.allowing]
            .into_iter()
            .flatten();
        all.flat_map(|applied| &applied.policy.rules)
            .any(Rule::accepts_addresses)
            || self.trial().is_some_and(Self::accept_addresses)
    }

    /// Whether a rule that allows calls has `proof: Address`, and names the pod that a gateway has found for `peer`.
    #[must_use]
    pub fn invite_by_address(&self, peer: &Peer) -> bool {
        let Peer::Address(cluster, pod) = peer else {
            return false;
        };

        let mut rules = self.allowing.iter().flat_map(|applied| &applied.policy.rules);
        rules.any(|rule| rule.invites_by_address(cluster, pod))
    }

    /// The external authorizers that must allow the call. [`decide_after_authorizers`] judges it then.
    #[must_use]
    pub fn authorizers(&self, caller: &Caller, call: Call<'_>) -> Vec<(Decider<'_>, &Authorizer)> {
        self.asked(&Facts::new(caller, call)).collect()
    }

    /// The headers that only authorizers may write, in lower case. A client's own must not reach the application on any path.
    #[must_use]
    pub fn reserved_headers(&self) -> &BTreeSet<String> {
        &self.reserved_headers
    }

    fn asked<'r>(&'r self, facts: &Facts<'_>) -> impl Iterator<Item = (Decider<'r>, &'r Authorizer)> {
        self.asking.iter().filter_map(|applied| {
            let (_, decider) = applied.first(facts, Holds::Unknown)?;
            Some((decider, applied.policy.authorizer.as_ref()?))
        })
    }

    /// Judges a call by the rules that deny and those that allow, each with its facts.
    fn judge(&self, to_deny: &Facts<'_>, to_allow: &Facts<'_>) -> Verdict<'_> {
        for applied in &self.denying {
            if let Some((holds, decider)) = applied.first(to_deny, Holds::Unknown) {
                let denial = match (applied.policy.action, holds) {
                    (Action::Ask, _) => Denial::NoAuthorizer,
                    (_, Holds::Yes) => Denial::Rule,
                    _ => Denial::Unclear,
                };
                return Verdict::Denied(denial, decider);
            }
        }
        let Some(first) = self.allowing.first() else {
            return match to_allow.caller.peer {
                Peer::Foreign(_) => Verdict::Denied(
                    Denial::NotAllowed,
                    Decider {
                        object: &NO_POLICY,
                        rule: None,
                    },
                ),
                _ => Verdict::Free,
            };
        };
        let mut allowing = self.allowing.iter();
        match allowing.find_map(|applied| applied.first(to_allow, Holds::Yes)) {
            Some((_, decider)) => Verdict::Allowed(decider),
            None => {
                let object = &first.policy.object;
                Verdict::Denied(Denial::NotAllowed, Decider { object, rule: None })
            }
        }
    }

    /// The rules with those that are only tried out. None: there are none.
    #[must_use]
    pub fn trial(&self) -> Option<&Self> {
        self.trial.as_deref()
    }

    /// The first rule that wants a log entry for the call.
    #[must_use]
    pub fn audited(&self, caller: &Caller, call: Call<'_>) -> Option<Decider<'_>> {
        if self.auditing.is_empty() {
            return None;
        }
        let facts = Facts::new(caller, call);
        let mut auditing = self.auditing.iter();
        auditing.find_map(|applied| Some(applied.first(&facts, Holds::Unknown)?.1))
    }
}

impl WorkloadPolicy {
    /// The first rule that holds at least as much as `least`.
    fn first(&self, facts: &Facts<'_>, least: Holds) -> Option<(Holds, Decider<'_>)> {
        let call = PrefilterInput::new(facts);
        let mut rules = self.policy.rules.iter().zip(&*self.prefilters).enumerate();
        rules.find_map(|(at, (rule, prefilter))| {
            if !prefilter.passes(&call) {
                debug_assert_eq!(rule.holds(facts), Holds::No, "{rule:?}");
                return None;
            }
            let is_invited = || match &facts.caller.peer {
                Peer::Foreign(_) => rule.invites_foreign_ids(facts.call.to.port()),
                Peer::Address(cluster, pod) if facts.call.from.needs_mtls => {
                    rule.invites_by_address(cluster, pod)
                }
                _ => true,
            };
            if self.policy.action == Action::Allow && !is_invited() {
                return None;
            }
            let holds = rule.holds(facts).min(self.covers);
            let decider = Decider {
                object: &self.policy.object,
                rule: Some(at),
            };
            (holds >= least).then_some((holds, decider))
        })
    }
}

/// Decides whether `caller` may make the call. Rules that deny come first. One rule that allows denies everything that no such rule
/// allows. A call that an external authorizer must allow is denied.
#[must_use]
pub fn decide<'r>(rules: &'r Rules, caller: &Caller, call: Call<'_>) -> Verdict<'r> {
    let facts = Facts::new(caller, call);
    let asked = rules.asked(&facts).next();
    match asked {
        Some((decider, _)) => Verdict::Denied(Denial::NoAuthorizer, decider),
        None => rules.judge(&facts, &facts),
    }
}

/// Like [`decide`], for a call that all of [`Rules::authorizers`] have allowed.
#[must_use]
pub fn decide_after_authorizers<'r>(rules: &'r Rules, caller: &Caller, call: Call<'_>) -> Verdict<'r> {
    let facts = Facts::new(caller, call);
    rules.judge(&facts, &facts)
}
