//! The link monitor: decides when to ping the tunnels to one peer, and what their silence means. A peer is a sidecar, or all
//! gateways of a cluster. A *replica* is one of its processes.
//!
//! **Problem.** New calls must leave a lost cluster within a second. But one lost packet silences a TCP tunnel too, and pings at that
//! rate would cost gigabytes on an idle link.
//!
//! **Rule.**
//!
//! - Each replica gets regular pings, its *probes*, in one tunnel. That is one without flows, so that a lost probe delays no call.
//! - Probes are fast only while this side waits for an answer. Silence counts only while a ping is unanswered.
//! - Other tunnels get a ping when their own answer is overdue, or to confirm the silence of the probes.
//! - If only one tunnel is silent, new flows avoid that tunnel. If all are, the replica becomes *suspect* and then *down*.
//! - A *gap* is a time in which a replica is down and silent. Its other TCP tunnels are *held*: they send nothing, so that the kernel
//!   starts no backoff. A held tunnel gets a ping when the kernel's keepalive shows that it works.
//!
//! **Example.** An idle link has one probe a second. The network fails, and a call sends its request. No answer comes, so probes
//! follow every 100 ms, and a second tunnel gets a ping. After about 300 ms of silence in both, the replica is suspect, and new calls
//! go to another cluster. It is down 700 ms later. If the second tunnel had answered, only the first one would have lost its new flows.
//!
//! `docs/internals/timers.md` lists all times. The tests are those of `tombolo_pool::links`, because probes and dials work together.

mod path;
mod replica;

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use tombolo_clusterset::LinkProfile;

pub use self::path::{Sample, TunnelTraits, Verdict};
use self::replica::Replica;
use crate::liveness::TICK_INTERVALS_MAX;

/// The interval of [`Cadence::Usual`], and the longest one between two ticks.
pub const PROBE_EVERY: Duration = Duration::from_secs(1);

/// The interval of [`Cadence::Rare`].
pub const RARE_PROBE_EVERY: Duration = Duration::from_secs(15);

/// How often a peer is probed while this side waits for nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Cadence {
    /// One replica at the interval of pings. Calls bypass the tunnels, so only probes can notice a loss.
    Fast,
    /// Each replica every [`PROBE_EVERY`].
    #[default]
    Usual,
    /// Every [`RARE_PROBE_EVERY`] while there are no flows.
    Rare,
    /// Only after the peer's own probes have been missing for [`RARE_PROBE_EVERY`].
    Passive,
}

/// Watches the tunnels to one peer.
///
/// Call [`Monitor::tick`] at [`Monitor::deadline`], after a pong, and after a tunnel was added or removed.
#[derive(Debug)]
pub struct Monitor {
    profile: LinkProfile,
    cadence: Cadence,
    replicas: BTreeMap<u64, Replica>,
    last_tick: Instant,
    /// The time without the pauses of this process.
    clock: Instant,
    /// When the next pings are considered.
    round_at: Instant,
    is_idle: bool,
}

impl Monitor {
    /// No tunnels yet.
    #[must_use]
    pub fn new(profile: LinkProfile, now: Instant) -> Self {
        Self {
            profile,
            cadence: Cadence::default(),
            replicas: BTreeMap::new(),
            last_tick: now,
            clock: now,
            round_at: now,
            is_idle: true,
        }
    }

    /// It applies from the next tick on.
    pub fn set_cadence(&mut self, cadence: Cadence) {
        self.cadence = cadence;
    }

    /// A tunnel has opened. Later ones must have higher ids.
    pub fn add(&mut self, tunnel: u64, traits: TunnelTraits) {
        let new = || Replica::new(self.profile, self.clock);

        (self.replicas.entry(traits.replica).or_insert_with(new)).add(tunnel, traits);
    }

    /// A tunnel has closed.
    pub fn remove(&mut self, tunnel: u64) {
        self.replicas.retain(|_, replica| {
            replica.remove(tunnel);
            !replica.is_empty()
        });
    }

    /// Whether the next tick is far. [`Monitor::on_question`] is needed only then.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.is_idle
    }

    /// This side has sent something that the peer should answer.
    pub fn on_question(&mut self, now: Instant) {
        self.round_at = self.round_at.min(now + self.profile.ping_interval);
    }

    /// When the next tick is due.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        let changes = self.replicas.values().filter_map(Replica::changes_in);
        changes.fold(self.round_at, |first, wait| first.min(self.last_tick + wait))
    }

    /// Takes a sample of each tunnel, and returns what to do with each.
    pub fn tick(&mut self, mut sample: impl FnMut(u64) -> Sample, now: Instant) -> Vec<Verdict> {
        self.advance_clock(now);
        for replica in self.replicas.values_mut() {
            replica.observe(&mut sample, self.clock);
        }

        let are_all_overdue = self.replicas.len() > 1 && self.replicas.values().all(Replica::is_overdue);
        for replica in self.replicas.values_mut() {
            replica.update_state(are_all_overdue);
        }

        if now >= self.round_at {
            self.choose_pings();
            self.round_at = now + PROBE_EVERY;
        }

        let is_cluster_alive = self.replicas.values().any(Replica::is_place_for_flows);
        let replicas = self.replicas.values_mut();
        let verdicts = replicas
            .flat_map(|replica| replica.judge(is_cluster_alive))
            .collect();

        self.is_idle = self.cadence != Cadence::Fast && self.replicas.values().all(Replica::is_idle);
        if !self.is_idle {
            self.on_question(now);
        }
        if let Some(wait) = self.next_probe_in() {
            self.round_at = self.round_at.min(now + wait.max(self.profile.ping_interval));
        }

        verdicts
    }

    fn advance_clock(&mut self, now: Instant) {
        let elapsed = now.saturating_duration_since(self.last_tick);
        self.last_tick = now;

        if self.is_idle {
            self.clock += elapsed;
            return;
        }

        // A late tick shows that this process was paused. That time must not count as silence of the peer.
        self.clock += elapsed.min(TICK_INTERVALS_MAX * self.profile.ping_interval);
    }

    fn next_probe_in(&self) -> Option<Duration> {
        let replicas = self.replicas.values();
        replicas.map(|replica| replica.probe_in(self.cadence)).min()
    }

    /// A doubt about one replica probes all, because the link is as good as the best of them.
    fn choose_pings(&mut self) {
        let has_doubt = self.replicas.values().any(Replica::is_in_doubt);
        let cluster_heard_at = self.replicas.values().map(Replica::heard_at).max();

        for (place, replica) in self.replicas.values_mut().enumerate() {
            let is_fast = has_doubt || (self.cadence == Cadence::Fast && place == 0);
            if is_fast || replica.probe_in(self.cadence).is_zero() {
                replica.probe();
            }
            replica.ping_doubtful_tunnels(cluster_heard_at.unwrap_or(self.clock));
        }
    }
}
