//! How long the answers of the resolver are used, and how often it is asked. Pure.

use std::cmp::Reverse;
use std::net::IpAddr;
use std::ops::Range;
use std::time::{Duration, Instant};

use tombolo_daemon::token_bucket::TokenBucket;
use tombolo_traffic::egress::Answer;

/// After this time, calls wait for a new answer. The resolver does not tell the TTL.
const VALID: Duration = Duration::from_secs(30);

/// After this time, a call begins a new question, and does not wait for it.
const REFRESH: Duration = Duration::from_secs(15);

/// The same after a question that has brought no address.
const RETRY: Duration = Duration::from_secs(5);

/// After a failure that has taken so long, calls do not wait for the next question.
const SLOW_FAILURE: Duration = Duration::from_millis(250);

/// The shortest timeout of a resolver (resolv.conf(5)).
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// How long an address is remembered after its last answer.
const REMEMBERED: Duration = Duration::from_secs(300);

/// Maximum number of addresses of one name.
const ADDRESSES_MAX: usize = 256;

/// The interval of questions: 50 in a second. With the search domains of a pod, each takes up to ten queries.
const QUESTION_EVERY: Duration = Duration::from_millis(20);

/// So many questions may come at once.
const BURST: u32 = 200;

/// The end of a question.
#[derive(Debug)]
pub(super) enum Reply {
    /// In the order of the resolver.
    Addresses {
        addresses: Vec<IpAddr>,
        canonical: Option<String>,
    },
    /// The name does not exist, or has no address.
    NoName,
    Failure(String),
}

/// What is known about one name.
#[derive(Debug)]
pub(super) struct Record {
    answer: Answer,
    /// The remembered addresses with their last answer, the newest first.
    seen: Vec<(IpAddr, Instant)>,
    /// When the last question that has ended began.
    asked: Option<Instant>,
    has_failed: bool,
    pub(super) is_asking: bool,
    /// Whether the last question is overdue, or has failed slowly. Calls do not wait for the next one then.
    pub(super) is_silent: bool,
    pub(super) used: Instant,
}

/// Limits the rate of questions.
#[derive(Debug)]
pub(super) struct QueryRate(TokenBucket);

impl Reply {
    /// Whether a query was probably lost. The resolver says "no name" if only the query for the other address
    /// family has an answer.
    pub(super) fn is_timeout(&self, took: Duration) -> bool {
        !matches!(self, Self::Addresses { .. }) && took >= TIMEOUT_MIN
    }
}

impl Record {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            answer: Answer::default(),
            seen: Vec::new(),
            asked: None,
            has_failed: false,
            is_asking: false,
            is_silent: false,
            used: now,
        }
    }

    pub(super) fn answer(&self) -> Answer {
        Answer {
            is_uncertain: self.has_failed || self.is_silent,
            ..self.answer.clone()
        }
    }

    /// Whether the last question has brought addresses.
    pub(super) fn has_answered(&self) -> bool {
        !self.has_failed && !self.answer.addresses.is_empty()
    }

    pub(super) fn valid_answer(&self, now: Instant) -> Option<Answer> {
        let is_valid = self.asked.is_some_and(|asked| now < asked + VALID);
        (is_valid || self.is_silent).then(|| self.answer())
    }

    /// Whether a call should not wait for a newer answer than one that was asked for at `since`.
    pub(super) fn is_recent(&self, since: Instant) -> bool {
        self.is_silent || self.asked.is_some_and(|asked| asked >= since)
    }

    pub(super) fn needs_refresh(&self, now: Instant) -> bool {
        let pause = if self.has_failed || self.answer.addresses.is_empty() {
            RETRY
        } else {
            REFRESH
        };
        self.asked.is_some_and(|asked| now >= asked + pause)
    }

    /// Ends the question that has taken `time`. After a failure, the old addresses stay.
    pub(super) fn learn(&mut self, reply: Reply, time: Range<Instant>) {
        let asked = time.start;
        self.asked = Some(asked);
        self.is_asking = false;
        self.has_failed = matches!(reply, Reply::Failure(_)) || reply.is_timeout(time.end - asked);
        self.is_silent = self.has_failed && time.end >= asked + SLOW_FAILURE;

        match reply {
            Reply::Addresses { addresses, canonical } => self.replace(addresses, canonical, asked),
            Reply::NoName if !self.has_failed => {
                self.answer = Answer::default();
                self.seen.clear();
            }
            Reply::NoName | Reply::Failure(_) => {}
        }
    }

    fn replace(&mut self, mut addresses: Vec<IpAddr>, canonical: Option<String>, now: Instant) {
        // Many servers change the order with each answer.
        let preferred = addresses.first().map(IpAddr::is_ipv4);
        addresses.sort_unstable_by_key(|ip| (Reverse(Some(ip.is_ipv4()) == preferred), *ip));
        addresses.dedup();
        addresses.truncate(ADDRESSES_MAX);

        self.seen
            .retain(|(ip, seen)| now < *seen + REMEMBERED && !addresses.contains(ip));
        self.seen.truncate(ADDRESSES_MAX);
        let former = self.seen.iter().map(|(ip, _)| *ip).collect();
        self.seen.splice(..0, addresses.iter().map(|ip| (*ip, now)));

        self.answer = Answer {
            addresses: addresses.into(),
            former,
            canonical: canonical.map(|name| name.trim_end_matches('.').to_ascii_lowercase().into()),
            ..Answer::default()
        };
    }
}

