//! Decides when a new flow tries its next endpoint or cluster. Later attempts can run in parallel.
//!
//! Until an attempt is connected, no backend has received data from the client, so the flow can try another one. After that,
//! it never moves. Gateway and sidecar make different attempts, but follow the same schedule.
//!
//! A server with a full accept queue is silent, but it will answer. So a flow that must not be split among clusters leaves a
//! cluster only if all its attempts there have failed, or if the link to it is lost. The same holds before a flow enters a
//! drained cluster or one with a later priority, and before a flow with affinity leaves its endpoint.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// The next attempt starts if the last one has not answered for this time. Connecting within a region takes less, and clients
/// do not notice this delay.
pub const HEDGE_DELAY: Duration = Duration::from_millis(150);

/// Minimum delay in round trips, if the RTT of the path is known: tunnel, backend and some reserve.
const HEDGE_ROUND_TRIPS: u32 = 3;

/// Maximum number of pending attempts of one flow: five endpoints in its own cluster, and another cluster. If all five are
/// silent, the other cluster is tried after 0.75 s, so new flows fail over within a second. With a lower limit, the flow would
/// wait until an attempt times out.
pub const PENDING_MAX: usize = 6;

/// Time limit for connecting a flow. A server or the path to it may be silent for a while, and TCP waits about as long.
pub const OPEN_LIMIT: Duration = Duration::from_secs(120);

/// The delay before the next attempt starts, while this one is pending.
#[must_use]
pub fn hedge_after(rtt: Option<Duration>) -> Duration {
    rtt.map_or(HEDGE_DELAY, |rtt| HEDGE_DELAY.max(rtt * HEDGE_ROUND_TRIPS))
}

/// How long a new flow waits for a further tunnel. That takes three round trips over TCP, and some computing time.
#[must_use]
pub fn tunnel_wait(rtt: Option<Duration>) -> Duration {
    4 * rtt.unwrap_or_default() + Duration::from_millis(30)
}

/// The next step of a flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Start this attempt. Pending attempts continue.
    Try(usize),
    /// Wait until this time, or until an attempt answers.
    Wait(Instant),
    /// No attempt is left, or the time limit is exceeded.
    GiveUp,
}

/// The attempts of one flow, numbered in their order.
///
/// Call [`Self::poll`] until it returns `Wait`. After an event, call its `on_*` method and then [`Self::poll`] again. When an
/// attempt connects, the caller drops the others.
#[derive(Debug, Clone)]
pub struct Dispatch {
    tries: usize,
    next: usize,
    /// For each pending attempt, when the next one may start.
    pending: BTreeMap<usize, Instant>,
    /// The attempts that must not start beside a slow one.
    barriers: BTreeSet<usize>,
    /// The attempts whose link is lost. No barrier waits for them.
    suspects: BTreeSet<usize>,
    began: Instant,
    is_final: bool,
}

impl Dispatch {
    /// A flow with `tries` possible attempts, which starts at `now`.
    #[must_use]
    pub fn new(tries: usize, now: Instant) -> Self {
        Self {
            tries,
            next: 0,
            pending: BTreeMap::new(),
            barriers: BTreeSet::new(),
            suspects: BTreeSet::new(),
            began: now,
            is_final: false,
        }
    }

    /// Lets the attempt `number` start only when the earlier ones have failed, or their link is lost.
    pub fn hold_back(&mut self, number: usize) {
        self.barriers.insert(number);
    }

    /// The next step.
    pub fn poll(&mut self, now: Instant) -> Step {
        let left = self.next < self.tries && !self.is_final;
        let deadline = self.began + OPEN_LIMIT;
        if now >= deadline || (self.pending.is_empty() && !left) {
            return Step::GiveUp;
        }

        let is_held =
            self.barriers.contains(&self.next) && self.pending.keys().any(|one| !self.suspects.contains(one));
        let may_add = left && !is_held && self.pending.len() < PENDING_MAX;
        // Only the newest pending attempt counts. Older ones have already caused another attempt.
        let due = self.pending.values().max().copied();
        match due {
            None => self.start(),
            Some(due) if may_add && due <= now => self.start(),
            Some(due) if may_add => Step::Wait(due.min(deadline)),
            Some(_) => Step::Wait(deadline),
        }
    }

    /// Attempt `number` started at `now`. `rtt` is the round-trip time of its path.
    pub fn on_begun(&mut self, number: usize, rtt: Option<Duration>, now: Instant) {
        self.pending.insert(number, now + hedge_after(rtt));
    }

    /// Attempt `number` has started over a link that was not up. The next attempt starts after the usual delay, in any cluster.
    pub fn on_last_resort(&mut self, number: usize) {
        self.suspects.insert(number);
    }

    /// Attempt `number` has waited for a further tunnel. Its backend is not at fault, so the next attempt starts later.
    pub fn on_delayed(&mut self, number: usize, rtt: Option<Duration>) {
        if let Some(due) = self.pending.get_mut(&number) {
            *due += tunnel_wait(rtt);
        }
    }

    /// The link of attempt `number` is no longer up. The next attempt starts immediately.
    pub fn on_suspect(&mut self, number: usize, now: Instant) {
        self.suspects.insert(number);
        if let Some(due) = self.pending.get_mut(&number) {
            *due = now.min(*due);
        }
    }

