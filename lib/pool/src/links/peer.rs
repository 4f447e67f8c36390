//! The link to one other cluster: its tunnels and its state.

mod datagrams;
mod report;
mod size;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tombolo_clusterset::peers::link::Damping;
use tombolo_clusterset::peers::reachability::{BothLost, best_path};
use tombolo_clusterset::{ClusterId, Lease, Link, LinkState};
use tombolo_tunnel::Kind;
use tombolo_tunnel::health::Fitness;
use tombolo_tunnel::monitor::Cadence;

use self::datagrams::DatagramTunnel;
use super::address::Address;
use super::demand::{HOLD, PeakDemand, Search};
use super::job::Job;
use super::member::Member;
use super::{Action, Dial, LinkSettings, PeerCluster, TunnelId, TunnelInfo, Usage};
use crate::choice::PoolLimit;

/// A sidecar closes its tunnels so long after their last flow. Calls often come in bursts.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(120);

/// A sidecar dials the next gateway too if one has not answered in this time.
const NEXT_GATEWAY_AFTER: Duration = Duration::from_millis(250);

const ADDRESS_REMOVED: &str = "the gateway's address was removed";

#[derive(Debug)]
pub(super) struct Peer {
    id: ClusterId,
    settings: LinkSettings,
    /// Whether a snapshot has named the cluster.
    is_member: bool,
    lease: Lease,
    cadence: Cadence,
    both_lost: BothLost,
    addresses: BTreeMap<SocketAddr, Address>,
    members: BTreeMap<TunnelId, Member>,
    /// Tunnels that take no new flows. They watch their peer themselves, and close after their last flow.
    retired: BTreeSet<TunnelId>,
    demand: PeakDemand,
    datagrams: DatagramTunnel,
    /// Until when a sidecar keeps its tunnels.
    used_until: Option<Instant>,
    /// Until when a sidecar dials all gateways, because one has refused a flow.
    refused_until: Option<Instant>,
    search: Search,
    damping: Damping,
    /// As of the last poll.
    link: Link,
    /// Why the last tunnel was lost, or the last dial failed.
    failure: Option<String>,
}

impl Peer {
    pub(super) fn new(id: ClusterId, settings: LinkSettings) -> Self {
        Self {
            id,
            settings,
            is_member: false,
            lease: Lease::Unknown,
            cadence: Cadence::default(),
            both_lost: BothLost::default(),
            addresses: BTreeMap::new(),
            members: BTreeMap::new(),
            retired: BTreeSet::new(),
            demand: PeakDemand::default(),
            datagrams: DatagramTunnel::default(),
            used_until: None,
            refused_until: None,
            search: Search::thorough(),
            damping: Damping::default(),
            link: Link::default(),
            failure: None,
        }
    }

    pub(super) fn set_target(&mut self, target: &PeerCluster, now: Instant) -> Vec<Action> {
        let gateways = &target.addresses;
        self.is_member = true;
        self.lease = target.lease;
        self.cadence = target.cadence;
        self.addresses.retain(|address, _| gateways.contains(address));

        for address in gateways {
            self.addresses
                .entry(*address)
                .or_insert_with(|| Address::new(self.settings.transport, now));
        }

        let is_removed = |member: &Member| member.dialled.is_some_and(|address| !gateways.contains(&address));
        self.retire_where(is_removed, ADDRESS_REMOVED)
    }

    /// Whether the cluster is a member, or has a tunnel.
    pub(super) fn is_needed(&self) -> bool {
        self.is_member || !self.members.is_empty() || !self.retired.is_empty()
    }

    pub(super) fn close_all(&self, reason: &'static str) -> Vec<Action> {
        let tunnels = self.members.keys().chain(&self.retired);
        tunnels
            .map(|tunnel| Action::Close {
                tunnel: *tunnel,
                reason,
            })
            .collect()
    }

    pub(super) fn on_dialled(&mut self, dial: &Dial, info: TunnelInfo, now: Instant) -> Vec<Action> {
        if dial.is_for_datagrams {
            self.datagrams.on_dial_ended(true, now);
        }
        let Some(dials) = self.addresses.get_mut(&dial.address) else {
            return vec![self.retire(info.id, ADDRESS_REMOVED)];
        };

        if !dial.is_for_datagrams {
            dials.on_dialled(now);

            let has_replica =
                |member: &Member| member.dialled.is_some() && member.info.replica == info.replica;
            self.search.on_dial_ended(!self.members.values().any(has_replica));

            let has_flow_tunnel = self.replicas().contains(&info.replica);
            if has_flow_tunnel && !info.health.has_probes && self.has_enough(dial.address, now) {
                return vec![self.retire(info.id, size::NOT_NEEDED)];
            }
        }

        let mut member = Member::new(info, Some(dial.address), now);
        if dial.is_for_datagrams {
            member.job = Job::Datagrams;
        }
        self.members.insert(member.info.id, member);
        Vec::new()
    }

    pub(super) fn on_dial_failed(
        &mut self,
        dial: &Dial,
        reason: String,
        now: Instant,
        rng: &mut impl rand::Rng,
    ) {
        if dial.is_for_datagrams {
            return self.datagrams.on_dial_ended(false, now);
        }

        if let Some(dials) = self.addresses.get_mut(&dial.address) {
            dials.on_dial_failed(reason.clone(), now, rng);
            self.search.on_dial_ended(false);
            self.failure = Some(reason);
        }
    }

    pub(super) fn on_inbound(&mut self, info: TunnelInfo, now: Instant) {
        if self
            .members
            .values()
            .all(|member| member.info.replica != info.replica)
        {
            self.search = Search::thorough();
            self.addresses.values_mut().for_each(Address::forget_failures);
        }
        self.members.insert(info.id, Member::new(info, None, now));
    }

