//! Leader election between the agent's replicas with a `coordination.k8s.io` Lease. Pure.
//!
//! The clocks of two nodes can differ by any amount. So a replica does not compare the times in the Lease with its own
//! clock. It measures with its monotonic clock how long the Lease has been *unchanged*. The leader steps down by its own
//! clock before another replica may take over.
//!
//! ```text
//!            the Lease is unchanged for LEASE_DURATION (SAME_POD_WAIT if this pod held it), or has no holder
//!  standby ─────────────────────────────────────────────────────────▶ try to acquire it ──written──▶ leader
//!     ▲                                                                                                │
//!     └──────────── another replica holds it, or it was not renewed for RENEW_DEADLINE ◀───────────────┘
//! ```
//! A leader that cannot reach a broker gives another replica a turn ([`Election::should_yield`]). A leader that cannot renew
//! the Lease still represents its cluster at the broker ([`Election::term`]). So the cluster stays connected while the API
//! server is unavailable.
//!
//! A slow API server cannot renew a short Lease in time. So the holder writes a duration that suits the server's answers
//! ([`Election::on_round`]), and all these times grow with it.
//!
//! Call order: [`Election::observe`] after each read; [`Election::next_write`] for the write to send; [`Election::written`]
//! after a successful write (after a failed one, read again); [`Election::is_leading`] before each action that only a leader
//! may take.

use std::time::{Duration, Instant};

/// How long an unchanged Lease blocks other replicas. Writes of the leader are delayed by at most this time when it dies.
/// Slices with local endpoints are not delayed.
pub const LEASE_DURATION: Duration = Duration::from_secs(5);

/// The duration with the slowest API server. It is enough for one that needs 5 s for each request.
const LEASE_DURATION_MAX: Duration = Duration::from_secs(30);

/// The Lease lasts for so many rounds of a read and a write. The renew deadline then covers three.
const ROUNDS_PER_LEASE: u32 = 5;

/// A leader steps down if it has not renewed the Lease for this long. The remaining time until [`LEASE_DURATION`] covers
/// requests in flight and clocks with different speeds.
pub const RENEW_DEADLINE: Duration = Duration::from_secs(3);

/// Replaces [`LEASE_DURATION`] if a previous process of this pod held the Lease. That process is dead, so only its requests
/// in flight matter.
pub const SAME_POD_WAIT: Duration = LEASE_DURATION.saturating_sub(RENEW_DEADLINE);

/// How long a leader may be without a broker that has a majority. After that it gives another replica a turn, which may
/// reach one. The time doubles with each turn, because all replicas may be affected and the cluster still needs a leader.
pub const NO_BROKER_TIMEOUT: Duration = Duration::from_secs(15);

/// Upper limit of the doubled time.
pub const NO_BROKER_TIMEOUT_MAX: Duration = Duration::from_secs(600);

/// How long such a leader does not acquire the Lease. If no other replica takes it, the leader continues.
pub const YIELD_DURATION: Duration = Duration::from_secs(3);

/// Time between two reads of the Lease, and between two renewals.
pub const RETRY_PERIOD: Duration = Duration::from_secs(1);

/// [`RENEW_DEADLINE`] for a Lease of this duration.
#[must_use]
pub fn renew_deadline(duration: Duration) -> Duration {
    Duration::from_millis(1_000 * duration.as_secs() * RENEW_DEADLINE.as_secs() / LEASE_DURATION.as_secs())
}

fn duration_for(round: Duration) -> Duration {
    Duration::from_secs((round * ROUNDS_PER_LEASE).as_secs()).clamp(LEASE_DURATION, LEASE_DURATION_MAX)
}

/// The observed Lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseRecord {
    /// Its holder; empty after a release.
    pub holder: String,
    pub resource_version: String,
    /// How often the holder has changed.
    pub transitions: i32,
    /// How long it blocks other replicas, according to its holder.
    pub duration: Duration,
}

/// The next write. It is valid only for the observed version of the Lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaseWrite {
    /// Create the missing Lease.
    Create,
    /// Renew or acquire the Lease.
    Replace {
        /// Expected resourceVersion.
        resource_version: String,
        /// New value of `leaseTransitions`.
        transitions: i32,
        /// Whether the holder changes, so that `acquireTime` must be set.
        acquires: bool,
    },
    /// Release the Lease.
    Release {
        /// Expected resourceVersion.
        resource_version: String,
        /// Value of `leaseTransitions`.
        transitions: i32,
    },
}

/// The election as one replica sees it.
#[derive(Debug)]
pub struct Election {
    own_identity: String,
    pod: String,
    /// The Lease, and since when it is unchanged. None before the first read.
    observed: Option<(Option<LeaseRecord>, Instant)>,
    /// The renew deadline. It counts from when the last successful renewal was *sent*.
    leads_until: Option<Instant>,
    /// The duration for the next write, in whole seconds.
    duration: Duration,
    /// How often this replica acquired the Lease.
    terms: u64,
    /// Since when it leads without a broker.
    no_broker_since: Option<Instant>,
    /// How long it may do so.
    yield_after: Duration,
    /// Until when it does not acquire the Lease.
    yielding_until: Option<Instant>,
}

impl Election {
    /// The replica in `pod`. Pod names are unique and contain no `_`. `process_id` is unique for each process in the pod.
    #[must_use]
    pub fn new(pod: &str, process_id: &str) -> Self {
        Self {
            own_identity: format!("{pod}_{process_id}"),
            pod: pod.to_owned(),
            observed: None,
            leads_until: None,
            duration: LEASE_DURATION,
            terms: 0,
            no_broker_since: None,
            yield_after: NO_BROKER_TIMEOUT,
            yielding_until: None,
        }
    }

