//! The dials to one address of another cluster.

use std::time::{Duration, Instant};

use tombolo_daemon::backoff::Backoff;

use super::{REDIAL_BASE, REDIAL_MAX};

/// How often an address without a working tunnel is dialled while earlier dials still wait. They repeat their first packet
/// at growing intervals (RFC 9002 §6.2), so a new one finds the end of a gap sooner. A slow path needs the earlier ones.
const PROBE_EVERY: Duration = Duration::from_secs(1);

/// Dials that may wait at once for such an address.
const PROBES_MAX: usize = 6;

#[derive(Debug)]
pub(super) struct Address {
    running: usize,
    probe_at: Instant,
    /// No dial begins before this time.
    paused_until: Instant,
    backoff: Backoff,
    /// Whether the last dial has failed.
    is_failing: bool,
}

impl Address {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            running: 0,
            probe_at: now,
            paused_until: now,
            backoff: Backoff::decorrelated(REDIAL_BASE, REDIAL_MAX),
            is_failing: false,
        }
    }

    pub(super) fn running(&self) -> usize {
        self.running
    }

    pub(super) fn is_failing(&self) -> bool {
        self.is_failing
    }

    /// When to dial if no tunnel to this address works. None: after one of the running dials has ended.
    pub(super) fn probe_due(&self) -> Option<Instant> {
        match self.running {
            0 => Some(self.paused_until),
            running if running < PROBES_MAX => Some(self.probe_at),
            _ => None,
        }
    }

    /// Whether a further tunnel may be dialled. After a failure, one dial at a time tries again.
    pub(super) fn may_grow(&self, now: Instant) -> bool {
        now >= self.paused_until && !(self.is_failing && self.running > 0)
    }

    pub(super) fn on_dial_begun(&mut self, now: Instant) {
        self.running += 1;
        self.probe_at = now + PROBE_EVERY;
    }

    pub(super) fn on_dialled(&mut self) {
        self.running = self.running.saturating_sub(1);
        self.is_failing = false;
    }

    pub(super) fn on_dial_failed(&mut self, now: Instant, rng: &mut impl rand::Rng) {
        self.running = self.running.saturating_sub(1);
        self.is_failing = true;
        self.pause(now, rng);
    }

    /// A tunnel was lost. A peer at its limit closes new tunnels at once, so the next dial waits too.
    pub(super) fn pause(&mut self, now: Instant, rng: &mut impl rand::Rng) {
        if now >= self.paused_until {
            self.paused_until = now + self.backoff.next(rng);
        }
    }

    /// A new tunnel has answered its first ping.
    pub(super) fn on_confirmed(&mut self) {
        self.backoff.reset();
    }
}
