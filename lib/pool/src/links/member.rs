//! One tunnel that takes new flows.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tombolo_clusterset::{Link, LinkState};
use tombolo_tunnel::Transport;
use tombolo_tunnel::control::Demand;
use tombolo_tunnel::health::{Fitness, Health};

use super::job::Job;
use super::{TunnelInfo, TunnelStatus};

/// A new tunnel must stay Up so long before it replaces another. A peer at its limit completes the handshake
/// and then closes the tunnel, and the peer's side needs some answers too.
const CONFIRM_AFTER: Duration = Duration::from_millis(400);

#[derive(Debug)]
pub(super) struct Member {
    pub(super) info: TunnelInfo,
    /// The address that this side has dialled. None if the peer has dialled.
    pub(super) dialled: Option<SocketAddr>,
    pub(super) job: Job,
    pub(super) health: Health,
    /// Its flows in both directions.
    pub(super) flows: usize,
    /// What the dialling side was asked for in this tunnel.
    pub(super) demanded: Demand,
    /// None once that time has come.
    pub(super) confirm_at: Option<Instant>,
}

/// New flows take the tunnels with the lowest rank. The fields are compared in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    fitness: Fitness,
    is_for_datagrams: bool,
    is_inbound: bool,
    is_quic: bool,
    has_probes: bool,
    /// In a gap, new flows wait in a tunnel that is stalled already. The others then work at once afterwards.
    is_intact: bool,
}

impl Member {
    pub(super) fn new(info: TunnelInfo, dialled: Option<SocketAddr>, now: Instant) -> Self {
        Self {
            job: if info.health.has_probes {
                Job::Probes
            } else {
                Job::Flows
            },
            health: info.health,
            info,
            dialled,
            flows: 0,
            demanded: Demand::default(),
            confirm_at: Some(now + CONFIRM_AFTER),
        }
    }

    pub(super) fn on_status(&mut self, status: TunnelStatus) {
        self.health = status.health;
        self.flows = status.flows;
        self.job = self.job.next(status, self.dialled.is_some());
    }

    pub(super) fn link(&self) -> Link {
        Link {
            state: self.health.state,
            rtt: self.health.rtt,
            ..Link::default()
        }
    }

    /// Whether this side has dialled it for TCP flows or for probes, and keeps it.
    pub(super) fn is_current(&self) -> bool {
        self.dialled.is_some() && matches!(self.job, Job::Flows | Job::Probes)
    }

    pub(super) fn is_silent(&self) -> bool {
        self.health.is_silent()
    }

    /// Whether it shows that `address` works.
    pub(super) fn serves(&self, address: SocketAddr) -> bool {
        self.dialled == Some(address) && self.is_current() && !self.is_silent()
    }

    /// Whether it can take the place of another.
    pub(super) fn is_confirmed(&self) -> bool {
        self.confirm_at.is_none() && self.health.state == LinkState::Up && !self.is_silent()
    }

    pub(super) fn rank(&self) -> Rank {
        Rank {
            fitness: self.health.fitness(),
            is_for_datagrams: self.job.is_for_datagrams(),
            is_inbound: self.dialled.is_none(),
            is_quic: self.info.transport == Transport::Quic,
            has_probes: self.health.has_probes,
            is_intact: !self.health.is_stalled(),
        }
    }
}
