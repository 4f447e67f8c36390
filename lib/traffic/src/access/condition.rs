//! Conditions on a call.

use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::Value;
use tombolo_clusterset::{ClusterId, Namespace};

use super::call::{ANY_TRUST_DOMAIN, Facts, Identity, Peer, Source, Unknown};
use super::path::PathPattern;
use super::pattern::Pattern;
use super::{header, host};
use crate::claims::{Claims, claim};
use crate::holds::Holds;
use crate::request::Request;

/// A condition, or its opposite.
#[derive(Debug, Clone)]
pub struct Condition {
    pub on: On,
    /// Whether none of the values may match.
    pub is_inverted: bool,
}

/// What a condition compares, with the values of which one must match.
#[derive(Debug, Clone)]
pub enum On {
    /// The workload that calls. A caller without an identity may be any of them.
    Workload(Vec<Workload>),
    /// The identity, as Istio writes it. A caller without an identity is none of them.
    Principal {
        own: Vec<Pattern>,
        /// Those of other trust domains, written with `cluster.local`. Such a domain may be that of a mesh which Tombolo has replaced.
        foreign: Vec<Pattern>,
    },
    Namespace(Vec<Pattern>),
    ServiceAccount(Vec<(Namespace, Box<str>)>),
    TrustDomain(Vec<Pattern>),
    /// The client's address.
    From(Vec<IpNet>),
    /// The address that is called.
    To(Vec<IpNet>),
    /// The port at which the application is called.
    Port(Vec<u16>),
    Host(Vec<Pattern>),
    Method(Vec<Pattern>),
    Path(Vec<PathPattern>),
    /// A header, with its name in lower case.
    Header(Box<str>, Vec<Pattern>),
    /// Issuer and subject of the token.
    TokenSubject(Vec<(Pattern, Pattern)>),
    /// A claim of the token, by the names that lead to it.
    Claim(Vec<Box<str>>, Vec<Pattern>),
    /// A claim as an AccessPolicy means it. Dots in its name can lead into objects, and booleans and numbers count as their text.
    ClaimAsText(Box<str>, Vec<Pattern>),
}

/// Workloads of a rule. None: any.
#[derive(Debug, Clone, Default)]
pub struct Workload {
    pub cluster: Option<ClusterId>,
    pub namespace: Option<Namespace>,
    pub service_account: Option<Box<str>>,
    /// Ids of another trust domain, instead of workloads of the clusterset.
    pub foreign: Option<Pattern>,
    /// Whether the address of a pod is proof enough.
    pub accepts_address: bool,
}

impl Workload {
    pub(super) fn is(&self, cluster: &ClusterId, namespace: &Namespace, service_account: &str) -> bool {
        self.foreign.is_none()
            && self.cluster.as_ref().is_none_or(|own| own == cluster)
            && self.namespace.as_ref().is_none_or(|own| own == namespace)
            && self
                .service_account
                .as_deref()
                .is_none_or(|own| own == service_account)
    }

    /// The names of a machine prove nothing, unless the rule names that member too.
    fn holds(
        &self,
        from: Source,
        cluster: &ClusterId,
        namespace: &Namespace,
        service_account: &str,
    ) -> Holds {
        let holds = Holds::from(self.is(cluster, namespace, service_account));
        unless_claimed(holds, from.is_machine && self.cluster.is_none())
    }
}

impl Condition {
    pub(super) fn holds(&self, facts: &Facts<'_>) -> Holds {
        if let Some((unknown, assumed)) = facts.assumed
            && self.on.missing(unknown).is_some()
        {
            return assumed;
        }
        let holds = self.on.holds(facts);
        if self.is_inverted { !holds } else { holds }
    }
}

impl On {
    /// Whether only requests can meet the condition.
    pub(super) fn needs_request(&self) -> bool {
        matches!(
            self,
            Self::Host(_)
                | Self::Method(_)
                | Self::Path(_)
                | Self::Header(..)
                | Self::TokenSubject(_)
                | Self::Claim(..)
                | Self::ClaimAsText(..)
        )
    }

