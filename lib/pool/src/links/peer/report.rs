//! What a link tells new flows, other processes and people.

use tombolo_clusterset::LinkState;
use tombolo_wire::convert::{LinkLoad, LinkReport};

use super::Peer;
use crate::links::member::Member;
use crate::links::{AddressReport, BOTH_DIAL_OUT, Offer, Prospect};

impl Peer {
    pub(in crate::links) fn offer(&self) -> Offer {
        let mut ranked: Vec<&Member> = self.members.values().collect();
        ranked.sort_by_key(|member| member.rank());

        let best = ranked.first();
        let preferred = ranked
            .iter()
            .filter(|member| Some(member.rank()) == best.map(|best| best.rank()));

        Offer {
            tunnels: ranked.iter().map(|member| member.info.id).collect(),
            size: preferred
                .clone()
                .filter(|member| !member.health.has_probes)
                .count(),
            preferred: preferred.count(),
            limit: self.limit(),
            can_grow: best.is_some_and(|best| self.can_grow(best)),
            expects_quic: self.expects_quic(),
            prospect: self.prospect(),
        }
    }

    pub(in crate::links) fn report(&self) -> LinkReport {
        let used = self.members.values().min_by_key(|member| member.rank());

        LinkReport {
            relay: None,
            cluster: self.id.clone(),
            state: self.link.state,
            rtt: self.link.rtt,
            transport: used.map_or("", |used| used.info.transport.as_str()).to_owned(),
            peer: used.map(|used| used.info.remote.to_string()).unwrap_or_default(),
            reversed: used.is_some_and(|used| used.dialled.is_none()),
            reason: self
                .one_way_reason()
                .unwrap_or_else(|| self.reason(used).to_owned()),
            load: LinkLoad::default(),
            reset_after: self.settings.reset_after,
        }
    }

    pub(in crate::links) fn address_reports(&self) -> Vec<AddressReport> {
        let reports = self.addresses.iter().map(|(address, dials)| {
            let tunnels = self
                .members
                .values()
                .filter(|member| member.dialled == Some(*address));
            let best = tunnels.map(|member| member.health.state).min();
            let phase = match best {
                Some(_) => "open",
                None if dials.running() > 0 => "dialling",
                None if dials.failure.is_some() => "resting",
                None => "idle",
            };

            AddressReport {
                address: *address,
                phase,
                state: best
                    .or(dials.failure.as_ref().map(|_| LinkState::Down))
                    .unwrap_or_default(),
                reason: dials.failure.clone().unwrap_or_default(),
            }
        });

        reports.collect()
    }

    fn prospect(&self) -> Prospect {
        if !self.is_of_sidecar() {
            Prospect::Redial
        } else if self.unserved().any(|(_, dials)| dials.failure.is_none()) {
            Prospect::FirstDial
        } else {
            Prospect::Unreachable
        }
    }

    /// Names an address if the link works only because the peer dials.
    fn one_way_reason(&self) -> Option<String> {
        let address = self.addresses.keys().next()?;
        let is_one_way = self.link.state == LinkState::Up
            && self.addresses.values().all(|dials| dials.is_useless())
            && self
                .members
                .values()
                .all(|member| member.dialled.is_none() || member.is_silent());

        is_one_way.then(|| format!("its advertised address {address} cannot be dialled"))
    }

    fn reason(&self, best: Option<&Member>) -> &str {
        let is_damped = |best: &Member| self.damping.is_suppressed() || best.health.is_damped;
        let has_no_address = self.addresses.is_empty();

        match (self.link.state, best) {
            (LinkState::Up, _) => "",
            (_, None) if has_no_address && self.is_of_sidecar() => {
                "the cluster has no gateway that can be dialled"
            }
            (_, None) if has_no_address && self.settings.outbound_only => BOTH_DIAL_OUT,
            (_, None) => self.failure.as_deref().unwrap_or(match has_no_address {
                true => "the cluster only dials out, and has not dialled yet",
                false => "not dialled yet",
            }),
            (LinkState::Suspect, Some(best)) if !best.is_silent() && is_damped(best) => {
                "answers, but was lost several times; it gets full traffic again once it is stable"
            }
            (LinkState::Suspect, Some(_)) => "answers are overdue",
            (_, Some(best)) if best.is_silent() => "no answer to pings",
            (_, Some(_)) => "waiting for the first answers",
        }
    }
}
