//! Computes the delay of packets, and which of them a link loses.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rand::Rng;

use super::Node;

/// One-way latency of packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Latency {
    /// The minimum.
    pub base: Duration,
    /// The largest random addition, with uniform distribution.
    pub jitter: Duration,
}

impl Latency {
    /// Half of a round trip of `rtt_ms`, plus up to `jitter_ms`.
    #[must_use]
    pub fn of_rtt_ms(rtt_ms: u64, jitter_ms: u64) -> Self {
        Self {
            base: Duration::from_micros(rtt_ms * 500),
            jitter: Duration::from_millis(jitter_ms),
        }
    }
}

/// The imperfections of one direction of a link. The default has none.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Shape {
    /// The part of the packets that is lost at random, 0 to 1.
    pub loss: f64,
    /// The rate, Mbit/s. None: any.
    pub megabits: Option<u32>,
    /// How long a packet may wait for that rate. Further ones are dropped.
    pub queue: Duration,
}

/// The latency between any two nodes.
#[derive(Debug, Clone, Default)]
pub struct Delays {
    between: BTreeMap<(u8, u8), Latency>,
    /// When the last packet of each direction arrives. Packets of one direction stay in order, despite the jitter.
    last: BTreeMap<(u8, u8), Instant>,
    shapes: BTreeMap<(u8, u8), Shape>,
    /// When the queue of each direction is empty.
    free_at: BTreeMap<(u8, u8), Instant>,
}

impl Delays {
    /// Sets the latency of both directions between `a` and `b`.
    pub fn set(&mut self, a: Node, b: Node, latency: Latency) {
        for direction in [(a.number, b.number), (b.number, a.number)] {
            self.between.insert(direction, latency);
        }
    }

    /// Sets the shape of one direction.
    pub fn shape(&mut self, from: Node, to: Node, shape: Shape) {
        self.shapes.insert((from.number, to.number), shape);
    }

    /// When a packet of `len` bytes leaves the queue of its direction. None if it is lost.
    pub fn departure(
        &mut self,
        from: u8,
        to: u8,
        len: usize,
        now: Instant,
        rng: &mut impl Rng,
    ) -> Option<Instant> {
        let Some(shape) = self.shapes.get(&(from, to)) else {
            return Some(now);
        };
        let free_at = self.free_at.entry((from, to)).or_insert(now);
        if rng.random_bool(shape.loss) || *free_at > now + shape.queue {
            return None;
        }

        let nanos = shape
            .megabits
            .map_or(0, |megabits| len as u64 * 8_000 / u64::from(megabits));
        *free_at = now.max(*free_at) + Duration::from_nanos(nanos);
        Some(*free_at)
    }

    /// When a packet from node `from` to node `to`, seen at `now`, arrives.
    pub fn arrival(&mut self, from: u8, to: u8, now: Instant, rng: &mut impl Rng) -> Instant {
        let Some(latency) = self.between.get(&(from, to)) else {
            return now;
        };
        let arrival = now + latency.base + latency.jitter.mul_f64(rng.random_range(0.0..=1.0));
        let last = self.last.entry((from, to)).or_insert(arrival);
        *last = arrival.max(*last);
        *last
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::super::{AKS, EKS, GKE};
    use super::*;

    #[test]
    fn packets_have_base_delay_and_jitter_and_stay_in_order() {
        let mut delays = Delays::default();
        delays.set(AKS, GKE, Latency::of_rtt_ms(40, 10));
        let mut rng = StdRng::seed_from_u64(1);
        let begin = Instant::now();
        let mut before = begin;
        for sent in 0..500_u64 {
            let now = begin + Duration::from_micros(sent * 100);
            for (from, to) in [(AKS, GKE), (GKE, AKS)] {
                let late = delays.arrival(from.number, to.number, now, &mut rng) - now;
                assert!(late >= Duration::from_millis(20), "{late:?}");
                assert!(late <= Duration::from_millis(30), "{late:?}");
            }
            let arrival = delays.arrival(AKS.number, GKE.number, now, &mut rng);
            assert!(arrival >= before, "packet {sent} arrives too early");
            before = arrival;
        }
    }

    #[test]
    fn a_full_queue_drops_packets() {
        let mut delays = Delays::default();
        let shape = Shape {
            loss: 0.0,
            megabits: Some(8),
            queue: Duration::from_millis(2),
        };
        delays.shape(AKS, GKE, shape);
        let now = Instant::now();
        let mut rng = StdRng::seed_from_u64(1);

        let waits = [(); 4].map(|()| {
            Some((delays.departure(AKS.number, GKE.number, 1_000, now, &mut rng)? - now).as_millis())
        });
        assert_eq!(waits, [Some(1), Some(2), Some(3), None]);
    }

    #[test]
    fn other_directions_are_not_delayed() {
        let mut delays = Delays::default();
        delays.set(AKS, GKE, Latency::of_rtt_ms(40, 0));
        let now = Instant::now();
        let mut rng = StdRng::seed_from_u64(1);
        assert_eq!(delays.arrival(AKS.number, EKS.number, now, &mut rng), now);
    }
}
