//! Decides when the silence of a peer ends open flows.
//!
//! A reset cannot be undone, so it must gain something:
//!
//! | what is silent | ends | after |
//! |---|---|---|
//! | the tunnel, and the peer's host refuses its packets | the tunnel | 1 s |
//! | the replica, and its host refuses the packets of another tunnel | the tunnel | 1 s |
//! | the replica | flows that have another place to go | `reset_after` |
//! | the replica, while another one answers | the tunnel | `reset_after` |
//! | a QUIC tunnel, while its replica answers in another | the tunnel | `reset_after` |
//! | anything else | the tunnel | 2 minutes |
//!
//! A silence begins with a ping ([`crate::monitor`]). Answers and payload end it.
//! Time in which this process did not run does not count. A reset also waits for the end of the flow's [promise](crate::promise).

use std::time::Duration;

use tokio::time::Instant;

/// Default of the silence after which flows are reset if a new connection could succeed.
pub const RESET_AFTER: Duration = Duration::from_secs(5);

/// Silence after which flows are reset although they have no other place: about when TCP gives up a new
/// connection.
pub const SILENCE_MAX: Duration = Duration::from_secs(120);

/// Silence after which a refusal is believed. Refusals are not authenticated, and a live peer disproves them.
const REFUSED_AFTER: Duration = Duration::from_secs(1);

/// Silence after which a UDP flow ends if it has another place. Its datagrams are lost while it waits, and
/// the next one begins a new flow.
pub(crate) const DATAGRAMS_MOVE_AFTER: Duration = Duration::from_secs(1);

/// So many pings without a sign of life make a silence.
pub(crate) const SILENT_PINGS: u32 = 3;

/// One tick counts for at most so many intervals. The rest was a pause of this process.
pub(crate) const TICK_INTERVALS_MAX: u32 = 2;

/// A tunnel that loses its last packets sends them again after about three round trips, and doubles that time
/// with each loss. So many round trips allow two losses.
const PATIENT_ROUND_TRIPS: u32 = 24;

/// What one tunnel has received so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReceiveCounts {
    /// Everything authenticated.
    pub arrivals: u64,
    /// What shows that the peer receives too.
    pub answers: u64,
    /// Bytes that the readers of flows have taken. They may have arrived long ago.
    pub payload: u64,
}

impl ReceiveCounts {
    /// Whether the tunnel has worked since `earlier`. The peer's own pings do not show that, because they
    /// also pass a path that is lost in the other direction.
    #[must_use]
    pub fn has_sign_since(self, earlier: Self) -> bool {
        let has_payload = self.arrivals != earlier.arrivals && self.payload != earlier.payload;
        self.answers != earlier.answers || has_payload
    }
}

/// What has arrived since the last tick.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Signs {
    /// Something in this tunnel.
    pub tunnel: bool,
    /// An answer of the same process, in any tunnel.
    pub replica: bool,
    /// An answer of any gateway of the same cluster.
    pub cluster: bool,
    /// The peer's host has reported that nothing listens at its port.
    pub refusal: bool,
    /// The same for any tunnel of the same process. The next process may have the port of this one already.
    pub replica_refusal: bool,
}

/// Why a tunnel is given up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Loss {
    /// The process has ended.
    #[error("the peer is gone: its host refuses the packets")]
    PeerGone,
    /// The cluster answers in other tunnels.
    #[error("nothing arrives in this tunnel, although the peer's cluster answers in others")]
    PathLost,
    /// Nothing has arrived for [`SILENCE_MAX`].
    #[error("nothing has arrived from the peer for {} s", SILENCE_MAX.as_secs())]
    Silent,
}

/// The settings of [`Liveness`].
#[derive(Debug, Clone, Copy)]
pub struct Timing {
    /// Interval of pings, and of ticks.
    pub ping_every: Duration,
    /// See [`RESET_AFTER`].
    pub reset_after: Duration,
    /// Whether the transport reports a broken path itself, as TCP does with a reset.
    pub reports_breaks: bool,
}