    /// What the condition compares, if that is `unknown`.
    pub(super) fn missing(&self, unknown: Unknown) -> Option<&'static str> {
        match self {
            Self::From(_) | Self::To(_) => Some("address"),
            Self::Port(_) if unknown == Unknown::AddressesAndPort => Some("port"),
            _ if unknown != Unknown::Unrecorded => None,
            Self::Host(_) => Some("host"),
            Self::Path(_) => Some("path"),
            Self::Header(..) => Some("header"),
            Self::TokenSubject(_) | Self::Claim(..) | Self::ClaimAsText(..) => Some("token"),
            Self::Workload(_)
            | Self::Principal { .. }
            | Self::Namespace(_)
            | Self::ServiceAccount(_)
            | Self::TrustDomain(_)
            | Self::Port(_)
            | Self::Method(_) => None,
        }
    }

    fn holds(&self, facts: &Facts<'_>) -> Holds {
        let call = facts.call;
        let of_request = |holds: &dyn Fn(&dyn Request) -> Holds| call.request.map_or(Holds::Unknown, holds);
        match self {
            Self::Workload(wanted) => {
                match &facts.caller.peer {
                    Peer::Nobody => Holds::Unknown,
                    Peer::Address(cluster, pod) => {
                        Holds::any(wanted.iter().map(|wanted| match wanted.accepts_address {
                            true => wanted.holds(call.from, cluster, pod.namespace(), pod.service_account()),
                            false => Holds::Unknown,
                        }))
                    }
                    Peer::Foreign(id) => {
                        let mut patterns = wanted.iter().filter_map(|wanted| wanted.foreign.as_ref());
                        patterns
                            .any(|pattern| pattern.matches(id.as_str().as_bytes()))
                            .into()
                    }
                    Peer::Hidden => Holds::Unknown,
                    Peer::Workload(id) => Holds::any(wanted.iter().map(|wanted| {
                        wanted.holds(call.from, &id.cluster, &id.namespace, &id.service_account)
                    })),
                }
            }
            Self::Principal { own, foreign } => {
                let is = |patterns| {
                    identity(facts, |id| {
                        id.principals.iter().any(|name| any(patterns, name.as_bytes()))
                    })
                };
                let is_named = call.from.is_machine && names_cluster(own, &facts.caller.peer);
                is(own).max(is_named.into()).max(is(foreign).min(Holds::Unknown))
            }
            Self::Namespace(patterns) => {
                identity(facts, |id| any(patterns, id.namespace.as_str().as_bytes()))
            }
            Self::ServiceAccount(accounts) => identity(facts, |id| {
                let mut accounts = accounts.iter();
                accounts.any(|(namespace, name)| *namespace == id.namespace && *name == id.service_account)
            }),
            Self::TrustDomain(patterns) => identity(facts, |id| {
                any(patterns, ANY_TRUST_DOMAIN.as_bytes()) || any(patterns, id.trust_domain.as_bytes())
            }),
            Self::From(networks) => comes_from(networks, call.from),
            Self::To(networks) => contains(networks, call.to.ip()),
            Self::Port(ports) => ports.contains(&call.to.port()).into(),
            Self::Host(patterns) => of_request(&|request| host::holds(patterns, request.authority())),
            Self::Method(patterns) => of_request(&|request| is_method(patterns, request.method().as_bytes())),
            Self::Path(patterns) => match call.request {
                None => Holds::Unknown,
                Some(request) => {
                    let path = facts.path(request);
                    Holds::any(patterns.iter().map(|pattern| pattern.holds(path)))
                }
            },
            Self::Header(name, patterns) => of_request(&|request| header::holds(name, patterns, request)),
            Self::TokenSubject(patterns) => of_request(&|_| {
                let claim = |name: &str| facts.caller.token.as_ref()?.get(name)?.as_str();
                let issuer = claim("iss");
                let subject = claim("sub");
                let matches = |pattern: &Pattern, value: Option<&str>| {
                    value.is_some_and(|value| pattern.matches(value.as_bytes()))
                };
                let mut patterns = patterns.iter();
                patterns
                    .any(|(wanted, of)| matches(wanted, issuer) && matches(of, subject))
                    .into()
            }),
            Self::Claim(names, patterns) => of_request(&|_| {
                let token = facts.caller.token.as_deref();
                token
                    .is_some_and(|claims| has_claim(claims, names, patterns))
                    .into()
            }),
            Self::ClaimAsText(name, patterns) => of_request(&|_| {
                let claim = facts
                    .caller
                    .token
                    .as_deref()
                    .and_then(|claims| nested_claim(claims, name));
                claim.is_some_and(|claim| matches_as_text(claim, patterns)).into()
            }),
        }
    }
}

