//! One tunnel, as its monitor sees it.

use std::time::Duration;

use tokio::time::Instant;

use crate::health::Health;
use crate::liveness::{Liveness, Loss, ReceiveCounts, SILENCE_MAX, Signs, SilenceCheck, Timing};
use crate::metrics::{Direction, Transport};

/// An idle tunnel gets a ping so long before [`SILENCE_MAX`] ends it, because only the probes may be lost.
const LAST_PING_BEFORE: Duration = Duration::from_secs(2);

/// An idle tunnel gets a ping so often. A load balancer that ends TCP itself ignores keepalives, and a flow
/// that only receives would never notice the loss of its tunnel.
const IDLE_PING_EVERY: Duration = Duration::from_secs(15);

/// What never changes about a tunnel.
#[derive(Debug, Clone, Copy)]
pub struct TunnelTraits {
    /// The peer's process.
    pub replica: u64,
    /// The transport.
    pub transport: Transport,
    /// Which side has dialled.
    pub direction: Direction,
    /// See [`crate::liveness::RESET_AFTER`].
    pub reset_after: Duration,
}

/// A tunnel at one tick.
#[derive(Debug, Clone, Copy, Default)]
pub struct Sample {
    /// What it has received so far.
    pub received: ReceiveCounts,
    /// The round trip of a ping that was answered since the last tick.
    pub pong: Option<Duration>,
    /// The current round trip, with the time in queues.
    pub rtt: Duration,
    /// Whether the peer's host has refused a packet since the last tick.
    pub is_refused: bool,
    /// Whether this side has an unanswered open, or has sent for one of its flows since the last answer or
    /// ping.
    pub awaits_answer: bool,
    /// Whether the peer's kernel has answered a keepalive while the tunnel was held. Its path works then.
    pub has_keepalive_answer: bool,
    /// Whether it has flows of either side.
    pub has_flows: bool,
    /// Whether it takes no new flows.
    pub is_leaving: bool,
}

/// What to do with a tunnel after a tick.
#[derive(Debug, Clone, Copy)]
pub struct Verdict {
    /// The tunnel.
    pub tunnel: u64,
    /// Whether to send a ping in it.
    pub sends_ping: bool,
    /// Whether it must send nothing until the next verdict.
    pub is_held: bool,
    /// Its state, for new flows.
    pub health: Health,
    /// Its silence, for open flows.
    pub silence: SilenceCheck,
    /// Why to close it.
    pub loss: Option<Loss>,
    /// The time from this tick in which silence resets no flow. None while no ping is unanswered: a silence would begin later.
    pub earliest_reset: Option<Duration>,
}

/// What the verdict of a tunnel needs from its replica.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReplicaState {
    /// Those of replica and cluster.
    pub(super) signs: Signs,
    pub(super) is_gap: bool,
    /// Whether a probe is unanswered.
    pub(super) is_asked: bool,
}

#[derive(Debug)]
pub(super) struct Path {
    pub(super) traits: TunnelTraits,
    pub(super) sample: Sample,
    /// Whether the last sample has a sign of life.
    pub(super) is_heard: bool,
    /// Whether that sign shows that the peer receives too.
    pub(super) is_answered: bool,
    /// Whether its replica was heard while this tunnel was stalled.
    pub(super) is_bypassed: bool,
    has_payload: bool,
    pub(super) is_new: bool,
    pub(super) heard_at: Instant,
    /// Since when this side awaits an answer and hears nothing.
    awaits_since: Option<Instant>,
    /// When the oldest unanswered ping was sent.
    pinged_at: Option<Instant>,
    sends_ping: bool,
    liveness: Liveness,
}

impl Path {
    pub(super) fn new(traits: TunnelTraits, ping_every: Duration, now: Instant) -> Self {
        let timing = Timing {
            ping_every,
            reset_after: traits.reset_after,
            reports_breaks: traits.transport == Transport::H2,
        };

        Self {
            traits,
            sample: Sample::default(),
            is_heard: true,
            is_answered: true,
            is_bypassed: false,
            has_payload: false,
            is_new: true,
            heard_at: now,
            awaits_since: None,
            pinged_at: None,
            sends_ping: false,
            liveness: Liveness::new(timing, now),
        }
    }