/// The silence of one tunnel. Call [`Liveness::tick`] at the interval of pings.
#[derive(Debug, Clone)]
pub struct Liveness {
    timing: Timing,
    last_tick: Instant,
    tunnel_silence: Duration,
    replica_silence: Duration,
    cluster_silence: Duration,
    /// The part of the tunnel's silence in which the whole cluster was silent, up to when it was last heard
    /// again.
    gap: Duration,
    is_refused: bool,
    is_replica_refused: bool,
}

impl Liveness {
    /// For a tunnel that has just opened.
    #[must_use]
    pub fn new(timing: Timing, now: Instant) -> Self {
        Self {
            timing,
            last_tick: now,
            tunnel_silence: Duration::ZERO,
            replica_silence: Duration::ZERO,
            cluster_silence: Duration::ZERO,
            gap: Duration::ZERO,
            is_refused: false,
            is_replica_refused: false,
        }
    }

    /// Counts the time since the last tick, and returns how much that was.
    pub fn tick(&mut self, signs: Signs, now: Instant) -> Duration {
        let elapsed = now.saturating_duration_since(self.last_tick);
        let step = elapsed.min(TICK_INTERVALS_MAX * self.timing.ping_every);
        self.last_tick = now;

        if signs.tunnel {
            *self = Self::new(self.timing, now);
            return step;
        }

        let after = |silence, is_heard| if is_heard { Duration::ZERO } else { silence + step };
        let hears_cluster = signs.replica || signs.cluster;
        self.tunnel_silence += step;
        if hears_cluster && !self.hears_cluster() {
            self.gap += self.cluster_silence + step;
        }

        self.replica_silence = after(self.replica_silence, signs.replica);
        self.cluster_silence = after(self.cluster_silence, hears_cluster);
        self.is_refused |= signs.refusal;

        // After a gap, a refusal can concern a dial that the peer has given up meanwhile.
        let begins_silence = signs.replica_refusal && self.replica_silence < REFUSED_AFTER;
        self.is_replica_refused = begins_silence || (self.is_replica_refused && !signs.replica);

        step
    }

    /// How long nothing has arrived in this tunnel.
    #[must_use]
    pub fn tunnel_silence(&self) -> Duration {
        self.tunnel_silence
    }

    /// The silence after a tick of `step`.
    #[must_use]
    pub fn check(&self, step: Duration) -> SilenceCheck {
        SilenceCheck {
            step,
            reset_after: self.timing.reset_after,
            tunnel_silence: self.tunnel_silence,
            replica_silence: self.replica_silence,
            hears_cluster: self.hears_cluster(),
        }
    }

    /// Whether a new flow could reach the peer's cluster.
    #[must_use]
    pub fn hears_cluster(&self) -> bool {
        self.cluster_silence < self.threshold()
    }

    /// Whether the tunnel is to be closed, with all its flows. `rtt` includes the time in queues.
    #[must_use]
    pub fn loss(&self, rtt: Duration) -> Option<Loss> {
        let is_port_gone = self.is_refused && self.tunnel_silence >= REFUSED_AFTER;
        let is_replica_gone = self.is_replica_refused && self.replica_silence >= REFUSED_AFTER;
        if is_port_gone || is_replica_gone {
            return Some(Loss::PeerGone);
        }
        if self.cluster_silence >= SILENCE_MAX {
            return Some(Loss::Silent);
        }

        let is_overdue = self.tunnel_silence >= self.tunnel_silence_max(rtt);
        (self.hears_cluster() && is_overdue).then_some(Loss::PathLost)
    }

    /// The shortest time from the last tick until silence can reset a flow. Only a peer that is gone ends flows earlier.
    #[must_use]
    pub fn earliest_reset(&self, rtt: Duration) -> Duration {
        let of_flows = self.timing.reset_after.saturating_sub(self.replica_silence);
        let of_tunnel = self.tunnel_silence_max(rtt).saturating_sub(self.tunnel_silence);

        of_flows.min(of_tunnel)
    }

