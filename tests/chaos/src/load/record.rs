//! The record of the clients' calls.

use std::net::Ipv4Addr;

use tombolo_lab::client::{Call, Outcome};

use crate::clock::Epoch;

/// Kind of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// HTTP on a new connection, to the clusterset IP at the gateway.
    Gateway,
    /// HTTP through the sidecar.
    Sidecar,
    /// A TCP connection of some seconds, with a line every 100 ms.
    Flow,
    /// One datagram of a UDP flow, and its answer.
    Datagram,
}

/// One call. Clients never retry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sample {
    /// Kind of the call.
    pub kind: Kind,
    /// Start, microseconds since the start of the story.
    pub started_us: u64,
    /// End, microseconds since the start of the story.
    pub ended_us: u64,
    /// The result.
    pub outcome: Outcome,
    /// The cluster that has answered. A datagram does not name it.
    pub server: Option<&'static str>,
}

impl Sample {
    /// The calls of all clients, in the order in which they ended.
    pub(super) fn all(clients: impl IntoIterator<Item = (Kind, Vec<Call>)>, epoch: Epoch) -> Vec<Self> {
        let mut samples = Vec::new();
        for (kind, calls) in clients {
            samples.extend(calls.into_iter().map(|call| Self {
                kind,
                started_us: epoch.us(call.began.into()),
                ended_us: epoch.us((call.began + call.wait).into()),
                outcome: call.outcome,
                server: call.server.map(|node| node.name),
            }));
        }

        samples.sort_by_key(|sample| sample.ended_us);
        samples
    }

    /// A call that the cluster `by` has served, or else one that was abandoned.
    #[cfg(test)]
    pub(crate) fn new(kind: Kind, started_us: u64, ended_us: u64, by: Option<&'static str>) -> Self {
        Self {
            kind,
            started_us,
            ended_us,
            outcome: by.map_or(Outcome::Abandoned, |_| Outcome::Served),
            server: by,
        }
    }

    /// Whether the call was in flight between these times.
    #[must_use]
    pub fn in_flight_within(&self, from_us: u64, until_us: u64) -> bool {
        self.started_us < until_us && self.ended_us >= from_us
    }

    /// Whether the call failed.
    #[must_use]
    pub fn failed(&self) -> bool {
        self.outcome != Outcome::Served
    }

    /// The cluster that served the call.
    #[must_use]
    pub fn served_by(&self) -> Option<&str> {
        self.server.filter(|_| !self.failed())
    }
}

/// One DNS answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NameSample {
    /// The queried service.
    pub service: &'static str,
    /// When the answer arrived or the query timed out.
    pub at_us: u64,
    /// The addresses. Empty without a NOERROR answer.
    pub addresses: Vec<Ipv4Addr>,
}

/// The record of all clients of a story.
#[derive(Debug, Clone, Default)]
pub struct Record {
    /// Calls, in the order in which they ended.
    pub samples: Vec<Sample>,
    /// DNS answers.
    pub names: Vec<NameSample>,
}
