//! The QUIC tunnel for the UDP flows of a link whose other flows take TCP. It exists only on demand.
//! Each replica that cannot dial asks for its own.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tombolo_tunnel::limits::{HEAD_START, TRANSPORT_RETRY_PAUSES};
use tombolo_tunnel::{Transport, TransportChoice};

use super::Peer;
use crate::links::demand::HOLD;
use crate::links::member::Member;
use crate::links::{Action, Dial, TunnelInfo};

/// So many successful dials follow each other at once, because a load balancer chooses their replica.
const DIALS_WITHOUT_PAUSE: usize = 8;

#[derive(Debug, Default)]
pub(super) struct DatagramTunnel {
    wanted_until: Option<Instant>,
    /// Since when it has been wanted in vain.
    missing_since: Option<Instant>,
    /// Whether that is longer than a dial needs. UDP is probably blocked then, and no flow waits for it.
    is_overdue: bool,
    is_dialling: bool,
    dials: usize,
    /// The dials since the link last had all that it needs.
    attempts: usize,
    pause: Duration,
    paused_until: Option<Instant>,
}

impl DatagramTunnel {
    pub(super) fn on_use(&mut self, now: Instant) {
        self.wanted_until = Some(now + HOLD);
    }

    pub(super) fn is_wanted(&self, now: Instant) -> bool {
        self.wanted_until.is_some_and(|until| now < until)
    }

    pub(super) fn on_dial_ended(&mut self, is_success: bool, now: Instant) {
        self.is_dialling = false;
        self.attempts += 1;

        if !is_success || self.attempts >= DIALS_WITHOUT_PAUSE {
            let (first, longest) = TRANSPORT_RETRY_PAUSES;
            self.pause = (2 * self.pause).clamp(first, longest);
            self.paused_until = Some(now + self.pause);
        }
    }
}

impl Peer {
    pub(super) fn expects_quic(&self) -> bool {
        self.settings.transport == TransportChoice::Auto
            && !self.datagrams.is_overdue
            && self.quic_tunnels().next().is_none()
    }

    pub(super) fn keep_datagram_tunnel(&mut self, now: Instant) -> Vec<Action> {
        let asking = self.current().filter(|member| member.demanded.datagrams);
        let asking: BTreeSet<u64> = asking.map(|member| member.info.replica).collect();
        let is_wanted = self.settings.transport == TransportChoice::Auto
            && (!asking.is_empty() || self.datagrams.is_wanted(now));

        let own: Vec<TunnelInfo> = self
            .own_quic_tunnels()
            .map(|member| member.info.clone())
            .collect();
        let is_useless = |member: &Member| {
            let TunnelInfo { id, replica, .. } = member.info;
            let replaces = |other: &TunnelInfo| {
                other.id > id && (other.replica == replica || !asking.contains(&replica))
            };
            own.iter().any(replaces) || (!is_wanted && member.flows == 0)
        };
        let mut actions = self.retire_where(
            |member| member.job.is_for_datagrams() && is_useless(member),
            "no new UDP flow needs it",
        );

        self.measure_absence(is_wanted, now);
        let reached: BTreeSet<u64> = own.iter().map(|info| info.replica).collect();
        if is_wanted && (reached.is_empty() || !asking.is_subset(&reached)) {
            actions.extend(self.dial_for_datagrams(now));
        } else if self.own_quic_tunnels().all(Member::is_confirmed) {
            self.datagrams.attempts = 0;
            self.datagrams.pause = Duration::ZERO;
        }
        actions
    }

    fn measure_absence(&mut self, is_wanted: bool, now: Instant) {
        let patience = self.limit().wait() + HEAD_START;
        let is_present = self.quic_tunnels().next().is_some();
        let is_missing = is_wanted && !is_present && self.members.values().any(|member| !member.is_silent());

        let state = &mut self.datagrams;
        state.missing_since = is_missing.then(|| state.missing_since.unwrap_or(now));
        state.is_overdue |= state.missing_since.is_some_and(|since| now >= since + patience);
        state.is_overdue &= !is_present;
    }

    fn dial_for_datagrams(&mut self, now: Instant) -> Option<Action> {
        let served: Vec<SocketAddr> = self.served().map(|(address, _)| address).collect();
        let state = &mut self.datagrams;
        if state.is_dialling || state.paused_until.is_some_and(|until| now < until) {
            return None;
        }

        let address = served[state.dials.checked_rem(served.len())?];
        state.dials += 1;
        state.is_dialling = true;

        Some(Action::Dial(Dial {
            cluster: self.id.clone(),
            address,
            transport: TransportChoice::Quic,
            is_for_datagrams: true,
        }))
    }

    fn own_quic_tunnels(&self) -> impl Iterator<Item = &Member> {
        self.quic_tunnels()
            .filter(|member| member.dialled.is_some() && !member.job.is_old())
    }

    fn quic_tunnels(&self) -> impl Iterator<Item = &Member> {
        (self.members.values())
            .filter(|member| member.info.transport == Transport::Quic && !member.is_silent())
    }
}
