//! The [failover by results](tombolo_clusterset::balance::failover) of one service port, which all its calls share.

mod public_clients;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tombolo_clusterset::balance::choice::Reason;
use tombolo_clusterset::balance::failover::Failover;
use tombolo_clusterset::balance::moves::{Cause, Move, MovedCalls};
use tombolo_clusterset::balance::places::Place;
use tombolo_clusterset::balance::served::ServedCalls;
use tombolo_clusterset::model::call_result::CallResult;
use tombolo_clusterset::{ClusterId, ServiceKey};

use self::public_clients::PublicClients;
use crate::moves::Moves;

/// Moves the calls of a port that has endpoints in several clusters, and counts where they are served.
#[derive(Debug)]
pub(crate) struct PortFailover {
    pub(crate) service: ServiceKey,
    /// Whether results move requests. A locality policy forbids that.
    pub(crate) moves_requests: bool,
    /// Whether results move connections.
    pub(crate) moves_flows: bool,
    pub(crate) spill: Option<Spill>,
    pub(crate) moves: Arc<Moves>,
    pub(crate) memory: Arc<Mutex<Memory>>,
}

/// The calls that ejections move.
#[derive(Debug, Clone)]
pub(crate) struct Spill {
    /// The cluster with the ejected endpoints.
    pub(crate) from: ClusterId,
    /// The clusters that would get calls without any ejection.
    pub(crate) usual: Vec<ClusterId>,
}

/// What a port keeps when its endpoints change.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    rule: Failover,
    served: ServedCalls,
    public: PublicClients,
}

impl PortFailover {
    pub(crate) fn set_places(&self, places: Vec<Place>) {
        self.memory.lock().rule.set_places(places);
    }

    /// Calls `choose` with the rule, or with None if results must not move the request or flow.
    pub(crate) fn with_rule<T>(&self, is_request: bool, choose: impl FnOnce(Option<&Failover>) -> T) -> T {
        let may_move = if is_request {
            self.moves_requests
        } else {
            self.moves_flows
        };
        let memory = may_move.then(|| self.memory.lock());

        choose(memory.as_ref().map(|memory| &memory.rule))
    }

    /// A try goes to `cluster`.
    pub(crate) fn on_chosen(&self, cluster: &ClusterId, reason: Reason<'_>, now: Instant) {
        if let Reason::MovedFrom(from) = reason {
            self.count_move(from, cluster, Cause::Overflow, now);
        } else if reason != Reason::Refusal
            && let Some(spill) = self.spill.as_ref().filter(|spill| !spill.usual.contains(cluster))
        {
            self.count_move(&spill.from, cluster, Cause::Ejection, now);
        }
    }

    /// A call to `cluster` is open from now on. [`Self::finish`] must follow.
    pub(crate) fn begin(&self, cluster: &ClusterId, now: Instant) {
        self.memory.lock().rule.begin(cluster, now);
    }

    /// Records the end of a call to `cluster`. Without a `result`, only the number of open calls changes. `public` is the
    /// client's address at an ingress gateway.
    pub(crate) fn finish(
        &self,
        cluster: &ClusterId,
        result: Option<CallResult>,
        public: Option<IpAddr>,
        now: Instant,
    ) {
        let memory = &mut *self.memory.lock();
        let Some(result) = result else {
            return memory.rule.finish(cluster, None, now);
        };

        let counts = public.is_none_or(|client| memory.public.counts(cluster, client, result.end, now));
        memory.rule.finish(cluster, counts.then_some(result), now);
        memory.served.on_result(cluster, result.end.is_success(), now);
    }

    /// Counts a call that goes to another cluster than the one that it was meant for.
    pub(crate) fn count_move(&self, from: &ClusterId, to: &ClusterId, cause: Cause, now: Instant) {
        self.memory
            .lock()
            .served
            .on_move((from.clone(), to.clone(), cause), now);
        self.moves.on_move();
    }

    /// The moves of recent calls, and the dead clusters that these do not show.
    pub(crate) fn report(&self, now: Instant) -> Vec<(Move, MovedCalls)> {
        let memory = &mut *self.memory.lock();
        let mut moves = memory.served.report(&self.service, now);

        for cluster in memory.rule.dead_clusters(now) {
            let is_shown =
                |(moved, calls): &(Move, MovedCalls)| moved.from == *cluster && calls.are_notable();
            if !moves.iter().any(is_shown) {
                let dead = Move {
                    service: self.service.clone(),
                    from: cluster.clone(),
                    to: cluster.clone(),
                    cause: Cause::Dead,
                };
                moves.push((dead, MovedCalls::default()));
            }
        }
        moves
    }
}
