//! Decides until when the bytes of a flow may reach its server. Pure.
//!
//! **Problem.** A failover resets a flow, and its client writes again in another cluster. The earlier bytes still wait in buffers. When
//! the link returns, they would reach their server, and undo the later write.
//!
//! **Rule.**
//!
//! - With its bytes, the opener of a flow *promises* until when no failover resets it. That is the earliest time at which silence could
//!   ([`crate::liveness`]), so a failover takes no longer.
//! - The last proxy hands bytes to the server only before that time. If it has bytes and no promise, it asks for one.
//! - A relay promises the earlier of its own time and the one that it got, and passes questions on.
//! - A flow that was reset gets no further promise. An idle flow needs none.
//!
//! A promise names a time on the receiver's clock, so its own delay only shortens it. Both clocks count the pauses of their process.
//!
//! **Example.** A client writes at second 0, with a promise until second 5. The link loses both. At second 5, the client gets a reset.
//! At second 8, bytes and promise arrive. The promise has ended, so the last gateway asks for another. None comes, and the server sees
//! only a reset.
//!
//! `tests/sim/src/late_writes.rs` runs these decisions in chains of proxies.

use std::time::Duration;

use tokio::time::Instant;

use crate::liveness::SILENCE_MAX;

/// Two clocks may drift apart by one part in so many. Quartz and NTP stay within that.
const DRIFT: u32 = 2_000;

/// A reading of the peer's clock is replaced after this time, even by a worse one. The peer's machine may have been suspended.
const READING_AGE_MAX: Duration = Duration::from_secs(60);

/// A promise is renewed when half of it is used up, and always in its last second. Bytes then survive the loss of a packet.
const RENEW_WITHIN: Duration = Duration::from_secs(1);

/// A renewal must gain so much. A busy flow would otherwise send one with each write.
const GAIN_MIN: Duration = Duration::from_millis(100);

/// An answer with less time is of little use, and would cause the next question at once.
const ANSWER_MIN: Duration = Duration::from_millis(250);

/// What a side knows about the clock of its peer.
#[derive(Debug, Clone, Copy)]
pub struct PeerClock {
    reading: Duration,
    heard_at: Instant,
}

impl PeerClock {
    /// The peer's hello has arrived. Its clock began with that message.
    #[must_use]
    pub fn new(now: Instant) -> Self {
        Self {
            reading: Duration::ZERO,
            heard_at: now,
        }
    }

    /// The peer has sent a reading of its clock. This side keeps the reading with the shortest delay.
    pub fn on_reading(&mut self, reading: Duration, now: Instant) {
        if reading > self.at(now) || now > self.heard_at + READING_AGE_MAX {
            self.reading = reading;
            self.heard_at = now;
        }
    }

    /// The least that the peer's clock shows at `time`.
    #[must_use]
    pub fn at(&self, time: Instant) -> Duration {
        let elapsed = time.saturating_duration_since(self.heard_at);
        self.reading.saturating_add(elapsed - elapsed / DRIFT)
    }
}

/// What the flows of one tunnel may promise.
#[derive(Debug, Clone, Copy)]
pub struct Outlook {
    /// The clock at the tunnel's other end.
    pub clock: PeerClock,
    /// See [`crate::liveness::RESET_AFTER`].
    pub reset_after: Duration,
    /// When the present silence can reset a flow. None while no ping is unanswered.
    pub earliest_reset: Option<Instant>,
    /// When this process resets its flows, because it stops.
    pub stops_at: Option<Instant>,
}

/// One promise.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Promise {
    /// Its end on the receiver's clock.
    pub until: Duration,
    /// Whether it answers a question.
    pub is_answer: bool,
    /// Whether no further promise follows.
    pub is_last: bool,
}

/// The promise that a proxy has got, on its own clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Term {
    /// Its end.
    pub until: Instant,
    /// Whether no further promise follows.
    pub is_last: bool,
}

