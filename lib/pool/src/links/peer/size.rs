//! Dials and retires the tunnels of a link, so that it has as many as it needs.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;
use std::time::Instant;

use tombolo_tunnel::control::Demand;
use tombolo_tunnel::health::Condition;
use tombolo_tunnel::monitor::Cadence;

use super::Peer;
use crate::links::address::Address;
use crate::links::job::Job;
use crate::links::member::Member;
use crate::links::{Action, Dial, TunnelId};

pub(super) const NOT_NEEDED: &str = "the link has enough tunnels";
const REPLACED: &str = "replaced by a newer tunnel";

impl Peer {
    pub(super) fn resize(&mut self, now: Instant) -> Vec<Action> {
        let mut actions = self.retire_outdated();
        while let Some(tunnel) = self.surplus(now).or_else(|| self.lone_probe_tunnel(now)) {
            actions.push(self.retire(tunnel, NOT_NEEDED));
        }

        while let Some(address) = self.next_first_dial(now).or_else(|| self.next_further_dial(now)) {
            let Some(dials) = self.addresses.get_mut(&address) else {
                break;
            };
            actions.push(Action::Dial(Dial {
                cluster: self.id.clone(),
                address,
                transport: dials.begin_dial(now),
                is_for_datagrams: false,
            }));
        }

        actions.extend(self.ask_peer(now));
        actions
    }

    /// Whether a tunnel to `address` works.
    pub(super) fn serves(&self, address: SocketAddr) -> bool {
        self.members.values().any(|member| member.serves(address))
    }

    pub(super) fn served(&self) -> impl Iterator<Item = (SocketAddr, &Address)> {
        let all = self.addresses.iter().map(|(address, dials)| (*address, dials));
        all.filter(|(address, _)| self.serves(*address))
    }

    pub(super) fn unserved(&self) -> impl Iterator<Item = (SocketAddr, &Address)> {
        let all = self.addresses.iter().map(|(address, dials)| (*address, dials));
        all.filter(|(address, _)| !self.serves(*address))
    }

    /// Whether the link needs no further tunnel to `address`.
    pub(super) fn has_enough(&self, address: SocketAddr, now: Instant) -> bool {
        self.serves(address) && self.answering() >= self.wanted(now)
    }

    /// The replicas to which this side has a tunnel for flows.
    pub(super) fn replicas(&self) -> BTreeSet<u64> {
        self.for_flows().map(|member| member.info.replica).collect()
    }

    /// Whether further tunnels like `best` can be expected, so that a flow may wait for one.
    pub(super) fn can_grow(&self, best: &Member) -> bool {
        // Worse tunnels keep their place in the pool, unless they are outdated.
        let is_rival =
            |other: &&Member| other.job == Job::Flows && other.dialled.is_some() == best.dialled.is_some();
        let mut rivals = self.members.values().filter(is_rival);
        let has_room = rivals.all(|other| other.rank() == best.rank());

        // The peer dials the tunnels that this side asks for.
        let is_promising = |address| self.addresses.get(&address).is_some_and(Address::is_promising);
        let is_dialled = best.dialled.is_none_or(is_promising);

        best.health.condition == Condition::Good && has_room && is_dialled
    }

    pub(super) fn current(&self) -> impl Iterator<Item = &Member> {
        self.members.values().filter(|member| member.is_current())
    }

    /// The tunnels that count towards the size of the pool.
    fn for_flows(&self) -> impl Iterator<Item = &Member> {
        self.current().filter(|member| member.job == Job::Flows)
    }

    /// Their number, unless all are silent. Then one more is needed, so that no flow takes that of the probes.
    fn answering(&self) -> usize {
        if self.for_flows().all(Member::is_silent) {
            0
        } else {
            self.for_flows().count()
        }
    }

    /// The tunnels that this side keeps: for its own flows, and for those of a peer that cannot dial.
    fn wanted(&self, now: Instant) -> usize {
        let ready = usize::from(self.cadence != Cadence::Rare);
        let demanded = self.current().map(|member| member.demanded.tunnels);

        let wanted = demanded.chain(self.demand.tunnels(now)).fold(ready, usize::max);
        wanted.min(self.settings.tunnels_max.max(1))
    }

    /// Whether the link needs a tunnel to each replica. A replica that cannot dial has no other way to this
    /// cluster.
    fn needs_all_replicas(&self, now: Instant) -> bool {
        let is_used = self.demand.tunnels(now).is_some() || self.wanted(now) > 1;
        !self.is_of_sidecar() && (self.settings.outbound_only || is_used)
    }

    /// One gateway is enough for a sidecar, unless it refuses flows.
    fn needs_all_addresses(&self, now: Instant) -> bool {
        !self.is_of_sidecar() || self.refused_until.is_some_and(|until| now < until)
    }

    fn retire_outdated(&mut self) -> Vec<Action> {
        let confirmed = self.current().filter(|member| member.is_confirmed());
        let replaced: BTreeSet<Option<SocketAddr>> = confirmed.map(|member| member.dialled).collect();
        let is_any_replaced = self.is_of_sidecar() && !replaced.is_empty();

        let is_replaced = |member: &Member| is_any_replaced || replaced.contains(&member.dialled);
        self.retire_where(
            |member| member.job == Job::Replaced && is_replaced(member),
            REPLACED,
        )
    }

