//! Tracks the state of one path to another cluster's gateway, from ping answers and connection closes.
//!
//! ```text
//!              first answer
//!   Unknown ─────────────────▶ Up ◀──────────────────────────────┐
//!      │                        │ answer overdue (suspect_after)  │ REJOIN_ANSWERS answers in a row,
//!      │ overdue                ▼                                 │ and the penalty is below reuse
//!      ├───────────────────▶ Suspect ────────────────────────────┤
//!      │                        │ silent (down_after)     ▲       │
//!      │ closed, refused        ▼ or closed, refused      │ REJOIN_ANSWERS in a row, damped
//!      └───────────────────▶  Down ──────────────────────┴───────┘
//! ```
//!
//! While a path is Suspect or Down, new flows go elsewhere. The state decides nothing about open flows. Both times grow with the
//! round trip and its variation.
//!
//! Flapping is damped as in RFC
//! 2439: each time the path leaves Up, a penalty is added, which halves with time. If the penalty exceeds a threshold, the path
//! cannot return to Up until the penalty has decayed below a second threshold. This takes at most [`SUPPRESSED_MAX`] after the
//! last flap. A damped path that answers is Suspect and not Down, so that it can be used as last resort.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::peers::reachability::{Link, LinkState};

/// Number of consecutive answers before a lost path is Up again. A single answer may be a delayed one.
pub const REJOIN_ANSWERS: u32 = 3;

/// Maximum time after the last flap for which damping keeps a path from Up, so that a repaired path is not blocked for too long.
pub const SUPPRESSED_MAX: Duration = Duration::from_secs(30);

/// Length of a window for the minimum round trip time. It must be long enough to contain a moment without queueing.
const RTT_WINDOW: Duration = Duration::from_secs(10);

/// The variation of the round trip delays a suspicion by at most this. A path that has become much slower loses its new flows.
const VARIATION_MAX: Duration = Duration::from_secs(1);

/// Maximum number of unanswered pings to store.
const OUTSTANDING_MAX: usize = 64;

/// Penalty of one flap, in the unit of RFC 2439 §4.8.1.
const FLAP_PENALTY: f64 = 1000.0;

/// Penalty at which the path is suppressed. It is reached at the third flap in quick succession, because the restart of a gateway
/// causes one flap and its retry at most a second one.
const SUPPRESS_AT: f64 = 2500.0;

/// Penalty below which suppression ends.
const REUSE_BELOW: f64 = 1000.0;

/// Time in which the penalty halves. A path that flaps every 12 s or less often is never suppressed.
const HALF_LIFE: Duration = Duration::from_secs(8);

/// Ping timing for a type of network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkProfile {
    /// Interval between pings while an answer is awaited.
    pub ping_interval: Duration,
    /// Shortest time without an answer after which the path is Suspect.
    pub suspect_after: Duration,
    /// Shortest silence after which the path is Down.
    pub down_after: Duration,
}

impl LinkProfile {
    /// For any path. With an RTT up to 100 ms, new flows fail over 300 to 400 ms after a failure.
    pub const LAN: Self = Self {
        ping_interval: Duration::from_millis(100),
        suspect_after: Duration::from_millis(300),
        down_after: Duration::from_secs(1),
    };

    /// Sends a fifth of the pings. New flows fail over within 2 s.
    pub const WAN: Self = Self {
        ping_interval: Duration::from_millis(500),
        suspect_after: Duration::from_millis(1500),
        down_after: Duration::from_secs(5),
    };
}

/// Tracks one path.
///
/// Call an `on_*` method for each event, and `poll` after each event and when [`Self::deadline`] is reached.
#[derive(Debug, Clone)]
pub struct LinkTracker {
    profile: LinkProfile,
    state: LinkState,
    /// Send times of the unanswered pings, oldest first.
    outstanding: VecDeque<Instant>,
    /// When anything last arrived.
    last_heard: Option<Instant>,
    /// Whether the tunnel was closed since the last `poll`.
    closed: bool,
    /// Number of consecutive answers in time.
    answers_in_a_row: u32,
    rtt: Rtt,
    damping: Damping,
}