/// What the opener of a flow has to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Renewal {
    /// Send this to the next proxy.
    Send(Promise),
    /// Pass this question on to the previous proxy.
    Ask(Question),
}

/// A receiver's request for a promise.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Question {
    /// So many recent answers had too little time left when they arrived.
    pub misses: u32,
}

impl Question {
    /// One miss follows each gap. Further ones show a link on which a promise ends before it arrives. Its flows would never move
    /// without longer promises.
    fn stretch(self, length: Duration) -> Duration {
        let factor = 2_u32.saturating_pow(self.misses.saturating_sub(1));
        length.saturating_mul(factor).min(SILENCE_MAX)
    }
}

/// The opener's side of one flow.
///
/// Call [`Promiser::renew`] with each write and after each `on_*`. While [`Promiser::is_asked`], also call it when the outlook changes.
#[derive(Debug, Clone, Copy)]
pub struct Promiser {
    /// What the previous proxy has promised. None if this side has the client.
    limit: Option<Term>,
    kept_until: Instant,
    /// The same on the receiver's clock.
    stated: Duration,
    question: Option<Question>,
    has_ended: bool,
}

impl Promiser {
    /// A flow without a promise so far. A relay has the `limit` of the flow that it passes on.
    #[must_use]
    pub fn new(limit: Option<Term>, now: Instant) -> Self {
        Self {
            limit,
            kept_until: now,
            stated: Duration::ZERO,
            question: None,
            has_ended: false,
        }
    }

    /// No failover may reset the flow before this time.
    #[must_use]
    pub fn kept_until(&self) -> Instant {
        self.kept_until
    }

    /// Whether the receiver waits for an answer.
    #[must_use]
    pub fn is_asked(&self) -> bool {
        self.question.is_some() && !self.has_ended
    }

    /// The previous proxy has made a promise.
    pub fn on_limit(&mut self, limit: Term) {
        // Two threads may report promises in the wrong order.
        let is_outdated = |known: Term| known.is_last || (limit.until < known.until && !limit.is_last);
        if !self.limit.is_some_and(is_outdated) {
            self.limit = Some(limit);
        }
    }

    /// The receiver has bytes without a promise.
    pub fn on_question(&mut self, question: Question) {
        self.question = Some(question);
    }

    /// What the bytes that were sent by `now` need.
    pub fn renew(&mut self, outlook: &Outlook, now: Instant) -> Option<Renewal> {
        if self.has_ended {
            return None;
        }

        let length = match outlook.earliest_reset {
            Some(reset) => reset.saturating_duration_since(now).min(outlook.reset_after),
            None => outlook.reset_after,
        };
        let own = now + self.question.unwrap_or_default().stretch(length);
        let limits = [outlook.stops_at, self.limit.map(|limit| limit.until)];
        let until = limits.into_iter().flatten().fold(own, Instant::min);

        let Some(question) = self.question else {
            let stated = outlook.clock.at(until);
            let left = self.stated.saturating_sub(outlook.clock.at(now));
            let is_due = left < RENEW_WITHIN.max(outlook.reset_after / 2);
            let gains = until > now && stated >= self.stated.saturating_add(GAIN_MIN);

            return (is_due && gains).then(|| Renewal::Send(self.promise(until, &outlook.clock)));
        };

        match self.limit.filter(|limit| limit.until < now + ANSWER_MIN) {
            Some(limit) if limit.is_last => self.end().map(Renewal::Send),
            Some(_) => Some(Renewal::Ask(question)),
            None if until < now + ANSWER_MIN => None,
            None => Some(Renewal::Send(self.promise(until, &outlook.clock))),
        }
    }

    /// The flow gets no further promise. Returns the message that says so, once.
    pub fn end(&mut self) -> Option<Promise> {
        let is_first = !std::mem::replace(&mut self.has_ended, true);

        is_first.then_some(Promise {
            until: self.stated,
            is_answer: false,
            is_last: true,
        })
    }

