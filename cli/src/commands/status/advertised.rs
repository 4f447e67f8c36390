//! Addresses of gateways that no other cluster can dial. Pure.
//!
//! They are warnings, because the links can be up anyway: such a gateway dials the others.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use tombolo_clusterset::ClusterView;

use crate::finding::Finding;

pub(super) fn findings(members: &[&ClusterView]) -> Vec<Finding> {
    let finding = |member: &ClusterView, address: SocketAddr| {
        let others = members.iter().copied().filter(|other| other.id != member.id);

        Some(Finding::warning(
            member.id.as_str(),
            format!(
                "other clusters cannot dial its gateway at {address}, because {}",
                mistake(address, others)?
            ),
            "set `gateway.advertise` to an address that they can reach",
        ))
    };

    let first_of = |member: &&ClusterView| {
        member
            .gateways
            .iter()
            .find_map(|address| finding(member, *address))
    };
    members.iter().filter_map(first_of).collect()
}

fn mistake<'a>(
    address: SocketAddr,
    mut others: impl Iterator<Item = &'a ClusterView> + Clone,
) -> Option<String> {
    let is_loopback = |address: &SocketAddr| address.ip().to_canonical().is_loopback();
    let is_host = |ip: IpAddr| !ip.is_unspecified() && !ip.is_multicast() && ip != Ipv4Addr::BROADCAST;

    if address.port() == 0 || !is_host(address.ip().to_canonical()) {
        return Some("that is no port of a host".to_owned());
    }
    if let Some(other) = others.clone().find(|other| other.gateways.contains(&address)) {
        return Some(format!("{} advertises the same address", other.id));
    }

    // Clusters on one machine can all use loopback.
    let is_remote =
        |other: &ClusterView| !other.gateways.is_empty() && !other.gateways.iter().any(is_loopback);
    let is_among_remote =
        others.clone().any(is_remote) && !others.any(|other| other.gateways.iter().any(is_loopback));
    (is_loopback(&address) && is_among_remote).then(|| "that is a loopback address".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::get::fixtures;

    #[test]
    fn addresses_that_cannot_work_are_named() {
        for (addresses, expected) in [
            (["192.0.2.1:7443", "192.0.2.2:7443"], None),
            (["127.0.0.1:7443", "127.0.0.2:7443"], None),
            (["0.0.0.0:7443", "192.0.2.2:7443"], Some("no port of a host")),
            (["192.0.2.1:0", "192.0.2.2:7443"], Some("no port of a host")),
            (["127.0.0.1:7443", "192.0.2.2:7443"], Some("a loopback address")),
            (
                ["192.0.2.2:7443", "192.0.2.2:7443"],
                Some("west advertises the same address"),
            ),
        ] {
            let mut members = fixtures::west().snapshot.clusters.clone();
            for (member, address) in members.values_mut().zip(addresses) {
                member.gateways = vec![address.parse().expect("an address")];
            }

            let found = findings(&Vec::from_iter(members.values()));
            match expected {
                Some(end) => assert!(
                    found[0].about == "east" && found[0].message.ends_with(end),
                    "{found:?}"
                ),
                None => assert_eq!(found, []),
            }
        }
    }
}
