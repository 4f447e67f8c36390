//! The dials to one address of another cluster.

use std::time::{Duration, Instant};

use tombolo_daemon::backoff::Backoff;
use tombolo_tunnel::TransportChoice;
use tombolo_tunnel::limits::TRANSPORT_RETRY_PAUSES;

use super::{REDIAL_BASE, REDIAL_MAX};

/// How often an address without a working tunnel is dialled while earlier dials still wait. They repeat their
/// first packet at growing intervals (RFC 9002 §6.2), so a new one finds the end of a gap sooner. A slow path
/// needs the earlier ones.
const REDIAL_EVERY: Duration = Duration::from_secs(1);

/// Dials that may wait at once for such an address.
const DIALS_MAX: usize = 6;

/// More failures than the dials that one restart of a gateway can break.
const FAILURES_BEFORE_WARNING: u32 = DIALS_MAX as u32 + 2;

/// After so many failures in a row, an address is dialled over QUIC only every [`RARE_QUIC_EVERY`]. If the link
/// works meanwhile, it is dialled at all only every [`RARE_REDIAL_EVERY`].
const FAILURES_BEFORE_RARE: u32 = 30;
const RARE_REDIAL_EVERY: Duration = Duration::from_secs(30);

/// A dial without an answer repeats whole packets over QUIC, and only a SYN over TCP.
const RARE_QUIC_EVERY: Duration = TRANSPORT_RETRY_PAUSES.1;

#[derive(Debug)]
pub(super) struct Address {
    transport: TransportChoice,
    running: usize,
    redial_at: Instant,
    /// When a dial has last used QUIC, or could have.
    quic_dialled_at: Instant,
    /// No dial begins before this time.
    paused_until: Instant,
    backoff: Backoff,
    /// Why the last dial has failed.
    pub(super) failure: Option<String>,
    /// The failures in a row.
    failures: u32,
    /// Those of them while the link was up.
    harmless_failures: u32,
    /// Whether its gateway has asked to leave a tunnel since the last dial.
    pub(super) is_leaving: bool,
    /// Since when the running dials have brought no tunnel.
    waits_since: Instant,
    /// Whether that is longer than a dial needs. As of the last poll.
    is_overdue: bool,
}

impl Address {
    pub(super) fn new(transport: TransportChoice, now: Instant) -> Self {
        Self {
            transport,
            running: 0,
            redial_at: now,
            quic_dialled_at: now,
            paused_until: now,
            backoff: Backoff::decorrelated(REDIAL_BASE, REDIAL_MAX),
            failure: None,
            failures: 0,
            harmless_failures: 0,
            is_leaving: false,
            waits_since: now,
            is_overdue: false,
        }
    }

    pub(super) fn running(&self) -> usize {
        self.running
    }

    /// `dial_time` is the time in which a dial should succeed.
    pub(super) fn poll(&mut self, dial_time: Duration, now: Instant) {
        self.is_overdue = self.running > 0 && now >= self.waits_since + dial_time;
    }

    /// The times at which the answers of this type can change.
    pub(super) fn deadlines(&self, dial_time: Duration) -> impl Iterator<Item = Instant> {
        let overdue_at = (self.running > 0).then(|| self.waits_since + dial_time);
        self.redial_due().into_iter().chain(overdue_at)
    }

    /// Whether a further tunnel can be expected soon.
    pub(super) fn is_promising(&self) -> bool {
        self.failure.is_none() && !self.is_overdue
    }

    /// When to dial if no tunnel to this address works. None: after one of the running dials has ended.
    pub(super) fn redial_due(&self) -> Option<Instant> {
        match self.running {
            _ if self.harmless_failures >= FAILURES_BEFORE_RARE => {
                Some(self.redial_at + (RARE_REDIAL_EVERY - REDIAL_EVERY))
            }
            _ if self.transport == TransportChoice::Quic && self.is_long_dead() => {
                Some(self.quic_dialled_at + RARE_QUIC_EVERY)
            }
            0 => Some(self.paused_until),
            running if running < DIALS_MAX => Some(self.redial_at),
            _ => None,
        }
    }

    /// Whether a further tunnel may be dialled. After a failure, one dial at a time tries again.
    pub(super) fn may_grow(&self, now: Instant) -> bool {
        now >= self.paused_until && !(self.failure.is_some() && self.running > 0)
    }

    /// Counts a dial, and returns its transport.
    pub(super) fn begin_dial(&mut self, now: Instant) -> TransportChoice {
        if self.running == 0 {
            self.waits_since = now;
        }
        self.running += 1;
        self.redial_at = now + REDIAL_EVERY;

        let skips_quic = self.is_long_dead() && now < self.quic_dialled_at + RARE_QUIC_EVERY;
        if skips_quic && self.transport == TransportChoice::Auto {
            return TransportChoice::H2;
        }
        self.quic_dialled_at = now;
        self.transport
    }

    pub(super) fn on_dialled(&mut self, now: Instant) {
        self.waits_since = now;
        self.running = self.running.saturating_sub(1);
        self.failure = None;
        self.failures = 0;
        self.harmless_failures = 0;
        self.is_leaving = false;
    }

    pub(super) fn on_dial_failed(&mut self, reason: String, now: Instant, rng: &mut impl rand::Rng) {
        self.running = self.running.saturating_sub(1);
        self.failure = Some(reason);
        self.failures = self.failures.saturating_add(1);
        self.harmless_failures = self.harmless_failures.saturating_add(1);
        self.pause(now, rng);
    }

    /// A tunnel was lost. A peer at its limit closes new tunnels at once, so the next dial waits too.
    pub(super) fn pause(&mut self, now: Instant, rng: &mut impl rand::Rng) {
        if now >= self.paused_until {
            self.paused_until = now + self.backoff.next(rng);
        }
    }

    /// Whether its dials keep failing beside a link that works.
    pub(super) fn is_useless(&self) -> bool {
        self.harmless_failures >= FAILURES_BEFORE_WARNING
    }

    /// The link is not up, so every address is urgent.
    pub(super) fn on_link_missing(&mut self) {
        self.harmless_failures = 0;
    }

    /// A new tunnel has stayed open.
    pub(super) fn on_confirmed(&mut self) {
        self.backoff.reset();
    }

    /// The link was just lost, or a new process of the other cluster has dialled. QUIC is worth a try again.
    pub(super) fn forget_failures(&mut self) {
        self.failures = 0;
    }

    fn is_long_dead(&self) -> bool {
        self.failures >= FAILURES_BEFORE_RARE
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "a test starts at any instant")]
mod tests {
    use super::*;

    #[test]
    fn no_flow_waits_for_dials_that_hang() {
        let dial_time = Duration::from_millis(350);
        let start = Instant::now();
        let mut address = Address::new(TransportChoice::Auto, start);
        address.begin_dial(start);
        address.begin_dial(start);

        address.on_dialled(start + dial_time / 2);
        address.poll(dial_time, start + dial_time);
        assert!(address.is_promising());

        address.poll(dial_time, start + 2 * dial_time);
        assert!(!address.is_promising());
    }
}