    /// The silence after which the tunnel is lost if its cluster answers in others.
    fn tunnel_silence_max(&self, rtt: Duration) -> Duration {
        let hears_replica = self.replica_silence < self.timing.reset_after;
        let patience = match hears_replica && self.timing.reports_breaks {
            true => SILENCE_MAX,
            false => self.timing.reset_after.max(PATIENT_ROUND_TRIPS * rtt),
        };

        // The pause between retransmissions has doubled during the gap, so the next one may take as long
        // again.
        2 * self.gap + patience
    }

    fn threshold(&self) -> Duration {
        SILENT_PINGS * self.timing.ping_every
    }
}

/// The silence of a tunnel at one tick, as its flows judge it.
#[derive(Debug, Clone, Copy)]
pub struct SilenceCheck {
    pub(crate) step: Duration,
    pub(crate) reset_after: Duration,
    pub(crate) tunnel_silence: Duration,
    pub(crate) replica_silence: Duration,
    pub(crate) hears_cluster: bool,
}

/// Decides whether one flow of a silent peer is reset.
#[derive(Debug, Clone, Copy, Default)]
pub struct Patience {
    /// How long the flow has had another place, without a break.
    had_alternative: Duration,
}

impl Patience {
    /// Whether the flow will be reset if nothing changes.
    pub(crate) fn is_running_out(self) -> bool {
        !self.had_alternative.is_zero()
    }

