//! Sidecars and gateways of the last release work with those of this version, in each place of the path.

use std::net::TcpStream;

use tombolo_test_support::eventually;

use super::peer::{GET, POST, Server, TIMEOUT, ask, ask_over, connect};
use crate::transparency::lab::{Lab, Way};

#[test]
#[ignore = "needs the last release; `make earlier` runs it"]
fn earlier_sidecars_and_new_ones_call_each_other() {
    for replaced in [
        &[("near", "sidecar")][..],
        &[("near", "gateway")],
        &[("far", "gateway")],
        &[("near", "sidecar-server"), ("far", "sidecar-server")],
    ] {
        let mut lab = Lab::new();
        let services = [Way::Pair, Way::Far].map(|way| lab.service(way, "http", 1));
        let lab = lab.start();
        let _earlier: Vec<_> = replaced
            .iter()
            .map(|(cluster, role)| lab.replace(cluster, role))
            .collect();
        for service in services {
            let _server = Server::answering(service.servers[0], |_| 200);
            let address = lab.address(&service);
            eventually(TIMEOUT, "all processes run", || {
                TcpStream::connect(address).is_ok() && ask(address, GET).status == 200
            });
            let mut clients: Vec<TcpStream> = (0..20).map(|_| connect(address)).collect();
            for request in [POST, GET, POST] {
                for client in &mut clients {
                    let response = ask_over(client, request);
                    assert_eq!(
                        response.status, 200,
                        "{replaced:?}, {:?}: {}",
                        service.way, response.head
                    );
                }
            }
        }
    }
}
