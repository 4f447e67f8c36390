//! Counts where the recent calls to a service port were served, and which of them have moved.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::balance::moves::{Cause, Move, MovedCalls, RecentCalls, Successes};
use crate::model::name::{ClusterId, ServiceKey};

/// Recent calls are those of the present period and the one before it.
const PERIOD: Duration = Duration::from_secs(10);

/// From which cluster to which one calls have moved, and why.
pub type Way = (ClusterId, ClusterId, Cause);

/// The recent calls of one caller.
#[derive(Debug, Default)]
pub struct ServedCalls {
    /// The present period comes first.
    periods: [Period; 2],
    began: Option<Instant>,
    /// The calls that have moved since the last report.
    unreported: BTreeMap<Way, u64>,
}

#[derive(Debug, Default)]
struct Period {
    results: BTreeMap<ClusterId, Successes>,
    moved: BTreeMap<Way, u64>,
}

impl ServedCalls {
    /// A call has ended in `cluster`.
    pub fn on_result(&mut self, cluster: &ClusterId, is_success: bool, now: Instant) {
        let call = Successes {
            calls: 1,
            succeeded: is_success.into(),
        };

        let results = &mut self.present(now).results;
        match results.get_mut(cluster) {
            Some(known) => *known += call,
            None => drop(results.insert(cluster.clone(), call)),
        }
    }

    /// A call goes to another cluster than the one that it was meant for.
    pub fn on_move(&mut self, way: Way, now: Instant) {
        *self.present(now).moved.entry(way.clone()).or_default() += 1;
        *self.unreported.entry(way).or_default() += 1;
    }

    /// Each way that recent calls to `service` have taken, with those that are new since the last report.
    pub fn report(&mut self, service: &ServiceKey, now: Instant) -> Vec<(Move, MovedCalls)> {
        self.present(now);
        let mut ways: BTreeMap<Way, u64> = std::mem::take(&mut self.unreported);
        for way in self.periods.iter().flat_map(|period| period.moved.keys()) {
            ways.entry(way.clone()).or_default();
        }

        let with_recent = |(way, new): (Way, u64)| {
            let mut recent = RecentCalls::default();
            self.periods
                .iter()
                .for_each(|period| recent += period.calls_of(&way));

            let (from, to, cause) = way;
            let service = service.clone();
            let recent = Some(recent);
            (
                Move {
                    service,
                    from,
                    to,
                    cause,
                },
                MovedCalls { new, recent },
            )
        };
        ways.into_iter().map(with_recent).collect()
    }

    fn present(&mut self, now: Instant) -> &mut Period {
        let began = *self.began.get_or_insert(now);

        if now >= began + PERIOD {
            let last = std::mem::take(&mut self.periods[0]);
            self.periods[1] = if now < began + 2 * PERIOD {
                last
            } else {
                Period::default()
            };
            self.began = Some(now);
        }
        &mut self.periods[0]
    }
}

impl Period {
    fn calls_of(&self, way: &Way) -> RecentCalls {
        let results_in = |cluster| self.results.get(cluster).copied().unwrap_or_default();

        RecentCalls {
            all: self.results.values().map(|results| results.calls).sum(),
            moved: self.moved.get(way).copied().unwrap_or_default(),
            from: results_in(&way.0),
            to: results_in(&way.1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{id, key};

    #[test]
    fn a_move_is_new_once_and_recent_for_up_to_two_periods() {
        let start = Instant::now();
        let way = (id("east"), id("west"), Cause::Overflow);
        let mut served = ServedCalls::default();

        served.on_result(&id("east"), false, start);
        served.on_move(way.clone(), start);
        served.on_result(&id("west"), true, start);

        let successes = |succeeded| Successes { calls: 1, succeeded };
        let recent = RecentCalls {
            all: 2,
            moved: 1,
            from: successes(0),
            to: successes(1),
        };
        let mut report = |now| -> Vec<_> {
            let moves = served.report(&key("shop/web"), now).into_iter();
            moves
                .map(|(one, calls)| ((one.from, one.to, one.cause), calls.new, calls.recent))
                .collect()
        };
        assert_eq!(report(start), [(way.clone(), 1, Some(recent))]);
        assert_eq!(report(start + PERIOD), [(way, 0, Some(recent))]);
        assert_eq!(report(start + 2 * PERIOD), []);
    }
}