fn any(patterns: &[Pattern], value: &[u8]) -> bool {
    patterns.iter().any(|pattern| pattern.matches(value))
}

fn contains(networks: &[IpNet], address: IpAddr) -> Holds {
    let address = address.to_canonical();
    networks.iter().any(|network| network.contains(&address)).into()
}

fn identity(facts: &Facts<'_>, holds: impl FnOnce(&Identity) -> bool) -> Holds {
    match &facts.caller.peer {
        Peer::Nobody | Peer::Address(..) => Holds::No,
        // The path of a foreign id may mean any namespace and account.
        Peer::Hidden | Peer::Foreign(_) => Holds::Unknown,
        Peer::Workload(identity) => unless_claimed(holds(identity).into(), facts.call.from.is_machine),
    }
}

/// A match that `is_claimed` may be wrong. Then no rule allows the call because of it, and a rule that denies still does.
fn unless_claimed(holds: Holds, is_claimed: bool) -> Holds {
    if is_claimed {
        holds.min(Holds::Unknown)
    } else {
        holds
    }
}

/// Whether one of `patterns` matches `peer` only because of its cluster.
fn names_cluster(patterns: &[Pattern], peer: &Peer) -> bool {
    let Peer::Workload(id) = peer else {
        return false;
    };

    let (anywhere, in_cluster) = id.principals.split_at(2);
    patterns.iter().any(|pattern| {
        let matches = |names: &[Box<str>]| names.iter().any(|name| pattern.matches(name.as_bytes()));
        matches(in_cluster) && !matches(anywhere)
    })
}

fn comes_from(networks: &[IpNet], source: Source) -> Holds {
    let Some(address) = source.address else {
        return Holds::Unknown;
    };

    let is_everything =
        |network: &IpNet| network.prefix_len() == 0 && network.contains(&address.to_canonical());
    let is_claimed = source.is_of_other_network && !networks.iter().any(is_everything);
    unless_claimed(contains(networks, address), is_claimed)
}

/// The letter case of a method matters (RFC 9110 §9.1), but some applications ignore it.
fn is_method(patterns: &[Pattern], method: &[u8]) -> Holds {
    match any(patterns, method) {
        true => Holds::Yes,
        false if patterns.iter().any(|one| one.matches_ignoring_case(method)) => Holds::Unknown,
        false => Holds::No,
    }
}

/// Whether a claim, or an element of its list, matches.
fn has_claim(claims: &Claims, names: &[Box<str>], patterns: &[Pattern]) -> bool {
    let matches = |value: &Value| value.as_str().is_some_and(|text| any(patterns, text.as_bytes()));
    match claim(claims, names) {
        Some(Value::Array(items)) => items.iter().any(matches),
        Some(value) => matches(value),
        None => false,
    }
}

/// The claim with exactly this name, which may be a URL. Without one, dots lead into objects.
fn nested_claim<'c>(claims: &'c Claims, name: &str) -> Option<&'c Value> {
    claims.get(name).or_else(|| {
        let (first, rest) = name.split_once('.')?;
        rest.split('.')
            .try_fold(claims.get(first)?, |claim, name| claim.get(name))
    })
}

fn matches_as_text(claim: &Value, patterns: &[Pattern]) -> bool {
    let matches = |value: &Value| match value {
        Value::String(text) => any(patterns, text.as_bytes()),
        Value::Bool(_) | Value::Number(_) => any(patterns, value.to_string().as_bytes()),
        _ => false,
    };

    match claim {
        Value::Array(items) => items.iter().any(matches),
        single => matches(single),
    }
}