impl Default for QueryRate {
    fn default() -> Self {
        Self(TokenBucket::new(BURST, QUESTION_EVERY))
    }
}

impl QueryRate {
    /// How long the next question must wait.
    pub(super) fn pause(&mut self, now: Instant) -> Duration {
        let wait = self.0.wait(now);
        self.0.spend(now);
        wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ips(texts: &[&str]) -> Vec<IpAddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    fn at_once(now: Instant) -> Range<Instant> {
        now..now
    }

    fn found(texts: &[&str]) -> Reply {
        Reply::Addresses {
            addresses: ips(texts),
            canonical: None,
        }
    }

    #[test]
    fn addresses_outlast_a_failure_but_not_their_name() {
        let now = Instant::now();
        let mut record = Record::new(now);
        record.learn(found(&["2001:db8::2", "192.0.2.1", "2001:db8::1"]), at_once(now));
        let all = ips(&["2001:db8::1", "2001:db8::2", "192.0.2.1"]);
        assert_eq!(*record.answer().addresses, all);

        record.learn(Reply::Failure("SERVFAIL".to_owned()), at_once(now + VALID));
        assert_eq!(*record.valid_answer(now + VALID).unwrap().addresses, all);

        record.learn(Reply::NoName, now..now + TIMEOUT_MIN);
        assert_eq!(*record.answer().addresses, all);
        assert!(record.is_silent && !record.has_answered());

        record.learn(Reply::NoName, at_once(now + VALID));
        assert_eq!(record.answer(), Answer::default());
    }

    #[test]
    fn a_former_address_is_remembered_for_a_while() {
        let now = Instant::now();
        let mut record = Record::new(now);
        record.learn(found(&["192.0.2.1"]), at_once(now));

        for (after, former) in [(REMEMBERED / 2, ips(&["192.0.2.1"])), (REMEMBERED, Vec::new())] {
            record.learn(found(&["192.0.2.2"]), at_once(now + after));
            assert_eq!(*record.answer().former, former);
        }
    }

    #[test]
    fn calls_wait_for_an_expired_answer_unless_the_resolver_is_silent() {
        let now = Instant::now();
        let mut record = Record::new(now);
        record.learn(found(&["192.0.2.1"]), at_once(now));
        assert!(!record.needs_refresh(now + RETRY) && record.needs_refresh(now + REFRESH));
        assert!(record.valid_answer(now + REFRESH).is_some());
        assert!(record.valid_answer(now + VALID).is_none() && !record.is_recent(now + VALID));

        record.learn(Reply::Failure("SERVFAIL".to_owned()), at_once(now + VALID));
        assert!(!record.is_recent(now + VALID * 9));

        record.learn(
            Reply::Failure("timeout".to_owned()),
            now + VALID..now + VALID + SLOW_FAILURE,
        );
        assert!(record.valid_answer(now + VALID * 9).is_some() && record.is_recent(now + VALID * 9));

        record.learn(found(&["192.0.2.1"]), at_once(now + VALID));
        assert!(!record.is_recent(now + VALID * 9));
    }

    #[test]
    fn questions_beyond_a_burst_wait_for_their_turn() {
        let now = Instant::now();
        let mut query_rate = QueryRate::default();

        assert!((0..BURST).all(|_| query_rate.pause(now).is_zero()));
        assert_eq!(
            [query_rate.pause(now), query_rate.pause(now)],
            [QUESTION_EVERY, QUESTION_EVERY * 2]
        );
        assert!(query_rate.pause(now + QUESTION_EVERY * 3).is_zero());
    }
}