    pub(super) fn member(&mut self, tunnel: TunnelId) -> Option<&mut Member> {
        self.members.get_mut(&tunnel)
    }

    pub(super) fn on_usage(&mut self, usage: Usage, now: Instant) {
        if usage.flows > 0 {
            self.demand.on_use(self.limit().wanted(usage.flows), now);
            self.used_until = Some(now + UNUSED_TIMEOUT);
        }
        // A new replica that cannot dial gets its tunnels only from a search.
        let is_demanded = self.current().any(|member| member.demanded.tunnels > 0);
        if usage.has_new_flows || is_demanded || self.settings.outbound_only {
            self.search.repeat_if_due(now);
        }

        if usage.has_datagrams {
            self.datagrams.on_use(now);
        }
        if usage.is_refused {
            self.refused_until = Some(now + HOLD);
        }
    }

    pub(super) fn on_going_away(&mut self, tunnel: TunnelId) {
        let Some(member) = self.members.remove(&tunnel) else {
            return;
        };

        self.retired.insert(tunnel);
        self.failure = Some("the gateway is going away".to_owned());
        if let Some(dials) = member
            .dialled
            .and_then(|address| self.addresses.get_mut(&address))
        {
            dials.is_leaving = true;
        }
    }

    pub(super) fn on_closed(
        &mut self,
        tunnel: TunnelId,
        reason: &str,
        now: Instant,
        rng: &mut impl rand::Rng,
    ) {
        self.retired.remove(&tunnel);
        let Some(member) = self.members.remove(&tunnel) else {
            return;
        };

        self.failure = Some(reason.to_owned());
        if let Some(dials) = member
            .dialled
            .and_then(|address| self.addresses.get_mut(&address))
        {
            dials.pause(now, rng);
        }
    }

    pub(super) fn poll(&mut self, now: Instant) -> Vec<Action> {
        if self.is_of_sidecar() && self.used_until.is_none_or(|until| now >= until) {
            return self.rest();
        }

        for member in self.members.values_mut() {
            if member.confirm_at.take_if(|at| now >= *at).is_some()
                && let Some(dials) = member
                    .dialled
                    .and_then(|address| self.addresses.get_mut(&address))
            {
                dials.on_confirmed();
            }
        }

        let dial_time = self.dial_time();
        for dials in self.addresses.values_mut() {
            dials.poll(dial_time, now);
        }

        let mut actions = self.resize(now);
        actions.extend(self.keep_datagram_tunnel(now));
        self.update_link(now);
        actions
    }

    pub(super) fn deadline(&self, now: Instant) -> Option<Instant> {
        let members = self.members.values().filter_map(|member| member.confirm_at);
        let dials = self
            .addresses
            .values()
            .flat_map(|dials| dials.deadlines(self.dial_time()));

        let all = members.chain(dials).chain(self.both_lost.deadline());
        all.filter(|at| *at > now).min()
    }

    pub(super) fn link(&self) -> Link {
        self.link
    }

    pub(super) fn cadence(&self) -> Cadence {
        self.cadence
    }

    fn is_of_sidecar(&self) -> bool {
        self.settings.kind == Kind::Sidecar
    }

    /// A sidecar without flows needs no tunnels, and knows nothing about the link.
    fn rest(&mut self) -> Vec<Action> {
        self.link = Link::default();
        self.failure = None;
        for dials in self.addresses.values_mut() {
            dials.failure = None;
        }

        self.retire_where(|_| true, "unused")
    }

    /// The time in which a dial should succeed.
    fn dial_time(&self) -> Duration {
        match self.settings.kind {
            Kind::Gateway => self.limit().wait(),
            Kind::Sidecar => self.limit().wait().max(NEXT_GATEWAY_AFTER),
        }
    }

    fn retire(&mut self, tunnel: TunnelId, reason: &'static str) -> Action {
        self.members.remove(&tunnel);
        self.retired.insert(tunnel);
        Action::Retire { tunnel, reason }
    }

    fn retire_where(&mut self, condition: impl Fn(&Member) -> bool, reason: &'static str) -> Vec<Action> {
        let found = self.members.values().filter(|member| condition(member));
        let tunnels: Vec<TunnelId> = found.map(|member| member.info.id).collect();
        tunnels
            .into_iter()
            .map(|tunnel| self.retire(tunnel, reason))
            .collect()
    }

    fn limit(&self) -> PoolLimit {
        PoolLimit {
            kind: self.settings.kind,
            rtt: self.link.rtt,
            tunnels_max: self.settings.tunnels_max,
        }
    }

    /// The link has the state of its best tunnel, unless it flaps.
    fn update_link(&mut self, now: Instant) {
        let mut link = best_path(self.members.values().map(Member::link));
        let was_up = self.link.state == LinkState::Up;

        if self.members.is_empty() && (self.failure.is_some() || was_up) {
            link.state = LinkState::Down;
        }

        // A new tunnel has a moment for its first answer.
        if was_up
            && self
                .members
                .values()
                .any(|member| member.health.fitness() == Fitness::Good)
        {
            link.state = LinkState::Up;
            link.rtt = link.rtt.or(self.link.rtt);
        }

        if was_up && link.state != LinkState::Up {
            self.damping.flap(now);
            self.addresses.values_mut().for_each(Address::forget_failures);
        } else if link.state == LinkState::Up && self.damping.suppresses(now) {
            link.state = LinkState::Suspect;
        }

        if link.state != LinkState::Up {
            self.addresses.values_mut().for_each(Address::on_link_missing);
        }

        link.both_lost_for = self.both_lost.update(self.lease, link.state, now);
        self.link = link;
    }
}
