//! One process of a peer. A sign of life in any of its tunnels counts for all.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use tombolo_clusterset::{LinkProfile, LinkState, LinkTracker};

use super::path::{Path, ReplicaState, Sample, TunnelTraits, Verdict};
use super::{Cadence, PROBE_EVERY, RARE_PROBE_EVERY};
use crate::health::{Condition, Health};
use crate::liveness::{SILENT_PINGS, Signs};
use crate::metrics::Direction;

/// A new replica gets so many fast probes. Their shortest round trip orders the clusters.
const FIRST_PROBES: u32 = 10;

/// One silent TCP tunnel may only have lost a packet. Its replica stays Up for so many further round trips,
/// in which a retransmission or a new tunnel can answer.
const BENEFIT_ROUND_TRIPS: u32 = 4;

/// Linux repeats a lost packet so long after the round trip.
const RTO_MIN: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(super) struct Replica {
    profile: LinkProfile,
    paths: BTreeMap<u64, Path>,
    tracker: LinkTracker,
    /// The monitor's clock at the last tick.
    now: Instant,
    heard_at: Instant,
    probed_at: Instant,
    probes: u32,
}

impl Replica {
    pub(super) fn new(profile: LinkProfile, now: Instant) -> Self {
        Self {
            profile,
            paths: BTreeMap::new(),
            tracker: LinkTracker::new(profile),
            now,
            heard_at: now,
            probed_at: now,
            probes: 0,
        }
    }

    pub(super) fn add(&mut self, tunnel: u64, traits: TunnelTraits) {
        let path = Path::new(traits, self.profile.ping_interval, self.now);
        self.paths.insert(tunnel, path);
    }

