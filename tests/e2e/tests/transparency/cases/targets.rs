//! Request targets with bytes that a URL should not have, but that clients send.

use std::io;
use std::net::TcpStream;

use tombolo_test_support::eventually;

use super::limits::reads_requests;
use super::peer::{Server, TIMEOUT, ask};
use super::versions::{self, curl};
use crate::transparency::lab::{Lab, Way};

/// Such bytes that can arrive in HTTP/2. The edge would normalise a backslash in the path.
const UNUSUAL: &str = r#"/"{|}[]^?query=up{job=`a`}|[\]^'%"#;

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn unusual_targets_pass_in_http2_and_between_versions() {
    let mut lab = Lab::new();
    let services = [Way::Gateways, Way::Far, Way::Edge].map(|way| lab.service(way, "http", 1));
    let upgraded = versions::service(&mut lab, Way::One, "UPGRADE");
    let downgraded = versions::service(&mut lab, Way::One, "DO_NOT_UPGRADE");
    let lab = lab.start();

    for service in &services {
        let _server = Server::start(service.servers[0], echo_target);
        let [_, address] = lab.addresses(service);
        eventually(TIMEOUT, "a proxy reads the requests", || reads_requests(address));

        let response = curl(address, UNUSUAL, &["--globoff"]);
        assert!(
            response.contains(&format!("x-target: {UNUSUAL}\r\n")),
            "{:?}: {response}",
            service.way
        );
    }

    let _server = Server::answering(downgraded.servers[0], |_| 200);
    let response = curl(lab.address(&downgraded), UNUSUAL, &["--globoff"]);
    assert!(
        response.contains(&format!("GET {UNUSUAL} HTTP/1.1\r\n")),
        "{response}"
    );

    let _server = Server::start(upgraded.servers[0], echo_target);
    let table = [
        (UNUSUAL, UNUSUAL),
        (r#"/?query=up{job="a"}>1"#, "/?query=up{job=%22a%22}%3e1"),
        ("/<`%20", "/%3c%60%20"),
    ];
    for (sent, seen) in table {
        let request = format!("GET {sent} HTTP/1.1\r\nHost: app\r\n\r\n");
        let response = ask(lab.address(&upgraded), request.as_bytes());
        assert!(
            response.head.contains(&format!("x-target: {seen}\r\n")),
            "{response:?}"
        );
    }
}

/// Answers each HTTP/2 request with its target in a header.
fn echo_target(stream: &mut TcpStream) -> io::Result<()> {
    stream.set_nonblocking(true)?;
    let serve = async {
        let stream = tokio::net::TcpStream::from_std(stream.try_clone()?)?;
        let mut connection = h2::server::handshake(stream).await?;

        while let Some((request, mut respond)) = connection.accept().await.transpose()? {
            let target = request.uri().path_and_query().expect("a path").as_str();
            respond.send_response(
                http::Response::builder().header("x-target", target).body(())?,
                true,
            )?;
        }
        anyhow::Ok(())
    };

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(serve).map_err(io::Error::other)
}