impl LinkTracker {
    /// Creates the tracker of a path that has not been tried yet.
    #[must_use]
    pub fn new(profile: LinkProfile) -> Self {
        Self {
            profile,
            state: LinkState::Unknown,
            outstanding: VecDeque::new(),
            last_heard: None,
            closed: false,
            answers_in_a_row: 0,
            rtt: Rtt::default(),
            damping: Damping::default(),
        }
    }

    /// The state at the last [`Self::poll`].
    #[must_use]
    pub fn state(&self) -> LinkState {
        self.state
    }

    /// State and round trip time at the last [`Self::poll`].
    #[must_use]
    pub fn link(&self) -> Link {
        Link {
            state: self.state,
            rtt: self.rtt.current(),
            both_lost_for: None,
            reset_after: None,
        }
    }

    /// Whether damping keeps the path from Up although it answers.
    #[must_use]
    pub fn is_damped(&self) -> bool {
        self.damping.suppressed
    }

    /// The time without an answer after which the path is Suspect. HTTP/2 has one ping at a time, so an answer can take two
    /// round trips.
    #[must_use]
    pub fn suspect_after(&self) -> Duration {
        let rtt = self.rtt.current().unwrap_or_default();
        let measured = self.profile.ping_interval + 2 * rtt + (4 * self.rtt.variation).min(VARIATION_MAX);
        self.profile.suspect_after.max(measured)
    }

    /// The silence after which the path is Down.
    #[must_use]
    pub fn down_after(&self) -> Duration {
        self.suspect_after() - self.profile.suspect_after + self.profile.down_after
    }

    /// When the oldest unanswered ping was sent.
    #[must_use]
    pub fn unanswered_since(&self) -> Option<Instant> {
        self.outstanding.front().copied()
    }

    /// Something has arrived. The path may be slow, but it is not Down.
    pub fn on_heard(&mut self, now: Instant) {
        self.last_heard = Some(now);
    }

    /// A ping was sent at `now`.
    pub fn on_ping_sent(&mut self, now: Instant) {
        if self.outstanding.len() < OUTSTANDING_MAX {
            self.outstanding.push_back(now);
        }
    }

    /// An answer arrived at `now`, `rtt` after its ping was sent. It also confirms all earlier pings.
    pub fn on_pong(&mut self, rtt: Duration, now: Instant) {
        // Allows a difference of half an interval, because the caller may have read the clock at slightly different times.
        let sent = now
            .checked_sub(rtt.saturating_sub(self.profile.ping_interval / 2))
            .unwrap_or(now);
        while self.outstanding.front().is_some_and(|oldest| *oldest <= sent) {
            self.outstanding.pop_front();
        }
        self.on_heard(now);
        self.rtt.measure(rtt, now);
        self.answers_in_a_row = self.answers_in_a_row.saturating_add(1);
    }

    /// The tunnel was closed by the peer or lost, or a connection attempt was refused. Do not call this for a tunnel that was
    /// replaced by another.
    pub fn on_closed(&mut self) {
        self.closed = true;
        self.answers_in_a_row = 0;
        self.outstanding.clear();
    }

    /// Updates the state. Returns the new one if it changed.
    pub fn poll(&mut self, now: Instant) -> Option<LinkState> {
        let next = self.next(now);
        if self.state == LinkState::Up && next != LinkState::Up {
            self.damping.flap(now);
        }
        if next == LinkState::Down && self.state != LinkState::Down {
            self.rtt = Rtt::default();
        }
        let changed = self.state != next;
        self.state = next;
        changed.then_some(next)
    }