    /// The other tunnels that could take the place of `member`.
    fn successors(&self, member: &Member, now: Instant) -> impl Iterator<Item = &Member> {
        let is_any_address = !self.needs_all_addresses(now);
        (self.current()).filter(move |other| {
            other.info.id != member.info.id && (is_any_address || other.dialled == member.dialled)
        })
    }

    /// A tunnel that the link can do without. One with flows goes only above the limit.
    fn surplus(&self, now: Instant) -> Option<TunnelId> {
        let size = self.for_flows().count();
        let wanted = self.wanted(now);
        if size <= wanted {
            return None;
        }

        let is_above_limit = size > self.settings.tunnels_max;
        let needs_all_replicas = self.needs_all_replicas(now);
        let same_replica = |member: &Member| {
            let same = |other: &&Member| other.info.replica == member.info.replica;
            self.for_flows().filter(same).count()
        };
        let can_go = |member: &&Member| {
            let has_successor = self.successors(member, now).any(|other| {
                let is_fit = other.is_confirmed()
                    || (is_above_limit && other.health.fitness() <= member.health.fitness());
                is_fit && (wanted == 0 || !other.health.has_probes)
            });
            let is_last_of_replica = needs_all_replicas && !member.is_silent() && same_replica(member) == 1;

            has_successor && (is_above_limit || (member.flows == 0 && !is_last_of_replica))
        };

        let worst = self.for_flows().filter(can_go).max_by_key(|member| {
            (
                member.health.fitness(),
                same_replica(member),
                Reverse(member.flows),
                member.info.id,
            )
        });
        worst.map(|member| member.info.id)
    }

    /// A tunnel that probes a replica which the link does not need.
    fn lone_probe_tunnel(&self, now: Instant) -> Option<TunnelId> {
        let replicas = self.replicas();
        let seeks_replicas = self.needs_all_replicas(now) && replicas.len() < self.settings.tunnels_max;
        if seeks_replicas || self.answering() < self.wanted(now) {
            return None;
        }

        let lone = self.current().filter(|member| {
            member.flows == 0
                && !replicas.contains(&member.info.replica)
                && self.successors(member, now).any(Member::is_confirmed)
        });
        lone.map(|member| member.info.id).max()
    }

    /// An address without a working tunnel that is to be dialled now.
    fn next_first_dial(&self, now: Instant) -> Option<SocketAddr> {
        let is_under_way = |dials: &Address| dials.running() > 0 && dials.is_promising();
        let has_one = || self.served().next().is_some() || self.addresses.values().any(is_under_way);
        if !self.needs_all_addresses(now) && has_one() {
            return None;
        }

        let due = self
            .unserved()
            .filter(|(_, dials)| dials.redial_due().is_some_and(|at| at <= now));
        let best = due.min_by_key(|(address, dials)| {
            let is_silent = self.current().any(|member| member.dialled == Some(*address));
            let order = BuildHasherDefault::<DefaultHasher>::new().hash_one((self.settings.seed, address));
            (!dials.is_promising(), is_silent || dials.is_leaving, order)
        });
        best.map(|(address, _)| address)
    }

    /// The address for a further tunnel, if one is needed.
    fn next_further_dial(&mut self, now: Instant) -> Option<SocketAddr> {
        let running: usize = self.served().map(|(_, dials)| dials.running()).sum();
        let tunnels = |address| {
            self.current()
                .filter(|member| member.dialled == Some(address))
                .count()
        };

        let growing = self.served().filter(|(_, dials)| dials.may_grow(now));
        let (address, _) = growing.min_by_key(|(address, dials)| tunnels(*address) + dials.running())?;

        let missing = self.wanted(now).saturating_sub(self.for_flows().count());
        let lacks_answering = self.answering() == 0 && self.wanted(now) > 0;
        if running < missing.max((lacks_answering || self.lacks_witness()).into()) {
            return Some(address);
        }

        let known = self.replicas().len();
        let has_room = known < self.settings.tunnels_max;
        let may_search = has_room && running == 0 && self.needs_all_replicas(now);
        (may_search && self.search.goes_on(known, now)).then_some(address)
    }

    /// Whether a replica is silent, and only a new tunnel can check that without harm to flows.
    fn lacks_witness(&self) -> bool {
        let has_spare = |probe: &Member| {
            (self.for_flows()).any(|other| other.info.replica == probe.info.replica && other.flows == 0)
        };

        self.current()
            .any(|member| member.health.condition == Condition::Unconfirmed && !has_spare(member))
    }

    /// Asks the peer for tunnels while this side cannot dial it.
    fn ask_peer(&mut self, now: Instant) -> Vec<Action> {
        let demand = match self.served().next() {
            Some(_) => Demand::default(),
            None => Demand {
                tunnels: self.demand.tunnels(now).unwrap_or_default(),
                datagrams: self.datagrams.is_wanted(now),
            },
        };

        // A message in a gap would stall the flows of its tunnel.
        let is_due = |member: &&mut Member| {
            member.dialled.is_none() && member.demanded != demand && !member.is_silent()
        };
        let ask = |member: &mut Member| {
            member.demanded = demand;
            let tunnel = member.info.id;
            Action::Demand { tunnel, demand }
        };

        self.members.values_mut().filter(is_due).map(ask).collect()
    }
}
