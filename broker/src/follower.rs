//! What a follower knows about its leader: whether it can dial it, how far away it is, and whether it keeps up with its log.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::samples::Samples;

/// Most commit indexes that a follower remembers. Further ones get the time of the last.
const TARGETS_MAX: usize = 1_024;

/// A link counts as slow only if all calls of so many seconds were slow. A machine that starts many processes is busy for several.
const ROUND_TRIP_SECONDS: usize = 30;

/// The results of a follower's calls to one leader.
#[derive(Debug, Default)]
pub struct LeaderCalls {
    leader: u64,
    /// The start of the first call that failed after the last answer.
    failing_since: Option<Instant>,
    /// From then until the end of the last call.
    failed_for: Duration,
    /// When the present second began, and its shortest round trip.
    second: Option<(Instant, Duration)>,
    /// The shortest round trips of the seconds before.
    round_trips: Samples<ROUND_TRIP_SECONDS>,
}

impl LeaderCalls {
    /// Records a call to `leader`. A refusal is an answer too.
    pub fn record(&mut self, leader: u64, began: Instant, now: Instant, is_answered: bool) {
        if leader != self.leader {
            *self = Self {
                leader,
                ..Self::default()
            };
        }

        if is_answered {
            self.failing_since = None;
            self.failed_for = Duration::ZERO;
            self.record_round_trip(now - began, now);
        } else {
            self.failed_for = now - *self.failing_since.get_or_insert(began);
        }
    }

    fn record_round_trip(&mut self, round_trip: Duration, now: Instant) {
        let is_over = |(began, _): &mut (Instant, Duration)| now >= *began + Duration::from_secs(1);
        if let Some((_, shortest)) = self.second.take_if(is_over) {
            self.round_trips.push(shortest);
        }

        let (_, shortest) = self.second.get_or_insert((now, round_trip));
        *shortest = round_trip.min(*shortest);
    }

    /// Whether all calls to `leader` have failed for a third of `lease_term`. The leader then has time to act before a lease ends.
    #[must_use]
    pub fn cannot_dial(&self, leader: u64, lease_term: Duration) -> bool {
        leader == self.leader && self.failed_for >= lease_term / 3
    }

    /// The round trip to `leader` without queues. None until there are enough calls.
    #[must_use]
    pub fn round_trip(&self, leader: u64) -> Option<Duration> {
        self.round_trips.shortest().filter(|_| leader == self.leader)
    }
}

/// Whether a follower applies what its leader has committed.
#[derive(Debug, Default)]
pub struct LogProgress {
    /// Rising commit indexes of the leader, each with the time since when it is known. They stay until they are applied.
    targets: VecDeque<(u64, Instant)>,
    /// The first of them after the start.
    first: Option<u64>,
}

impl LogProgress {
    /// Records a message of the leader with the index `committed`.
    pub fn record(&mut self, committed: u64, applied: u64, now: Instant) {
        self.first.get_or_insert(committed);
        let done = self.targets.partition_point(|(index, _)| *index <= applied);
        self.targets.drain(..done);

        let is_full = self.targets.len() >= TARGETS_MAX;
        match self.targets.back_mut() {
            Some((last, _)) if is_full || *last >= committed => *last = committed.max(*last),
            Some(_) | None => self.targets.push_back((committed, now)),
        }
    }

    /// Whether the follower lacks entries that were committed before its start, or longer than `patience` ago.
    #[must_use]
    pub fn is_behind(&self, applied: u64, now: Instant, patience: Duration) -> bool {
        let oldest = self.targets.iter().find(|(index, _)| applied < *index);
        self.first.is_some_and(|first| applied < first)
            || oldest.is_some_and(|(_, since)| now > *since + patience)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const TERM: Duration = Duration::from_secs(3);

    #[test]
    fn only_lasting_failures_of_the_same_leader_count() {
        let start = Instant::now();
        let mut calls = LeaderCalls::default();
        let mut call = |leader, half_seconds: u32, is_answered| {
            let began = start + SECOND * half_seconds / 2;
            calls.record(leader, began, began + SECOND / 2, is_answered);
            calls.cannot_dial(1, TERM)
        };

        assert!(!call(1, 0, false));
        assert!(!call(1, 1, true));
        assert!(!call(1, 2, false));
        assert!(call(1, 3, false));
        assert!(!call(2, 4, false));
        assert!(!call(1, 5, false));
    }

    #[test]
    fn a_busy_start_does_not_look_like_a_slow_link() {
        let slow = Duration::from_millis(27);
        let fast = Duration::from_millis(1);
        let start = Instant::now();
        let mut now = start;
        let mut calls = LeaderCalls::default();
        let mut after = |seconds: u32, round_trip: Duration| {
            for _ in 0..20 * seconds {
                now += SECOND / 20;
                calls.record(1, now, now + round_trip, true);
            }
            calls.round_trip(1)
        };

        assert_eq!(after(20, slow), None);
        assert_eq!(after(1, fast), None);
        assert_eq!(after(20, slow), Some(fast));
        assert_eq!(after(20, slow), Some(slow));
    }

    #[test]
    fn a_follower_is_behind_until_it_has_what_it_missed() {
        let start = Instant::now();
        let mut progress = LogProgress::default();

        progress.record(50, 10, start);
        progress.record(60, 40, start + SECOND);
        assert!(progress.is_behind(49, start + SECOND, TERM));
        assert!(!progress.is_behind(50, start + SECOND, TERM));

        progress.record(70, 60, start + 2 * SECOND);
        assert!(
            !progress.is_behind(60, start + 5 * SECOND, TERM),
            "new entries take a moment"
        );
        assert!(progress.is_behind(69, start + 6 * SECOND, TERM));
    }

    #[test]
    fn a_follower_that_is_slower_than_the_writes_falls_behind() {
        let start = Instant::now();
        let mut progress = LogProgress::default();

        let is_behind = (0..12).map(|second: u32| {
            let now = start + SECOND * second;
            progress.record(u64::from(2 * second), second.into(), now);
            progress.is_behind(second.into(), now, TERM)
        });
        assert!(is_behind.eq((0..12).map(|second| second >= 9)));
    }
}
