//! The state of one link, and the verdict about a lost cluster, under any sequence of pings, answers, closes and waits.
//!
//! The properties:
//! - A second poll at the same time changes nothing. Neither does a poll before the deadline.
//! - After a close, or a silence of `down_after`, the link is Down. After a silence of `suspect_after`, it is not Up.
//! - A lost link is Up again after [`REJOIN_ANSWERS`] answers. Damping ends by itself.
//! - An endpoint is withdrawn only for the reasons in its loss policy.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use arbitrary::{Arbitrary, Unstructured};
use tombolo_clusterset::LossPolicy;
use tombolo_clusterset::model::lease::Lease;
use tombolo_clusterset::peers::link::{LinkProfile, LinkTracker, REJOIN_ANSWERS, SUPPRESSED_MAX};
use tombolo_clusterset::peers::reachability::{BothLost, Link, LinkState, Verdict, WITHDRAW_GRACE, verdict};

use super::{instant, steps};
use crate::Target;

/// A tracker stores 64 pings.
pub const TARGET: Target = Target {
    name: "link",
    run,
    input_max: 8 * 1024,
    memory_max: 1 << 20,
};

/// The number of unanswered pings that a tracker stores.
const OUTSTANDING_MAX: usize = 64;

/// How long before the deadline a change may occur. The reported end of damping is one millisecond late, so that damping is
/// certainly over.
const EARLY_CHANGE_MAX: Duration = Duration::from_millis(2);

#[derive(Debug, Arbitrary)]
enum Step {
    Wait {
        ms: u16,
    },
    Ping,
    /// Answers the ping that was sent `back` pings before the newest.
    Pong {
        back: u8,
    },
    Closed,
    /// Something else than an answer arrives.
    Heard,
    Lease(u8),
}

fn run(input: &[u8]) {
    let mut input = Unstructured::new(input);
    let profile = match bool::arbitrary(&mut input) {
        Ok(true) => LinkProfile::LAN,
        Ok(false) => LinkProfile::WAN,
        Err(_) => return,
    };
    let mut now = instant();
    let mut expected = Expected {
        profile,
        tracker: LinkTracker::new(profile),
        sent: VecDeque::new(),
        heard: now,
        answers: 0,
        closed: false,
        both: BothLost::default(),
        lease: Lease::Unknown,
        both_since: None,
    };
    for step in steps::<Step>(&mut input) {
        match step {
            Step::Wait { ms } => now = expected.wait(now, Duration::from_millis(ms.into())),
            Step::Ping => {
                expected.tracker.on_ping_sent(now);
                // The tracker forgets older pings too.
                if expected.sent.len() < OUTSTANDING_MAX {
                    expected.sent.push_back(now);
                }
            }
            Step::Pong { back } => expected.pong(usize::from(back), now),
            Step::Closed => {
                expected.tracker.on_closed();
                expected.closed = true;
                expected.answers = 0;
                expected.sent.clear();
            }
            Step::Heard => {
                expected.tracker.on_heard(now);
                expected.heard = now;
            }
            Step::Lease(lease) => {
                expected.lease = [Lease::Alive, Lease::Lost, Lease::Unknown][usize::from(lease) % 3];
            }
        }
        expected.check_poll(now);
    }
    expected.check_recovery(now);
}

/// The tracker, and the expected state.
struct Expected {
    profile: LinkProfile,
    tracker: LinkTracker,
    /// Unanswered pings.
    sent: VecDeque<Instant>,
    /// When anything last arrived.
    heard: Instant,
    /// Consecutive answers.
    answers: u32,
    closed: bool,
    both: BothLost,
    lease: Lease,
    both_since: Option<Instant>,
}

impl Expected {
    /// Waits in one step. Before the deadline, nothing may change.
    fn wait(&mut self, now: Instant, by: Duration) -> Instant {
        let until = now + by;
        if let Some(before) = self
            .tracker
            .deadline()
            .and_then(|at| at.checked_sub(EARLY_CHANGE_MAX))
        {
            let between = before.min(until);
            if between > now {
                let state = self.tracker.state();
                assert_eq!(
                    self.tracker.clone().poll(between),
                    None,
                    "the state changed before the deadline, in {state:?}"
                );
            }
        } else if self.tracker.deadline().is_none() {
            assert_eq!(
                self.tracker.clone().poll(until),
                None,
                "the state changed without a deadline"
            );
        }
        until
    }

