//! The addresses whose calls a server of the machine would get.

use std::net::IpAddr;

use tombolo_clusterset::Snapshot;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_dns::taken::{MachinePort, TakenPorts};

use crate::fixture::{EKS, import, ip, port, snapshot};

fn addresses(snapshot: &Snapshot) -> Vec<IpAddr> {
    snapshot
        .imports
        .values()
        .flat_map(|import| import.ips.clone())
        .collect()
}

#[test]
fn an_address_is_withheld_while_its_port_is_taken() {
    let service = |name, ips: &[&str], protocol| {
        import(
            name,
            ips,
            &[port("main", protocol, 8080)],
            &[(EKS, &["10.0.0.1"])],
        )
    };
    let all = snapshot([
        service("shop/a", &["127.11.64.1", "fd00::1"], Protocol::Tcp),
        service("shop/b", &["127.11.64.2"], Protocol::Udp),
    ]);
    let is_taken = |port: MachinePort| !port.is_ipv6 && port.protocol == Protocol::Tcp && port.number == 8080;
    let mut ports = TakenPorts::default();

    let filtered = ports.filter(&all, is_taken);
    assert_eq!(addresses(&filtered), [ip("fd00::1"), ip("127.11.64.2")]);
    assert!(!ports.review(is_taken));

    assert!(ports.review(|_| false));
    assert_eq!(addresses(&ports.filter(&all, |_| false)), addresses(&all));
}
