//! How many tunnels a link needs, and which of them a new flow takes.
//!
//! One tunnel has one congestion window, so a lost packet slows all its flows. A flow cannot move later. So
//! flows are spread when they begin, and those of a burst wait a moment for further tunnels.

use std::time::Duration;

use tombolo_clusterset::balance::dispatch::tunnel_wait;
use tombolo_clusterset::{Link, LinkState};
use tombolo_tunnel::Kind;
use tombolo_tunnel::limits::{FLOWS_PER_SIDECAR, FLOWS_PER_TUNNEL};

/// Default of the most tunnels to one cluster. A cloud's NAT may give a node only 64 ports.
pub const TUNNELS_DEFAULT: usize = 16;

/// The most tunnels of a sidecar to one cluster. They have room for all its connections and UDP flows.
pub const SIDECAR_TUNNELS_MAX: usize = 48;

/// A link may have one tunnel for each such part of its round trip. A loss costs time in proportion to the
/// round trip.
const RTT_PER_TUNNEL: Duration = Duration::from_millis(2);

/// A busy tunnel counts as so many further flows.
const BUSY_COST: usize = 4;

/// A busy tunnel with so many flows is the last choice. Each of them may be a transfer, while the thousands in
/// another tunnel are idle.
const CROWDED_FROM: usize = 128;

/// A replica with so many tunnels keeps its oldest for calls that begin while all others are busy.
const RESERVE_FROM: usize = 4;
const RESERVE_COST: usize = 2;

/// What limits the tunnels of one link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PoolLimit {
    /// The role of this process. A sidecar is near its gateway, so it dials further tunnels only for room.
    pub kind: Kind,
    /// The round trip of the link. None until it is measured.
    pub rtt: Option<Duration>,
    /// The most tunnels.
    pub tunnels_max: usize,
}

impl PoolLimit {
    /// The tunnels for so many flows. One more is ready for the next flow.
    #[must_use]
    pub fn wanted(self, flows: usize) -> usize {
        let by_rtt = self.rtt.unwrap_or_default().as_micros() / RTT_PER_TUNNEL.as_micros();
        let against_loss = (flows + 1).min(usize::try_from(by_rtt).unwrap_or(usize::MAX));
        let wanted = match self.kind {
            Kind::Gateway => against_loss.max(flows.div_ceil(FLOWS_PER_TUNNEL / 4)),
            Kind::Sidecar => flows.div_ceil(FLOWS_PER_SIDECAR / 2),
        };

        wanted.clamp(1, self.tunnels_max.max(1))
    }

    /// How long a new flow waits for a further tunnel.
    #[must_use]
    pub fn wait(self) -> Duration {
        tunnel_wait(self.rtt)
    }
}

/// A tunnel that could take a new flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Candidate {
    /// The process at its other end.
    pub replica: u64,
    /// The flows that this side has in it.
    pub flows: usize,
    /// Whether it carries so much that a new flow may have to wait.
    pub is_busy: bool,
}

/// The place of the best of `candidates`, which are ordered by age. It belongs to the replica with the fewest
/// flows. Equal ones are chosen by `turn`, which counts the flows.
#[must_use]
pub fn choose(candidates: &[Candidate], turn: usize) -> Option<usize> {
    let of_replica = |replica| (candidates.iter().enumerate()).filter(move |(_, one)| one.replica == replica);
    let is_oldest = |at: &usize| of_replica(candidates[*at].replica).all(|(other, _)| other >= *at);
    let oldest: Vec<usize> = (0..candidates.len()).filter(is_oldest).collect();

    let flows = |at: usize| {
        of_replica(candidates[at].replica)
            .map(|(_, one)| one.flows)
            .sum::<usize>()
    };
    let first = least(&oldest, turn, flows)?;

    let own: Vec<usize> = of_replica(candidates[first].replica).map(|(at, _)| at).collect();
    least(&own, turn / oldest.len(), |at| {
        let Candidate { flows, is_busy, .. } = candidates[at];
        let is_crowded = is_busy && flows >= CROWDED_FROM;
        let is_reserve = at == first && own.len() >= RESERVE_FROM;

        let cost = flows + usize::from(is_busy) * BUSY_COST + usize::from(is_reserve) * RESERVE_COST;
        (is_crowded, cost)
    })
}

/// The flows of a link at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Occupancy {
    /// The tunnels that take new flows.
    pub tunnels: usize,
    /// Their flows, and those that wait for a tunnel.
    pub flows: usize,
}

/// Whether a new flow should wait for a further tunnel instead of taking `best`.
#[must_use]
pub fn should_wait(limit: PoolLimit, occupancy: Occupancy, best: Candidate) -> bool {
    let wanted = limit.wanted(occupancy.flows);
    // A share that is rounded up would put 17 flows into 9 of 16 tunnels.
    let fair_share = (occupancy.flows / wanted).max(1);

    occupancy.tunnels < wanted && best.flows >= fair_share
}