    pub(super) fn remove(&mut self, tunnel: u64) {
        self.paths.remove(&tunnel);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    pub(super) fn heard_at(&self) -> Instant {
        self.heard_at
    }

    pub(super) fn observe(&mut self, sample: &mut impl FnMut(u64) -> Sample, now: Instant) {
        self.now = now;
        let has_handshake = self.any(|path| path.is_new);

        for (tunnel, path) in &mut self.paths {
            let sample = sample(*tunnel);
            // The pong of a stalled tunnel has waited for TCP's backoff, so its time is no round trip.
            if let Some(rtt) = sample.pong
                && !path.is_bypassed
            {
                self.tracker.on_pong(rtt, now.into_std());
            }
            path.observe(sample, now);
        }

        if self.any(|path| path.is_heard) {
            self.heard_at = now;
            self.tracker.on_heard(now.into_std());
        }
        if has_handshake || self.any(|path| path.sample.pong.is_some()) {
            self.bypass_stalled_tunnels();

            // Idle tunnels get their ping right after an answer, because the network is least likely to lose it then.
            for path in self
                .paths
                .values_mut()
                .filter(|path| path.is_due_for_idle_ping(now))
            {
                path.ping(now);
            }
        }
    }

    /// `are_others_overdue`: the cluster has other replicas, and none of them answers in time.
    pub(super) fn update_state(&mut self, are_others_overdue: bool) {
        if !self.has_benefit_of_doubt(are_others_overdue) {
            self.tracker.poll(self.now.into_std());
        }
    }

    /// Whether the probes should be fast.
    pub(super) fn is_in_doubt(&self) -> bool {
        let waits = |path: &Path| path.sample.awaits_answer || path.silence(self.now) >= self.answer_time();

        self.is_overdue()
            || matches!(self.tracker.state(), LinkState::Suspect | LinkState::Down)
            || self.any(|path| !path.is_bypassed && waits(path))
    }

    pub(super) fn is_idle(&self) -> bool {
        self.tracker.state() == LinkState::Up
            && self.asked_at().is_none()
            && self.paths.values().all(Path::is_idle)
    }

    /// The time until the next probe, if there is no doubt.
    pub(super) fn probe_in(&self, cadence: Cadence) -> Duration {
        let due = match cadence {
            Cadence::Passive => self.heard_at + RARE_PROBE_EVERY,
            _ if self.probes < FIRST_PROBES => self.now,
            Cadence::Rare if !self.any(|path| path.sample.has_flows) => self.probed_at + RARE_PROBE_EVERY,
            Cadence::Fast | Cadence::Usual | Cadence::Rare => self.probed_at + PROBE_EVERY,
        };
        due.saturating_duration_since(self.now)
    }

    /// The time until the state changes without an answer.
    pub(super) fn changes_in(&self) -> Option<Duration> {
        let wait = self
            .tracker
            .deadline()?
            .saturating_duration_since(self.now.into_std());
        Some(wait).filter(|wait| !wait.is_zero())
    }

    pub(super) fn probe(&mut self) {
        let is_asked = self.asked_at().is_some();
        let Some(path) = self.probe_tunnel().and_then(|tunnel| self.paths.get_mut(&tunnel)) else {
            return;
        };

        if !(is_asked && path.is_tcp() && path.is_pinged()) {
            self.tracker.on_ping_sent(self.now.into_std());
        }
        path.ping(self.now);
        self.probed_at = self.now;
        self.probes = self.probes.saturating_add(1);
    }

    /// Pings the tunnels that await an answer. If a probe is overdue, one more tunnel checks that.
    pub(super) fn ping_doubtful_tunnels(&mut self, cluster_heard_at: Instant) {
        let now = self.now;
        let answer_time = self.answer_time();
        let is_gap = self.is_gap();
        for path in self
            .paths
            .values_mut()
            .filter(|path| path.needs_ping(answer_time, is_gap, now))
        {
            path.ping(now);
        }

        let Some(asked_at) = self.asked_at() else { return };
        if !self.is_overdue() {
            return;
        }

        // In a gap, a ping would start the backoff of a tunnel whose flows are idle.
        let is_no_gap = cluster_heard_at >= asked_at + self.stall_time();
        let has_second = self.paths.values().filter(|path| path.is_pinged()).count() > 1;
        let may_ask = |path: &&mut Path| {
            !path.is_pinged() && (path.is_heard || is_no_gap || !(has_second || path.has_flows_at_risk()))
        };

        let candidates = self.paths.values_mut().filter(may_ask);
        if let Some(path) = candidates.min_by_key(|path| (!path.is_heard, path.has_flows_at_risk())) {
            path.ping(now);
        }
    }

    /// Whether the replica is down, and nothing arrives from it.
    fn is_gap(&self) -> bool {
        self.tracker.state() == LinkState::Down && self.silence() >= self.stall_time()
    }

    /// Whether it answers, and is not shutting down.
    pub(super) fn is_place_for_flows(&self) -> bool {
        self.is_alive() && self.any(|path| !path.sample.is_leaving)
    }

    pub(super) fn judge(&mut self, is_cluster_alive: bool) -> Vec<Verdict> {
        let signs = Signs {
            replica: self.is_alive(),
            cluster: is_cluster_alive,
            // A retired tunnel closes its own port, so a refusal there says nothing about the replica.
            replica_refusal: self.any(|path| path.sample.is_refused && !path.sample.is_leaving),
            ..Signs::default()
        };

        let replica = ReplicaState {
            signs,
            is_gap: self.is_gap(),
            is_asked: self.asked_at().is_some(),
        };
        let probe = self.probe_tunnel();
        let health = |(tunnel, path): (&u64, &Path)| self.health(path, probe == Some(*tunnel));
        let healths: Vec<Health> = self.paths.iter().map(health).collect();

        (self.paths.iter_mut().zip(healths))
            .map(|((tunnel, path), health)| path.judge(*tunnel, health, replica, self.now))
            .collect()
    }

    fn health(&self, path: &Path, has_probes: bool) -> Health {
        let link = self.tracker.link();
        let silence = path.silence(self.now);
        let has_probes = has_probes && path.is_tcp();
        let is_stalled = silence >= self.stall_time();

        let condition = match link.state {
            _ if path.is_bypassed && silence >= self.tracker.down_after() => Condition::Lost,
            LinkState::Up if is_stalled && has_probes && self.silence() >= self.answer_time() => {
                Condition::Unconfirmed
            }
            _ if is_stalled => Condition::Stalled,
            LinkState::Up | LinkState::Unknown => Condition::Good,
            LinkState::Suspect | LinkState::Down if self.silence() < self.stall_time() => Condition::Slow,
            LinkState::Suspect | LinkState::Down => Condition::Waiting,
        };

        Health {
            state: if condition == Condition::Lost {
                LinkState::Down
            } else {
                link.state
            },
            rtt: link.rtt,
            is_damped: self.tracker.is_damped(),
            condition,
            has_probes,
        }
    }

    /// The oldest of the best tunnels, so that both sides choose the same where only one of them dials.
    fn probe_tunnel(&self) -> Option<u64> {
        let best = self.paths.iter().min_by_key(|(_, path)| {
            let is_stalled = path.silence(self.now) >= self.stall_time();
            (
                path.is_bypassed,
                path.has_flows_at_risk() && !is_stalled,
                path.sample.is_leaving,
                path.traits.direction == Direction::Inbound,
                path.has_flows_at_risk(),
            )
        });
        best.map(|(tunnel, _)| *tunnel)
    }

    /// The replica has answered. A NAT or firewall that has dropped a stalled tunnel may have dropped the
    /// idle ones too. So these get a ping, before a new flow has to try them one by one.
    fn bypass_stalled_tunnels(&mut self) {
        let now = self.now;
        let stall_time = self.stall_time();
        let mut stalled_since = None;

        for path in self.paths.values_mut() {
            if !path.is_bypassed && path.silence(now) >= stall_time {
                path.is_bypassed = true;
                stalled_since = stalled_since.max(Some(now - path.silence(now)));
            }
        }

        let Some(since) = stalled_since else { return };
        for path in self.paths.values_mut().filter(|path| path.heard_at <= since) {
            path.ping(now);
        }
    }

    /// Whether the replica stays Up, because no second connection confirms its silence.
    fn has_benefit_of_doubt(&self, are_others_overdue: bool) -> bool {
        let Some(asked_at) = self.asked_at() else {
            return false;
        };
        if self.tracker.state() != LinkState::Up {
            return false;
        }

        let is_overdue = |path: &&Path| !path.is_bypassed && path.silence(self.now) > self.rtt();
        let overdue = || self.paths.values().filter(is_overdue);
        let has_witness = are_others_overdue || overdue().count() > 1;
        let was_repeated = self.now >= asked_at + RTO_MIN + 2 * self.rtt();

        // QUIC needs no second tunnel, because it has lost several pings by now and not only one.
        let is_no_accident = overdue().any(|path| !path.is_tcp()) || (has_witness && was_repeated);
        let is_confirmed = is_no_accident && self.silence() >= self.answer_time();

        let benefit = BENEFIT_ROUND_TRIPS * self.rtt() + self.profile.ping_interval;
        !is_confirmed && self.now < asked_at + self.tracker.suspect_after() + benefit
    }

    /// Whether it has just answered, or was not asked.
    fn is_alive(&self) -> bool {
        self.any(|path| path.is_answered) || self.asked_at().is_none_or(|at| at == self.now)
    }

    /// When the oldest unanswered probe was sent.
    fn asked_at(&self) -> Option<Instant> {
        self.tracker.unanswered_since().map(Instant::from_std)
    }

    pub(super) fn is_overdue(&self) -> bool {
        self.asked_at()
            .is_some_and(|at| self.now >= at + self.answer_time())
    }

    fn silence(&self) -> Duration {
        self.now - self.asked_at().unwrap_or(self.now).max(self.heard_at)
    }

    /// The time in which an answer usually arrives.
    fn answer_time(&self) -> Duration {
        self.rtt() + self.profile.ping_interval / 2
    }

    /// The silence after which new flows avoid a tunnel.
    fn stall_time(&self) -> Duration {
        (SILENT_PINGS * self.profile.ping_interval).max(2 * self.rtt())
    }

    /// The tracker has no round trip before the first answer, and after a loss.
    fn rtt(&self) -> Duration {
        let of_tunnels = || self.paths.values().map(|path| path.sample.rtt).min();
        self.tracker.link().rtt.or_else(of_tunnels).unwrap_or_default()
    }

    fn any(&self, condition: impl Fn(&Path) -> bool) -> bool {
        self.paths.values().any(condition)
    }
}
