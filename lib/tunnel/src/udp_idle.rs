//! Idle timeouts of UDP flows, which have no end of their own.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// Idle timeout of most flows, the same as Linux's `nf_conntrack_udp_timeout`. One-way protocols (syslog,
/// StatsD) and late answers need it.
const EXCHANGE: Duration = Duration::from_secs(30);

/// Idle timeout if every request has one answer, as in DNS, NTP and SNMP, and the limit of flows is near.
/// Probably no further answer is due. A client without an answer repeats its request within this time: QUIC
/// and DTLS after 1 s (RFC 9002 §6.2.2, RFC 9147 §5.8.2), WireGuard and DNS resolvers after 5 s.
const ANSWERED: Duration = Duration::from_secs(6);

/// How often an answered flow checks whether the limit of flows is near.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Idle timeout if the client sent more after an answer. `nf_conntrack_udp_timeout_stream` is 120 s, and was
/// 180 s before; the longer one is safe for all clients.
const STREAM: Duration = Duration::from_secs(180);

/// The side that sent a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Speaker {
    /// The side that opened the flow.
    Client,
    /// The side that serves the flow.
    Backend,
}

/// Tracks how long one flow has been idle.
#[derive(Debug, Clone, Copy)]
pub struct Silence {
    last_datagram: Instant,
    requests: u32,
    answers: u32,
    /// Whether the client has sent a datagram after an answer.
    continued: bool,
}

impl Silence {
    /// For a flow that begins at `now`.
    #[must_use]
    pub fn new(now: Instant) -> Self {
        Self {
            last_datagram: now,
            requests: 0,
            answers: 0,
            continued: false,
        }
    }

    /// A datagram was forwarded at `now`.
    pub fn broken_by(&mut self, speaker: Speaker, now: Instant) {
        self.last_datagram = now;
        match speaker {
            Speaker::Client => {
                self.continued |= self.answers > 0;
                self.requests = self.requests.saturating_add(1);
            }
            Speaker::Backend => self.answers = self.answers.saturating_add(1),
        }
    }

    /// When the flow ends without further datagrams. `crowded`: the limit of flows is near.
    fn ends(&self, crowded: bool) -> Instant {
        // With more answers than requests, another one may follow, as in a ringing call.
        let is_answered = self.answers > 0 && self.answers == self.requests;
        let silence = if self.continued {
            STREAM
        } else if is_answered && crowded {
            ANSWERED
        } else {
            EXCHANGE
        };

        self.last_datagram + silence
    }

    /// Resolves when the flow has been idle for too long. This is sooner if the flow is answered and
    /// `crowded` returns true. Cancel-safe.
    pub async fn over(&self, crowded: impl Fn() -> bool) {
        let mut next = self.ends(true);
        let last = self.ends(false);
        sleep_until(next).await;
        while next < last && !crowded() {
            next = last.min(next + CHECK_INTERVAL);
            sleep_until(next).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_answered_flow_ends_early_when_the_limit_is_near() {
        let begin = Instant::now();
        let mut silence = Silence::new(begin);
        silence.broken_by(Speaker::Client, begin);
        silence.broken_by(Speaker::Backend, begin);
        let checks = Cell::new(0);
        let from_the_third_check_on = || {
            checks.set(checks.get() + 1);
            checks.get() > 2
        };
        silence.over(from_the_third_check_on).await;
        assert_eq!(begin.elapsed(), ANSWERED + 2 * CHECK_INTERVAL);
        silence.over(|| false).await;
        assert_eq!(begin.elapsed(), EXCHANGE);
    }

    #[test]
    fn the_idle_timeout_depends_on_the_datagrams() {
        use Speaker::{Backend, Client};
        let cases: [(&str, &[Speaker], u64); 8] = [
            ("no datagram", &[], 30),
            ("syslog", &[Client, Client], 30),
            ("one request, answered", &[Client, Backend], 6),
            ("two requests, one answered", &[Client, Client, Backend], 30),
            (
                "two requests, both answered",
                &[Client, Client, Backend, Backend],
                6,
            ),
            ("a ringing call", &[Client, Backend, Backend], 30),
            ("a handshake", &[Client, Backend, Client], 180),
            ("data after a handshake", &[Client, Backend, Client, Backend], 180),
        ];
        for (what, datagrams, seconds) in cases {
            let mut now = Instant::now();
            let mut silence = Silence::new(now);
            for speaker in datagrams {
                now += Duration::from_secs(1);
                silence.broken_by(*speaker, now);
            }
            assert_eq!(silence.ends(true) - now, Duration::from_secs(seconds), "{what}");
            let with_room = Duration::from_secs(seconds.max(30));
            assert_eq!(silence.ends(false) - now, with_room, "{what}, limit not near");
        }
    }
}
