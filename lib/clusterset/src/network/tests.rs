//! The addresses of a cluster. `discovery/kubernetes` tests the policies, because it reads them from YAML.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::*;
use crate::ServiceKey;
use crate::model::pods::Pod;

fn address(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn pod(started_unix: Option<u64>) -> Pod {
    Pod {
        started_unix,
        ..Pod::new("shop/web".parse().unwrap())
    }
}

fn network(pods: &[&str], pod_ranges: &[&str]) -> Network {
    let site = Site {
        gateway: pod(None),
        gateway_addresses: Vec::new(),
        nodes: BTreeSet::from([address("192.168.0.1")]),
        internal_ips: BTreeSet::from([address("192.168.0.1")]),
        bridges: BTreeMap::new(),
        pod_ranges: pod_ranges.iter().map(|range| range.parse().unwrap()).collect(),
        client_ranges: vec!["172.16.0.0/24".parse().unwrap()],
        public_services: BTreeSet::from([ServiceKey::parse("shop/public").unwrap()]),
    };

    Network {
        pods: pods
            .iter()
            .map(|text| (address(text), Arc::new(pod(None))))
            .collect(),
        site: Some(Arc::new(site)),
        ..Network::default()
    }
}

#[test]
fn only_pods_nodes_and_listed_clients_call_a_private_import() {
    let network = network(&["10.9.0.5"], &["10.1.0.0/24", "10.1.2.0/24"]);

    for (client, service, expected) in [
        ("10.9.0.5", "shop/web", true),
        ("10.1.0.0", "shop/web", true),
        ("10.1.2.255", "shop/web", true),
        ("192.168.0.1", "shop/web", true),
        ("172.16.0.9", "shop/web", true),
        ("10.1.1.7", "shop/web", false),
        ("10.9.0.6", "shop/web", false),
        ("192.168.0.2", "shop/web", false),
        ("192.168.0.2", "shop/public", true),
    ] {
        let service = ServiceKey::parse(service).unwrap();
        assert_eq!(
            network.admits_client(address(client), &service),
            expected,
            "{client} {service}"
        );
    }
}

#[test]
fn a_starting_pod_may_have_any_address_unless_the_plugin_keeps_to_the_ranges_of_the_nodes() {
    let ranges = ["10.1.0.0/24", "10.1.2.0/24"];
    let now = 10_000;

    for (pods, ranges, client, started, expected) in [
        (&["10.1.0.5", "10.1.2.5"][..], &ranges[..], "10.1.2.6", None, true),
        (&["10.1.0.5", "10.1.2.5"], &ranges, "10.7.0.1", None, false),
        (
            &["10.1.0.5", "10.1.1.5", "10.1.2.5"],
            &ranges,
            "10.7.0.1",
            None,
            true,
        ),
        (&["10.1.0.5"], &[], "10.7.0.1", Some(now - 60), true),
        (&["10.1.0.5"], &[], "10.7.0.1", Some(now - 3_600), false),
        (&["10.1.0.5"], &[], "192.168.0.1", None, false),
    ] {
        let mut network = network(pods, ranges);
        network
            .starting
            .insert("shop/new".to_owned(), Arc::new(pod(started)));

        let is_possible = network.may_have(address(client), now).next().is_some();
        assert_eq!(is_possible, expected, "{pods:?} {client} {started:?}");
    }
}

#[test]
fn a_block_covers_the_pods_if_its_range_has_all_and_its_exceptions_leave_one() {
    let network = network(&["10.1.0.5", "10.1.2.5", "fd00::5"], &[]);

    for (range, except, expected) in [
        ("0.0.0.0/0", &[][..], true),
        ("10.1.0.0/16", &["10.1.1.0/24"], true),
        ("10.1.0.0/16", &["10.1.0.5/32"], true),
        ("10.1.0.0/16", &["10.1.2.0/24", "10.1.0.0/24"], false),
        ("0.0.0.0/0", &["0.0.0.0/0"], false),
        ("10.1.0.0/24", &[], false),
        ("::/0", &[], false),
    ] {
        let except = except.iter().map(|range| range.parse().unwrap()).collect();
        let block = Block::new(range.parse().unwrap(), except);
        assert_eq!(
            network.covers_pods(&[&block], address("10.0.0.1")),
            expected,
            "{block:?}"
        );
    }
}
