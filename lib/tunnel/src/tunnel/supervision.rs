//! Samples one tunnel for its monitor, and carries out the verdicts.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::{Tunnel, TunnelEvent};
use crate::flow_table::PathChange;
use crate::health::Health;
use crate::limits::{BUSY_BYTES, RECLAIM_EVERY, UPDATES_WAITING_MAX};
use crate::liveness::{Loss, ReceiveCounts, SilenceCheck};
use crate::metrics::ResetReason;
use crate::monitor::{Sample, TunnelTraits, Verdict};
use crate::tunnel_state::micros;

/// The time over which a tunnel counts as busy or not.
const BUSY_PERIOD: Duration = Duration::from_millis(500);

/// Below this silence, no flow needs a look. It is less than half of the shortest time until a reset.
const HARMLESS_SILENCE: Duration = Duration::from_millis(300);

/// The state between two ticks of a tunnel.
#[derive(Debug)]
pub(super) struct Supervision {
    tunnel: Tunnel,
    reclaimed_at: Instant,
    /// When the payload was last counted, and the count.
    payload: (Instant, u64),
    held_since: Option<Instant>,
}

impl Supervision {
    pub(super) fn new(tunnel: Tunnel, now: Instant) -> Self {
        Self {
            tunnel,
            reclaimed_at: now,
            payload: (now, 0),
            held_since: None,
        }
    }

    pub(super) fn traits(&self) -> TunnelTraits {
        TunnelTraits {
            replica: self.tunnel.replica(),
            transport: self.tunnel.transport(),
            direction: self.tunnel.direction(),
            reset_after: self.tunnel.0.reset_after,
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.tunnel.close_reason().is_some()
    }

    pub(super) fn sample(&self) -> Sample {
        let state = &self.tunnel.0;
        // Taken first, so that the counts include it.
        let pong = state.signals.take_pong();
        let carrier = state.carrier.sample();
        let has_flows = self.tunnel.open_flows() > 0;
        let is_acknowledged_since = |since: Instant| state.carrier.is_acknowledged_within(since.elapsed());

        Sample {
            received: ReceiveCounts {
                arrivals: carrier.arrivals,
                answers: carrier.answers,
                payload: state.traffic.received.load(Ordering::Relaxed),
            },
            pong,
            rtt: carrier.rtt.unwrap_or(state.rtt_min()),
            is_refused: carrier.is_refused,
            awaits_answer: state.signals.awaits_answer(),
            has_keepalive_answer: has_flows && self.held_since.is_some_and(is_acknowledged_since),
            has_flows,
            is_leaving: state.is_leaving(),
        }
    }

    pub(super) fn apply(&mut self, verdict: Verdict, now: Instant) {
        let tunnel = &self.tunnel;
        let state = &tunnel.0;
        if let Some(stop) = state.context.stops_at.get() {
            state.table.set_stop(*stop, !state.context.reversible);
        }
        state
            .table
            .set_earliest_reset(verdict.earliest_reset.map(|left| now + left));

        // A peer that is gone hands nothing to a server, so its flows need not wait for their promises.
        if let Some(loss) = verdict.loss
            && (loss == Loss::PeerGone || now >= state.table.kept_until())
        {
            return state.close(reset_reason(loss), &loss.to_string());
        }
        if state.table.backlog() > UPDATES_WAITING_MAX {
            return state.close(
                ResetReason::ProtocolError,
                "the peer does not read the control stream",
            );
        }

        state.carrier.set_held(verdict.is_held);
        self.held_since = verdict.is_held.then(|| self.held_since.unwrap_or(now));
        if verdict.sends_ping {
            state.signals.clear_question();
            state.signals.ping.notify_one();
        }
        if tunnel.age() > state.context.limits.tunnel_age {
            tunnel.retire("the tunnel is too old");
        }
        // A QUIC peer may change its address, which cuts need to know.
        state.named.lock().update(tunnel.remote_addr());

        self.publish(verdict.health);
        self.reset_flows(verdict.silence, now);
        self.measure_payload(now);
        self.reclaim(now);
    }

    fn publish(&self, health: Health) {
        let state = &self.tunnel.0;
        if let Some(rtt) = health.rtt {
            state.rtt_min_micros.fetch_min(micros(rtt), Ordering::Relaxed);
        }

        let was_silent = state.is_silent();
        if (state.health).send_if_modified(|old| std::mem::replace(old, health).differs_from(health)) {
            state.send_event(TunnelEvent::HealthChanged);
        }

        let is_silent = health.is_silent();
        if is_silent != was_silent {
            state.table.report(PathChange::Silence(is_silent));
        }
    }

    /// Resets the flows that are better off elsewhere.
    fn reset_flows(&self, check: SilenceCheck, now: Instant) {
        let state = &self.tunnel.0;
        if check.tunnel_silence < HARMLESS_SILENCE {
            return;
        }

        for flow in state.table.all() {
            if flow.has_lost_patience(check) && flow.kept_until().is_none_or(|until| now >= until) {
                state.reset_flow(&flow, ResetReason::Failover);
            } else if flow.is_losing_patience() {
                // This tunnel may work although the probes are lost.
                state.signals.on_question();
            }
        }
    }

    fn measure_payload(&mut self, now: Instant) {
        let (counted_at, before) = self.payload;
        if now < counted_at + BUSY_PERIOD {
            return;
        }

        let traffic = &self.tunnel.0.traffic;
        let total = traffic.sent.load(Ordering::Relaxed) + traffic.received.load(Ordering::Relaxed);
        traffic
            .is_busy
            .store(total - before >= BUSY_BYTES, Ordering::Relaxed);
        self.payload = (now, total);
    }

    fn reclaim(&mut self, now: Instant) {
        let state = &self.tunnel.0;
        let budget = &state.context.budget;
        state.metrics.windows(budget.used());

        let is_due = now >= self.reclaimed_at + RECLAIM_EVERY;
        if is_due && budget.is_short() && self.tunnel.open_flows() > 0 {
            self.reclaimed_at = now;
            state.table.reclaim();
        }
    }
}

fn reset_reason(loss: Loss) -> ResetReason {
    match loss {
        Loss::PeerGone => ResetReason::PeerGone,
        Loss::PathLost => ResetReason::PathLost,
        Loss::Silent => ResetReason::Silent,
    }
}