    /// The client has sent everything, and its proxy stops at `stop`. A slow server gets the time that a relay waits for it.
    pub fn bequeath(&mut self, stop: Instant, clock: &PeerClock) -> Option<Promise> {
        if !self.has_ended {
            self.promise(stop + SILENCE_MAX, clock);
        }
        self.end()
    }

    fn promise(&mut self, until: Instant, clock: &PeerClock) -> Promise {
        self.kept_until = self.kept_until.max(until);
        self.stated = clock.at(until);

        Promise {
            until: self.stated,
            is_answer: self.question.take().is_some(),
            is_last: false,
        }
    }
}

/// The answer for a flow that has ended normally. Its client has seen no reset, and never will.
#[must_use]
pub fn for_ended_flow(clock: &PeerClock, now: Instant) -> Promise {
    Promise {
        until: clock.at(now + SILENCE_MAX),
        is_answer: true,
        is_last: false,
    }
}

/// Whether the bytes of a flow may go to the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    /// They may.
    Granted,
    /// They wait for a further promise.
    Lapsed,
    /// They never may.
    Ended,
}

/// The receiver's side of one flow.
#[derive(Debug, Clone, Copy)]
pub struct Promisee {
    /// When the clock of this side was 0.
    epoch: Instant,
    term: Term,
    is_asking: bool,
    misses: u32,
}

impl Promisee {
    /// A flow without a promise so far. The clock of this side was 0 at `epoch`.
    #[must_use]
    pub fn new(epoch: Instant) -> Self {
        Self {
            epoch,
            term: Term {
                until: epoch,
                is_last: false,
            },
            is_asking: false,
            misses: 0,
        }
    }

    /// The present promise.
    #[must_use]
    pub fn term(&self) -> Term {
        self.term
    }

    /// Whether bytes may go to the server at `now`.
    #[must_use]
    pub fn permission(&self, now: Instant) -> Permission {
        match self.term {
            Term { until, .. } if now < until => Permission::Granted,
            Term { is_last: false, .. } => Permission::Lapsed,
            Term { is_last: true, .. } => Permission::Ended,
        }
    }

    /// A promise has arrived.
    pub fn on_promise(&mut self, promise: Promise, now: Instant) {
        if self.term.is_last {
            return;
        }

        // No opener promises more. The limit keeps the number of a peer from overflowing the time.
        let most = now.saturating_duration_since(self.epoch) + 2 * SILENCE_MAX;
        self.term = Term {
            until: self.term.until.max(self.epoch + promise.until.min(most)),
            is_last: promise.is_last,
        };

        if promise.is_answer && std::mem::take(&mut self.is_asking) {
            self.misses = match self.term.until < now + ANSWER_MIN {
                true => self.misses.saturating_add(1),
                false => self.misses.saturating_sub(1),
            };
        }
    }

    /// The question to send, unless one is under way. A relay passes on that of the `next` proxy.
    pub fn ask(&mut self, next: Question) -> Option<Question> {
        let is_new = !self.term.is_last && !std::mem::replace(&mut self.is_asking, true);
        is_new.then(|| next.max(Question { misses: self.misses }))
    }

    /// The opener can no longer be asked. The present promise holds.
    pub fn on_end(&mut self) {
        self.term.is_last = true;
    }