    /// Counts a tick of `step`. The flow is reset after a `silence` of `limit`, if it had another place for
    /// the second half of that. So a cluster that returns from an outage a moment before the others takes no
    /// flows from them.
    pub fn runs_out(
        &mut self,
        silence: Duration,
        limit: Duration,
        step: Duration,
        has_alternative: impl FnOnce() -> bool,
    ) -> bool {
        if silence <= limit / 2 || !has_alternative() {
            self.had_alternative = Duration::ZERO;
            return false;
        }

        self.had_alternative += step;
        silence >= limit && self.had_alternative >= limit / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(100);
    const RTT: Duration = Duration::from_millis(30);

    const NOTHING: Signs = Signs {
        tunnel: false,
        replica: false,
        cluster: false,
        refusal: false,
        replica_refusal: false,
    };
    const TUNNEL: Signs = Signs {
        tunnel: true,
        ..NOTHING
    };
    const REPLICA: Signs = Signs {
        replica: true,
        ..NOTHING
    };
    const CLUSTER: Signs = Signs {
        cluster: true,
        ..NOTHING
    };
    const REFUSAL: Signs = Signs {
        refusal: true,
        ..NOTHING
    };

    fn liveness(is_tcp: bool, now: Instant) -> Liveness {
        let timing = Timing {
            ping_every: TICK,
            reset_after: RESET_AFTER,
            reports_breaks: is_tcp,
        };
        Liveness::new(timing, now)
    }

    /// Each phase has its signs for so many ticks. `expected` has the tick of the loss.
    #[track_caller]
    fn check(is_tcp: bool, phases: &[(Signs, usize)], expected: Option<(u32, Loss)>) {
        let start = Instant::now();
        let mut liveness = liveness(is_tcp, start);
        let signs = phases
            .iter()
            .flat_map(|(signs, ticks)| std::iter::repeat_n(*signs, *ticks));

        let found = signs.zip(1..).find_map(|(signs, tick)| {
            liveness.tick(signs, start + tick * TICK);
            Some((tick, liveness.loss(RTT)?))
        });
        assert_eq!(found, expected);
    }

    #[test]
    fn answers_and_payload_are_signs_of_life() {
        // (arrivals, answers, payload, sign)
        let table = [
            (1, 1, 0, true),
            (1, 0, 1, true),
            (1, 0, 0, false),
            (0, 0, 1, false),
        ];

        for (arrivals, answers, payload, expected) in table {
            let received = ReceiveCounts {
                arrivals,
                answers,
                payload,
            };
            assert_eq!(
                received.has_sign_since(ReceiveCounts::default()),
                expected,
                "{received:?}"
            );
        }
    }

    #[test]
    fn the_only_path_is_kept_for_two_minutes() {
        for is_tcp in [false, true] {
            check(is_tcp, &[(NOTHING, 1_190), (TUNNEL, 1), (NOTHING, 1_190)], None);
            check(is_tcp, &[(NOTHING, 2_000)], Some((1_200, Loss::Silent)));
        }
    }

    #[test]
    fn a_silent_replica_is_given_up_if_another_answers() {
        for is_tcp in [false, true] {
            check(is_tcp, &[(CLUSTER, 100)], Some((50, Loss::PathLost)));
        }
    }

    #[test]
    fn only_tcp_reports_its_own_broken_path() {
        check(false, &[(REPLICA, 100)], Some((50, Loss::PathLost)));
        check(true, &[(REPLICA, 2_000)], Some((1_200, Loss::PathLost)));
    }

    #[test]
    fn a_tunnel_has_time_for_its_backoff_after_a_gap() {
        for signs in [REPLICA, CLUSTER] {
            check(false, &[(NOTHING, 300), (signs, 310), (TUNNEL, 100)], None);
            check(
                false,
                &[(NOTHING, 300), (signs, 400)],
                Some((652, Loss::PathLost)),
            );
        }
    }

    #[test]
    fn short_gaps_do_not_keep_a_lost_tunnel() {
        let phases = [(CLUSTER, 26), (NOTHING, 4)].repeat(100);

        check(false, &phases, Some((70, Loss::PathLost)));
    }

    #[test]
    fn a_refusal_counts_only_if_the_peer_stays_silent() {
        check(false, &[(REFUSAL, 1), (NOTHING, 20)], Some((10, Loss::PeerGone)));
        check(false, &[(REFUSAL, 5), (TUNNEL, 1), (NOTHING, 100)], None);
    }

    #[test]
    fn a_refusal_in_another_tunnel_counts_only_if_the_replica_stays_silent() {
        let refusal = Signs {
            replica_refusal: true,
            ..NOTHING
        };

        check(false, &[(refusal, 1), (CLUSTER, 20)], Some((10, Loss::PeerGone)));
        check(false, &[(refusal, 5), (REPLICA, 1), (NOTHING, 100)], None);
        check(false, &[(NOTHING, 70), (refusal, 1), (NOTHING, 100)], None);
    }

    #[test]
    fn the_earliest_reset_follows_the_silence_that_can_end_a_flow() {
        // (TCP, the signs of 3 s, the seconds that are left)
        let table = [
            (false, TUNNEL, 5),
            (false, NOTHING, 2),
            (false, CLUSTER, 2),
            (false, REPLICA, 2),
            (true, NOTHING, 2),
            (true, REPLICA, 5),
        ];
        for (is_tcp, signs, expected) in table {
            let start = Instant::now();
            let mut liveness = liveness(is_tcp, start);
            for tick in 1..=30 {
                liveness.tick(signs, start + tick * TICK);
            }

            let expected = Duration::from_secs(expected);
            assert_eq!(liveness.earliest_reset(RTT), expected, "{is_tcp} {signs:?}");
        }
    }

    #[test]
    fn a_pause_of_this_process_is_no_silence() {
        let start = Instant::now();
        let mut liveness = liveness(false, start);

        liveness.tick(CLUSTER, start + 2 * SILENCE_MAX);

        assert_eq!(liveness.loss(RTT), None);
        assert_eq!(liveness.tunnel_silence(), 2 * TICK);
    }

    #[test]
    fn a_flow_is_reset_only_if_it_has_had_another_place() {
        let reset_at = |alternative_from: u32| {
            let mut patience = Patience::default();
            (1..1_000)
                .find(|tick| patience.runs_out(*tick * TICK, RESET_AFTER, TICK, || *tick >= alternative_from))
        };

        assert_eq!(reset_at(0), Some(50));
        assert_eq!(reset_at(300), Some(324));
        assert_eq!(reset_at(u32::MAX), None);
    }
}