    /// The holder identity of this replica.
    #[must_use]
    pub fn identity(&self) -> &str {
        &self.own_identity
    }

    /// The duration to write into the Lease.
    #[must_use]
    pub fn duration(&self) -> Duration {
        self.duration
    }

    /// How long a request of the leader may take, so that it ends before the next leader begins.
    #[must_use]
    pub fn time_in_flight(&self) -> Duration {
        self.observed_duration() - renew_deadline(self.observed_duration())
    }

    fn observed_duration(&self) -> Duration {
        let record = self.observed.as_ref().and_then(|(record, _)| record.as_ref());
        record.map_or(LEASE_DURATION, |record| {
            record.duration.clamp(LEASE_DURATION, LEASE_DURATION_MAX)
        })
    }

    /// Raises the duration after a slow read, so that the write of the same round has it.
    pub fn on_read(&mut self, took: Duration) {
        self.duration = self.duration.max(duration_for(2 * took));
    }

    /// Adapts the duration to the time that a round has taken. It falls no faster than time passes, so no renewal lets the Lease
    /// end earlier than the one before.
    pub fn on_round(&mut self, took: Duration) {
        self.duration = duration_for(took).max(self.duration - RETRY_PERIOD);
    }

    /// Records the Lease that was read at `now`. None if it does not exist.
    pub fn observe(&mut self, record: Option<LeaseRecord>, now: Instant) {
        let is_holder = record
            .as_ref()
            .is_some_and(|record| record.holder == self.own_identity);
        if !is_holder {
            self.leads_until = None;
        }
        self.terms += u64::from(is_holder && self.term().is_none());
        let is_unchanged = self.observed.as_ref().is_some_and(|(known, _)| *known == record);
        if !is_unchanged {
            self.observed = Some((record, now));
        }
    }

    /// Whether this leader must release the Lease now, because it had no broker with a majority for too long. Send
    /// [`Election::release`] after that. The replica stops leading at once.
    pub fn should_yield(&mut self, broker_reachable: bool, now: Instant) -> bool {
        if broker_reachable {
            self.yield_after = NO_BROKER_TIMEOUT;
        }
        if broker_reachable || !self.is_leading(now) {
            self.no_broker_since = None;
            return false;
        }
        let since = *self.no_broker_since.get_or_insert(now);
        if now.saturating_duration_since(since) < self.yield_after {
            return false;
        }
        self.no_broker_since = None;
        self.yield_after = (2 * self.yield_after).min(NO_BROKER_TIMEOUT_MAX);
        self.step_aside(now);
        true
    }

    /// Stops leading at once, and leaves the Lease to others for a while. Send [`Election::release`] after that.
    pub fn step_aside(&mut self, now: Instant) {
        self.yielding_until = Some(now + YIELD_DURATION);
        // Another replica can read the release and lead before this one receives the response.
        self.leads_until = None;
    }

    /// The write to send at `now`. None if the Lease belongs to another replica.
    #[must_use]
    pub fn next_write(&self, now: Instant) -> Option<LeaseWrite> {
        if self.yielding_until.is_some_and(|until| now < until) {
            return None;
        }
        let (record, since) = self.observed.as_ref()?;
        let Some(record) = record else {
            return Some(LeaseWrite::Create);
        };
        let is_holder = record.holder == self.own_identity;
        let wait = match record.holder.split_once('_') {
            Some((pod, _)) if pod == self.pod => self.time_in_flight(),
            _ => self.observed_duration(),
        };
        let is_free = record.holder.is_empty() || now.saturating_duration_since(*since) >= wait;
        (is_holder || is_free).then(|| LeaseWrite::Replace {
            resource_version: record.resource_version.clone(),
            transitions: record.transitions.saturating_add(i32::from(!is_holder)),
            acquires: !is_holder,
        })
    }

    /// Records the result of a write that was sent at `sent`.
    pub fn written(&mut self, record: LeaseRecord, sent: Instant, now: Instant) {
        let is_holder = record.holder == self.own_identity;
        self.observe(Some(record), now);
        self.leads_until = is_holder.then(|| sent + renew_deadline(self.observed_duration()));
    }

    /// Whether this replica leads at `now`.
    #[must_use]
    pub fn is_leading(&self, now: Instant) -> bool {
        self.leads_until().is_some_and(|end| now < end)
    }

    /// When this replica stops leading unless it renews the Lease. None if it does not lead.
    #[must_use]
    pub fn leads_until(&self) -> Option<Instant> {
        self.leads_until
    }

    /// The current term of this replica. A term lasts from acquiring the Lease until another holder, or none, is observed.
    /// Each term has a new number, even if this replica missed the terms of others.
    #[must_use]
    pub fn term(&self) -> Option<u64> {
        (self.holder()? == self.own_identity).then_some(self.terms)
    }

    /// The write that releases the Lease, so that the next leader need not wait. None if this replica does not hold it.
    #[must_use]
    pub fn release(&self) -> Option<LeaseWrite> {
        let (record, _) = self.observed.as_ref()?;
        let record = record
            .as_ref()
            .filter(|record| record.holder == self.own_identity)?;
        Some(LeaseWrite::Release {
            resource_version: record.resource_version.clone(),
            transitions: record.transitions,
        })
    }

    /// The holder of the Lease, if known.
    #[must_use]
    pub fn holder(&self) -> Option<&str> {
        let (record, _) = self.observed.as_ref()?;
        record.as_ref().map(|record| record.holder.as_str())
    }
}

#[cfg(test)]
mod tests;
