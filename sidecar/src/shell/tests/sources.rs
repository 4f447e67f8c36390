//! The address from which the application of a pod gets its connections.

use std::net::IpAddr;
use std::process::Command;

use tombolo_daemon::Seams;
use tombolo_proxy::upstream::DialSource;

use super::egress::{execute, in_namespaces};

#[test]
#[ignore = "needs root; `make system` runs it"]
fn without_the_swap_of_addresses_callers_have_no_address_of_the_pod() {
    let prepare = || {
        execute("ip link add eth0 type veth peer name node");
        execute("ip address add 10.9.0.2/24 dev eth0");
        execute("ip address add fd09::2/64 dev eth0 nodad");
        execute("ip link set eth0 up");
        execute("ip link set node up");
    };

    in_namespaces("/etc/hosts", String::new(), prepare, async |()| {
        let network = Seams::host().network;
        let own: [IpAddr; 2] = ["10.9.0.2", "fd09::2"].map(|text| text.parse().unwrap());
        for own in own {
            assert_eq!(DialSource::of_pod(&*network, own).await, DialSource::Caller);
        }

        // The check includes a connection to a server that listens only on the pod's address.
        execute("nft flush ruleset");
        for own in own {
            assert_eq!(
                DialSource::of_pod(&*network, own).await,
                DialSource::StandIn,
                "{own}"
            );
        }

        // PostgreSQL's `samehost` matches the addresses of all interfaces.
        let listed = Command::new("ip").arg("address").output().unwrap().stdout;
        let listed = String::from_utf8(listed).unwrap();
        assert!(
            !listed.contains(" 127.0.0.6/") && !listed.contains(" ::6/"),
            "{listed}"
        );
    });
}
