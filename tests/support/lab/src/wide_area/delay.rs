//! Computes the delay of packets, and which of them a link loses.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rand::{Rng, RngExt};

use super::Node;

/// The path between two nodes.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Link {
    /// The round trip.
    pub rtt_ms: u64,
    /// The largest random addition to each direction, with uniform distribution.
    pub jitter_ms: u64,
    /// The part of the packets that is lost at random, 0 to 1.
    pub loss: f64,
    /// The rate in Mbit/s. None: any.
    pub megabits: Option<u32>,
    /// How long a packet may wait for that rate. Further ones are dropped.
    pub queue: Duration,
}

/// The state of each direction between two nodes, by their numbers.
#[derive(Debug, Default)]
pub(super) struct Delays(BTreeMap<(u8, u8), Direction>);

#[derive(Debug)]
struct Direction {
    link: Link,
    /// When its queue is empty.
    free_at: Option<Instant>,
    /// When its last packet arrives. Packets stay in order, despite the jitter.
    last_arrival: Option<Instant>,
}

impl Link {
    /// A link without jitter, loss or a limit.
    pub const fn clean(rtt_ms: u64) -> Self {
        Self {
            rtt_ms,
            jitter_ms: 0,
            loss: 0.0,
            megabits: None,
            queue: Duration::ZERO,
        }
    }

    pub const fn with_jitter(self, jitter_ms: u64) -> Self {
        Self { jitter_ms, ..self }
    }

    pub const fn with_loss(self, loss: f64) -> Self {
        Self { loss, ..self }
    }

    pub const fn with_rate(mut self, megabits: u32, queue_ms: u64) -> Self {
        self.megabits = Some(megabits);
        self.queue = Duration::from_millis(queue_ms);
        self
    }
}

impl Delays {
    /// Changes one direction for new packets.
    pub(super) fn set(&mut self, from: Node, to: Node, link: Link) {
        let unused = Direction {
            link,
            free_at: None,
            last_arrival: None,
        };
        self.0.entry((from.number, to.number)).or_insert(unused).link = link;
    }

    /// When a packet of `len` bytes arrives that is sent `now`. None if it is lost.
    pub(super) fn arrival(
        &mut self,
        nodes: (u8, u8),
        len: usize,
        now: Instant,
        rng: &mut impl Rng,
    ) -> Option<Instant> {
        let Some(direction) = self.0.get_mut(&nodes) else {
            return Some(now);
        };
        let link = direction.link;

        let start = direction.free_at.map_or(now, |free_at| free_at.max(now));
        if rng.random_bool(link.loss) || start > now + link.queue {
            return None;
        }

        let nanos = link
            .megabits
            .map_or(0, |megabits| len as u64 * 8_000 / u64::from(megabits));
        let departure = *direction.free_at.insert(start + Duration::from_nanos(nanos));

        let delay_us = link.rtt_ms * 500 + rng.random_range(0..=link.jitter_ms * 1_000);
        direction.last_arrival = direction
            .last_arrival
            .max(Some(departure + Duration::from_micros(delay_us)));
        direction.last_arrival
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::super::{AKS, EKS, GKE};
    use super::*;

    /// The delay of packets of 1,000 bytes from AKS to `to`, which are sent `gap` apart.
    fn delays(link: Link, to: Node, count: u32, gap: Duration) -> Vec<Option<Duration>> {
        let mut delays = Delays::default();
        delays.set(AKS, GKE, link);
        let mut rng = StdRng::seed_from_u64(1);
        let begin = Instant::now();

        let times = (0..count).map(|number| begin + number * gap);
        times
            .map(|now| Some(delays.arrival((AKS.number, to.number), 1_000, now, &mut rng)? - now))
            .collect()
    }

    #[test]
    fn packets_have_base_delay_and_jitter_and_stay_in_order() {
        let gap = Duration::from_micros(100);
        let delays = delays(Link::clean(40).with_jitter(10), GKE, 500, gap);

        for pair in delays.windows(2) {
            let [first, second] = [pair[0].unwrap(), pair[1].unwrap()];
            assert!((20_000..=30_000).contains(&first.as_micros()), "{first:?}");
            assert!(gap + second >= first, "a packet arrives too early");
        }
    }

    #[test]
    fn a_full_queue_drops_packets() {
        let expected = [Some(1), Some(2), Some(3), None].map(|ms| ms.map(Duration::from_millis));
        assert_eq!(
            delays(Link::clean(0).with_rate(8, 2), GKE, 4, Duration::ZERO),
            expected
        );
    }

    #[test]
    fn other_directions_are_not_delayed() {
        assert_eq!(
            delays(Link::clean(40), EKS, 1, Duration::ZERO),
            [Some(Duration::ZERO)]
        );
    }
}