/// Whether new flows are leaving one of `links`. They have waited there already, so they wait for no further
/// tunnel.
#[must_use]
pub fn is_failing_over<'l>(links: impl IntoIterator<Item = &'l Link>) -> bool {
    links.into_iter().any(|link| link.state == LinkState::Suspect)
}

/// The place with the lowest cost. `turn` decides where the search begins.
fn least<C: Ord>(places: &[usize], turn: usize, cost: impl Fn(usize) -> C) -> Option<usize> {
    let (before, from) = places.split_at(turn.checked_rem(places.len())?);
    from.iter().chain(before).copied().min_by_key(|at| cost(*at))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(rtt_ms: u64) -> PoolLimit {
        PoolLimit {
            kind: Kind::Gateway,
            rtt: Some(Duration::from_millis(rtt_ms)),
            tunnels_max: TUNNELS_DEFAULT,
        }
    }

    fn idle(replica: u64) -> Candidate {
        Candidate {
            replica,
            flows: 0,
            is_busy: false,
        }
    }

    /// Opens so many flows that stay open.
    fn open(candidates: &mut [Candidate], flows: usize) {
        for turn in 0..flows {
            candidates[choose(candidates, turn).unwrap()].flows += 1;
        }
    }

    fn flows(candidates: &[Candidate]) -> Vec<usize> {
        candidates.iter().map(|one| one.flows).collect()
    }

    #[test]
    fn tunnels_follow_flows_and_round_trip() {
        // (round trip, flows, tunnels)
        let table = [
            (80, 0, 1),
            (80, 1, 2),
            (80, 64, 16),
            (10, 64, 5),
            (0, 64, 1),
            (0, 10_000, 5),
            (0, 100_000, 16),
        ];
        for (rtt_ms, flows, expected) in table {
            assert_eq!(
                limit(rtt_ms).wanted(flows),
                expected,
                "{flows} flows at {rtt_ms} ms"
            );
        }
    }

    #[test]
    fn replicas_get_equal_parts_however_many_tunnels_they_have() {
        let mut candidates = [idle(1), idle(1), idle(1), idle(2)];
        open(&mut candidates, 12);
        assert_eq!(flows(&candidates), [2, 2, 2, 6]);
    }

    #[test]
    fn short_flows_take_turns() {
        let candidates = [idle(1), idle(2), idle(1), idle(2)];
        let chosen: Vec<_> = (0..4).filter_map(|turn| choose(&candidates, turn)).collect();
        assert_eq!(chosen, [0, 1, 2, 3]);
        assert_eq!(choose(&[], 0), None);
    }

    #[test]
    fn a_call_beside_downloads_gets_a_tunnel_without_one() {
        let mut candidates = [idle(1); TUNNELS_DEFAULT];
        open(&mut candidates, TUNNELS_DEFAULT);
        for one in &mut candidates {
            one.is_busy = one.flows > 0;
        }

        let chosen = choose(&candidates, 5).unwrap();
        assert_eq!(candidates[chosen].flows, 0);
    }

    #[test]
    fn a_call_avoids_a_crowd_of_transfers_if_another_tunnel_is_quiet() {
        // (the flows of each tunnel and whether it is busy, the choice)
        let table = [
            ([(2_048, false), (760, true)], 0),
            ([(2_048, true), (760, true)], 1),
            ([(2_048, false), (760, false)], 1),
            ([(2_048, false), (10, true)], 1),
        ];
        for (tunnels, expected) in table {
            let candidates = tunnels.map(|(flows, is_busy)| Candidate {
                flows,
                is_busy,
                ..idle(1)
            });
            assert_eq!(choose(&candidates, 0), Some(expected), "{tunnels:?}");
        }
    }

    #[test]
    fn a_failover_ends_when_its_link_is_down() {
        let links = |states: [LinkState; 2]| {
            states.map(|state| Link {
                state,
                ..Link::default()
            })
        };

        assert!(is_failing_over(&links([LinkState::Up, LinkState::Suspect])));
        assert!(!is_failing_over(&links([LinkState::Up, LinkState::Down])));
    }

    #[test]
    fn only_the_flows_of_a_burst_wait() {
        // (round trip, tunnels, all flows, flows in the best tunnel, waits)
        let table = [
            (80, 1, 1, 0, false),
            (80, 2, 2, 0, false),
            (80, 2, 3, 1, true),
            (80, 5, 16, 1, true),
            (80, 5, 17, 1, true),
            (80, 5, 64, 3, false),
            (80, 16, 500, 40, false),
            (0, 1, 64, 63, false),
        ];
        for (rtt_ms, tunnels, flows, in_best, expected) in table {
            let best = Candidate {
                flows: in_best,
                ..idle(1)
            };
            let waits = should_wait(limit(rtt_ms), Occupancy { tunnels, flows }, best);
            assert_eq!(
                waits, expected,
                "{flows} flows in {tunnels} tunnels at {rtt_ms} ms"
            );
        }
    }
}
