//! Sidecars of an earlier release call those of this version, and are called by them.

use std::env;
use std::net::TcpStream;

use tombolo_test_support::eventually;

use super::peer::{GET, POST, Server, TIMEOUT, ask, ask_over, connect};
use crate::transparency::lab::{Lab, Way};

#[test]
#[ignore = "`make earlier` runs it with the first release that had the mesh"]
fn earlier_sidecars_and_new_ones_call_each_other() {
    let binary =
        env::var_os("TOMBOLO_EARLIER_BIN").expect("TOMBOLO_EARLIER_BIN is the path of an earlier `tombolo`");
    for replaced in [
        &[("near", "client")][..],
        &[("near", "server"), ("far", "server")],
    ] {
        let mut lab = Lab::new();
        let services = [Way::Pair, Way::Far].map(|way| lab.service(way, "http", 1));
        let lab = lab.start();
        let _earlier: Vec<_> = replaced
            .iter()
            .map(|sidecar| lab.replace_sidecar(*sidecar, &binary))
            .collect();
        for service in services {
            let _server = Server::answering(service.servers[0], |_| 200);
            let address = lab.address(&service);
            eventually(TIMEOUT, "both sidecars run", || {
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
