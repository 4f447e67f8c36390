//! What callers tell their agent about calls that left the cluster for which they were meant.

use std::ops::AddAssign;

use crate::model::name::{ClusterId, ServiceKey};

/// The most moves of one report, and of one agent. An operator reads only the first ones.
pub const MOVES_MAX: usize = 256;

/// A move is notable from this share of the recent calls on, and from so many. Probes and chance stay below that.
const NOTABLE_PERCENT: u64 = 10;
const NOTABLE_CALLS: u64 = 3;

const FURTHER: &str = "further services are served in other clusters: ";
const AT_LIMIT: &str = " at its limit";

/// Calls that go elsewhere.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Move {
    /// The called service.
    pub service: ServiceKey,
    /// The cluster that they leave.
    pub from: ClusterId,
    /// The cluster that gets them.
    pub to: ClusterId,
    /// Why.
    pub cause: Cause,
}

/// Why calls go elsewhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// Their cluster [fails more calls](crate::balance::failover) than another one, or has not accepted their connections.
    Overflow,
    /// Outlier detection has ejected endpoints of their cluster.
    Ejection,
    /// A gateway cannot connect to the pods of its own cluster.
    Unreachable,
    /// Their connections were opened earlier, and stay there. New ones are served by the cluster of their callers again.
    OpenConnections,
    /// The cluster `from` [refuses](crate::balance::receiver) them. `to` is the cluster that reports it, which can be the same.
    Refusal,
    /// The cluster `from` is [dead](crate::balance::failover), and too few calls arrive to show a move. `to` is the same cluster.
    ///
    /// That happens to the last service of a chain when it hangs. Its callers then fail too, so calls leave before they reach it.
    Dead,
}

/// The calls that have taken one [`Move`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MovedCalls {
    /// Those since the last report.
    pub new: u64,
    /// None for [`Cause::Unreachable`], [`Cause::OpenConnections`] and [`Cause::Dead`].
    pub recent: Option<RecentCalls>,
}

/// The calls to a service in the last 10 to 20 s, as far as they concern one [`Move`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RecentCalls {
    /// The calls that have ended in any cluster.
    pub all: u64,
    /// The calls that have taken this move.
    pub moved: u64,
    /// The calls that have ended in the cluster that they leave.
    pub from: Successes,
    /// The calls that have ended in the cluster that gets them.
    pub to: Successes,
}

/// Some calls that have ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Successes {
    /// All of them.
    pub calls: u64,
    /// Those with a status below 400.
    pub succeeded: u64,
}

impl MovedCalls {
    /// Whether an operator should learn of them.
    #[must_use]
    pub fn are_notable(&self) -> bool {
        self.recent.is_none_or(|recent| {
            // Refused calls have no result.
            let all = recent.all.max(recent.moved);
            recent.moved >= NOTABLE_CALLS && percent(recent.moved, all) >= Some(NOTABLE_PERCENT)
        })
    }
}

impl RecentCalls {
    /// For [`Cause::Refusal`]: the share of the calls to the cluster that it has refused. None without calls.
    #[must_use]
    pub fn percent_refused(&self) -> Option<u64> {
        percent(self.moved, self.moved.saturating_add(self.from.calls))
    }

    /// The share of the calls that have ended in the cluster that gets them. None before any has ended.
    #[must_use]
    pub fn percent_at_receiver(&self) -> Option<u64> {
        percent(self.to.calls, self.all)
    }
}

impl Successes {
    /// The success rate. None without calls.
    #[must_use]
    pub fn percent(&self) -> Option<u64> {
        percent(self.succeeded, self.calls)
    }
}

impl AddAssign for MovedCalls {
    fn add_assign(&mut self, other: Self) {
        self.new = self.new.saturating_add(other.new);
        if let Some(recent) = other.recent {
            *self.recent.get_or_insert_default() += recent;
        }
    }
}

impl AddAssign for RecentCalls {
    fn add_assign(&mut self, other: Self) {
        self.all = self.all.saturating_add(other.all);
        self.moved = self.moved.saturating_add(other.moved);
        self.from += other.from;
        self.to += other.to;
    }
}

impl AddAssign for Successes {
    fn add_assign(&mut self, other: Self) {
        self.calls = self.calls.saturating_add(other.calls);
        self.succeeded = self.succeeded.saturating_add(other.succeeded);
    }
}

fn percent(some: u64, all: u64) -> Option<u64> {
    Some(some.saturating_mul(100).checked_div(all)?.min(100))
}

/// How an agent's warning about moved calls to `service` begins.
#[must_use]
pub fn warning_start(service: &impl std::fmt::Display) -> String {
    format!("calls to {service} move to")
}

/// How an agent's warning about a dead cluster of `service` begins.
#[must_use]
pub fn dead_warning_start(service: &impl std::fmt::Display) -> String {
    format!("the last calls to {service} have failed in")
}

/// An agent's warning that the cluster `moved.from` refuses `percent` of some calls.
#[must_use]
pub fn refusal_warning(moved: &Move, percent: u64) -> String {
    let Move {
        service, from, to, ..
    } = moved;

    if from == to {
        format!("{from} refuses {percent}% of other clusters' calls to {service}{AT_LIMIT}")
    } else {
        format!("{from} refuses {percent}% of {to}'s calls to {service}{AT_LIMIT}")
    }
}

/// The service in an agent's `warning`, if that is about refused calls.
#[must_use]
pub fn refused_service(warning: &str) -> Option<&str> {
    Some(warning.strip_suffix(AT_LIMIT)?.rsplit_once(' ')?.1)
}

/// An agent's warning about the moves for which it has no single warnings.
#[must_use]
pub fn further_warning<'s>(services: impl ExactSizeIterator<Item = &'s ServiceKey>) -> String {
    let count = services.len();
    let names: Vec<String> = services.map(ToString::to_string).collect();
    format!("calls to {count} {FURTHER}{}", names.join(", "))
}

/// Whether an agent's `warning` says that calls to `service` move, fail or are refused.
#[must_use]
pub fn is_warning_about(warning: &str, service: &str) -> bool {
    match warning.split_once(FURTHER) {
        Some((_, names)) => names.split(", ").any(|name| name == service),
        None => {
            warning.starts_with(&warning_start(&service))
                || warning.starts_with(&dead_warning_start(&service))
                || refused_service(warning) == Some(service)
        }
    }
}
