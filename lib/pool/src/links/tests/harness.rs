//! The links and the monitor of one process, with a model of the other cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tombolo_clusterset::{ClusterId, LinkProfile, LinkState};
use tombolo_test_support::fixtures::cluster;
use tombolo_tunnel::liveness::{Loss, RESET_AFTER};
use tombolo_tunnel::monitor::{Cadence, Monitor, Sample, TunnelTraits};
use tombolo_tunnel::{Direction, Transport, TransportChoice};
use tombolo_wire::convert::LinkReport;

use crate::links::{
    Action, Dial, LinkSettings, Links, Offer, PeerCluster, TunnelId, TunnelInfo, TunnelStatus, Usage,
};

pub(super) const GATEWAY: &str = "127.13.0.2:7443";
pub(super) const SECOND: &str = "127.13.0.3:7443";

/// Linux repeats a lost packet so long after the round trip, and then doubles its pause.
const RTO_MIN: Duration = Duration::from_millis(200);

pub(super) fn address(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

pub(super) fn targets(gateways: &[&str], cadence: Cadence) -> BTreeMap<ClusterId, PeerCluster> {
    let target = PeerCluster {
        addresses: gateways.iter().map(|text| address(text)).collect(),
        cadence,
        ..PeerCluster::default()
    };
    [(cluster("kind"), target)].into()
}

pub(super) struct ModelTunnel {
    pub(super) info: TunnelInfo,
    pub(super) status: TunnelStatus,
    pub(super) sample: Sample,
    pub(super) pings: usize,
    pub(super) is_held: bool,
    unanswered: Vec<Ping>,
}

struct Ping {
    sent: Instant,
    /// When its answer arrives, or when TCP repeats it.
    due: Instant,
    is_lost: bool,
}

pub(super) struct Harness {
    pub(super) links: Links,
    pub(super) other: ClusterId,
    pub(super) now: Instant,
    pub(super) rng: StdRng,
    pub(super) rtt: Duration,
    /// The share of lost pings.
    pub(super) loss: f64,
    /// If set, each dial reaches one of so many replicas at once.
    pub(super) replicas: Option<u64>,
    pub(super) usage: Usage,
    pub(super) open: BTreeMap<TunnelId, ModelTunnel>,
    pub(super) answering: BTreeSet<TunnelId>,
    /// Dials that have no result yet.
    pub(super) dialling: Vec<Dial>,
    /// Each state that the link has had.
    pub(super) states: Vec<LinkState>,
    pub(super) losses: Vec<Loss>,
    monitor: Monitor,
    last_id: TunnelId,
    seen: Vec<Action>,
}

impl Harness {
    /// A gateway with QUIC alone.
    pub(super) fn new(gateways: &[&str], outbound_only: bool) -> Self {
        let settings = LinkSettings {
            outbound_only,
            transport: TransportChoice::Quic,
            ..LinkSettings::default()
        };
        Self::with(settings, gateways, Cadence::Usual)
    }

    pub(super) fn with(settings: LinkSettings, gateways: &[&str], cadence: Cadence) -> Self {
        let now = Instant::now();
        let mut links = Links::new(settings);
        assert_eq!(links.set_targets(&targets(gateways, cadence), now), []);
        let mut monitor = Monitor::new(LinkProfile::LAN, now.into());
        monitor.set_cadence(cadence);

        let mut harness = Self {
            links,
            other: cluster("kind"),
            now,
            rng: StdRng::seed_from_u64(7),
            rtt: Duration::from_millis(5),
            loss: 0.0,
            replicas: None,
            usage: Usage::default(),
            open: BTreeMap::new(),
            answering: BTreeSet::new(),
            dialling: Vec::new(),
            states: Vec::new(),
            losses: Vec::new(),
            monitor,
            last_id: 0,
            seen: Vec::new(),
        };
        harness.poll();
        harness
    }

    /// A link that is up with tunnel 1. Its probes are still fast.
    pub(super) fn connected() -> Self {
        let mut harness = Self::new(&[GATEWAY], false);
        harness.dialled(1, GATEWAY);
        harness.run_for(550);
        harness.seen();
        harness
    }

    /// An idle link with the default settings, whose dials succeed at once.
    pub(super) fn over_tcp(replicas: u64, rtt_ms: u64, cadence: Cadence) -> Self {
        let mut harness = Self::with(LinkSettings::default(), &[GATEWAY], cadence);
        harness.replicas = Some(replicas);
        harness.rtt = Duration::from_millis(rtt_ms);
        harness.run_for(5_000);
        harness.seen();
        harness
    }

    pub(super) fn poll(&mut self) {
        let has_pong = self.open.values().any(|tunnel| tunnel.sample.pong.is_some());
        if has_pong || self.monitor.deadline() <= self.now.into() {
            self.tick();
        }

        for (id, tunnel) in &self.open {
            self.links.on_status(&self.other, *id, tunnel.status);
        }
        self.links.on_usage(&self.other, self.usage, self.now);
        let actions = self.links.poll(self.now);
        self.act(actions);

        if self.states.last() != Some(&self.state()) {
            self.states.push(self.state());
        }
    }

    /// Advances the clock in steps of 10 ms.
    pub(super) fn run_for(&mut self, ms: u64) {
        for _ in 0..ms / 10 {
            self.now += Duration::from_millis(10);
            while let Some(dial) = self.dialling.first().filter(|_| self.replicas.is_some()) {
                self.dialled(self.last_id + 1, &dial.address.to_string());
            }

            self.deliver_pongs();
            self.poll();
        }
    }

    /// A flow sends a request in the tunnel.
    pub(super) fn ask(&mut self, id: TunnelId) {
        self.tunnel(id).status.flows += 1;
        self.tunnel(id).sample.awaits_answer = true;
        self.monitor.on_question(self.now.into());
    }

    /// Nothing passes any more, also no dial.
    pub(super) fn cut(&mut self) {
        self.replicas = None;
        self.answering.clear();
    }

    pub(super) fn tunnel(&mut self, id: TunnelId) -> &mut ModelTunnel {
        self.open.get_mut(&id).unwrap()
    }

    /// The pings of the tunnels that get any in this time.
    pub(super) fn pings_in(&mut self, ms: u64) -> BTreeMap<TunnelId, usize> {
        self.open.values_mut().for_each(|tunnel| tunnel.pings = 0);
        self.run_for(ms);

        let all = self.open.iter().map(|(id, tunnel)| (*id, tunnel.pings));
        all.filter(|(_, pings)| *pings > 0).collect()
    }

    pub(super) fn dialled(&mut self, id: TunnelId, gateway: &str) {
        let at = self
            .dialling
            .iter()
            .position(|dial| dial.address == address(gateway));
        let dial = self.dialling.remove(at.unwrap());
        let transport = match dial.transport {
            TransportChoice::Quic => Transport::Quic,
            TransportChoice::Auto | TransportChoice::H2 => Transport::H2,
        };

        let info = self.add(id, gateway, transport, Direction::Outbound);
        let actions = self.links.on_dialled(&dial, info, self.now);
        self.act(actions);
    }

    pub(super) fn fail_dials(&mut self) {
        for dial in std::mem::take(&mut self.dialling) {
            self.links
                .on_dial_failed(&dial, "connection refused".to_owned(), self.now, &mut self.rng);
        }
    }

    pub(super) fn inbound(&mut self, id: TunnelId) {
        let info = self.add(id, "127.13.0.2:50000", Transport::Quic, Direction::Inbound);
        self.links.on_inbound(&self.other, info, self.now);
    }

    pub(super) fn close(&mut self, id: TunnelId) {
        self.open.remove(&id);
        self.monitor.remove(id);
        self.links
            .on_closed(&self.other, id, "gone", self.now, &mut self.rng);
    }

    /// The dial of [`Harness::new`].
    pub(super) fn dial(&self) -> Action {
        Action::Dial(Dial {
            cluster: self.other.clone(),
            address: address(GATEWAY),
            transport: TransportChoice::Quic,
            is_for_datagrams: false,
        })
    }

    /// The number of dials since the last look at the actions.
    pub(super) fn dials(&mut self) -> usize {
        self.seen()
            .iter()
            .filter(|action| matches!(action, Action::Dial(_)))
            .count()
    }

    pub(super) fn offer(&self) -> Offer {
        self.links.offer(&self.other).unwrap()
    }

    pub(super) fn tunnels(&self) -> Vec<TunnelId> {
        self.offer().tunnels
    }

    pub(super) fn preferred(&self) -> Vec<TunnelId> {
        self.tunnels()[..self.offer().preferred].to_vec()
    }

    pub(super) fn state(&self) -> LinkState {
        self.links.links()[&self.other].state
    }

    pub(super) fn report(&self) -> LinkReport {
        self.links.reports()[&self.other].clone()
    }

    pub(super) fn seen(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.seen)
    }

    fn add(&mut self, id: TunnelId, remote: &str, transport: Transport, direction: Direction) -> TunnelInfo {
        let replica =
            self.rng.random_range(0..self.replicas.unwrap_or(1)) + 100 * u64::from(remote == SECOND);
        self.monitor.add(
            id,
            TunnelTraits {
                replica,
                transport,
                direction,
                reset_after: RESET_AFTER,
            },
        );

        let status = TunnelStatus::default();
        let info = TunnelInfo {
            id,
            transport,
            remote: address(remote),
            replica,
            health: status.health,
        };
        let sample = Sample {
            rtt: self.rtt,
            ..Sample::default()
        };
        self.open.insert(
            id,
            ModelTunnel {
                info: info.clone(),
                status,
                sample,
                pings: 0,
                is_held: false,
                unanswered: Vec::new(),
            },
        );
        self.answering.insert(id);
        self.last_id = id;

        self.tick();
        TunnelInfo {
            health: self.open[&id].status.health,
            ..info
        }
    }

    fn act(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Dial(ref dial) => self.dialling.push(dial.clone()),
                Action::Retire { tunnel, .. } if self.open[&tunnel].status.flows == 0 => self.close(tunnel),
                Action::Retire { tunnel, .. } => self.tunnel(tunnel).sample.is_leaving = true,
                Action::Demand { .. } | Action::Close { .. } => {}
            }
            self.seen.push(action);
        }
    }

    fn tick(&mut self) {
        let now = self.now;
        let sample = |id| {
            let tunnel = self.open.get_mut(&id).unwrap();
            Sample {
                pong: tunnel.sample.pong.take(),
                has_flows: tunnel.status.flows > 0,
                ..tunnel.sample
            }
        };

        for verdict in self.monitor.tick(sample, now.into()) {
            let tunnel = self.tunnel(verdict.tunnel);
            tunnel.status.health = verdict.health;
            tunnel.is_held = verdict.is_held;
            if verdict.sends_ping {
                tunnel.pings += 1;
                tunnel.sample.awaits_answer = false;
                self.transmit(verdict.tunnel, now);
            }

            if let Some(loss) = verdict.loss {
                self.losses.push(loss);
                self.close(verdict.tunnel);
            }
        }
        assert!(self.monitor.deadline() > now.into(), "the task would not sleep");
    }

    fn transmit(&mut self, id: TunnelId, sent: Instant) {
        let is_lost = !self.answering.contains(&id) || (self.loss > 0.0 && self.rng.random_bool(self.loss));
        let backoff = if is_lost {
            self.now - sent + RTO_MIN
        } else {
            Duration::ZERO
        };
        let due = self.now + self.rtt + backoff;

        let tunnel = self.tunnel(id);
        if !is_lost || tunnel.info.transport == Transport::H2 {
            tunnel.unanswered.push(Ping { sent, due, is_lost });
        }
    }

    fn deliver_pongs(&mut self) {
        let mut repeated = Vec::new();
        for (id, tunnel) in &mut self.open {
            for ping in tunnel.unanswered.extract_if(.., |ping| ping.due <= self.now) {
                if ping.is_lost {
                    repeated.push((*id, ping.sent));
                } else {
                    tunnel.sample.pong = Some(ping.due - ping.sent);
                    tunnel.sample.received.answers += 1;
                }
            }
        }

        for (id, sent) in repeated {
            self.transmit(id, sent);
        }
    }
}