    fn pong(&mut self, back: usize, now: Instant) {
        let Some(at) = self.sent.len().checked_sub(1 + back) else {
            return;
        };
        let rtt = now.duration_since(self.sent[at]);
        self.tracker.on_pong(rtt, now);
        self.heard = now;
        // A tolerance of half an interval, for differences between clocks.
        let answered = (self.sent[at] + self.profile.ping_interval / 2).min(now);
        self.sent.retain(|sent| *sent > answered);
        self.answers = self.answers.saturating_add(1);
    }

    fn check_poll(&mut self, now: Instant) {
        let before = self.tracker.state();
        let suspect_after = self.tracker.suspect_after();
        let down_after = self.tracker.down_after();
        assert!(suspect_after >= self.profile.suspect_after && down_after >= self.profile.down_after);
        let reported = self.tracker.poll(now);
        let state = self.tracker.state();
        assert_eq!(reported, (state != before).then_some(state));
        assert_eq!(self.tracker.poll(now), None, "the second poll changed the state");
        let silence = self
            .sent
            .front()
            .map_or(Duration::ZERO, |sent| now.duration_since(*sent));
        let closed = std::mem::take(&mut self.closed);
        if closed || silence.min(now - self.heard) >= down_after {
            assert_eq!(state, LinkState::Down, "closed: {closed}, silent for {silence:?}");
        } else if silence >= suspect_after {
            assert!(
                matches!(state, LinkState::Suspect | LinkState::Down),
                "silent for {silence:?}"
            );
        }
        if silence >= suspect_after {
            self.answers = 0;
        }
        match (before, state) {
            (LinkState::Unknown, LinkState::Up) => assert!(self.answers > 0),
            (LinkState::Suspect | LinkState::Down, LinkState::Up) => {
                assert!(
                    self.answers >= REJOIN_ANSWERS,
                    "Up after {} answers",
                    self.answers
                );
                assert!(!self.tracker.is_damped());
            }
            _ => {}
        }
        self.check_verdict(now);
    }

    fn check_verdict(&mut self, now: Instant) {
        let state = self.tracker.state();
        let both_lost_for = self.both.update(self.lease, state, now);
        match (self.lease, state) {
            (Lease::Lost, LinkState::Down) => self.both_since = self.both_since.or(Some(now)),
            (Lease::Unknown, LinkState::Down) => {}
            _ => self.both_since = None,
        }
        let counted = (self.lease == Lease::Lost && state == LinkState::Down)
            .then(|| self.both_since.map(|since| now.duration_since(since)))
            .flatten();
        assert_eq!(both_lost_for, counted);
        let link = Link {
            both_lost_for,
            ..self.tracker.link()
        };
        for policy in [LossPolicy::Keep, LossPolicy::Degrade, LossPolicy::Withdraw] {
            let withdrawn = verdict(self.lease, link, policy) == Verdict::Withdraw;
            let expected = match policy {
                LossPolicy::Keep => false,
                LossPolicy::Degrade => counted.is_some_and(|lost| lost >= WITHDRAW_GRACE),
                LossPolicy::Withdraw => self.lease == Lease::Lost || state == LinkState::Down,
            };
            assert_eq!(withdrawn, expected, "{policy:?} {link:?} {:?}", self.lease);
        }
    }

    /// In every state, a link that answers again is Up after damping.
    fn check_recovery(&mut self, mut now: Instant) {
        let until = now
            + SUPPRESSED_MAX
            + self.profile.down_after
            + self.profile.ping_interval * (REJOIN_ANSWERS + 2);
        while now < until {
            self.tracker.on_ping_sent(now);
            self.tracker.on_pong(Duration::ZERO, now);
            self.tracker.poll(now);
            now += self.profile.ping_interval;
        }
        assert_eq!(self.tracker.state(), LinkState::Up);
    }
}