    pub(super) fn observe(&mut self, sample: Sample, now: Instant) {
        let earlier = std::mem::replace(&mut self.sample, sample).received;
        let is_new = std::mem::take(&mut self.is_new);
        self.is_answered = is_new || sample.received.answers != earlier.answers;
        self.is_heard = is_new || sample.received.has_sign_since(earlier);
        self.has_payload = sample.received.payload != earlier.payload;

        if self.is_heard {
            self.heard_at = now;
            self.is_bypassed = false;
        }
        if sample.pong.is_some() {
            self.pinged_at = None;
        }

        if !sample.awaits_answer {
            self.awaits_since = None;
        } else if self.is_heard || self.awaits_since.is_none() {
            self.awaits_since = Some(now);
        }

        if is_new || (sample.is_refused && !self.is_pinged()) {
            self.ping(now);
        }
    }

    /// TCP repeats an unanswered ping by itself.
    pub(super) fn ping(&mut self, now: Instant) {
        self.sends_ping |= !(self.is_tcp() && self.is_pinged());
        self.pinged_at.get_or_insert(now);
    }

    pub(super) fn is_tcp(&self) -> bool {
        self.traits.transport == Transport::H2
    }

    pub(super) fn is_pinged(&self) -> bool {
        self.pinged_at.is_some()
    }

    /// How long a ping has been unanswered while nothing else arrived.
    pub(super) fn silence(&self, now: Instant) -> Duration {
        now - self.pinged_at.unwrap_or(now).max(self.heard_at)
    }

    /// Whether a lost ping would delay flows.
    pub(super) fn has_flows_at_risk(&self) -> bool {
        self.is_tcp() && self.sample.has_flows
    }

    /// Whether it must send nothing, so that the kernel starts no backoff. With an unanswered ping, it is too late for that.
    pub(super) fn is_held(&self, is_gap: bool) -> bool {
        is_gap && self.is_tcp() && !self.is_pinged()
    }

    /// Whether the tunnel itself needs a ping. An answer takes at most `answer_time`.
    pub(super) fn needs_ping(&self, answer_time: Duration, is_gap: bool, now: Instant) -> bool {
        let is_overdue = |since: Option<Instant>| since.is_some_and(|since| now >= since + answer_time);
        let is_ending = self.liveness.tunnel_silence() + LAST_PING_BEFORE >= SILENCE_MAX;
        let lacks_answer = is_overdue(self.awaits_since) && !self.is_held(is_gap);

        lacks_answer || self.sample.has_keepalive_answer || is_overdue(self.pinged_at) || is_ending
    }

    /// The listener waits twice as long as the dialler. So usually only the dialler pings.
    pub(super) fn is_due_for_idle_ping(&self, now: Instant) -> bool {
        let interval = match self.traits.direction {
            Direction::Outbound => IDLE_PING_EVERY,
            Direction::Inbound => 2 * IDLE_PING_EVERY,
        };
        now >= self.heard_at + interval
    }

    pub(super) fn is_idle(&self) -> bool {
        !(self.is_pinged() || self.sample.awaits_answer || self.has_payload)
    }

    /// A tunnel that was not asked is as alive as its replica.
    pub(super) fn judge(
        &mut self,
        tunnel: u64,
        health: Health,
        replica: ReplicaState,
        now: Instant,
    ) -> Verdict {
        let around = replica.signs;
        let is_refused = self.sample.is_refused;
        let signs = Signs {
            tunnel: self.is_heard || (around.replica && self.silence(now).is_zero() && !is_refused),
            refusal: is_refused,
            ..around
        };
        let step = self.liveness.tick(signs, now);
        let is_asked = replica.is_asked || self.is_pinged();

        Verdict {
            tunnel,
            sends_ping: std::mem::take(&mut self.sends_ping),
            is_held: self.is_held(replica.is_gap),
            health,
            silence: self.liveness.check(step),
            loss: self.liveness.loss(self.sample.rtt),
            earliest_reset: is_asked.then(|| self.liveness.earliest_reset(self.sample.rtt)),
        }
    }
}