    /// When [`Self::poll`] can next return a change if there are no events. None: only after the next event.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        let overdue = self.outstanding.front().and_then(|oldest| match self.state {
            LinkState::Unknown | LinkState::Up => Some(*oldest + self.suspect_after()),
            LinkState::Suspect => Some(self.silent_since(*oldest) + self.down_after()),
            LinkState::Down => None,
        });
        let is_answering = self.answers_in_a_row >= REJOIN_ANSWERS && self.state != LinkState::Up;
        let released = is_answering.then(|| self.damping.released_at()).flatten();
        overdue.into_iter().chain(released).min()
    }

    /// Since when nothing has arrived, if the `oldest` ping has no answer.
    fn silent_since(&self, oldest: Instant) -> Instant {
        self.last_heard.map_or(oldest, |heard| heard.max(oldest))
    }

    fn next(&mut self, now: Instant) -> LinkState {
        let oldest = self.outstanding.front().copied().unwrap_or(now);
        let closed = std::mem::take(&mut self.closed);
        if closed || now >= self.silent_since(oldest) + self.down_after() {
            self.answers_in_a_row = 0;
            return LinkState::Down;
        }
        if now >= oldest + self.suspect_after() {
            self.answers_in_a_row = 0;
            // A path that is Down stays Down without answers.
            return if self.state == LinkState::Down {
                LinkState::Down
            } else {
                LinkState::Suspect
            };
        }
        match self.state {
            LinkState::Up => LinkState::Up,
            LinkState::Unknown if self.answers_in_a_row == 0 => LinkState::Unknown,
            LinkState::Unknown if self.damping.suppresses(now) => LinkState::Suspect,
            LinkState::Unknown => LinkState::Up,
            LinkState::Suspect | LinkState::Down if self.answers_in_a_row < REJOIN_ANSWERS => self.state,
            LinkState::Suspect | LinkState::Down if self.damping.suppresses(now) => LinkState::Suspect,
            LinkState::Suspect | LinkState::Down => LinkState::Up,
        }
    }
}

/// The minimum round trip time of the last one to two [`RTT_WINDOW`]s.
///
/// The minimum excludes the delays of queues and busy hosts, so that they do not change the order of clusters. The windows limit
/// its age: after a route change, the new value is used within two windows.
#[derive(Debug, Clone, Copy, Default)]
struct Rtt {
    window_started: Option<Instant>,
    minimum: Option<Duration>,
    previous_minimum: Option<Duration>,
    last: Option<Duration>,
    /// The smoothed difference between consecutive round trips.
    variation: Duration,
}

impl Rtt {
    fn measure(&mut self, rtt: Duration, now: Instant) {
        if self
            .window_started
            .is_none_or(|began| now.saturating_duration_since(began) >= RTT_WINDOW)
        {
            self.window_started = Some(now);
            self.previous_minimum = self.minimum.take();
        }
        self.minimum = Some(self.minimum.map_or(rtt, |minimum| minimum.min(rtt)));

        let difference = self.last.replace(rtt).unwrap_or(rtt).abs_diff(rtt);
        self.variation = (7 * self.variation + difference) / 8;
    }

    fn current(&self) -> Option<Duration> {
        self.minimum.into_iter().chain(self.previous_minimum).min()
    }
}

/// The penalty for flaps.
#[derive(Debug, Clone, Copy, Default)]
pub struct Damping {
    penalty: f64,
    as_of: Option<Instant>,
    suppressed: bool,
}

impl Damping {
    /// Whether the last call of [`Self::suppresses`] or [`Self::flap`] has left the path suppressed.
    #[must_use]
    pub fn is_suppressed(&self) -> bool {
        self.suppressed
    }

    /// The path has left Up.
    pub fn flap(&mut self, now: Instant) {
        self.decay(now);
        self.penalty = (self.penalty + FLAP_PENALTY).min(penalty_max());
        self.suppressed |= self.penalty >= SUPPRESS_AT;
    }

    /// Whether the path must not return to Up yet.
    pub fn suppresses(&mut self, now: Instant) -> bool {
        self.decay(now);
        if self.penalty < REUSE_BELOW {
            self.suppressed = false;
        }
        self.suppressed
    }

    fn decay(&mut self, now: Instant) {
        if let Some(as_of) = self.as_of {
            let halvings = now.saturating_duration_since(as_of).as_secs_f64() / HALF_LIFE.as_secs_f64();
            self.penalty *= (-halvings).exp2();
        }
        self.as_of = Some(now);
    }

    /// When suppression ends; None if the path is not suppressed.
    fn released_at(&self) -> Option<Instant> {
        let as_of = self.as_of.filter(|_| self.suppressed)?;
        let halvings = (self.penalty / REUSE_BELOW).log2().max(0.0);
        // One extra millisecond ensures that the penalty is below the threshold.
        Some(as_of + HALF_LIFE.mul_f64(halvings) + Duration::from_millis(1))
    }
}

/// The maximum penalty. It decays to the reuse threshold within [`SUPPRESSED_MAX`].
fn penalty_max() -> f64 {
    REUSE_BELOW * (SUPPRESSED_MAX.as_secs_f64() / HALF_LIFE.as_secs_f64()).exp2()
}

#[cfg(test)]
mod tests;
