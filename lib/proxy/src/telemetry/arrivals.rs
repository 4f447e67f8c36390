//! Counts the calls of this process that go to drained clusters. Pure.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use tombolo_clusterset::operations::drain::{ARRIVALS_WINDOW, Arrival, Arrivals, Volume};

/// New calls within this time share a counter.
const BUCKET: Duration = Duration::from_secs(1);

/// The counts.
#[derive(Debug, Default)]
pub(crate) struct ArrivalCounts(BTreeMap<Arrival, Counts>);

#[derive(Debug, Default)]
struct Counts {
    open: u64,
    /// The beginning of each bucket with its calls, oldest first.
    calls: VecDeque<(Instant, u64)>,
}

impl ArrivalCounts {
    pub(crate) fn add_call(&mut self, arrival: Arrival, now: Instant) {
        let buckets = &mut self.0.entry(arrival).or_default().calls;
        match buckets.back_mut() {
            Some((began, calls)) if now < *began + BUCKET => *calls += 1,
            _ => buckets.push_back((now, 1)),
        }
    }

    pub(crate) fn add_open(&mut self, arrival: Arrival) {
        self.0.entry(arrival).or_default().open += 1;
    }

    pub(crate) fn remove_open(&mut self, arrival: &Arrival) {
        if let Some(counts) = self.0.get_mut(arrival) {
            counts.open = counts.open.saturating_sub(1);
        }
    }

    /// What arrives now. Older calls are forgotten.
    pub(super) fn current(&mut self, now: Instant) -> Arrivals {
        let mut arrivals = Arrivals::default();

        self.0.retain(|arrival, counts| {
            counts.calls.retain(|(began, _)| now < *began + ARRIVALS_WINDOW);
            let volume = Volume {
                calls: counts.calls.iter().map(|(_, calls)| calls).sum(),
                open: counts.open,
            };

            let is_used = volume != Volume::default();
            if is_used {
                arrivals.add(arrival.clone(), volume);
            }
            is_used
        });

        arrivals
    }
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::operations::drain::Reason;

    use super::*;

    #[test]
    fn calls_are_forgotten_and_open_connections_stay() {
        let arrival = Arrival {
            reason: Reason::Route,
            cluster: "west".parse().unwrap(),
            service: "shop/web".parse().unwrap(),
        };
        let begin = Instant::now();
        let mut counts = ArrivalCounts::default();
        counts.add_open(arrival.clone());
        for second in [0, 0, 5] {
            counts.add_call(arrival.clone(), begin + second * BUCKET);
        }

        let mut volume = |second: u32| {
            let current = counts.current(begin + second * BUCKET);
            current
                .iter()
                .next()
                .map(|(_, volume)| (volume.calls, volume.open))
        };
        assert_eq!(
            [9, 10, 15].map(&mut volume),
            [Some((3, 1)), Some((1, 1)), Some((0, 1))]
        );

        counts.remove_open(&arrival);
        assert!(counts.current(begin).is_empty());
    }
}
