//! Which connections are redirected where.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use tombolo_clusterset::mesh::{INBOUND_PORT, OUTBOUND_PORT, SIDECAR_ADMIN_PORT, SIDECAR_UID};

use crate::Exclusions;

/// A rule for new connections. The first rule that matches decides.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Rule {
    /// These connections are not redirected.
    Pass(Match),
    /// These connections go to this port of the pod.
    Redirect(Match, u16),
    /// These packets are dropped.
    Drop(Match),
    /// The sidecar's connections with the priority for a swap go to their own source address, at the port with flipped bits.
    SwapDestination(Family),
    /// The same connections come from the address that was dialled.
    SwapSource(Family),
    /// These connections are refused.
    Refuse(Refusal, Family),
}

/// The rules around the set of refused destinations. The sidecar has no privilege to change a set, but its packets can.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// A marked connection of the sidecar adds its destination.
    Begin,
    /// Another one removes it.
    End,
    /// A connection goes to a destination in the set.
    Apply,
}

/// A version of IP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Family {
    V4,
    V6,
}

impl Family {
    pub(crate) const ALL: [Self; 2] = [Self::V4, Self::V6];
}

/// A group of connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Match {
    /// All TCP connections.
    Tcp,
    /// TCP connections to these ports.
    Ports(RangeInclusive<u16>),
    /// TCP connections to a port where a process of the pod listens, or has had a connection with the same ends.
    Listened,
    /// Connections to these addresses.
    To(IpNet),
    /// Connections that a process of this user opens.
    Of(u32),
    /// TCP packets that do not open a connection.
    Continued,
    /// Packets that the pod sends to itself.
    FromLoopback,
}

/// The rules for connections that the pod opens. Those of the families in `refusable` can be refused.
pub(crate) fn outgoing(exclusions: &Exclusions, refusable: &[Family]) -> Vec<Rule> {
    let loopback = [
        Ipv4Net::new_assert(Ipv4Addr::LOCALHOST, 8).trunc().into(),
        Ipv6Net::new_assert(Ipv6Addr::LOCALHOST, 128).into(),
    ];
    let ranges = loopback.iter().chain(&exclusions.outbound_ranges.0);
    let ports = exclusions.outbound_ports.0.iter().cloned();
    let refusals = |step| refusable.iter().map(move |family| Rule::Refuse(step, *family));
    let passed = [Match::Of(SIDECAR_UID)]
        .into_iter()
        .chain(ranges.copied().map(Match::To))
        .chain(ports.map(Match::Ports))
        .map(Rule::Pass);

    refusals(Refusal::Begin)
        .chain(refusals(Refusal::End))
        .chain(passed)
        .chain(refusals(Refusal::Apply))
        .chain([Rule::Redirect(Match::Tcp, OUTBOUND_PORT)])
        .collect()
}

/// The rules for connections that others open to the pod. `redirected` is [`Match::Listened`] where the kernel
/// supports it. Otherwise the sidecar accepts connections to closed ports too, and a `tcpSocket` probe of an
/// application that has ended would succeed.
pub(crate) fn incoming(exclusions: &Exclusions, redirected: Match) -> Vec<Rule> {
    let own = [OUTBOUND_PORT, INBOUND_PORT, SIDECAR_ADMIN_PORT].map(|port| port..=port);
    own.into_iter()
        .chain(exclusions.inbound_ports.0.iter().cloned())
        .map(|ports| Rule::Pass(Match::Ports(ports)))
        .chain([Rule::Redirect(redirected, INBOUND_PORT)])
        .collect()
}

/// The rules that drop each SYN which `redirection` should have redirected. A redirected one passes by its new destination.
///
/// The kernel translates addresses only for the first packet of a connection that it tracks. Where open connections may continue, a
/// stray ACK would otherwise let a later SYN with the same ports pass the sidecar by.
pub(crate) fn guard(redirection: &[Rule]) -> Vec<Rule> {
    let guarding = redirection.iter().filter_map(|rule| match rule {
        Rule::Pass(_) => Some(rule.clone()),
        Rule::Redirect(connections, _) => Some(Rule::Drop(connections.clone())),
        _ => None,
    });

    guarding.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exclusions_come_before_the_redirection() {
        let exclusions = Exclusions {
            outbound_ports: "25".parse().unwrap(),
            outbound_ranges: "10.1.0.0/16".parse().unwrap(),
            inbound_ports: "9000-9100".parse().unwrap(),
        };
        let net = |text: &str| Rule::Pass(Match::To(text.parse().unwrap()));
        let ports = |ports| Rule::Pass(Match::Ports(ports));
        assert_eq!(
            outgoing(&exclusions, &[]),
            [
                Rule::Pass(Match::Of(7474)),
                net("127.0.0.0/8"),
                net("::1/128"),
                net("10.1.0.0/16"),
                ports(25..=25),
                Rule::Redirect(Match::Tcp, 7446),
            ]
        );
        assert_eq!(
            incoming(&exclusions, Match::Listened),
            [
                ports(7446..=7446),
                ports(7447..=7447),
                ports(7448..=7448),
                ports(9000..=9100),
                Rule::Redirect(Match::Listened, 7447),
            ]
        );
    }
}
