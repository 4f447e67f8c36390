//! What still arrives at a drained cluster, and why.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::model::name::{ClusterId, ServiceKey};

/// The time over which new calls are counted.
pub const ARRIVALS_WINDOW: Duration = Duration::from_secs(10);

/// How long callers wait for the calls that replace those which a drain has ended.
pub const SUCCESSOR_WAIT: Duration = Duration::from_secs(3);

/// Most rows of one table. The exceptions of the user are the first to go, so that a table never looks better than it is.
pub const ARRIVALS_MAX: usize = 200;

/// Why a call goes to a drained cluster. The exceptions that users set come last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// The drain has ended calls, and the new ones fail in the other clusters. Open calls stand for those that are not judged yet.
    Unserved,
    /// A client outside the clusterset calls a Gateway of that cluster. The service is the name of the Gateway.
    Public,
    /// It began before the drain, and a new one would go elsewhere.
    OpenConnection,
    /// Another cluster was tried first, or the client keeps the address of a pod without a name.
    Fallback,
    /// No other cluster can serve this caller.
    NoOtherPlace,
    /// The client has chosen a pod with a host name, such as a member of a database.
    NamedPod,
    /// A route selects endpoints that no other cluster has.
    Route,
    /// The export ignores drains.
    Annotation,
}

impl Reason {
    /// The value in JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unserved => "unserved",
            Self::Public => "public",
            Self::OpenConnection => "open connection",
            Self::Fallback => "fallback",
            Self::NamedPod => "named pod",
            Self::NoOtherPlace => "no other place",
            Self::Route => "route",
            Self::Annotation => "annotation",
        }
    }

    /// The reason for operators.
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            Self::Unserved => "they replace ended connections, and the other clusters do not serve them",
            Self::Public => "public clients call this Gateway; let your load balancer probe its health path",
            Self::OpenConnection => "they began before the drain",
            Self::Fallback => {
                "the other clusters refuse or delay connections, or clients keep the address of a pod"
            }
            Self::NamedPod => "clients call its pods by name, and no drain moves that",
            Self::NoOtherPlace => {
                "no other cluster has a healthy endpoint that these callers may use; see `tombolo explain`"
            }
            Self::Route => "a route or a locality rule selects endpoints that only this cluster has",
            Self::Annotation => "its export has `tombolo.io/drain: \"false\"`",
        }
    }

    /// Whether the user has asked for these calls.
    #[must_use]
    pub fn is_exception(self) -> bool {
        self >= Self::NamedPod
    }
}

/// Calls that are counted together.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Arrival {
    /// Why they go there.
    pub reason: Reason,
    /// The drained cluster.
    pub cluster: ClusterId,
    /// The called service.
    pub service: ServiceKey,
}

/// How much arrives.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Volume {
    /// New connections and requests within [`ARRIVALS_WINDOW`].
    pub calls: u64,
    /// Open connections, and requests that last.
    pub open: u64,
}

/// Everything that arrives.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Arrivals(BTreeMap<Arrival, Volume>);

impl Arrivals {
    /// Adds one row.
    pub fn add(&mut self, arrival: Arrival, volume: Volume) {
        let sum = self.0.entry(arrival).or_default();
        sum.calls = sum.calls.saturating_add(volume.calls);
        sum.open = sum.open.saturating_add(volume.open);

        if self.0.len() > ARRIVALS_MAX {
            self.0.pop_last();
        }
    }

    /// Adds all rows of `other`.
    pub fn add_all(&mut self, other: &Self) {
        for (arrival, volume) in other.iter() {
            self.add(arrival.clone(), *volume);
        }
    }

    /// The rows, exceptions last.
    pub fn iter(&self) -> impl Iterator<Item = (&Arrival, &Volume)> {
        self.0.iter()
    }

    /// Whether nothing arrives.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{id, key};

    #[test]
    fn a_full_table_drops_exceptions_first() {
        let mut arrivals = Arrivals::default();
        let reasons = std::iter::repeat_n(Reason::Annotation, ARRIVALS_MAX).chain([Reason::Fallback]);
        for (number, reason) in reasons.enumerate() {
            let arrival = Arrival {
                reason,
                cluster: id("west"),
                service: key(&format!("shop/s{number}")),
            };
            arrivals.add(arrival, Volume { calls: 1, open: 0 });
        }

        assert_eq!(arrivals.iter().count(), ARRIVALS_MAX);
        assert!(arrivals.iter().any(|(arrival, _)| !arrival.reason.is_exception()));
    }
}