    /// Attempt `number` failed. If `may_move` is false, no other attempt starts.
    pub fn on_failed(&mut self, number: usize, may_move: bool) {
        self.pending.remove(&number);
        self.is_final |= !may_move;
    }

    fn start(&mut self) -> Step {
        let number = self.next;
        self.next += 1;
        Step::Try(number)
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "a test starts at any instant")]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_flow_that_must_not_be_split_leaves_only_after_refusals_or_a_lost_link() {
        let start = Instant::now();
        let later = start + 10 * HEDGE_DELAY;
        let mut dispatch = Dispatch::new(4, start);
        // The attempts 0 and 1 are in one cluster.
        dispatch.hold_back(2);
        dispatch.hold_back(3);

        for (number, now) in [(0, start), (1, start + HEDGE_DELAY)] {
            assert_eq!(dispatch.poll(now), Step::Try(number));
            dispatch.on_begun(number, None, now);
        }
        dispatch.on_failed(1, true);
        assert_eq!(dispatch.poll(later), Step::Wait(start + OPEN_LIMIT));

        dispatch.on_failed(0, true);
        assert_eq!(dispatch.poll(later), Step::Try(2));
        dispatch.on_begun(2, None, later);
        assert_eq!(dispatch.poll(later + HEDGE_DELAY), Step::Wait(start + OPEN_LIMIT));

        dispatch.on_suspect(2, later + HEDGE_DELAY);
        assert_eq!(dispatch.poll(later + HEDGE_DELAY), Step::Try(3));
    }

    #[test]
    fn silence_gets_company_and_failure_a_successor() {
        let start = Instant::now();
        let mut dispatch = Dispatch::new(4, start);
        assert_eq!(dispatch.poll(start), Step::Try(0));
        dispatch.on_begun(0, None, start);
        assert_eq!(dispatch.poll(start), Step::Wait(start + HEDGE_DELAY));
        let hedged = start + HEDGE_DELAY;
        assert_eq!(dispatch.poll(hedged), Step::Try(1));
        dispatch.on_begun(1, Some(100 * MS), hedged);
        assert_eq!(dispatch.poll(hedged), Step::Wait(hedged + 300 * MS));
        dispatch.on_suspect(1, hedged + MS);
        assert_eq!(dispatch.poll(hedged + MS), Step::Try(2));
        dispatch.on_begun(2, None, hedged + MS);
        assert_eq!(
            dispatch.poll(hedged + 2 * MS),
            Step::Wait(hedged + MS + HEDGE_DELAY)
        );
        for number in [0, 1, 2] {
            dispatch.on_failed(number, true);
        }
        assert_eq!(dispatch.poll(hedged + 2 * MS), Step::Try(3));
        dispatch.on_begun(3, None, hedged + 2 * MS);
        dispatch.on_failed(3, true);
        assert_eq!(dispatch.poll(hedged + 2 * MS), Step::GiveUp);
    }

    #[test]
    fn five_silent_endpoints_keep_no_flow_from_another_cluster() {
        let start = Instant::now();
        let mut dispatch = Dispatch::new(PENDING_MAX + 1, start);
        let mut now = start;
        let mut begun = Vec::new();
        loop {
            match dispatch.poll(now) {
                Step::Try(number) => {
                    dispatch.on_begun(number, None, now);
                    begun.push(now - start);
                }
                Step::Wait(until) if until < start + OPEN_LIMIT => now = until,
                step => break assert_eq!(step, Step::Wait(start + OPEN_LIMIT)),
            }
        }
        let expected = [0, 150, 300, 450, 600, 750].map(Duration::from_millis);
        assert_eq!(begun, expected, "the seventh waits for one of them to fail");
        dispatch.on_failed(2, true);
        assert_eq!(dispatch.poll(now + HEDGE_DELAY), Step::Try(PENDING_MAX));
    }

    #[test]
    fn the_wait_for_a_tunnel_starts_no_second_attempt() {
        let start = Instant::now();
        let mut dispatch = Dispatch::new(2, start);
        assert_eq!(dispatch.poll(start), Step::Try(0));
        dispatch.on_begun(0, Some(100 * MS), start);

        dispatch.on_delayed(0, Some(100 * MS));
        assert_eq!(dispatch.poll(start + 300 * MS), Step::Wait(start + 730 * MS));

        dispatch.on_suspect(0, start + 400 * MS);
        assert_eq!(dispatch.poll(start + 400 * MS), Step::Try(1));
    }

    #[test]
    fn a_final_failure_begins_no_other() {
        let start = Instant::now();
        let mut dispatch = Dispatch::new(3, start);
        assert_eq!(dispatch.poll(start), Step::Try(0));
        dispatch.on_begun(0, None, start);
        dispatch.on_failed(0, false);
        assert_eq!(dispatch.poll(start), Step::GiveUp);
        assert_eq!(Dispatch::new(0, start).poll(start), Step::GiveUp);
    }

    #[test]
    fn the_time_is_bounded() {
        let start = Instant::now();
        let mut dispatch = Dispatch::new(1, start);
        assert_eq!(dispatch.poll(start), Step::Try(0));
        dispatch.on_begun(0, None, start);
        assert_eq!(dispatch.poll(start + HEDGE_DELAY), Step::Wait(start + OPEN_LIMIT));
        assert_eq!(dispatch.poll(start + OPEN_LIMIT), Step::GiveUp);
    }
}