    /// This side has reset the flow. Its client may see that at once.
    pub fn on_reset(&mut self) {
        self.term = Term {
            until: self.epoch,
            is_last: true,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn outlook(start: Instant) -> Outlook {
        Outlook {
            clock: PeerClock::new(start),
            reset_after: 5 * SECOND,
            earliest_reset: None,
            stops_at: None,
        }
    }

    /// The end of the promise in whole seconds, as rounded.
    fn seconds(renewal: Option<Renewal>) -> Option<u64> {
        match renewal? {
            Renewal::Send(promise) => Some((promise.until + SECOND / 2).as_secs()),
            Renewal::Ask(_) => panic!("only a relay asks"),
        }
    }

    #[test]
    fn a_busy_flow_renews_when_half_of_its_promise_is_used_up() {
        let start = Instant::now();
        let mut promiser = Promiser::new(None, start);

        let ends = (0..7).map(|second| seconds(promiser.renew(&outlook(start), start + second * SECOND)));
        assert_eq!(
            Vec::from_iter(ends),
            [Some(5), None, None, Some(8), None, None, Some(11)]
        );
    }

    #[test]
    fn a_promise_ends_with_the_earliest_reset() {
        let start = Instant::now();
        let at = |seconds| start + seconds * SECOND;
        let limit = Term {
            until: at(4),
            is_last: false,
        };
        // (earliest reset, stop of the process, promise of the previous proxy, end)
        let table = [
            (Some(at(2)), None, Some(limit), Some(2)),
            (None, Some(at(3)), Some(limit), Some(3)),
            (None, None, Some(limit), Some(4)),
            (Some(start), None, None, None),
        ];

        for (earliest_reset, stops_at, limit, expected) in table {
            let outlook = Outlook {
                earliest_reset,
                stops_at,
                ..outlook(start)
            };
            assert_eq!(
                seconds(Promiser::new(limit, start).renew(&outlook, start)),
                expected
            );
        }
    }

    #[test]
    fn a_question_waits_for_the_end_of_the_silence() {
        let start = Instant::now();
        let silent = Outlook {
            earliest_reset: Some(start),
            ..outlook(start)
        };
        let mut promiser = Promiser::new(None, start);

        promiser.on_question(Question::default());
        assert_eq!(promiser.renew(&silent, start), None);
        assert!(promiser.is_asked());

        assert_eq!(seconds(promiser.renew(&outlook(start), start)), Some(5));
        assert!(!promiser.is_asked());
    }

    #[test]
    fn a_relay_without_a_promise_asks_or_gives_up() {
        let start = Instant::now();
        let question = Question { misses: 1 };
        let renewal = |is_last| {
            let mut promiser = Promiser::new(
                Some(Term {
                    until: start,
                    is_last,
                }),
                start,
            );
            promiser.on_question(question);
            promiser.renew(&outlook(start), start)
        };

        assert_eq!(renewal(false), Some(Renewal::Ask(question)));
        assert!(
            matches!(renewal(true), Some(Renewal::Send(promise)) if promise.is_last && promise.until.is_zero())
        );
    }

    #[test]
    fn nothing_follows_the_last_promise() {
        let start = Instant::now();
        let mut promiser = Promiser::new(None, start);
        let mut promisee = Promisee::new(start);

        promisee.on_promise(promiser.end().unwrap(), start);
        promisee.on_promise(for_ended_flow(&PeerClock::new(start), start), start);

        assert_eq!(promiser.renew(&outlook(start), start), None);
        assert_eq!(promisee.permission(start), Permission::Ended);
    }

    #[test]
    fn a_delayed_reading_of_the_clock_counts_only_after_a_minute() {
        let start = Instant::now();
        let mut clock = PeerClock::new(start);

        clock.on_reading(SECOND, start + 30 * SECOND);
        assert!(clock.at(start + 30 * SECOND) > 29 * SECOND);

        clock.on_reading(SECOND, start + 61 * SECOND);
        assert_eq!(clock.at(start + 61 * SECOND), SECOND);
    }

    #[test]
    fn the_numbers_of_a_peer_overflow_nothing() {
        let start = Instant::now();
        let mut outlook = outlook(start);
        let mut promiser = Promiser::new(None, start);
        let mut promisee = Promisee::new(start);

        outlook.clock.on_reading(Duration::MAX, start);
        promiser.on_question(Question { misses: u32::MAX });
        let Some(Renewal::Send(promise)) = promiser.renew(&outlook, start) else {
            panic!("the question has no answer");
        };
        promisee.on_promise(promise, start);

        assert_eq!(promiser.kept_until(), start + SILENCE_MAX);
        assert_eq!(promisee.term().until, start + 2 * SILENCE_MAX);
    }
}
